//! Transactions across groups, while leaders change, links break and nodes crash.

use pinion_cluster::routing::route::Routes;
use pinion_state::Key;
use pinion_state::transaction::{Open, RecordState};

use super::leadership::{groups, keys_led, slow_disk, spread};
use super::*;

/// A disk this slow holds a transaction up, but does not cost its node the leadership.
const SLOW_MILLIS: u64 = 120;

/// Three nodes, and one key in a group that each of them leads.
pub struct Scene {
    pub cluster: Cluster,
    keys: [String; 3],
    takes_locks: bool,
}

impl Scene {
    pub fn new(seed: u64) -> Self {
        let mut cluster = spread(seed);
        let keys = [0, 1, 2].map(|node| keys_led(&mut cluster, node).remove(0));
        Self::of(cluster, keys)
    }

    /// The same, and MSET and every MULTI block take locks.
    pub fn locking(seed: u64) -> Self {
        Self::new(seed).with_locks()
    }

    pub fn with_locks(self) -> Self {
        Self { takes_locks: true, ..self }
    }

    /// Any cluster, with three keys of the caller's choice.
    pub const fn of(cluster: Cluster, keys: [String; 3]) -> Self {
        Self { cluster, keys, takes_locks: false }
    }

    /// Replaces `@0` to `@2` by the keys.
    pub fn expand(&self, text: &str) -> String {
        (0..3).fold(text.to_owned(), |text, at| text.replace(&format!("@{at}"), &self.keys[at]))
    }

    /// Sends a pipeline through a new connection.
    pub fn send(&mut self, node: usize, pipeline: &str) -> ClusterClient {
        // The relaxed mode divides no command.
        let is_relaxed = self.takes_locks && (pipeline.contains("MSET") || pipeline.contains("MULTI"));
        let mode = if is_relaxed { "CLIENT REPLY SKIP, PINION ORDER RELAXED, " } else { "" };
        let pipeline = self.expand(&format!("{mode}{pipeline}, ECHO end-of-replies"));
        let client = self.cluster.connect(node, 0);
        self.cluster.send(client, &pipeline.split(", ").flat_map(words).collect::<Vec<u8>>());
        client
    }

    /// The replies to a pipeline, without those that only queue a command. `None` if the node has crashed.
    pub fn replies(&mut self, client: ClusterClient) -> Option<String> {
        let mut received = Some(Vec::new());
        let is_done = self.cluster.run_until(2 * MILLIS, |cluster| {
            received =
                received.take().zip(cluster.take_received(client)).map(|(old, new)| [old, new].concat());
            received.as_ref().is_none_or(|bytes| bytes.ends_with(b"end-of-replies\r\n"))
        });
        assert!(is_done, "no reply came");
        let text = String::from_utf8(received?).expect("the replies are text");
        let is_kept = |line: &&str| {
            !["+QUEUED", "end-of-replies"].contains(line) && !line.starts_with("$") || *line == "$-1"
        };
        Some(text.lines().filter(is_kept).collect::<Vec<_>>().join(" "))
    }

    pub fn ask(&mut self, node: usize, pipeline: &str) -> String {
        let client = self.send(node, pipeline);
        self.replies(client).expect("the node runs")
    }

    pub fn wait(&mut self, millis: u64) {
        self.cluster.run_until(millis, |_| false);
    }

    /// Moves the leadership of the group of key 1 to node 0.
    pub fn move_leader_of_key_1(&mut self) {
        let routes = Routes::of(groups(&mut self.cluster, 1).layout());
        let (group, heir) = (
            routes.of_key(&Key::new(self.keys[1].as_bytes())).group,
            groups(&mut self.cluster, 0).layout().node,
        );
        groups(&mut self.cluster, 1).pin_leader(group, Some(heir)).expect("node 1 leads the group");
        assert!(self.cluster.run_until(MILLIS, |cluster| groups(cluster, 0).leads(group).is_some()));
        self.wait(10);
    }

    /// Starts a transaction on node 0 whose lock on key 2 waits for a slow write.
    fn start_with_one_lock_late(&mut self, transaction: &str) -> ClusterClient {
        slow_disk(&mut self.cluster, 2, 2 * SLOW_MILLIS);
        self.send(2, "SET @2 0");
        self.wait(5);
        let client = self.send(0, transaction);
        self.wait(5);
        client
    }

