use super::values::parse_bytes;
use super::*;

fn hardware() -> Hardware {
    Hardware { cpus: vec![0, 1, 2, 3], memory_bytes: 16 << 30 }
}

/// Settings from flags, environment and a file called `f.toml`.
fn resolve(flags: &[(&str, &str)], env: &[(&str, &str)], file: &str) -> Result<Config, ConfigError> {
    let flags = flags.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned())).collect();
    let env = env.iter().map(|(k, v)| ((*k).to_owned(), OsString::from(v))).collect();
    let read = |path: &Path| match path.to_str() {
        Some("f.toml") => Ok(file.to_owned()),
        Some("secret") => Ok("s3cret\nnot this\n".to_owned()),
        _ => Err(std::io::Error::from(std::io::ErrorKind::NotFound)),
    };
    Given::collect(&flags, &env, &read)?.resolve(&hardware(), &read)
}

fn error(flags: &[(&str, &str)], env: &[(&str, &str)], file: &str) -> String {
    resolve(flags, env, file).expect_err("this is no configuration").to_string()
}

const FILE: (&str, &str) = ("config", "f.toml");

#[test]
fn nothing_given_is_loopback_all_cores_and_a_share_of_the_memory() {
    let config = resolve(&[], &[], "").expect("defaults are sound");
    assert_eq!((show_binds(&config.binds, &[]), config.port), ("127.0.0.1".to_owned(), 6379));
    assert_eq!(config.data_dir, Path::new("pinion-data"));
    assert_eq!(config.cpus, [0, 1, 2, 3]);
    assert!(config.memory_bytes < 8 << 30 && config.memory_bytes > 4 << 30);
    assert_eq!((config.groups, config.clients.clients_max, config.protected), (None, 10_000, true));
    assert!(config.password.is_none());
    assert_eq!((config.databases, config.announce), (16, Announce::default()));
}

#[test]
fn flags_win_over_the_environment_and_that_over_the_file() {
    let file = "port = 1\nbind = '::1'\ncores = [2, 3]\nmemory = '2GiB'\nmaxclients = 7";
    let env = [("PINION_PORT", "2"), ("PINION_MAXCLIENTS", "8")];
    let config = resolve(&[FILE, ("port", "3")], &env, file).expect("sound");
    assert_eq!((config.port, config.clients.clients_max), (3, 8));
    assert_eq!((show_binds(&config.binds, &[]), config.cpus), ("::1".to_owned(), vec![2, 3]));
    assert_eq!(config.memory_bytes, 2 << 30);
    let named_by_env = resolve(&[], &[("PINION_CONFIG", "f.toml")], "data-dir = '/x'").expect("sound");
    assert_eq!(named_by_env.data_dir, Path::new("/x"));
    let losses = |file: &str| resolve(&[FILE], &[], file).expect("sound").accept_losses;
    assert_eq!(
        (losses("accept-loss = [16, 1]"), losses("accept_loss = 17"), losses("")),
        (vec![16, 1], vec![17], vec![])
    );
}

