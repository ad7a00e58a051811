//! The ACL file of a real server: read, refused, written, read again.

use std::os::unix::fs::PermissionsExt as _;

use super::process::{Client, Scratch, Server, outcome, pinion};
use super::reload::hang_up;

/// What ACL LIST shows.
fn list(client: &mut Client) -> Vec<String> {
    let count: usize = client.ask(&["ACL", "LIST"]).parse().expect("a number");
    (0..count).map(|_| client.receive().expect("a user")).collect()
}

/// O6, O7: users come from the file; ACL LOAD takes all of a new file or nothing, and says why; ACL SAVE writes hashes.
#[test]
#[expect(clippy::disallowed_methods, reason = "the file of an administrator is removed")]
fn an_acl_file_is_read_refused_and_written() {
    let scratch = Scratch::new("acl-file");
    let Some(cpus) = super::cpus(1) else { return };
    let file = scratch.path().join("users.acl");
    scratch.write("users.acl", "user default on >admin ~* &* +@all\nuser bob on >pw ~a* +get +set\n");
    let flags = ["--cores", &cpus, "--memory", "128MiB", "--aclfile", file.to_str().expect("text")];
    let server = Server::start(&scratch, &flags);
    let (mut admin, mut bob) = (server.connect(), server.connect());
    assert!(admin.ask(&["GET", "a"]).starts_with("NOAUTH"));
    assert_eq!(admin.ask(&["AUTH", "admin"]), "OK");
    assert_eq!(bob.ask(&["AUTH", "bob", "pw"]), "OK");
    assert!(bob.ask(&["GET", "b"]).starts_with("NOPERM"));

    scratch
        .write("users.acl", "user default on nopass ~* &* +@all\nuser eve on >hidden +nonsense\nuser eve\n");
    let refused = admin.ask(&["ACL", "LOAD"]);
    for part in [
        "users.acl: line 2: ",
        "'+nonsense'",
        "line 3: Duplicate user 'eve'",
        "no change to the previously active",
    ] {
        assert!(refused.contains(part) && !refused.contains("hidden"), "{part} is missing in {refused}");
    }
    assert_eq!((list(&mut admin).len(), bob.ask(&["GET", "a"])), (2, "(nil)".to_owned()));

    assert_eq!(admin.ask(&["ACL", "SETUSER", "eve", "on", ">secret", "+ping"]), "OK");
    let shown = list(&mut admin);
    assert_eq!(admin.ask(&["ACL", "SAVE"]), "OK");
    let written = std::fs::read_to_string(&file).expect("it is there");
    assert_eq!(written.lines().collect::<Vec<_>>(), shown);
    assert!(!written.contains("secret") && !written.contains(">"), "{written}");

    // Whose rules are the same stays; who is gone ends.
    let mut eve = server.connect();
    assert_eq!(eve.ask(&["AUTH", "eve", "secret"]), "OK");
    let rest: String =
        written.lines().filter(|line| !line.contains("eve")).map(|line| format!("{line}\n")).collect();
    scratch.write("users.acl", &rest);
    assert_eq!(admin.ask(&["ACL", "LOAD"]), "OK");
    assert_eq!((eve.receive(), bob.ask(&["SET", "a", "1"])), (None, "OK".to_owned()));

    // A new file is its owner's.
    std::fs::remove_file(&file).expect("it is there");
    assert_eq!(admin.ask(&["ACL", "SAVE"]), "OK");
    assert_eq!(std::fs::metadata(&file).expect("it is there").permissions().mode() & 0o777, 0o600);
    let (code, said) = server.stop();
    assert!(code == Some(0) && !said.contains("secret"), "{said}");
    let server = Server::start(&scratch, &flags);
    assert_eq!(server.connect().ask(&["AUTH", "bob", "pw"]), "OK");
}

