//! Users that the cluster shares, under faults.

use pinion_command::acl::{Users, shared};
use pinion_metrics::board::Health;
use pinion_shard::cluster_view::accounts::Import;
use pinion_state::CATALOG_GROUP;
use pinion_state::catalog::accounts::{ACCOUNT_LEASE_MS, Scope};

use super::leadership::groups;
use super::transactions::Scene;
use super::*;

const MERGE: Import = Import::Merge(shared::compare);

/// Three nodes with two cores, the user `app` and the key `k`.
fn scene(seed: u64) -> Scene {
    let mut scene = Scene::of(start(seed, 2, 4), Default::default());
    scene.pass(ACCOUNT_LEASE_MS);
    let replies =
        scene.ask(0, "PINION USERS SHARE, ACL SETUSER app on >old ~* &* +@all, AUTH app old, SET k v");
    assert_eq!(replies, "+OK +OK +OK +OK");
    scene
}

impl Scene {
    fn log_in(&mut self, node: usize, password: &str) -> ClusterClient {
        let client = self.cluster.connect(node, 1);
        assert_eq!(self.say(client, &format!("AUTH app {password}")), "+OK");
        client
    }

    fn say(&mut self, client: ClusterClient, line: &str) -> String {
        answer(&mut self.cluster, client, line)
            .map_or("closed".to_owned(), |reply| reply.trim_end().to_owned())
    }

    fn catalog_leader(&mut self) -> usize {
        (0..3)
            .find(|node| groups(&mut self.cluster, *node).leads(CATALOG_GROUP).is_some())
            .expect("one leads")
    }

    /// Does what a start or a reload does with this ACL file.
    fn read_file(&mut self, node: usize, text: &str, import: Import) {
        let users = Users::default().loaded(text.as_bytes(), None).expect("it is valid");
        let files = shared::files(&users, Scope { other_users: true, ..Scope::default() }, None);
        groups(&mut self.cluster, node).cluster_view().accounts.set_files(files, Some(import));
        self.pass(3_000);
    }
}

/// O12
#[test]
fn a_deleted_user_is_gone_from_every_node() {
    let mut scene = scene(900);
    let (clients, begun) = ([0, 1, 2].map(|node| scene.log_in(node, "old")), scene.cluster.now());
    assert_eq!(scene.ask(1, "ACL DELUSER app nobody"), ":1");
    assert!(scene.cluster.now() < begun.plus_millis(200), "healthy nodes confirm at once");
    for (node, client) in clients.into_iter().enumerate() {
        assert_eq!(scene.say(client, "FLUSHALL"), "closed");
        assert!(scene.ask(node, "AUTH app old").starts_with("-WRONGPASS"));
    }
    assert!(scene.ask(2, "ACL SETUSER app +nonsense").starts_with("-ERR Error in ACL SETUSER modifier"));
    assert_eq!(scene.ask(2, "CONFIG SET requirepass secret"), "+OK");
    let client = scene.cluster.connect(0, 0);
    assert!(scene.say(client, "GET k").starts_with("-NOAUTH"));
    assert_eq!(scene.ask(0, "AUTH secret, GET k"), "+OK v");
}

/// O10, O12
#[test]
fn an_isolated_node_serves_no_data_after_a_revocation() {
    for is_leader in [true, false] {
        let mut scene = scene(901);
        let victim = (scene.catalog_leader() + usize::from(!is_leader)) % 3;
        let [reader, publisher, subscriber] = [(); 3].map(|()| scene.log_in(victim, "old"));
        assert_eq!(scene.say(reader, "PINION READS STALE 60000"), "+OK");
        assert!(scene.say(reader, "GET k").ends_with('v'));
        assert!(scene.say(subscriber, "SUBSCRIBE news").ends_with(":1"));
        scene.isolate(victim, 10 * MILLIS);
        assert_eq!(scene.ask((victim + 1) % 3, "ACL DELUSER app"), ":1");
        scene.cluster.send(publisher, &words("PUBLISH news x"));
        let refusal = "-TRYAGAIN this node cannot confirm";
        assert!(scene.say(reader, "GET k").starts_with(refusal));
        assert!(scene.cluster.take_received(publisher).is_some_and(|it| it.starts_with(refusal.as_bytes())));
        assert_eq!(scene.say(subscriber, "PING"), "closed");
        assert!(scene.ask(victim, "AUTH app old, INFO server").contains("feature_level"));
        assert_ne!(scene.cluster.node(victim).expect("it runs").health(), Health::Good);
        let waiting = scene.send(victim, "GET k");
        scene.cluster.mend();
        assert_eq!(scene.replies(waiting).as_deref(), Some("v"));
        assert_eq!(scene.say(reader, "GET k"), "closed");
    }
}