    pub fn open_transactions(&mut self, is_counted: fn(&Open) -> bool) -> usize {
        let cores = (0..self.cluster.count())
            .filter_map(|node| self.cluster.node(node))
            .flat_map(|node| node.machines());
        cores.flat_map(|core| core.owner().open_transactions()).filter(is_counted).count()
    }

    /// The secondaries that are prepared.
    pub fn prepared(&mut self) -> usize {
        self.open_transactions(
            |open| matches!(open.record_state, RecordState::Prepared { primary, .. } if primary != open.group),
        )
    }
}

#[test]
fn commands_and_blocks_take_keys_of_all_nodes() {
    let mut scene = Scene::new(400);
    for (node, pipeline, expected) in [
        (0, "MSET @0 a @1 b @2 c, MGET @2 @1 @0 none, GET @1, DBSIZE", "+OK *4 c b a $-1 b :3"),
        (1, "MSETNX new x @2 y, RENAME @0 @2, EXISTS @0 @1 @2 new, GET @2", ":0 +OK :2 a"),
        (2, "MULTI, DEL @1 @2, RPUSH @0 x y, LMOVE @0 @1 LEFT LEFT, INCR @1, EXEC", "+OK *4 :2 :2 x"),
        (0, "WATCH @0 @1 @2, MULTI, LLEN @1, SET @2 1, EXEC", "+OK +OK *2 :1 +OK"),
        (0, "WATCH @0 @1 @2, MSET @1 2 other 2, MULTI, SET @2 2, EXEC, GET @2", "+OK +OK +OK *-1 1"),
        (1, "MULTI, SET @0 1, FLUSHALL, SET @1 2, EXEC, MGET @0 @1 @2", "+OK *3 +OK +OK +OK *3 $-1 2 $-1"),
        (2, "FLUSHALL, DBSIZE", "+OK :0"),
    ] {
        let replies = scene.ask(node, pipeline);
        assert_eq!(replies.split(" -WRONGTYPE").next(), Some(expected), "{pipeline}");
    }
    scene.wait(1_000);
    assert_eq!(scene.open_transactions(|_| true), 0, "decisions are forgotten");
}

/// T7: the transaction reads key 1 and writes key 2. It loses its lock on key 1 before it has the other.
#[test]
fn a_key_that_was_only_read_is_validated() {
    let mut scene = Scene::locking(401);
    scene.ask(0, "SET @1 old");
    let client = scene.start_with_one_lock_late("COPY @1 @2 REPLACE");
    scene.move_leader_of_key_1();
    assert_eq!(scene.ask(0, "SET @1 new"), "+OK");
    assert_eq!(scene.prepared(), 0);
    assert_eq!(scene.replies(client).as_deref(), Some(":1"));
    assert_eq!(scene.ask(0, "GET @2"), "new");
}

/// `large` is the key whose group becomes the primary.
fn lose_a_lock_before_the_commit(large: &str) {
    let mut scene = Scene::locking(402);
    let filler = "x".repeat(100);
    let block = format!("MULTI, SET {{{large}}}filler {filler}, INCR @1, INCR @2, EXEC");
    let client = scene.start_with_one_lock_late(&block);
    scene.move_leader_of_key_1();
    assert_eq!(scene.ask(0, "INCR @1"), ":1");
    assert_eq!(scene.replies(client).as_deref(), Some("+OK *3 +OK :2 :1"));
    assert_eq!(scene.ask(0, "MGET @1 @2"), "*2 2 1");
}

/// T9
#[test]
fn a_prepare_whose_locks_have_ended_fails() {
    lose_a_lock_before_the_commit("@2");
}

/// T9
#[test]
fn a_commit_in_a_later_term_fails() {
    lose_a_lock_before_the_commit("@1");
}

/// T8: the transaction counts a set of key 1, and a member is added before it has its other lock.
#[test]
fn an_element_that_is_added_under_a_transaction_is_no_phantom() {
    let mut scene = Scene::locking(412);
    scene.ask(0, &format!("SADD @1 {}", "x".repeat(2_000)));
    let client = scene.start_with_one_lock_late("MULTI, SCARD @1, SET @2 counted, EXEC");
    scene.move_leader_of_key_1();
    assert_eq!(scene.ask(0, "SADD @1 new"), ":1");
    assert_eq!(scene.prepared(), 0);
    assert_eq!(scene.replies(client).as_deref(), Some("+OK *2 :2 +OK"));
}