/// O6, O7: a server does not start with users that make no sense, or with a file that lets anybody on the network in.
#[test]
fn a_start_with_a_wrong_acl_file_is_refused() {
    let scratch = Scratch::new("acl-refused");
    let Some(cpus) = super::cpus(1) else { return };
    let file = scratch.path().join("users.acl").display().to_string();
    let start = |more: &[&str]| {
        outcome(
            pinion(&scratch).args(["--cores", &cpus, "--memory", "128MiB", "--aclfile", &file]).args(more),
        )
    };
    let (code, text) = start(&[]);
    assert!(
        code == Some(2) && text.contains("users.acl cannot be read") && text.contains("--aclfile"),
        "{text}"
    );
    scratch.write("users.acl", "user bob on >hidden\nuser eve on ~a +foo\n");
    let (code, text) = start(&[]);
    assert!(code == Some(2) && text.contains("line 2") && text.contains("'+foo'"), "{text}");
    assert!(!text.contains("hidden"), "{text}");
    scratch.write("users.acl", "user bob on >pw +@all\n");
    let (code, text) = start(&["--bind", "0.0.0.0"]);
    assert!(
        code == Some(2) && text.contains("--requirepass-file") && text.contains("--protected-mode no"),
        "{text}"
    );
    let (_, text) = start(&["--bind", "0.0.0.0", "--requirepass", "secret"]);
    assert!(text.contains("ready on") && !text.contains("secret"), "{text}");
}

/// With an ACL file, too, no command says OK and leaves a server that is open, or that does not start again.
#[test]
fn what_an_acl_file_does_not_keep_is_told() {
    let scratch = Scratch::new("acl-unkept");
    let Some(cpus) = super::cpus(1) else { return };
    let [config, file] = ["pinion.toml", "users.acl"].map(|name| {
        scratch.write(name, "");
        scratch.path().join(name).display().to_string()
    });
    let flags = ["--cores", &cpus, "--memory", "128MiB", "--config", &config, "--aclfile", &file];
    let server = Server::start(&scratch, &flags);
    let mut client = server.connect();
    assert_eq!(client.ask(&["CONFIG", "SET", "requirepass", "secret"]), "OK");
    assert!(client.ask(&["CONFIG", "REWRITE"]).contains("ACL SAVE"));
    assert_eq!(client.ask(&["ACL", "LOAD"]), "OK");
    assert!(server.connect().ask(&["PING"]).starts_with("NOAUTH"));
    for rules in [&["%R~*", "%W~app:*", "%W~*"][..], &["(+get ~f(x))"]] {
        assert_eq!(client.ask(&[&["ACL", "SETUSER", "bob", "reset"], rules].concat()), "OK");
        assert!(client.ask(&["ACL", "SAVE"]).contains("nothing was saved"), "{rules:?}");
        assert_eq!(std::fs::read_to_string(&file).expect("it is there"), "");
    }
    for command in [&["ACL", "SETUSER", "bob", "reset"][..], &["ACL", "SAVE"], &["CONFIG", "REWRITE"]] {
        assert_eq!(client.ask(command), "OK");
    }
    assert_eq!(client.ask(&["ACL", "SETUSER", "default", "-get"]), "OK");
    assert!(client.ask(&["CONFIG", "REWRITE"]).contains("ACL SAVE"));
    scratch.write("users.acl", "nonsense");
    assert!(client.ask(&["CONFIG", "REWRITE"]).contains("users.acl"));
    let (_, said) = server.stop();
    assert!(said.contains("no line for the default user"), "{said}");
}