/// O12
#[test]
fn an_isolated_node_runs_no_admin_command_of_a_user_that_may_be_deleted() {
    let mut scene = scene(908);
    let [client, waiter] = [(); 2].map(|()| scene.log_in(2, "old"));
    scene.cluster.send(waiter, &words("XREAD BLOCK 0 STREAMS jobs $"));
    scene.pass(100);
    scene.isolate(2, 20 * MILLIS);
    assert_eq!(scene.ask(0, "ACL DELUSER app"), ":1");
    for line in ["SLOWLOG GET", "CONFIG SET timeout 1", "ACL LIST", "CLIENT KILL USER default", "SHUTDOWN"] {
        let reply = scene.say(client, line);
        assert!(reply.starts_with("-TRYAGAIN this node cannot confirm"), "{line}: {reply}");
    }
    assert!(scene.cluster.take_received(waiter).is_some_and(|reply| reply.starts_with(b"-TRYAGAIN")));
    for line in ["PING", "ROLE", "PINION GROUPS"] {
        assert!(!scene.say(client, line).starts_with('-'), "{line}");
    }
    assert_eq!(scene.ask(2, "CONFIG SET timeout 0"), "+OK", "the node's own settings admit the default user");
}

/// O12
#[test]
fn a_blocked_client_on_another_node_takes_nothing_after_a_revocation() {
    let mut scene = scene(909);
    let clients = [0, 1, 2].map(|node| scene.log_in(node, "old"));
    clients.into_iter().for_each(|client| scene.cluster.send(client, &words("BLPOP jobs 0")));
    scene.pass(100);
    assert_eq!(scene.ask(0, "ACL SETUSER app resetkeys, RPUSH jobs a b c, LLEN jobs"), "+OK :3 :3");
    for client in clients {
        assert!(scene.cluster.take_received(client).is_some_and(|reply| reply.starts_with(b"-NOPERM")));
    }
}

/// O12
#[test]
fn a_new_leader_waits_for_the_lease_of_a_removed_member() {
    let mut scene = scene(909);
    let leader = scene.catalog_leader();
    let (victim, heir) = ((leader + 1) % 3, (leader + 2) % 3);
    scene.cluster.dismiss(victim);
    let is_removed = |cluster: &mut Cluster| groups(cluster, heir).cluster_members().all().count() == 2;
    assert!(scene.cluster.run_until(MILLIS, is_removed));
    scene.pass(500);
    scene.isolate(victim, 10 * MILLIS);
    assert!(groups(&mut scene.cluster, leader).hand_over(CATALOG_GROUP));
    assert!(scene.cluster.run_until(2_000, |cluster| groups(cluster, heir).leads(CATALOG_GROUP).is_some()));
    assert_eq!(scene.ask(heir, "ACL DELUSER app"), ":1");
    let now = scene.cluster.local(victim, scene.cluster.now());
    assert!(groups(&mut scene.cluster, victim).cluster_view().accounts.lease_end() <= now);
}

/// O8
#[test]
fn elections_do_not_prolong_the_wait_for_an_isolated_node() {
    let mut scene = scene(907);
    let victim = (scene.catalog_leader() + 1) % 3;
    scene.isolate(victim, 10 * MILLIS);
    let (client, begun) = (scene.send((victim + 1) % 3, "ACL DELUSER app"), scene.cluster.now());
    for _ in 0..2 {
        scene.pass(2_000);
        let leader = scene.catalog_leader();
        assert!(groups(&mut scene.cluster, leader).hand_over(CATALOG_GROUP));
        let is_elected =
            |cluster: &mut Cluster| groups(cluster, 3 - victim - leader).leads(CATALOG_GROUP).is_some();
        assert!(scene.cluster.run_until(300, is_elected));
    }
    assert_eq!(scene.replies(client).as_deref(), Some(":1"));
    let millis = scene.cluster.now().nanos_since(begun) / 1_000_000;
    assert!((ACCOUNT_LEASE_MS..ACCOUNT_LEASE_MS + 1_500).contains(&millis), "{millis} ms");
}

