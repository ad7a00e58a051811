//! `pinionctl share-users`: makes the nodes of an existing cluster share one set of users and access keys.

use clap::Args;
use pinion_protocol::resp::reply::Value;

use crate::cluster::survey::Contact;

/// The arguments of `share-users`.
#[derive(Clone, Debug, Args)]
pub struct Options {
    /// Use the users of the node at --address even if other nodes have different ones
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    contact: Contact,
}

/// Checks that all members have the same users, and shares them.
///
/// # Errors
/// If a member does not answer or has other users, or if the cluster refuses.
pub fn run(Options { force, contact }: &Options) -> Result<String, String> {
    let (is_shared, digest) = ask(contact, &contact.address)?;
    for member in contact.survey()?.members.iter().filter(|_| !is_shared && !force) {
        if let Some(why) = &member.silence {
            return Err(format!("every member must run and accept this login: {why}"));
        }
        if ask(contact, &member.address)?.1 != digest {
            return Err(format!(
                "{} has other users or access keys than {}, and would lose them. Compare ACL LIST and \
                 access-keys-file on both, or pass --force",
                member.address, contact.address
            ));
        }
    }
    contact.order(&contact.address, &["PINION", "USERS", "SHARE"])?;
    Ok("all nodes share their users and access keys".to_owned())
}

/// Whether a node's users are shared, and their digest.
fn ask(contact: &Contact, address: &str) -> Result<(bool, Value), String> {
    let reply = contact.login.connect(address)?.call(&[b"PINION", b"USERS"]);
    match &reply.map_err(|error| format!("{address}: {error}"))? {
        Value::Array(fields) if let [_, Value::Int(version), _, digest] = &fields[..] => {
            Ok((*version > 0, digest.clone()))
        }
        other => {
            Err(format!("{address}: PINION USERS was answered {other:?}. It needs release 0.3 on every node"))
        }
    }
}
