//! Retries inside the server: the clients of a live node see a pause, and each write applies once.

use pinion_protocol::resp::reply::Value;
use pinion_state::CLOCK_GROUP;
use pinion_testkit::seeds::Seeds;

use super::leadership::{groups, keys_led, slow_disk, spread};
use super::*;

/// A key whose leader also has the oracle, and a client of the next node.
struct Scene {
    cluster: Cluster,
    client: ClusterClient,
    leader: usize,
    key: String,
}

impl Scene {
    fn of(mut cluster: Cluster) -> Self {
        let has_oracle = |node: &usize| groups(&mut cluster, *node).leads(CLOCK_GROUP).is_some();
        let leader = (0..3).find(has_oracle).expect("the cluster serves");
        let (client, key) = (cluster.connect((leader + 1) % 3, 0), keys_led(&mut cluster, leader).remove(0));
        let mut scene = Self { cluster, client, leader, key };
        // Only then does a connection have several writes in flight.
        scene.send("PINION ORDER RELAXED; DEL $k");
        scene.expect("+OK :0");
        scene
    }

    /// Sends commands that semicolons separate, and lets 10 ms pass. `$k` stands for the key.
    fn send(&mut self, commands: &str) {
        let bytes: Vec<u8> = commands.replace("$k", &self.key).split("; ").flat_map(words).collect();
        self.cluster.send(self.client, &bytes);
        self.wait(10);
    }

    fn wait(&mut self, millis: u64) {
        // Time jumps to the next event. The end of a cut that affects nothing is such an event.
        let end = self.cluster.now().plus_millis(millis);
        self.cluster.cut(0, 0, millis);
        self.cluster.run_until(millis, |cluster| cluster.now() >= end);
    }

    /// Waits for replies, and compares the first word of each line that is not a length.
    #[track_caller]
    fn expect(&mut self, expected: &str) {
        let (expected, mut text, mut found) = (expected.replace("$k", &self.key), String::new(), Vec::new());
        self.cluster.run_until(MILLIS, |cluster| {
            let bytes = cluster.take_received(self.client).expect("its node runs");
            text += str::from_utf8(&bytes).expect("it is text");
            let lines = text.lines().filter(|line| !line.starts_with(['*', '$']) || line.ends_with("-1"));
            found = lines.filter_map(|line| line.split(' ').next()).map(str::to_owned).collect();
            text.ends_with('\n') && found.len() >= expected.split(' ').count()
        });
        assert_eq!(found.join(" "), expected);
    }

    /// From now on, the leader's replies do not reach the client's node.
    fn delay_replies(&mut self) {
        self.cluster.cut(self.leader, self.client.node, 100);
    }

    /// Drops the delayed replies, with the leader's connections or with the leader.
    fn lose_replies(&mut self, kills_leader: bool) {
        if kills_leader {
            self.cluster.crash(self.leader, Pattern::Nothing)
        } else {
            self.cluster.reset(self.leader)
        }
    }

    /// Sends a command, and loses its reply with the leader. The only replica that can lead next has the command in
    /// its tables, and no longer replays it.
    fn leave_reply_to_restarted_replica(&mut self, command: &str) {
        let heir = (self.leader + 2) % 3;
        self.cluster.cut(self.leader, self.client.node, 700);
        self.send(command);
        self.wait(300);
        groups(&mut self.cluster, heir).flush();
        self.wait(100);
        self.cluster.crash(heir, Pattern::Nothing);
        self.cluster.restart(heir);
        groups(&mut self.cluster, self.client.node).set_leading(true, true);
        self.lose_replies(true);
    }

    /// Runs a command on the third node.
    fn elsewhere(&mut self, command: &str) -> String {
        let client = self.cluster.connect((self.leader + 2) % 3, 0);
        answer(&mut self.cluster, client, &command.replace("$k", &self.key)).expect("its node runs")
    }

    fn duplicates(&self) -> u64 {
        let cores = (0..3).filter_map(|node| self.cluster.node(node)).flat_map(|node| node.machines());
        cores.map(|core| core.counted().duplicate_writes).sum()
    }
}