/// O12
#[test]
fn a_login_with_a_revoked_password_gets_no_data() {
    let mut scene = scene(902);
    let earlier = scene.log_in(1, "old");
    scene.isolate(2, 10 * MILLIS);
    assert_eq!(scene.ask(0, "ACL SETUSER app resetpass >new"), "+OK");
    let later = scene.log_in(2, "old");
    scene.cluster.mend();
    assert_eq!(scene.say(later, "GET k"), "closed");
    assert!(scene.say(earlier, "GET k").ends_with('v'), "as in Redis, a new password ends no connection");
}

/// O12
#[test]
fn a_deleted_user_cannot_create_itself_again() {
    let mut scene = scene(906);
    let client = scene.log_in(2, "old");
    scene.isolate(2, 10 * MILLIS);
    assert_eq!(scene.ask(0, "ACL DELUSER app"), ":1");
    scene.cluster.send(client, &words("ACL SETUSER app on >old +@all"));
    scene.pass(100);
    scene.cluster.mend();
    scene.pass(MILLIS);
    assert_eq!(scene.ask(0, "ACL USERS"), "*1 default");
}

#[test]
fn a_new_user_waits_for_a_node_that_lags() {
    let mut scene = scene(912);
    scene.isolate(2, 10 * MILLIS);
    assert_eq!(scene.ask(0, "ACL SETUSER late on >secret +@all"), "+OK");
    let logins = ["AUTH late secret", "HELLO 2 AUTH late secret"].map(|login| scene.send(2, login));
    scene.pass(100);
    scene.cluster.mend();
    for login in logins {
        let reply = scene.replies(login).expect("the node runs");
        assert!(!reply.starts_with('-'), "{reply}");
    }
}

/// O12
#[test]
fn a_deleted_user_cannot_log_in_after_a_power_cut() {
    let mut scene = scene(903);
    assert_eq!(scene.ask(0, "ACL SETUSER admin on >secret +@all, ACL DELUSER app"), "+OK :1");
    (0..3).for_each(|node| scene.cluster.crash(node, Pattern::Nothing));
    for node in 0..3 {
        scene.cluster.restart(node);
        scene.pass(100);
        let replies = scene.ask(node, "AUTH admin secret, AUTH app old");
        assert!(replies.starts_with("+OK -TRYAGAIN"), "{replies}");
        scene.cluster.crash(node, Pattern::Nothing);
    }
}

/// O12
#[test]
fn files_change_only_what_an_operator_has_edited() {
    let mut scene = scene(904);
    (0..2).for_each(|node| scene.read_file(node, "user app on >old ~* &* +@all", MERGE));
    assert_eq!(scene.ask(2, "ACL DELUSER app"), ":1");
    scene.cluster.crash(1, Pattern::Nothing);
    scene.cluster.restart(1);
    let edited = "user app on >old ~* &* +@all\nuser new on >secret";
    scene.read_file(1, edited, MERGE);
    assert_eq!(scene.ask(0, "ACL USERS"), "*2 default new");
    let remarks = groups(&mut scene.cluster, 1).take_remarks();
    assert!(remarks.iter().any(|line| line.contains("not in force: user app.")), "{remarks:?}");
    scene.read_file(1, edited, Import::Replace);
    assert_eq!(scene.ask(0, "ACL USERS"), "*3 app default new");
    let client = scene.log_in(0, "old");
    scene.read_file(1, "user app on >other ~* &* +@all", MERGE);
    assert_eq!(scene.say(client, "GET k"), "closed");

    scene.isolate(1, 10 * MILLIS);
    scene.read_file(1, "", Import::Replace);
    scene.pass(7 * MILLIS);
    let remarks = groups(&mut scene.cluster, 1).take_remarks();
    assert!(remarks.iter().any(|line| line.contains("are not in force yet")), "{remarks:?}");
    scene.cluster.mend();
    scene.pass(MILLIS);
    assert_eq!(scene.ask(1, "ACL USERS"), "*2 app default", "a request to load the files expires");
}

/// O12
#[test]
fn a_stale_line_with_other_rights_restores_no_revoked_password() {
    let mut scene = scene(908);
    let logins = |scene: &mut Scene| {
        ["old", "fresh", "third"].map(|password| scene.ask(2, &format!("AUTH app {password}")) == "+OK")
    };
    (0..2).for_each(|node| scene.read_file(node, "user app on >old ~* &* +@all", MERGE));
    assert_eq!(scene.ask(0, "ACL SETUSER app resetpass >fresh"), "+OK");
    for line in ["user app on >old ~* &* +@all -flushall", "user app on >old >third ~* &* +@all -flushall"] {
        scene.read_file(0, line, MERGE);
        assert_eq!(logins(&mut scene), [false, true, false], "{line}");
    }
    scene.read_file(1, "user app on >third ~* &* +@all", MERGE);
    assert_eq!(logins(&mut scene), [false, false, true], "a new password is taken");
    scene.cluster.crash(1, Pattern::Nothing);
    scene.cluster.restart(1);
    scene.read_file(1, "user app on >old ~* +@read", MERGE);
    assert_eq!(logins(&mut scene), [false, false, true]);
}

