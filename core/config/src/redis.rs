//! Flags and `redis.conf` directives of redis-server that are not settings of Pinion.
//!
//! A directive is accepted if its value describes what Pinion does anyway. Any other is refused with
//! Pinion's counterpart, because ignoring it could hide a difference that matters.

use std::ffi::OsString;

use pinion_protocol::text::excerpt;

use super::{ConfigError, Kind, Setting, Source, file};

/// Directives with the value that is always in force.
const IN_FORCE: &[(&str, &str)] = &[
    ("appendonly", "yes"),
    ("appendfsync", "always"),
    ("save", ""),
    ("daemonize", "no"),
    ("supervised", "auto"),
    ("supervised", "systemd"),
    ("maxmemory-policy", "noeviction"),
];

/// Directives, separated by blanks, and the advice for them. A `*` at the end stands for any suffix. The
/// first match counts.
const ADVICE: &[(&str, &str)] = &[
    ("dir", "use data-dir. Pinion has its own file format, and does not load RDB or AOF files"),
    ("loglevel", "use log-level with error, warn, info, debug or trace"),
    (
        "save appendonly appendfsync appendfilename appenddirname dbfilename no-appendfsync-on-rewrite \
         stop-writes-on-bgsave-error aof-* auto-aof-* rdb*",
        "remove it. Pinion always syncs each write to its log in data-dir before it replies, and writes no \
         RDB or AOF files",
    ),
    (
        "maxmemory-* lfu-*",
        "remove it. Pinion never evicts keys: data can exceed the memory budget (memory) and stays on \
         disk. Give cache keys a TTL",
    ),
    (
        "daemonize pidfile supervised",
        "remove it. Pinion runs in the foreground: start it with a service manager. It notifies systemd \
         by itself",
    ),
    ("io-threads* server-cpulist bio-cpulist bgsave-cpulist", "use cores, which runs one thread on each CPU"),
    (
        "replicaof slaveof masterauth masteruser primaryauth primaryuser sentinel repl-* replica-* slave-* \
         min-replicas-* min-slaves-*",
        "Pinion replicates with Raft: list the members with nodes and node, or add one with join",
    ),
    (
        "tls-cluster tls-replication tls-client-*",
        "use nodes-tls-cert-file, nodes-tls-key-file and nodes-tls-ca-cert-file for TLS between nodes",
    ),
    ("tls-ca-cert-dir", "concatenate the certificates into one file, and use tls-ca-cert-file"),
    ("tls-key-file-pass", "remove the passphrase with `openssl pkey`, and use tls-key-file"),
    (
        "tls-protocols tls-ciphers tls-ciphersuites tls-dh-params-file tls-prefer-server-ciphers tls-session-*",
        "remove it. Pinion always offers TLS 1.2 and 1.3 with a fixed set of cipher suites",
    ),
    (
        "cluster-announce-bus-port cluster-*",
        "remove it. Use cluster-enabled for Redis Cluster clients, and nodes and node to form a cluster",
    ),
    ("user acl-pubsub-default", "put the users in a file, and name it with aclfile"),
    ("rename-command", "deny the command with an ACL rule such as -flushall, in the file named by aclfile"),
    ("syslog-*", "Pinion logs to standard output, or to logfile"),
    ("include", "Pinion reads one file, named by config. Flags and environment variables override it"),
    (
        "lua-time-limit busy-reply-threshold",
        "remove it. A script blocks no other client, and is undone after 30 seconds. SCRIPT KILL ends it earlier",
    ),
    (
        "loadmodule enable-module-command",
        "remove it. Pinion loads no modules. JSON and Bloom filters are built in",
    ),
    (
        "proto-max-bulk-len client-query-buffer-limit",
        "remove it. The limits on requests follow from memory or are fixed",
    ),
    (
        "hz dynamic-hz active* lazyfree-* hash-max-* list-* set-* zset-* stream-* hll-* jemalloc-* oom-score-* \
         disable-thp always-show-logo proc-title-template crash-* lua-* shutdown-* \
         sanitize-dump-payload enable-protected-configs ignore-warnings bind-source-addr \
         socket-mark-id propagation-error-behavior latency-tracking-info-percentiles locale-collate",
        "remove it. It tunes a part of Redis that Pinion does not have",
    ),
];

