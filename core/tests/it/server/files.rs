//! The real server with files as people save them, link them and mistake them.
#![expect(clippy::disallowed_methods, reason = "these tests set up the files of an operator")]

use std::os::unix::fs::symlink;

use super::listen_sockets::free_port;
use super::listen_sockets::testing::Authority;
use super::process::{Scratch, Server, outcome, pinion};

/// Turns the text of a clean file into the bytes that an editor saves.
type Save = fn(&str) -> Vec<u8>;

#[test]
fn files_from_windows_editors_give_the_same_server() {
    let Some(cpus) = super::cpus(1) else { return };
    let forms: [Save; 2] = [
        |text| format!("\u{feff}{text}\n\n").replace('\n', "\r\n").into(),
        |text| {
            format!("\u{feff}\n{text}")
                .replace('\n', "\r\n")
                .encode_utf16()
                .flat_map(u16::to_le_bytes)
                .collect()
        },
    ];
    for save in forms {
        let scratch = Scratch::new("saved-files");
        let own = Authority::new("ours").issue("localhost");
        let settings = "# mine\nslowlog_max_len = 7 \t\nrequirepass_file = 'password'\naclfile = 'users'\n\
                        tls_cert_file = 'cert'\ntls_key_file = 'key'\ntls_auth_clients = 'no'\n";
        for (name, text) in [
            ("pinion.toml", settings),
            ("password", "hunter2\n"),
            ("users", "# the application\nuser app on >secret +@all ~* \t\n"),
            ("cert", &own.cert),
            ("key", &own.key.replace('\n', " \t\n")),
        ] {
            std::fs::write(scratch.path().join(name), save(text)).unwrap();
        }
        let [port, tls_port] = [free_port(), free_port()];
        let flags = ["--cores", &cpus, "--memory", "128MiB", "--groups", "1", "--config", "pinion.toml"];
        let ports = ["--port", &port, "--tls-port", &tls_port];
        let server = Server::spawn(pinion(&scratch).current_dir(scratch.path()).args(flags).args(ports));
        let mut client = server.connect();
        assert_eq!(client.ask(&["AUTH", "hunter2"]), "OK");
        assert_eq!(client.ask(&["AUTH", "app", "secret"]), "OK");
        assert_eq!(client.ask(&["ACL", "LOAD"]), "OK");
        assert_eq!(client.ask(&["CONFIG", "SET", "tls-cert-file", "cert"]), "OK");
        assert_eq!(client.ask(&["CONFIG", "REWRITE"]), "OK");
        let rewritten = std::fs::read_to_string(scratch.path().join("pinion.toml")).unwrap();
        assert!(rewritten.contains("# mine\nslowlog_max_len = 7"), "{rewritten}");
    }
}

#[test]
fn oversized_and_ambiguous_files_are_refused_with_the_cause() {
    let scratch = Scratch::new("refused-files");
    let Some(cpus) = super::cpus(1) else { return };
    std::fs::File::create(scratch.path().join("huge")).unwrap().set_len(100 << 20).unwrap();
    scratch.write("commented", "# the password\nhunter2\n");
    let tls_port = free_port();
    for (flags, cause) in [
        (&["--config", "huge"][..], "huge: it is larger than 1 MiB"),
        (&["--requirepass-file", "/dev/zero"], "/dev/zero: it is larger than 1 MiB"),
        (&["--aclfile", "/dev/zero"], "larger than 16 MiB"),
        (&["--tls-port", &tls_port, "--tls-cert-file", "huge"], "huge: it is larger than 16 MiB"),
        (&["--config", "."], "it is a directory"),
        (&["--requirepass-file", "commented"], "looks like a comment"),
    ] {
        let mut command = super::host::under_ulimit("-v 1048576", &scratch);
        let (code, text) = outcome(command.current_dir(scratch.path()).args(["--cores", &cpus]).args(flags));
        assert!(code == Some(2) && text.contains(cause), "{flags:?}: {code:?} {text}");
    }
}

#[test]
fn rewrites_follow_symbolic_links_and_leave_no_other_file() {
    let scratch = Scratch::new("linked-files");
    let Some(cpus) = super::cpus(1) else { return };
    std::fs::create_dir(scratch.path().join("real")).unwrap();
    for name in ["pinion.toml", "users"] {
        scratch.write(&format!("real/{name}"), "");
        symlink(format!("real/{name}"), scratch.path().join(name)).unwrap();
    }
    let flags = ["--cores", &cpus, "--memory", "128MiB", "--config", "pinion.toml", "--aclfile", "users"];
    let server = Server::spawn(pinion(&scratch).current_dir(scratch.path()).args(flags));
    let mut client = server.connect();
    assert_eq!(client.ask(&["CONFIG", "SET", "slowlog-max-len", "7"]), "OK");
    assert_eq!(client.ask(&["ACL", "SETUSER", "app"]), "OK");
    assert_eq!(client.ask(&["ACL", "SAVE"]), "OK");
    assert_eq!(client.ask(&["CONFIG", "REWRITE"]), "OK");
    for (name, line) in [("pinion.toml", "slowlog_max_len = 7"), ("users", "user app off")] {
        assert!(scratch.path().join(name).is_symlink());
        assert!(std::fs::read_to_string(scratch.path().join("real").join(name)).unwrap().contains(line));
    }
    let count = |dir: &str| std::fs::read_dir(scratch.path().join(dir)).unwrap().count();
    assert_eq!((count("."), count("real")), (4, 2));
}

#[test]
fn info_names_the_files_of_the_process_and_the_memory_of_the_machine() {
    let (scratch, cpus) = (Scratch::new("info-files"), super::cpus(1).expect("a CPU"));
    scratch.write("two\nlines.toml", "groups = 1");
    let flags = ["--cores", &cpus, "--memory", "128MiB", "--port", "0", "--config", "two\nlines.toml"];
    let server = Server::spawn(pinion(&scratch).current_dir(scratch.path()).args(flags));
    let info = server.connect().ask(&["INFO"]);
    let field = |name: &str| {
        let value = info.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
        value.unwrap_or_else(|| panic!("{name} is missing in {info}"))
    };
    assert!(field("config_file").starts_with('/') && field("config_file").ends_with("/two lines.toml"));
    assert!(field("executable").starts_with('/') && field("executable").ends_with("/pinion"));
    assert!(["no", "systemd"].contains(&field("process_supervised")));
    let kibibytes = field("total_system_memory").parse::<u64>().expect("a number") >> 10;
    assert!(std::fs::read_to_string("/proc/meminfo").expect("Linux").contains(&format!(" {kibibytes} kB")));
}