/// T11
#[test]
fn a_read_waits_until_a_committed_transaction_is_resolved() {
    let mut scene = Scene::locking(403);
    slow_disk(&mut scene.cluster, 1, SLOW_MILLIS);
    assert_eq!(scene.ask(0, "MSET @1 1 @2 longer"), "+OK");
    assert_eq!(scene.prepared(), 1);
    let clients = ["GET @1", "DBSIZE"].map(|read| scene.send(2, read));
    assert_eq!(clients.map(|client| scene.replies(client).expect("the node runs")), ["1", ":2"]);
}

/// T11
#[test]
fn a_new_leader_keeps_the_locks_of_a_prepared_transaction() {
    let mut scene = Scene::locking(404);
    slow_disk(&mut scene.cluster, 2, 2 * SLOW_MILLIS);
    let client = scene.send(0, "MULTI, INCR @1, SET @2 longer, EXEC");
    scene.wait(20);
    assert_eq!(scene.prepared(), 1);
    scene.move_leader_of_key_1();
    assert_eq!(scene.ask(0, "INCR @1"), ":2");
    assert_eq!(scene.replies(client).as_deref(), Some("+OK *2 :1 +OK"));
}

/// T6: the key's time passes between the transaction's run and its resolution.
#[test]
fn a_locked_key_does_not_expire_under_its_transaction() {
    let mut scene = Scene::locking(405);
    assert_eq!(scene.ask(0, "SET @1 v PX 60"), "+OK");
    slow_disk(&mut scene.cluster, 2, 2 * SLOW_MILLIS);
    let client = scene.send(0, "MULTI, PERSIST @1, SET @2 longer, EXEC");
    scene.wait(200);
    assert_eq!(scene.ask(1, "GET @1, TTL @1"), "v :-1");
    assert_eq!(scene.replies(client).as_deref(), Some("+OK *2 :1 +OK"));
}

/// The coordinator is node 0, the secondary is on node 1, and the primary on node 2.
fn disturb_at_every_step(seed: u64, disturb: impl Fn(&mut Cluster)) {
    const BLOCK: &str = "MULTI, INCR @1, INCR @2, SET {@2}filler 12345678, EXEC";
    let mut recovered = 0;
    for steps in (0..).step_by(7) {
        let mut scene = Scene::locking(seed);
        let client = scene.send(0, BLOCK);
        let mut was_open = false;
        for _ in 0..steps {
            scene.cluster.step();
            was_open |= scene.prepared() > 0;
        }
        let is_last = was_open && scene.prepared() == 0;
        recovered += scene.prepared();
        disturb(&mut scene.cluster);
        let (disturbed, reader) = (scene.cluster.now(), usize::from(scene.cluster.node(0).is_none()));
        let seen = scene.ask(reader, "MGET @1 @2");
        assert!(["*2 $-1 $-1", "*2 1 1"].contains(&&*seen), "{seen} after {steps} steps");
        let millis = scene.cluster.now().nanos_since(disturbed) / 1_000_000;
        assert!(millis < 3 * ELECTION_TICKS as u64 * TICK_MS, "the keys were locked for {millis} ms");
        if let Some(replies) = scene.replies(client) {
            assert_eq!(replies, "+OK *3 :1 :1 +OK", "after {steps} steps");
            assert_eq!(scene.ask(reader, "MGET @1 @2"), "*2 1 1");
        } else {
            scene.wait(2_000);
            assert_eq!(scene.ask(reader, "MGET @1 @2"), seen, "after {steps} steps");
        }
        scene.wait(500);
        assert_eq!(scene.prepared(), 0);
        if is_last {
            break;
        }
    }
    assert!(recovered > 0, "no fault met a prepared transaction");
}

/// T11
#[test]
fn a_transaction_is_whole_or_absent_after_its_coordinator_crashes() {
    disturb_at_every_step(406, |cluster| cluster.crash(0, Pattern::Nothing));
}