/// What to do about `name`, if it is a directive of Redis and not a setting.
pub fn advice(name: &str) -> Option<&'static str> {
    let name = &name.replace('_', "-");
    let matches = |pattern: &str| match pattern.strip_suffix('*') {
        Some(prefix) => name.starts_with(prefix) && !file::is_misspelled(name),
        None => *name == pattern,
    };
    let found = ADVICE.iter().find(|(patterns, _)| patterns.split(' ').any(&matches));
    found.filter(|_| Setting::named(name).is_none()).map(|(_, advice)| *advice)
}

/// The advice for `name`, if it is exactly a directive of Redis that Pinion has in another form.
pub fn counterpart(name: &str) -> Option<&'static str> {
    let found = ADVICE.iter().find(|(patterns, _)| patterns.split(' ').any(|pattern| pattern == name));
    found.map(|(_, advice)| *advice).filter(|advice| !advice.starts_with("remove it."))
}

/// Whether Pinion always behaves as this directive asks.
pub fn is_in_force(name: &str, value: &str) -> bool {
    // `--save '""'` is common in container definitions.
    let value = value.trim().trim_matches('"');
    IN_FORCE.iter().any(|&(known, in_force)| known == name && in_force.eq_ignore_ascii_case(value))
}

/// Rewrites arguments in the style of redis-server for [`super::parser`]. The program name comes first.
///
/// A list may be spread over several arguments, and a value may start with one dash.
///
/// # Errors
/// When a flag is one of redis-server that Pinion cannot follow, or a file is named without `--config`.
pub fn translate_arguments(
    arguments: impl IntoIterator<Item = OsString>,
) -> Result<Vec<OsString>, ConfigError> {
    let is_value = |word: &OsString| {
        word.to_str().is_some_and(|word| !word.starts_with("--") && word != "-h" && word != "-V")
    };
    let mut arguments = arguments.into_iter().peekable();
    let mut translated: Vec<OsString> = arguments.next().into_iter().collect();
    if let Some(word) = arguments.peek().and_then(|word| word.to_str()).filter(|word| !word.starts_with('-'))
    {
        return Err(ConfigError::Positional { argument: excerpt(word) });
    }
    while let Some(argument) = arguments.next() {
        let flag = argument.to_str().and_then(|flag| flag.strip_prefix("--")).unwrap_or_default();
        let (name, attached) = flag.split_once('=').map_or((flag, None), |(name, value)| (name, Some(value)));
        let advice = advice(name);
        let words_max = match Setting::named(name) {
            _ if attached.is_some() => 0,
            Some(Setting { kind: Kind::Addresses | Kind::Nodes, .. }) => usize::MAX,
            Some(_) if name == "client-output-buffer-limit" => usize::MAX,
            Some(_) => 1,
            None if advice.is_some() => usize::MAX,
            None => 0,
        };
        let words: Vec<OsString> =
            std::iter::from_fn(|| arguments.next_if(is_value)).take(words_max).collect();
        let value = words.join(" ".as_ref()).to_string_lossy().into_owned();
        match advice {
            Some(_) if is_in_force(name, attached.unwrap_or(&value)) => {}
            Some(advice) => return Err(ConfigError::Redis { given: format!("--{}", excerpt(name)), advice }),
            None if words.is_empty() => translated.push(argument),
            None => translated.push(format!("--{name}={value}").into()),
        }
    }
    Ok(translated)
}