/// A server without an ACL file says so, and CONFIG REWRITE tells what it cannot write.
#[test]
fn a_password_that_is_kept_nowhere_is_told() {
    let scratch = Scratch::new("acl-none");
    let Some(cpus) = super::cpus(1) else { return };
    scratch.write("pinion.toml", "slowlog_max_len = 5\n");
    let config = scratch.path().join("pinion.toml").display().to_string();
    let server = Server::start(&scratch, &["--cores", &cpus, "--memory", "128MiB", "--config", &config]);
    let mut client = server.connect();
    for command in ["LOAD", "SAVE"] {
        let refused = client.ask(&["ACL", command]);
        assert!(
            refused.contains("not configured to use an ACL file") && refused.contains("--aclfile"),
            "{refused}"
        );
    }
    assert_eq!(client.ask(&["CONFIG", "REWRITE"]), "OK");
    assert_eq!(client.ask(&["ACL", "SETUSER", "bob", "on"]), "OK");
    assert!(client.ask(&["CONFIG", "REWRITE"]).contains("everything was written but users"));
    assert_eq!(client.ask(&["CONFIG", "SET", "requirepass", "secret", "slowlog-max-len", "6"]), "OK");
    let told = client.ask(&["CONFIG", "REWRITE"]);
    assert!(told.contains("everything was written but requirepass") && !told.contains("secret"), "{told}");
    let written = std::fs::read_to_string(&config).expect("it is there");
    assert_eq!(written, "slowlog_max_len = 6\n");
    assert!(server.connect().ask(&["PING"]).starts_with("NOAUTH"));
}

/// O6, O7: SIGHUP takes users over like ACL LOAD; connections of those who are gone end although they send nothing.
#[test]
fn a_reload_takes_over_users_or_says_why_not() {
    let scratch = Scratch::new("acl-reload");
    let Some(cpus) = super::cpus(1) else { return };
    let (bob, eve) = ("user bob on >pw +@all ~*\n", "user eve on >pw +@all ~*\n");
    scratch.write("users.acl", &format!("{bob}{eve}"));
    let file = scratch.path().join("users.acl").display().to_string();
    let mut server = Server::start(&scratch, &["--cores", &cpus, "--memory", "128MiB", "--aclfile", &file]);
    let clients = ["bob", "eve"].map(|name| {
        let mut client = server.connect();
        assert_eq!(client.ask(&["AUTH", name, "pw"]), "OK");
        client
    });
    let [mut bob_client, mut eve_client] = clients;
    scratch.write("users.acl", bob);
    hang_up(&server);
    assert_eq!(eve_client.receive(), None);
    assert_eq!(bob_client.ask(&["PING"]), "PONG");
    scratch.write("users.acl", "user bob on >hidden +nonsense\n");
    hang_up(&server);
    let refusal = server.await_line("not reloaded");
    assert!(refusal.contains("users.acl: line 1"), "{refusal}");
    assert!(bob_client.ask(&["ACL", "LOAD"]).contains("'+nonsense'"));
    assert_eq!(bob_client.ask(&["ACL", "WHOAMI"]), "bob");
    let before = server.said.clone();
    let (code, said) = server.stop();
    assert_eq!(code, Some(0), "{said}");
    assert!(!before.contains("hidden") && !said.contains("hidden"), "{before}{said}");
}

/// O6: a password file with another password is taken over by SIGHUP; who is connected stays.
#[test]
fn a_reload_takes_over_a_new_password() {
    let scratch = Scratch::new("acl-password");
    let Some(cpus) = super::cpus(1) else { return };
    scratch.write("secret", "first\n");
    let file = scratch.path().join("secret").display().to_string();
    let mut server =
        Server::start(&scratch, &["--cores", &cpus, "--memory", "128MiB", "--requirepass-file", &file]);
    let mut client = server.connect();
    assert_eq!(client.ask(&["AUTH", "first"]), "OK");
    scratch.write("secret", "second\n");
    hang_up(&server);
    server.await_line("reloaded: requirepass changed");
    let mut newcomer = server.connect();
    assert!(newcomer.ask(&["AUTH", "first"]).starts_with("WRONGPASS"));
    assert_eq!(newcomer.ask(&["AUTH", "second"]), "OK");
    assert_eq!(client.ask(&["PING"]), "PONG");
}