/// T10: the old or the new leader answers a retry with the replies of the first execution.
#[test]
fn a_write_whose_reply_was_lost_applies_once() {
    for kills_leader in [false, true] {
        let mut scene = Scene::of(spread(400));
        scene.delay_replies();
        scene.send("INCR $k; INCR $k");
        scene.wait(20);
        assert_eq!(scene.elsewhere("INCR $k"), ":3\r\n");
        scene.lose_replies(kills_leader);
        scene.send("INCR $k");
        scene.expect(":1 :2 :4");
        assert_eq!(scene.duplicates(), 2);
        let counters = scene.cluster.node_mut(scene.client.node).expect("it runs").machine_mut(0).counters();
        assert!(counters.requests_retried >= 2 && counters.retry_bytes == 0, "{counters:?}");
    }
}

/// T10
#[test]
fn a_reply_outlasts_a_flush_and_a_restart() {
    for (command, reply) in [("LPOP $k", "a"), ("BLPOP $k 0", "$k a"), ("BLPOP {$k}empty 4", "*-1")] {
        let mut scene = Scene::of(spread(410));
        scene.elsewhere("RPUSH $k a b");
        scene.leave_reply_to_restarted_replica(command);
        scene.expect(reply);
    }
}

/// The leader refuses the large second command for lack of memory, and accepts the third.
fn refuse_second(commands: [&str; 3]) -> Scene {
    let mut scene = Scene::of(spread(401));
    (0..3).for_each(|node| slow_disk(&mut scene.cluster, node, 60));
    groups(&mut scene.cluster, scene.leader).set_proposal_bytes_max(2_000);
    scene.delay_replies();
    commands.into_iter().for_each(|command| scene.send(command));
    scene
}

/// O8
#[test]
fn a_write_does_not_overtake_one_that_is_retried() {
    let large = format!("APPEND $k {}", "b".repeat(3_000));
    refuse_second(["APPEND $k a", &large, "APPEND $k c"]).expect(":1 :3001 :3002");
}

/// O8: BITFIELD reads or writes, so both can belong to one relaxed run.
#[test]
fn a_read_sees_an_earlier_write_that_is_retried() {
    let large = format!("BITFIELD $k{}", " SET u8 0 2".repeat(300));
    refuse_second(["BITFIELD $k SET u8 0 1", &large, "BITFIELD $k GET u8 0"])
        .expect(&format!(":0 :1{}", " :2".repeat(300)));
}

/// O8
#[test]
fn a_retried_read_sees_no_later_write_of_its_connection() {
    let mut scene = Scene::of(spread(402));
    scene.send("BITFIELD $k SET u8 0 1; BITFIELD $k GET u8 0");
    scene.expect(":0 :1");
    scene.delay_replies();
    scene.send("BITFIELD $k GET u8 0; BITFIELD $k SET u8 0 2; BITFIELD $k GET u8 0");
    scene.wait(20);
    scene.lose_replies(false);
    scene.expect(":1 :1 :2");
}

/// O8: the client gets the element that the leader popped for it, and takes no second one.
#[test]
fn a_blocked_pop_whose_reply_was_lost_gets_its_element() {
    for kills_leader in [false, true] {
        let mut scene = Scene::of(spread(403));
        scene.send("BLPOP $k 0");
        scene.wait(50);
        scene.delay_replies();
        assert_eq!(scene.elsewhere("RPUSH $k first second"), ":2\r\n");
        scene.lose_replies(kills_leader);
        scene.send("LRANGE $k 0 -1");
        scene.expect("$k first second");
    }
}

/// T10
#[test]
fn a_large_element_survives_the_loss_of_its_reply() {
    pop_large_element(|scene| {
        scene.delay_replies();
        scene.send("BLPOP $k 0");
        assert_eq!(scene.elsewhere("LLEN $k"), ":0\r\n");
        scene.lose_replies(true);
    });
}

/// T10
#[test]
fn a_large_reply_outlasts_a_flush_and_a_restart() {
    pop_large_element(|scene| scene.leave_reply_to_restarted_replica("BLPOP $k 0"));
}

/// T10: the replies exceed the cache, and some are in tables when the retry comes.
#[test]
fn a_pipeline_of_large_pops_survives_the_loss_of_its_leader() {
    let mut scene = Scene::of(spread(411));
    let elements = Vec::from_iter((100..300).map(|number| number.to_string().repeat(number * 45)));
    elements.iter().for_each(|element| drop(scene.elsewhere(&format!("RPUSH $k {element}"))));
    // Short replies let more pops run at once.
    scene.send(&["LPOP absent"; 200].join("; "));
    scene.expect(&["$-1"; 200].join(" "));
    scene.leave_reply_to_restarted_replica(&["LPOP $k"; 200].join("; "));
    let expected = Vec::from_iter(elements.into_iter().map(|it| Value::Bulk(Some(it.into()))));
    assert!(super::order::replies(&mut scene.cluster, scene.client, 200) == expected);
    assert!(scene.duplicates() >= 128);
}