/// Judges a key of the configuration file that is not a setting. `None`: Redis does not know it either.
pub fn check_key(given: &Source, name: &str, value: &toml::Value) -> Option<Result<(), ConfigError>> {
    let advice = advice(name)?;
    let value = value.as_str().or(value.as_bool().map(|yes| if yes { "yes" } else { "no" }));
    let is_accepted = value.is_some_and(|value| is_in_force(name, value));
    Some(if is_accepted { Ok(()) } else { Err(ConfigError::Redis { given: given.to_string(), advice }) })
}

/// A note for a syntax error, if `line` is a directive in the format of `redis.conf`.
pub fn note_on_syntax(line: &str) -> Option<String> {
    let (name, value) = line.trim().split_once([' ', '\t'])?;
    let advice = advice(name);
    let is_directive =
        (advice.is_some() || Setting::named(name).is_some()) && !value.trim_start().starts_with('=');
    let advice = advice.map(|advice| format!(". As for {}: {advice}", excerpt(name))).unwrap_or_default();
    is_directive.then(|| {
        format!("this line is in the format of redis.conf, which Pinion does not read. `pinion --print-config` prints a template{advice}")
    })
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    fn translate(line: &str) -> Result<String, String> {
        let arguments = ["pinion"].into_iter().chain(line.split(' ')).map(OsString::from);
        let translated = translate_arguments(arguments).map_err(|error| error.to_string())?;
        Ok(translated[1..].join(" | ".as_ref()).into_string().unwrap())
    }

    #[test]
    fn redis_command_lines_are_accepted_where_pinion_behaves_the_same() {
        for (line, expected) in [
            ("--appendonly yes --port 7000 --appendfsync=ALWAYS --daemonize no", "--port=7000"),
            ("--appendonly=yes pinion.toml", "pinion.toml"),
            ("--save  --print-config", "--print-config"),
            ("--save \"\" --maxmemory-policy noeviction -h", "-h"),
            ("--bind 127.0.0.1 -::1 --port=1", "--bind=127.0.0.1 -::1 | --port=1"),
            ("--slowlog-log-slower-than -1", "--slowlog-log-slower-than=-1"),
            ("--client-output-buffer-limit normal 1 2 3", "--client-output-buffer-limit=normal 1 2 3"),
            (
                "--port 1 2 --prot 3 --cluster-enable --port",
                "--port=1 | 2 | --prot | 3 | --cluster-enable | --port",
            ),
        ] {
            assert_eq!(translate(line).as_deref(), Ok(expected));
        }
    }

    #[test]
    fn other_redis_flags_and_directives_name_the_counterpart() {
        let parse = |text: &str| {
            file::parse(Path::new("f"), text).map(|values| values.len()).map_err(|e| e.to_string())
        };
        for (name, value, counterpart) in [
            ("dir", "/data", "use data-dir"),
            ("save", "60 1", "syncs each write"),
            ("appendonly", "no", "syncs each write"),
            ("loglevel", "warning", "use log-level"),
            ("maxmemory-policy", "allkeys-lru", "never evicts"),
            ("replicaof", "primary 6379", "nodes and node"),
            ("masterauth", "s3cret", "nodes and node"),
            ("cluster-config-file", "nodes.conf", "cluster-enabled"),
            ("io-threads", "4", "use cores"),
            ("server_cpulist", "0-3", "use cores"),
            ("hash-max-listpack-entries", "128", "remove it"),
        ] {
            for error in [
                translate(&format!("--{name} {value}")).unwrap_err(),
                parse(&format!("{name} = '{value}'")).unwrap_err(),
                parse(&format!("# Redis\n{name} {value}\n")).unwrap_err(),
            ] {
                assert!(error.contains(counterpart) && !error.contains("s3cret"), "{error}");
            }
        }
        assert_eq!(parse("appendonly = true\nsave = ''\nport = 1"), Ok(1));
        assert!(parse("port 6379").unwrap_err().contains("format of redis.conf"));
        assert!(!parse("port = = 1").unwrap_err().contains("redis.conf"));
        assert!(translate("redis.conf --port 1").unwrap_err().contains("--config"));
    }
}
