//! The users of a new cluster of real processes, and the files of its nodes.

use super::super::gateways::list_tables;
use super::super::reload::hang_up;
use super::*;

const ADMIN: &str = "user default on >admin ~* &* +@all\n";
const APP: &str = "user app on >secret ~* +@all\n";

/// A cluster whose nodes each have an ACL file and a file of access keys.
struct Site(Nodes, String);

impl Site {
    fn start(&self, node: usize) -> Server {
        let path = |name| self.0.scratches[node].path().join(name).display().to_string();
        let own =
            ["--aclfile", &path("users.acl"), "--access-keys-file", &path("keys"), "--dynamodb-port", "0"];
        Server::start(&self.0.scratches[node], &[&self.0.flags(node, &self.1)[..], &own].concat())
    }

    fn start_all(&self) -> [Server; 3] {
        std::thread::scope(|scope| {
            [0, 1, 2]
                .map(|node| scope.spawn(move || self.start(node)))
                .map(|it| it.join().expect("it starts"))
        })
    }
}

fn accepts(server: &Server, user: &str, password: &str) -> bool {
    server.connect().ask(&["AUTH", user, password]) == "OK"
}

fn admin(server: &Server) -> Client {
    let mut client = server.connect();
    assert_eq!(client.ask(&["AUTH", "admin"]), "OK");
    client
}

/// Whether the gateway gets as far as comparing the signature.
fn knows_key(server: &Server, id: &str) -> bool {
    let now = std::process::Command::new("date").args(["-u", "+%Y%m%dT%H%M%SZ"]).output().expect("date runs");
    let now = String::from_utf8_lossy(&now.stdout).trim().to_owned();
    let (day, signature) = (&now[..8], "0".repeat(64));
    let (_, text) = list_tables(
        server,
        &format!(
            "Host: localhost\r\nX-Amz-Date: {now}\r\nAuthorization: AWS4-HMAC-SHA256 \
             Credential={id}/{day}/r/dynamodb/aws4_request, SignedHeaders=host;x-amz-target, Signature={signature}"
        ),
    );
    assert!(text.contains("does not match") || text.contains("is not known"), "{text}");
    text.contains("does not match")
}

/// O12
#[test]
#[ignore = "long: `.ci/run long-tests` runs it"]
fn a_new_cluster_shares_its_users_and_follows_edits_of_its_files() {
    let Some(cpus) = cpus(1) else { return };
    let site = Site(Nodes::new("shared-users", 24), cpus);
    let scratches = &site.0.scratches;
    for scratch in scratches {
        scratch.write("users.acl", &[ADMIN, APP].concat());
        scratch.write("keys", "OLD 0123456789abcdef default\n");
    }
    let mut servers = site.start_all();
    assert_eq!(admin(&servers[0]).ask(&["ACL", "DELUSER", "app"]), "1");
    assert_eq!(admin(&servers[1]).ask(&["ACL", "SETUSER", "unsaved", "on", ">secret"]), "OK");
    assert!(servers.iter().all(|server| !accepts(server, "app", "secret") && knows_key(server, "OLD")));

    // One node has new files. The others start with outdated ones.
    servers.iter_mut().for_each(Server::kill);
    scratches[2].write("users.acl", &[ADMIN, APP, "user added on >secret\n"].concat());
    scratches[2].write("keys", "NEW 0123456789abcdef default\n");
    let mut servers = site.start_all();
    // The line may also name what the third node has added by then.
    servers[0].await_line("user app");
    servers[2].await_line("not in force: key OLD");
    for server in &servers {
        eventually(|| accepts(server, "added", "secret"));
        assert!(accepts(server, "unsaved", "secret") && !accepts(server, "app", "secret"));
        assert!(knows_key(server, "NEW") && knows_key(server, "OLD"), "a restart deletes nothing");
    }

    assert_eq!(admin(&servers[2]).ask(&["ACL", "SAVE"]), "OK");
    assert_eq!(admin(&servers[2]).ask(&["ACL", "DELUSER", "unsaved"]), "1");
    assert_eq!(admin(&servers[2]).ask(&["ACL", "LOAD"]), "OK");
    assert!(accepts(&servers[0], "unsaved", "secret") && !knows_key(&servers[0], "OLD"));
    scratches[2].write("users.acl", "user broken +nonsense\n");
    assert!(admin(&servers[2]).ask(&["ACL", "LOAD"]).contains("no change to the previously active"));

    // The password is lost, and an operator puts the files of one node in force.
    assert_eq!(admin(&servers[0]).ask(&["CONFIG", "SET", "requirepass", "forgotten"]), "OK");
    hang_up(&servers[1]);
    servers[1].await_line("was reloaded");
    assert!(!accepts(&servers[1], "default", "admin"));
    scratches[1].write("data/LOAD_USERS", "");
    hang_up(&servers[1]);
    eventually(|| accepts(&servers[0], "default", "admin"));
    assert!(!scratches[1].path().join("data/LOAD_USERS").exists());
}