/// O7: an error names the setting, where it stands, what was given and what is possible.
#[test]
fn errors_say_which_setting_from_where_and_what_was_expected() {
    for (text, parts) in [
        (error(&[("port", "70000")], &[], ""), ["--port", "70000", "0 to 65535"]),
        (error(&[("core-ports", "7000")], &[], ""), ["--core-ports", "7000", "cluster-enabled yes"]),
        (
            error(&[("core-ports", "6376"), ("cluster-enabled", "yes")], &[], ""),
            ["--core-ports", "6376", "do not include 6379"],
        ),
        (
            error(&[("core-ports", "7000"), ("cluster-enabled", "yes"), ("tls-port", "7001")], &[], ""),
            ["--core-ports", "7000", "do not include 7001"],
        ),
        (error(&[("core-ports", "65533")], &[], ""), ["--core-ports", "65533", "0 to 65532"]),
        (error(&[("tls-port", "6379")], &[], ""), ["--tls-port", "6379", "a port other than 6379"]),
        (error(&[], &[("PINION_PORT", "x")], ""), ["PINION_PORT", "\"x\"", "whole number"]),
        (error(&[FILE], &[], "port = 'abc'"), ["port in f.toml", "abc", "65535"]),
        (error(&[FILE], &[], "port = true"), ["port in f.toml", "true", "whole number"]),
        (error(&[FILE], &[], "prot = 1"), ["f.toml", "prot", "did you mean port"]),
        (error(&[FILE], &[], "background_bytes_per_second = 1"), ["f.toml", "background", "mean disk_bytes"]),
        (error(&[FILE], &[], "data_dri = 1"), ["f.toml", "data_dri", "did you mean data_dir"]),
        (error(&[FILE], &[], "data_dir = 'a'\ndata-dir = 'b'"), ["f.toml", "data-dir", "twice"]),
        (error(&[FILE], &[], "[server]\nport = 1"), ["server in f.toml", "a section", "without [section]"]),
        (error(&[FILE], &[], "port\u{a0}= 1"), ["line 1", "special space", "U+00A0"]),
        (error(&[FILE], &[], "\nbind = \u{201c}::1\u{201d}"), ["line 2", "typographic quote", "U+201C"]),
        (error(&[("data-dir", "")], &[], ""), ["--data-dir", "\"\"", "a path"]),
        (error(&[FILE], &[], "port = = 1"), ["f.toml", "not TOML", "line 1, column 8"]),
        (error(&[("config", "absent")], &[], ""), ["absent", "cannot read", "not found"]),
        (error(&[("cores", "0,9")], &[], ""), ["--cores", "0,9", "0,1,2,3"]),
        (error(&[("cores", "1,1")], &[], ""), ["--cores", "1,1", "distinct"]),
        (error(&[("memory", "1MiB")], &[], ""), ["--memory", "1MiB", "96MiB to 16GiB"]),
        (error(&[("memory", "64 GiB")], &[], ""), ["--memory", "64 GiB", "16GiB"]),
        (error(&[("bind", "db1:6379")], &[], ""), ["--bind", "db1:6379", "host names"]),
        (error(&[("databases", "257")], &[], ""), ["--databases", "257", "1 to 255"]),
        (error(&[("cluster-announce-ip", "db1")], &[], ""), ["announce-ip", "db1", "announce-hostname"]),
        (error(&[("cluster-announce-hostname", "a b")], &[], ""), ["announce-hostname", "a b", "host name"]),
        (
            error(
                &[("cluster-announce-port", "1"), ("cluster-enabled", "yes"), ("core-ports", "0")],
                &[],
                "",
            ),
            ["--cluster-announce-port", "1", "--core-ports"],
        ),
        (error(&[("groups", "0")], &[], ""), ["--groups", "0", "1 to 16384"]),
        (error(&[("accept-loss", "16,x")], &[], ""), ["--accept-loss", "16,x", "like 16 or 16,17"]),
        (error(&[("accept-loss", "16,16")], &[], ""), ["--accept-loss", "16,16", "distinct"]),
        (error(&[FILE], &[], "accept_loss = true"), ["accept_loss in f.toml", "true", "list of groups"]),
        (error(&[("protected-mode", "maybe")], &[], ""), ["--protected-mode", "maybe", "yes or no"]),
    ] {
        for part in parts {
            assert!(text.contains(part), "{part:?} is missing in: {text}");
        }
    }
}

/// O6: nobody listens to a network without a password by accident.
#[test]
fn listening_beyond_loopback_needs_a_password_or_the_word() {
    let text = error(&[("bind", "0.0.0.0")], &[], "");
    assert!(text.contains("--requirepass-file") && text.contains("--protected-mode no"), "{text}");
    for binds in ["127.0.0.1 10.0.0.1", "::1 -::", "-10.0.0.1 127.0.0.1", "*"] {
        let text = error(&[("bind", binds)], &[], "");
        assert!(
            text.contains("refusing to listen on") && !text.contains("on 127.0.0.1 without"),
            "{binds}: {text}"
        );
    }
    for extra in [("requirepass", "x"), ("requirepass-file", "secret"), ("protected-mode", "no")] {
        assert!(resolve(&[("bind", "0.0.0.0"), extra], &[], "").is_ok(), "{extra:?}");
    }
    assert!(resolve(&[("bind", "0.0.0.0"), ("requirepass", "")], &[], "").is_err(), "an empty one is none");
    assert!(resolve(&[("bind", "127.0.0.9")], &[], "").is_ok());
    assert!(resolve(&[FILE], &[], "bind = ['127.0.0.1', '::1']").is_ok());
}

/// O6: nodes do not trust a network by accident.
#[test]
fn nodes_beyond_loopback_need_certificates_or_the_word() {
    let (all, own) = (("nodes", "10.0.0.1:7400"), ("node", "10.0.0.1:7400"));
    let text = error(&[all, own, ("tls-cert-file", "of-clients")], &[], "");
    assert!(text.contains("--nodes-tls-cert-file") && text.contains("--nodes-exposed yes"), "{text}");
    for extra in [("nodes-tls-cert-file", "cert"), ("nodes-exposed", "yes")] {
        assert!(resolve(&[all, own, extra], &[], "").is_ok(), "{extra:?}");
    }
}

#[test]
fn a_node_that_joins_names_one_member() {
    let (own, member) = (("node", "127.0.0.2:7400"), "127.0.0.1:7400");
    for given in [&[own, ("join", member)][..], &[own, ("join", "yes"), ("nodes", member)]] {
        let config = resolve(given, &[], "").expect("sound");
        assert!(config.shown.contains(&("nodes", "127.0.0.1:7400 127.0.0.2:7400".to_owned())));
        assert!(config.nodes.is_some_and(|nodes| nodes.join.is_some()));
    }
    assert!(error(&[("join", member)], &[], "").contains("--node is not"));
    assert!(error(&[("read-replica", "yes")], &[], "").contains("together with --join"));
    assert!(error(&[own, ("join", own.1)], &[], "").contains("another one than in --join"));
    assert!(error(&[own, ("nodes", member)], &[], "").contains("one of --nodes"));
    assert!(error(&[own, ("join", "10.0.0.1:7400")], &[], "").contains("--nodes-exposed yes"));
}