#[test]
fn a_flush_stores_no_large_reply_that_has_arrived() {
    for pop in ["LPOP $k", "BLPOP $k 0"] {
        let mut scene = Scene::of(with_default_sizes());
        scene.elsewhere(&format!("RPUSH $k {0} {0} {0}", "x".repeat(40_000)));
        let clients = [(); 3].map(|()| scene.cluster.connect(scene.client.node, 0));
        clients.iter().for_each(|&client| scene.cluster.send(client, &words(&pop.replace("$k", &scene.key))));
        scene.wait(1_000);
        assert_eq!(scene.elsewhere("EXISTS $k"), ":0\r\n");
        let core = groups(&mut scene.cluster, scene.leader);
        core.flush();
        let replies = pinion_lsm::KeyRange { from: &[0, 1], to: Some(&[0, 2]) };
        let cursors = Vec::from_iter(
            core.ids()
                .filter_map(|id| Some(core.machine(id)?.tree().cursor(replies, pinion_lsm::Timestamp::MAX))),
        );
        scene.wait(500);
        let mut stored_bytes = 0;
        for mut cursor in cursors {
            while let Some(row) = cursor.try_step(false).expect("it holds the pool").unwrap() {
                stored_bytes += row.value.len();
            }
        }
        assert!((1..10_000).contains(&stored_bytes), "{pop}: {stored_bytes}");
    }
}

fn with_default_sizes() -> Cluster {
    let mut options = NodeOptions::small(1, 6, 409);
    (options.shard, options.rows) = Default::default();
    let mut cluster = Cluster::start(vec![options; 3]);
    cluster.run_until(MILLIS, |_| false);
    cluster
}

fn pop_large_element(pop: fn(&mut Scene)) {
    let (mut scene, element) = (Scene::of(with_default_sizes()), "x".repeat(5 << 20));
    assert_eq!(scene.elsewhere(&format!("RPUSH $k {element}")), ":1\r\n");
    scene.wait(200);
    pop(&mut scene);
    let expected = Value::Array([scene.key, element].map(|it| Value::Bulk(Some(it.into()))).into());
    assert!(super::order::replies(&mut scene.cluster, scene.client, 1) == [expected]);
}

#[test]
fn a_blocked_pop_whose_time_ends_during_an_election_gets_a_null() {
    let mut scene = Scene::of(spread(404));
    scene.send("BLPOP $k 0.2");
    scene.wait(50);
    scene.lose_replies(true);
    scene.expect("*-1");
}

#[test]
fn the_error_at_the_timeout_says_whether_the_write_may_have_applied() {
    let mut scene = Scene::of(spread(405));
    scene.send("CONFIG SET request-timeout 300");
    scene.delay_replies();
    scene.send("INCR $k");
    let others = [scene.leader, (scene.leader + 2) % 3];
    others.into_iter().for_each(|node| scene.cluster.crash(node, Pattern::Everything));
    let begun = scene.cluster.now();
    scene.expect("+OK -UNKNOWN");
    scene.send("INCRBY $k 10; GET $k");
    scene.expect("-TRYAGAIN -TRYAGAIN");
    let millis = scene.cluster.now().nanos_since(begun) / 1_000_000;
    assert!((500..5_500).contains(&millis), "{millis} ms");
    others.into_iter().for_each(|node| scene.cluster.restart(node));
    scene.send("CONFIG SET request-timeout 10000; GET $k");
    scene.expect("+OK 1");
}

/// O8
#[test]
fn a_new_cluster_answers_its_first_commands_without_an_error() {
    let mut cluster = Cluster::start(vec![NodeOptions::small(2, 4, seed(407)); 3]);
    let (client, others) = (cluster.connect(0, 0), [1, 2].map(|node| cluster.connect(node, 1)));
    cluster.send(others[0], &words("HSET h f v"));
    cluster.send(others[1], &words("GET absent"));
    let mut scene = Scene { cluster, client, leader: 0, key: "k".to_owned() };
    (0..300).for_each(|_| scene.send("INCR $k"));
    scene.expect(&(1..=300).map(|sum| format!(":{sum}")).collect::<Vec<_>>().join(" "));
    let replies = others.map(|other| scene.cluster.take_received(other).expect("its node runs"));
    assert_eq!(replies, [&b":1\r\n"[..], b"$-1\r\n"]);
}