#[test]
fn a_transaction_applies_once_although_a_secondary_crashes() {
    disturb_at_every_step(407, |cluster| cluster.crash(1, Pattern::Nothing));
}

/// T10, O8
#[test]
fn a_transaction_applies_once_although_its_primary_crashes() {
    disturb_at_every_step(408, |cluster| cluster.crash(2, Pattern::Nothing));
}

#[test]
fn a_transaction_applies_once_although_its_links_break() {
    disturb_at_every_step(409, |cluster| cluster.reset(0));
}

/// The prepared effects are in tables when all nodes lose power.
#[test]
fn a_large_prepared_transaction_survives_the_restart_of_all_nodes() {
    let mut scene = Scene::locking(410);
    let value = |bytes: usize| "v".repeat(bytes);
    let client = scene.send(0, &format!("MSET @1 {} @2 {}", value(1_200_000), value(1_300_000)));
    while scene.prepared() == 0 {
        scene.cluster.step();
    }
    slow_disk(&mut scene.cluster, 2, 2 * SLOW_MILLIS);
    groups(&mut scene.cluster, 1).flush();
    scene.wait(SLOW_MILLIS);
    assert_eq!(scene.prepared(), 1);
    (0..3).for_each(|node| scene.cluster.crash(node, Pattern::Nothing));
    assert_eq!(scene.replies(client), None);
    (0..3).for_each(|node| scene.cluster.restart(node));
    scene.wait(MILLIS);
    assert_eq!(scene.ask(1, "STRLEN @1, STRLEN @2"), ":1200000 :1300000");
    // The coordinator is gone, so only recovery can remove the decision.
    assert_eq!(scene.open_transactions(|_| true), 1);
    scene.wait(60_000);
    assert_eq!(scene.open_transactions(|_| true), 0);
}

/// Clients of every node transfer from one hot key, while others keep incrementing it.
#[test]
fn transactions_on_a_hot_key_share_commits_and_never_starve() {
    const CLIENTS: usize = 12;
    const ROUNDS: usize = 20;
    let mut scene = Scene::locking(411);
    let pipeline = |line: &str| [line; ROUNDS].join(", ");
    let clients: Vec<_> = (0..CLIENTS)
        .flat_map(|n| {
            let transfer = format!("MULTI, DECR @1, INCR @{}, EXEC", n % 2 * 2);
            [scene.send(n % 3, &pipeline(&transfer)), scene.send(n % 3, &pipeline("INCR @1, EXISTS @1 @2"))]
        })
        .collect();
    for client in clients {
        let replies = scene.replies(client).expect("the node runs");
        assert!(!replies.contains(" -"), "{replies}");
    }
    let half = CLIENTS * ROUNDS / 2;
    assert_eq!(scene.ask(0, "MGET @0 @1 @2"), format!("*3 {half} 0 {half}"));
    let cores = (0..3).filter_map(|node| scene.cluster.node(node)).flat_map(|node| node.machines());
    let series = cores.flat_map(|core| core.sample().series);
    let commits: u64 =
        series.filter(|series| series.name == "transaction/commit").map(|series| series.count).sum();
    assert!((1..half as u64 / 4).contains(&commits), "{commits} commits");
}

#[cfg(debug_assertions)]
#[test]
fn planted_bugs_of_transactions_are_caught() {
    for (bug, test) in [
        ("read-only-participant-not-validated", "a_key_that_was_only_read_is_validated"),
        ("read-only-participant-not-validated", "an_element_that_is_added_under_a_transaction_is_no_phantom"),
        ("late-prepare-accepted", "a_prepare_whose_locks_have_ended_fails"),
        ("timestamp-before-prepares", "a_prepare_whose_locks_have_ended_fails"),
        ("commit-in-another-term", "a_commit_in_a_later_term_fails"),
        ("staged-commit-aborted", "a_transaction_applies_once_although_its_primary_crashes"),
        ("read-passes-lock", "a_read_waits_until_a_committed_transaction_is_resolved"),
        ("prepared-locks-forgotten", "a_new_leader_keeps_the_locks_of_a_prepared_transaction"),
    ] {
        pinion_io::planted::assert_caught(bug, &[&format!("nodes::transactions::{test}")]);
    }
}