/// A selector that is added twice shows twice.
#[test]
fn concurrent_changes_apply_once_while_the_leader_crashes() {
    for delay_ms in [0, 1, 2, 4, 8] {
        let mut scene = scene(905 + delay_ms);
        let leader = scene.catalog_leader();
        let change = |number: usize| format!("ACL SETUSER app (~pattern{number})");
        let clients = [1, 2, 4, 5].map(|number| scene.send((leader + number) % 3, &change(number)));
        scene.pass(delay_ms);
        scene.cluster.crash(leader, Pattern::Nothing);
        clients.into_iter().for_each(|client| assert_eq!(scene.replies(client).as_deref(), Some("+OK")));
        scene.cluster.restart(leader);
        let list = scene.ask(leader, "GET k, ACL LIST");
        assert_eq!(
            [1, 2, 4, 5].map(|number| list.matches(&format!("~pattern{number}")).count()),
            [1; 4],
            "{list}"
        );
    }
}

/// O8
#[test]
fn requests_and_subscribers_outlast_the_start_of_sharing_and_a_failover() {
    let mut scene = Scene::of(start(920, 2, 4), Default::default());
    scene.pass(ACCOUNT_LEASE_MS);
    let leader = scene.catalog_leader();
    let node = (leader + 1) % 3;
    let subscriber = scene.cluster.connect(node, 1);
    assert!(scene.say(subscriber, "SUBSCRIBE news").ends_with(":1"));
    assert_eq!(scene.ask(leader, "PINION USERS SHARE"), "+OK");
    scene.cluster.crash(leader, Pattern::Nothing);
    for _ in 0..20 {
        scene.pass(500);
        assert_eq!(scene.ask(node, "SET k v"), "+OK");
    }
    assert!(scene.say(subscriber, "PING").contains("pong"));
}

#[test]
fn sharing_needs_every_member() {
    let mut scene = Scene::of(start(922, 1, 2), Default::default());
    scene.pass(3_000);
    scene.isolate(2, 10 * MILLIS);
    assert!(scene.ask(0, "PINION USERS SHARE").contains("not every member has confirmed"));
    scene.cluster.mend();
    assert_eq!(scene.ask(0, "ACL SETUSER app"), "+OK");
    let joiner = scene.cluster.join().expect("there is room");
    assert!(scene.cluster.run_until(3 * MILLIS, |cluster| cluster.serves() && cluster.is_whole()));
    assert_eq!(scene.ask(joiner, "ACL USERS, SET k v"), "*2 app default +OK");
}

#[test]
fn nodes_stop_polling_when_no_client_waits() {
    let mut scene = Scene::of(start(923, 1, 2), Default::default());
    scene.pass(3_000);
    scene.isolate(2, 100 * MILLIS);
    let sends_per_second = |scene: &mut Scene| {
        scene.pass(5_000);
        let before = scene.cluster.traffic().deliveries;
        scene.pass(1_000);
        scene.cluster.traffic().deliveries - before
    };
    let (before, follower) = (sends_per_second(&mut scene), usize::from(scene.catalog_leader() == 0));
    assert!(scene.ask(follower, "PINION USERS SHARE").contains("not every member has confirmed"));
    let after = sends_per_second(&mut scene);
    assert!(after < before + 100, "{before} before, and {after} after");
}

#[cfg(debug_assertions)]
#[test]
fn returning_users_are_caught() {
    for (bug, test) in [
        ("users-without-lease", "an_isolated_node_serves_no_data_after_a_revocation"),
        ("earlier-user-leases-forgotten", "an_isolated_node_serves_no_data_after_a_revocation"),
        ("stale-login-kept", "a_login_with_a_revoked_password_gets_no_data"),
        ("revoked-user-changes-users", "a_deleted_user_cannot_create_itself_again"),
        ("users-confirmed-unstored", "a_deleted_user_cannot_log_in_after_a_power_cut"),
        ("outdated-files-imported", "files_change_only_what_an_operator_has_edited"),
    ] {
        pinion_io::planted::assert_caught(bug, &[&format!("nodes::users::{test}")]);
    }
}