/// O6: a host name other than `localhost` may stand for any address.
#[test]
fn named_nodes_need_certificates_unless_they_are_localhost() {
    let (all, own) = (("nodes", "DB1:7400 localhost:7500"), ("node", "db1:7400"));
    let text = error(&[all, own], &[], "");
    assert!(text.contains("--nodes-tls-cert-file") && text.contains("--nodes-exposed yes"), "{text}");
    let config = resolve(&[all, own, ("nodes-exposed", "yes")], &[], "").expect("sound");
    assert!(config.shown.contains(&("nodes", "db1:7400 localhost:7500".to_owned())));
    assert!(config.shown.contains(&("node", "db1:7400".to_owned())));
    assert!(resolve(&[("nodes", "localhost:7400"), ("node", "localhost:7400")], &[], "").is_ok());
}

/// O6: a password is never shown.
#[test]
fn a_password_is_read_and_never_shown() {
    let config = resolve(&[("requirepass-file", "secret")], &[], "").expect("sound");
    assert_eq!(config.password.as_ref().map(Secret::bytes), Some(&b"s3cret"[..]));
    assert!(!format!("{config:?}").contains("s3cret"));
    assert!(config.shown.iter().all(|(_, value)| !value.contains("s3cret")));
    let both = error(&[("requirepass-file", "secret"), ("requirepass", "x")], &[], "");
    assert!(both.contains("keep one"), "{both}");
    for text in ["", "\n \n"] {
        let empty = error(&[("requirepass-file", "f.toml")], &[], text);
        assert!(empty.contains("f.toml is empty"), "{empty}");
    }
    let unquoted = error(&[FILE], &[], "# mine\nrequirepass = s3cret");
    assert!(!unquoted.contains("s3cret") && unquoted.contains("line 2, column 15"), "{unquoted}");
    let wrong = error(&[FILE], &[], "requirepass = 12345");
    assert!(!wrong.contains("12345") && wrong.contains("requirepass in f.toml"), "{wrong}");
}

#[test]
fn errors_shorten_long_keys_and_values() {
    let long = "x".repeat(500_000);
    for file in [
        format!("port = '{long}'"),
        format!("port = ['{long}']"),
        format!("data_dir = '{long}'"),
        format!("{long} = 1"),
        format!("repl-{long} = 1"),
        format!("repl-{long} 1"),
        format!("{long} = 1\n{long} = 2"),
        format!("cores = '{}'", "0-3,".repeat(200_000)),
    ] {
        let text = error(&[FILE], &[], &file);
        assert!(text.len() < 600 && text.contains("f.toml"), "{}", excerpt(&text));
    }
}

#[test]
fn bytes_take_the_usual_units() {
    for (text, bytes) in [
        ("1", 1),
        ("2k", 2000),
        ("2kb", 2048),
        ("3 KiB", 3072),
        ("4MB", 4 << 20),
        ("5mib", 5 << 20),
        ("6G", 6_000_000_000),
        ("7b", 7),
        ("1.5GiB", 3 << 29),
        ("1.5G", 1_500_000_000),
        (".25 mb", 1 << 18),
        ("0.1kb", 102),
        ("512Mi", 512 << 20),
    ] {
        assert_eq!(parse_bytes(text, 0, u64::MAX), Ok(bytes), "{text}");
    }
    for text in ["", "x", "1.5", "1,5G", "1.2.3G", ".+5G", "1e3", "-1.5G", "-1", "1 parsec", "99999999999T"] {
        assert!(parse_bytes(text, 0, u64::MAX).is_err(), "{text}");
    }
}

#[test]
fn the_command_line_takes_every_setting_of_the_table() {
    command().debug_assert();
    let matches =
        command().try_get_matches_from(["pinion", "--port", "7", "--data-dir=/d", "--cores", "0-2"]);
    let flags = flags(&matches.expect("these are flags"));
    assert_eq!(flags.len(), 3);
    assert_eq!(flags["cores"], "0-2");
    let config = Given::collect(&flags, &BTreeMap::new(), &|_| unreachable!("no file is named"));
    let config = config.and_then(|given| given.resolve(&hardware(), &|_| unreachable!("no file is named")));
    assert_eq!(config.expect("sound").cpus, [0, 1, 2]);
    assert!(command().try_get_matches_from(["pinion", "--prot", "7"]).is_err());
    let former = parser().try_get_matches_from(["pinion", "--background-bytes-per-second", "7"]);
    assert!(former.unwrap_err().to_string().contains("renamed to --disk-bytes-per-second"));
}