/// Drains any node, breaks or cuts links, or kills or restarts one of the nodes 1 and 2.
fn disturb(cluster: &mut Cluster, rng: &mut fastrand::Rng) {
    if let Some(down) = (1..3).find(|&node| cluster.node(node).is_none()) {
        return cluster.restart(down);
    }
    let node = rng.usize(..3);
    match rng.u8(..4) {
        0 => (0..3).for_each(|other| groups(cluster, other).set_leading(other == node, true)),
        1 => cluster.crash(rng.usize(1..3), Pattern::Nothing),
        2 => cluster.reset(node),
        _ => (0..3).filter(|&to| to != node).for_each(|to| cluster.cut(node, to, rng.u64(50..1_500))),
    }
}

/// T10, O8: each client of node 0 gets exactly the replies that a single server would give.
#[test]
fn pipelines_see_no_error_through_kills_drains_and_cut_links() {
    for seed in Seeds::new(2).iter() {
        let options = NodeOptions { request_timeout_ms: 10_000, ..NodeOptions::small(2, 4, seed) };
        let (mut cluster, mut rng) = (Cluster::start(vec![options; 3]), fastrand::Rng::with_seed(seed));
        cluster.run_until(3_000, |_| false);
        let mut clients: Vec<_> = (0..6).map(|at| (cluster.connect(0, at % 2), 0, String::new())).collect();
        for step in 1..=1_200 {
            if step % 100 == 0 {
                disturb(&mut cluster, &mut rng);
            }
            let at = rng.usize(..clients.len());
            let (client, sum, expected) = &mut clients[at];
            for _ in 0..rng.usize(1..5) {
                let (command, reply) = match rng.u8(..12) {
                    0 if *sum > 0 => (format!("GET {at}"), format!("${}\r\n{sum}", format!("{sum}").len())),
                    1 => (
                        format!("RPUSH {{{at}}}l x; BLPOP {{{at}}}l 0"),
                        format!(":1\r\n*2\r\n$4\r\n{{{at}}}l\r\n$1\r\nx"),
                    ),
                    _ => {
                        *sum += 1;
                        (format!("INCR {at}"), format!(":{sum}"))
                    }
                };
                cluster.send(*client, &command.split("; ").flat_map(words).collect::<Vec<_>>());
                *expected += &format!("{reply}\r\n");
            }
            cluster.run_until(8, |_| false);
            cluster.node(0).expect("it runs").check();
        }
        cluster.run_until(MILLIS, |_| false);
        for (client, _, expected) in clients {
            let received =
                String::from_utf8(cluster.take_received(client).expect("its node runs")).expect("it is text");
            let differs =
                received.lines().zip(expected.lines()).find(|(received, expected)| received != expected);
            assert_eq!((differs, received.len()), (None, expected.len()), "seed {seed}");
        }
        let counters: Vec<_> =
            cluster.node(0).expect("it runs").machines().map(|core| core.counters()).collect();
        assert!(counters.iter().all(|it| it.requests_retried > 0 && it.retry_bytes == 0), "{counters:?}");
    }
}

#[test]
#[cfg(debug_assertions)]
fn bugs_in_retries_are_caught() {
    for (bug, test) in [
        ("retry-applied-twice", "a_write_whose_reply_was_lost_applies_once"),
        ("evicted-replies-dropped", "a_pipeline_of_large_pops_survives_the_loss_of_its_leader"),
        ("replies-not-stored", "a_reply_outlasts_a_flush_and_a_restart"),
        ("retry-overtaken", "a_write_does_not_overtake_one_that_is_retried"),
        ("read-forgets-own-write", "a_read_sees_an_earlier_write_that_is_retried"),
        ("read-forgets-own-write", "a_retried_read_sees_no_later_write_of_its_connection"),
        ("lost-pop-not-inquired", "a_blocked_pop_whose_reply_was_lost_gets_its_element"),
    ] {
        pinion_io::planted::assert_caught(bug, &[&format!("nodes::retries::{test}")]);
    }
}
