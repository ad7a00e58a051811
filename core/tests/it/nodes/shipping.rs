//! Scripts whose keys belong to another core or node than their client.

use pinion_cluster::routing::route::Routes;
use pinion_state::Key;

use super::leadership::{groups, slow_disk};
use super::transactions::Scene;
use super::*;

/// One node, and a key on each of the `owners`.
pub fn single_node(default: u64, cores: u16, owners: [u16; 3]) -> Scene {
    let mut cluster = Cluster::standalone(NodeOptions::small(cores, 6, seed(default)));
    cluster.run_until(1_000, |_| false);
    let routes = Routes::of(groups(&mut cluster, 0).layout());
    let mut names = (0..).map(|number| format!("key:{number}"));
    Scene::of(
        cluster,
        owners.map(|core| {
            names
                .find(|key| routes.of_key(&Key::new(key.as_bytes())).core.0 == core)
                .expect("each core has keys")
        }),
    )
}

/// Like [`Scene::send`], through a core of node 0.
pub fn send_on(scene: &mut Scene, core: usize, pipeline: &str) -> ClusterClient {
    let (client, pipeline) =
        (scene.cluster.connect(0, core), scene.expand(&format!("{pipeline}, ECHO end-of-replies")));
    scene.cluster.send(client, &pipeline.split(", ").flat_map(words).collect::<Vec<u8>>());
    client
}

const INCR: &str = "EVAL return(redis.call('INCR',KEYS[1]))";

#[test]
fn a_script_runs_on_the_core_of_its_keys_unless_its_user_is_restricted() {
    let mut scene = single_node(450, 2, [0, 1, 1]);
    let jobs = |scene: &Scene| {
        Vec::from_iter(scene.cluster.node(0).unwrap().machines().map(|core| core.counted().transactions))
    };
    assert_eq!(
        scene.ask(0, &format!("SELECT 3, {INCR} 3 @0 @1 @2, GET @0, SELECT 0, GET @0")),
        "+OK :1 1 +OK $-1"
    );
    assert!(scene.ask(0, "HELLO 3, EVAL return(nil) 1 @1").ends_with(" _"));
    assert_eq!(jobs(&scene), [0, 2]);
    scene.ask(0, "ACL SETUSER reader on nopass ~* +eval +echo");
    assert!(scene.ask(0, &format!("AUTH reader x, {INCR} 1 @1")).contains("can't run this command"));
    assert_eq!(jobs(&scene), [1, 2]);
}

#[test]
fn the_scripts_of_a_pipeline_keep_their_order() {
    // All scripts wait for the core that has the registry, so each other core pauses once.
    for paused in [1, 2] {
        let mut scene = single_node(451, 3, [0, paused, 3 - paused]);
        scene.ask(0, &format!("{INCR} 1 other"));
        scene.cluster.node_mut(0).unwrap().pause(paused.into(), 50);
        let pipeline = format!(
            "{INCR} 3 @0 @1 @1, {INCR} 3 @0 @2 @2, {INCR} 1 @0, INCR @0, {INCR} 3 @0 @2 @2, MGET @0 @1"
        );
        assert_eq!(scene.ask(0, &pipeline), ":1 :2 :3 :4 :5 *2 5 $-1");
    }
}

#[test]
fn a_full_coordinator_refuses_no_script_in_the_middle_of_a_pipeline() {
    let mut scene = single_node(453, 2, [0, 1, 1]);
    scene.ask(0, &format!("{INCR} 1 @2"));
    slow_disk(&mut scene.cluster, 0, 300);
    let clients = Vec::from_iter((0..200).map(|_| scene.cluster.connect(0, 0)));
    for bytes in [1, 200_000] {
        let script = words(&scene.expand(&format!("{INCR} 1 @1 {}", "x".repeat(bytes))));
        clients.iter().for_each(|&client| scene.cluster.send(client, &script));
        scene.wait(10);
    }
    for client in clients {
        super::order::replies(&mut scene.cluster, client, 2);
    }
    assert_eq!(scene.ask(0, "GET @1"), "400");
}

#[test]
fn the_pages_of_a_queue_come_with_its_lock() {
    let mut scene = Scene::new(452);
    for first in (0..2_000).step_by(200) {
        let members: String =
            (first..first + 200).map(|number| format!(" {number} member:{number}")).collect();
        assert_eq!(scene.ask(1, &format!("ZADD @1{members}")), ":200");
    }
    let script = "EVAL return(redis.call('ZRANK',KEYS[1],'member:1999')) 1";
    let [_, _, first, second] = ["{@1}absent", "{@1}absent", "@1", "@1"].map(|key| {
        let sent = |scene: &Scene| {
            scene.cluster.node(0).unwrap().machines().next().unwrap().counted().requests_forwarded
        };
        scene.wait(1_000);
        let before = sent(&scene);
        assert_eq!(scene.ask(0, &format!("{script} {key}")), if key == "@1" { ":1999" } else { "$-1" });
        sent(&scene) - before
    });
    assert!(second + 2 <= first, "{first} round trips, and then {second}");
}
