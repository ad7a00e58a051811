//! Transactions with very many commands.

use super::transactions::Scene;
use super::*;

fn block(count: usize, command: impl Fn(usize) -> String, last: &str) -> String {
    format!("MULTI, {}, {last}, EXEC", Vec::from_iter((0..count).map(command)).join(", "))
}

fn turns(scene: &Scene) -> u64 {
    scene.cluster.node(0).expect("it runs").machines().map(|core| core.counted().turns).sum()
}

/// DBSIZE makes a job of single steps, and PING one operation.
#[test]
fn a_long_block_needs_few_round_trips() {
    for (last, reply) in [("PING", "+PONG"), ("DBSIZE", ":8000")] {
        let mut options = NodeOptions::small(2, 2, 750);
        (options.shard, options.rows) = Default::default();
        options.world.receive_bytes_max = 1 << 20;
        let mut scene = Scene::of(Cluster::start(vec![options]), Default::default());
        scene.wait(3_000);
        let before = turns(&scene);
        let replies = scene.ask(0, &block(8_000, |key| format!("HSET key{key} f v"), last));
        assert_eq!(replies, format!("+OK *8001 {}{reply}", ":1 ".repeat(8_000)));
        assert!(turns(&scene) - before < 4_000, "{} turns", turns(&scene) - before);
    }
}
