//! Rounds in which some clients misbehave. The clients of all other features must not notice them.

use crate::mixed::client::{Outcome, World};

const PAGE_BYTES: usize = 24 << 10;
const JOB_BYTES: usize = 20 << 10;

pub(super) async fn misbehave(world: &World, round: u64) -> Outcome {
    match world.draw(..3) {
        0 => stop_reading(world, round).await,
        1 => flood(world, round).await,
        _ => run_long_script(world, round).await,
    }
}

/// Clients ask for large replies with writes, and read none. A worker on their node must get each of its jobs.
async fn stop_reading(world: &World, round: u64) -> Outcome {
    let (mut worker, job) = (world.connect()?, "j".repeat(JOB_BYTES));
    let fill = format!("SET page:{round} {}; RPUSH work:{round} {job} {job}", "p".repeat(PAGE_BYTES));
    worker.expect(&fill, "OK; 2").await?;
    let commands =
        [format!("GETEX none:{round}; ").repeat(12), format!("GETEX page:{round}; ").repeat(24)].concat();
    let mut stuck = Vec::new();
    for _ in 0..6 {
        let mut client = worker.connect_beside()?;
        client.stop_reading();
        client.send(&format!("{}; {commands}PING", world.draw_order()));
        stuck.push(client);
    }
    for pop in
        [format!("LPOP work:{round}"), format!("EVAL return(redis.call('LPOP',KEYS[1])) 1 work:{round}")]
    {
        world.pause(1_000).await;
        worker.expect(&pop, &job).await?;
    }
    worker.expect(&format!("DEL page:{round} work:{round}"), "1").await
}

/// One client sends far more commands than may be outstanding as jobs.
async fn flood(world: &World, round: u64) -> Outcome {
    const COMMANDS: usize = 600;
    let mut client = world.connect()?;
    let commands = Vec::from_iter((0..COMMANDS).map(|number| format!("INCR flood:{round}:{}", number % 3)));
    client.call(&format!("{}; {}", world.draw_order(), commands.join("; "))).await?;
    (0..3).for_each(|key| world.add_fact(format!("GET flood:{round}:{key}"), COMMANDS / 3));
    Ok(())
}

/// A script holds its key for many calls.
async fn run_long_script(world: &World, round: u64) -> Outcome {
    let script = "for\ti=1,2000\tdo\tredis.call('INCR',KEYS[1])\tend";
    world.connect()?.expect(&format!("EVAL {script} 1 long:{round}"), "nil").await?;
    world.add_fact(format!("GET long:{round}"), 2000);
    Ok(())
}