/// O12
#[test]
#[ignore = "long: `.ci/run long-tests` runs it"]
fn a_reload_applies_an_old_line_and_a_restart_with_an_old_file_grants_and_deletes_nothing() {
    const READER: &str = "user app on >secret ~* +@read\n";
    let Some(cpus) = cpus(1) else { return };
    let site = Site(Nodes::new("reverted-users", 27), cpus);
    let write = |node: usize, users: &str, keys: &str| {
        site.0.scratches[node].write("users.acl", &[ADMIN, users].concat());
        site.0.scratches[node].write("keys", keys);
    };
    let may_flush =
        |server: &Server| admin(server).ask(&["ACL", "DRYRUN", "app", "FLUSHALL"]).starts_with("OK");
    (0..3).for_each(|node| write(node, READER, ""));
    let mut servers = site.start_all();
    let newer = [READER, "user newer on >secret\n"].concat();
    for (users, keys, is_wide) in [(APP, "", true), (&newer, "NEWER 0123456789abcdef app\n", false)] {
        for (node, server) in servers.iter().enumerate() {
            write(node, users, keys);
            hang_up(server);
        }
        eventually(|| servers.iter().all(|server| may_flush(server) == is_wide));
    }
    for (node, server) in servers.iter_mut().enumerate() {
        server.kill();
        write(node, APP, "");
        *server = site.start(node);
        server.await_line("not in force: key NEWER, user app, user newer");
    }
    // A reload that only rotates the log finds no edit.
    hang_up(&servers[0]);
    servers[0].await_line("was reloaded");
    assert_eq!(settled(&mut admin(&servers[0]), &["ACL", "SETUSER", "last"]), "OK");
    for server in &servers {
        assert!(!may_flush(server) && accepts(server, "newer", "secret") && knows_key(server, "NEWER"));
    }
}

/// O12
#[test]
fn a_node_requires_its_own_password_if_the_cluster_has_none() {
    let Some(cpus) = cpus(1) else { return };
    let nodes = Nodes::new("own-password", 28);
    let mut servers = nodes.start_all(&cpus);
    for password in ["shared", ""] {
        let mut client = servers[0].connect();
        client.ask(&["AUTH", "shared"]);
        assert_eq!(settled(&mut client, &["CONFIG", "SET", "requirepass", password]), "OK");
    }
    servers[1].kill();
    let flags = [&nodes.flags(1, &cpus)[..], &["--requirepass", "admin"]].concat();
    servers[1] = Server::start(&nodes.scratches[1], &flags);
    assert!(servers[1].connect().ask(&["GET", "k"]).starts_with("NOAUTH"));
    assert_eq!(settled(&mut admin(&servers[1]), &["ACL", "SETUSER", "default", "-keys"]), "OK");
    assert!(servers[1].connect().ask(&["GET", "k"]).starts_with("NOAUTH"));
    assert_eq!(servers[0].connect().ask(&["PING"]), "PONG", "the password stays on its node");
    let refusal = admin(&servers[1]).ask(&["CONFIG", "SET", "requirepass", ""]);
    assert!(refusal.contains("this node's requirepass"), "{refusal}");
}

#[test]
fn a_changed_requirepass_takes_effect_with_the_restart_of_one_node() {
    let Some(cpus) = cpus(1) else { return };
    let nodes = Nodes::new("shared-password", 25);
    let mut servers = nodes.start_all(&cpus);
    assert_eq!(servers[0].connect().ask(&["ACL", "SETUSER", "app", "on", ">secret"]), "OK");
    for password in ["first", "second"] {
        servers[1].kill();
        let flags = [&nodes.flags(1, &cpus)[..], &["--requirepass", password]].concat();
        servers[1] = Server::start(&nodes.scratches[1], &flags);
        eventually(|| {
            servers.iter().all(|it| accepts(it, "default", password) && !accepts(it, "default", "other"))
        });
    }
    assert!(accepts(&servers[1], "app", "secret"));
}

#[test]
#[expect(clippy::disallowed_methods, reason = "the test damages a file")]
fn a_lone_node_that_has_lost_its_shared_users_does_not_fall_back_to_its_files() {
    let Some(cpus) = cpus(1) else { return };
    let scratch = Scratch::new("lost-users");
    let flags = ["--cores", &cpus, "--memory", "128MiB"];
    let server = Server::start(&scratch, &flags);
    assert_eq!(settled(&mut server.connect(), &["PINION", "USERS", "SHARE"]), "OK");
    assert_eq!(server.connect().ask(&["CONFIG", "SET", "requirepass", "secret"]), "OK");
    let marker = scratch.path().join("data/SHARED_USERS");
    eventually(|| marker.exists());
    server.stop_having_said(&[]);
    let server = Server::start(&scratch, &flags);
    assert!(server.connect().ask(&["GET", "k"]).starts_with("NOAUTH"));
    server.stop_having_said(&[]);
    for file in std::fs::read_dir(scratch.path().join("data/tree-00000000")).expect("it exists") {
        std::fs::write(file.expect("it is listed").path(), [0xff; 8192]).expect("it is writable");
    }
    let (code, said) = outcome(pinion(&scratch).args(flags));
    assert!(code == Some(1) && said.contains("delete the file SHARED_USERS"), "{said}");
    std::fs::remove_file(marker).expect("it exists");
    assert_eq!(Server::start(&scratch, &flags).connect().ask(&["PING"]), "PONG");
}
