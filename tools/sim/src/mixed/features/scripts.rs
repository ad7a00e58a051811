//! Rounds with scripts, functions and numbered transactions.

use super::insist;
use crate::mixed::client::{Outcome, World};

/// Loads code through one node, and calls it through another. The code also uses an undeclared key.
pub(super) async fn scripts(world: &World, round: u64) -> Outcome {
    let (mut loader, mut caller) = (world.connect()?, world.connect()?);
    for step in 1..=2 {
        let body =
            format!("redis.call('INCR', 'calls:{round}') return redis.call('INCRBY', KEYS[1], {step})");
        let call = if round.is_multiple_of(2) {
            loader.send_words(&[b"SCRIPT", b"LOAD", body.as_bytes()]);
            format!("EVALSHA {}", loader.reply().await?)
        } else {
            let library = format!(
                "#!lua name=f{round}\nredis.register_function('f{round}', function(KEYS) {body} end)"
            );
            loader.send_words(&[b"FUNCTION", b"LOAD", b"REPLACE", library.as_bytes()]);
            format!("FCALL {}", loader.reply().await?)
        };
        world.pause(300).await;
        caller.expect(&format!("{call} 1 sum:{round}"), if step == 1 { "1" } else { "3" }).await?;
    }
    world.add_fact(format!("MGET calls:{round} sum:{round}"), "[2 3]");
    Ok(())
}

/// Sends one numbered transaction through several nodes. The first client leaves without its reply.
pub(super) async fn numbered_transaction(world: &World, round: u64) -> Outcome {
    let block = format!("MULTI; PINION ONCE client-{round} 1; INCR debit:{round}; INCR credit:{round}; EXEC");
    let mut first = world.connect()?;
    first.send(&block);
    world.pause(20).await;
    drop(first);
    insist(world, async || world.connect()?.call(&block).await.map(drop)).await?;
    world.add_fact(format!("MGET debit:{round} credit:{round}"), "[1 1]");
    Ok(())
}
