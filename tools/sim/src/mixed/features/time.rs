//! Rounds that compare expiry with the true time of the simulation.

use crate::mixed::client::{Outcome, World};

/// Clocks count whole milliseconds, and the oracle follows the wall clock in steps.
const EARLY_MS_MAX: u64 = 20;
/// Expiry time stands still while the oracle cannot renew its ceiling.
const LATE_MS_MAX: u64 = 5_000;

/// Watches a key or a hash field until it has expired.
pub(super) async fn expiry(world: &World, round: u64) -> Outcome {
    let (key, ttl_ms) = (format!("volatile:{round}"), world.draw(100..4_000));
    let (write, read) = match world.draw(..2) {
        0 => (format!("SET {key} x PX {ttl_ms}"), format!("EXISTS {key}")),
        _ => (format!("HSET {key} f x g y; HPEXPIRE {key} {ttl_ms} FIELDS 1 f"), format!("HEXISTS {key} f")),
    };
    let earliest = world.now().plus_millis(ttl_ms - EARLY_MS_MAX);
    world.connect()?.call(&write).await?;
    let (latest, mut client) = (world.now().plus_millis(ttl_ms + LATE_MS_MAX), world.connect()?);
    loop {
        let sent = world.now();
        match client.call(&read).await?.as_str() {
            "0" if world.now() < earliest => {
                let early_ms = earliest.nanos_since(world.now()) / 1_000_000 + EARLY_MS_MAX;
                return Err(client.violation(&format!("expired early by {early_ms} ms")));
            }
            "0" => break,
            _ if sent > latest => return Err(client.violation("expired late")),
            _ => world.pause(200).await,
        }
    }
    world.add_fact(read, "0");
    Ok(())
}

/// Tries to take a lock that only its expiry releases.
pub(super) async fn lock(world: &World, round: u64) -> Outcome {
    let (mut client, ttl_ms) = (world.connect()?, world.draw(500..5_000));
    let end = world.now().plus_millis(ttl_ms - EARLY_MS_MAX);
    if client.call(&format!("SET lock {round} NX PX {ttl_ms}")).await? == "OK" {
        let (start, mut scene) = (world.now(), world.scene());
        let tenures = &mut scene.models.lock_tenures;
        if let Some(other) = tenures.iter().find(|other| start.max(other.start) < end.min(other.end)) {
            return Err(
                client.violation(&format!("expired early: another client holds the lock in {other:?}"))
            );
        }
        tenures.push(start..end);
    }
    Ok(())
}
