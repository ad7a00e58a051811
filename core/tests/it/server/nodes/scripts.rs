//! A runaway script on real nodes. In the simulator, no time passes while a core computes.

use super::*;

const RUNAWAY: &str = "redis.call('set', 'written', 1) while true do end";

#[test]
#[ignore = "long: `.ci/run long-tests` runs it"]
fn a_runaway_script_leaves_its_node_serving_and_has_no_effect() {
    let Some(cpus) = cpus(1) else { return };
    let nodes = Nodes::new("runaway", 31);
    let servers = nodes.start_all(&cpus);
    let [mut runaway, mut neighbour, mut remote] = [0, 0, 1].map(|node| servers[node].connect());
    assert_eq!(settled(&mut neighbour, &["EVAL", "return 1", "0"]), "1");
    runaway.send(&["EVAL", RUNAWAY, "0"]);
    eventually(|| neighbour.ask(&["SCRIPT", "KILL"]) == "OK");
    assert!(runaway.receive().is_some_and(|reply| reply.starts_with("ERR Script killed by user")));
    assert!(neighbour.ask(&["SCRIPT", "KILL"]).starts_with("NOTBUSY"));

    // A change of a leader makes the script run again, which takes long on a busy machine.
    assert_eq!(neighbour.ask(&["CONFIG", "SET", "request-timeout", "120000"]), "OK");
    let mut rounds = 0;
    let reply = std::thread::scope(|scope| {
        let running = scope.spawn(|| runaway.ask(&["EVAL", RUNAWAY, "0"]));
        while !running.is_finished() {
            rounds += 1;
            // A new script commits on the busy core, and these keys need every group.
            assert_eq!(neighbour.ask(&["EVAL", &format!("return {rounds}"), "0"]), rounds.to_string());
            assert_eq!(remote.ask(&["MSET", "a", "1", "b", "1", "c", "1", "d", "1"]), "OK");
        }
        running.join().expect("it is answered")
    });
    // On a slow machine, it exceeds its time before its steps.
    assert!(reply.starts_with("TOOLONG the script exceeded"), "{reply}");
    assert!(rounds > 5, "only {rounds} rounds ran beside it");
    assert_eq!(remote.ask(&["EXISTS", "written"]), "0");
}
