//! Rounds that grant and revoke rights while the cluster shares its users.

use crate::mixed::client::{Outcome, Stop, World};

pub(super) async fn share(world: &World) -> Outcome {
    world.connect()?.expect("PINION USERS SHARE", "OK").await
}

/// After the reply to a revocation, no node serves the user.
pub(super) async fn revoke(world: &World, round: u64) -> Outcome {
    let (mut admin, name) = (world.connect()?, format!("user{round}"));
    if admin.is_on_unready_joiner() {
        return Err(Stop::Excused);
    }
    admin.expect(&format!("ACL SETUSER {name} on >secret ~* &* +@all"), "OK").await?;
    let mut user = world.connect()?.accepting(&["WRONGPASS", "NOPERM"]);
    if user.call(&format!("AUTH {name} secret")).await? != "OK" {
        return Err(if user.is_excused() { Stop::Excused } else { user.violation("a new user is unknown") });
    }
    world.pause(1_000).await;
    admin.expect(&format!("ACL SETUSER {name} -publish"), "OK").await?;
    // Even an isolated node could run this command.
    if !user.call("PUBLISH revoked x").await?.starts_with("NOPERM") {
        return Err(user.violation("a revoked right was used"));
    }
    admin.expect(&format!("ACL DELUSER {name}"), "1").await?;
    world.scene().report.counts.add("revocations", 1);
    Ok(())
}
