//! `import`, `export` and `compare`.

use pinion_state::rdb::{crc64, put_length, put_string};

use super::*;

fn write_rdb(servers: &Servers, name: &str, version: u32, records: &[u8]) {
    let file = [format!("REDIS{version:04}").as_bytes(), records, b"\xff"].concat();
    let file = [&file[..], &crc64(0, &file).to_le_bytes()].concat();
    std::fs::write(servers.dir.join(name), file).expect("the file is writable");
}

#[test]
fn every_type_survives_import_and_export() {
    let Some(servers) = Servers::start("import") else { return };
    let (mut old, mut new) = (connect(&servers.old), connect(&servers.new));
    fill(&mut old);
    // This list is too large for one RESTORE.
    let mut rng = fastrand::Rng::with_seed(1);
    for _ in 0..3 {
        let element: Vec<u8> = (0..400_000).map(|_| rng.u8(..)).collect();
        old.call(&[b"RPUSH", b"large", &element, b"x"]).expect("it answers");
    }
    ok(&mut old, "EXPIRE large 3000");
    ok(&mut old, "SAVE");

    let file = std::fs::read(servers.dir.join("dump.rdb")).expect("Redis has saved");
    std::fs::write(servers.dir.join("cut.rdb"), &file[..file.len() - 20]).expect("the file is writable");
    let refusal = servers.ctl("import cut.rdb --address NEW", false);
    assert!(refusal.contains("cut.rdb: offset ") && refusal.contains("truncated"), "{refusal}");
    assert_eq!(ok(&mut new, "DBSIZE"), Value::Int(0));

    assert!(servers.ctl("import dump.rdb --address NEW", true).contains("imported 20 keys and 1 function"));
    servers.assert_equal();
    assert_eq!(ok(&mut new, "FCALL one 0"), Value::Int(1));
    assert_eq!(ok(&mut new, "LINDEX list 2").text().as_deref(), Some("e3"));
    assert_eq!(ok(&mut new, "PEXPIRETIME large"), ok(&mut old, "PEXPIRETIME large"));
    assert!(servers.ctl("import dump.rdb --address NEW", false).contains("--overwrite"));

    assert!(servers.ctl("export back.rdb --address NEW", true).contains("exported 20 keys"));
    assert!(servers.ctl("export back.rdb --address NEW", false).contains("--overwrite"));
    let (_redis, address) = start_redis(&servers.dir, "back.rdb", free_port().expect("a port is free"));
    ok(&mut connect(&address), "ACL SETUSER mover on >old-secret ~* +@all");
    servers.ctl(&format!("compare --old {address} --address NEW --tolerance-ms 0"), true);
}

#[test]
fn unsupported_and_oversized_keys_are_reported_and_field_expiry_is_kept() {
    let Some(servers) = Servers::start("unsupported") else { return };
    let mut new = connect(&servers.new);
    // A module value, an expired string, and a hash whose field `f` expires in the year 2100.
    let mut records = b"\x07\x03doc\x81\x45\xe2\x52\x38\xdf\x91\x2c\x03\x00".to_vec();
    records.extend(b"\xfc\x01\0\0\0\0\0\0\0\x00\x04gone\x01v\x18\x01h");
    records.extend(4_102_444_800_000_u64.to_le_bytes());
    records.extend(b"\x02\x01\x01f\x01v\x00\x01g\x01w");
    write_rdb(&servers, "module.rdb", 12, &records);
    let import = "import module.rdb --address NEW";
    assert!(servers.ctl(import, false).contains("db 0 key \"doc\": module type ReJSON-RL"));
    assert_eq!(ok(&mut new, "DBSIZE"), Value::Int(0));
    let report = servers.ctl(&format!("{import} --skip-unsupported"), true);
    assert!(report.contains("ReJSON-RL") && report.contains("1 had expired, 1 were skipped"), "{report}");
    let deadlines = Value::Array(vec![Value::Int(4_102_444_800_000), Value::Int(-1)]);
    assert_eq!(ok(&mut new, "HPEXPIRETIME h FIELDS 2 f g"), deadlines);

    let mut records = b"\x02\x04wide".to_vec();
    put_length(2, &mut records);
    put_string(b"short", usize::MAX, &mut records);
    put_string(&vec![b'm'; (16 << 20) + 1], usize::MAX, &mut records);
    write_rdb(&servers, "wide.rdb", 10, &records);
    for command in ["import wide.rdb --check", "import wide.rdb --address NEW --overwrite"] {
        let report = servers.ctl(command, false);
        assert!(report.contains("db 0 key \"wide\": collection with a string above 16 MiB"), "{report}");
    }
    assert_eq!(ok(&mut new, "EXISTS wide"), Value::Int(0));
}

#[test]
fn the_check_names_the_streams_beyond_a_limit() {
    let Some(servers) = Servers::start("large-streams") else { return };
    let mut old = connect(&servers.old);
    let (value, name) = (vec![b'v'; 9 << 20], "n".repeat((32 << 10) + 1));
    old.call(&[b"XADD", b"entry", b"1", b"a", &value, b"b", &value]).expect("it answers");
    ok(&mut old, &format!("XGROUP CREATE group {name} 0 MKSTREAM"));
    ok(&mut old, "XGROUP CREATE consumer g 0 MKSTREAM");
    ok(&mut old, &format!("XGROUP CREATECONSUMER consumer g {name}"));
    ok(&mut old, &format!("XGROUP CREATE fitting {} 0 MKSTREAM", &name[1..]));
    ok(&mut old, "SAVE");
    let report = servers.ctl("import dump.rdb --check", false);
    for line in [
        "\"entry\": stream with an entry above 17 MiB",
        "\"group\": stream with a group or consumer name above 32 KiB",
        "\"consumer\": stream with a group or consumer name above 32 KiB",
    ] {
        assert!(report.contains(line), "{report}");
    }
    servers.ctl("import dump.rdb --address NEW --skip-unsupported", true);
    assert_eq!(ok(&mut connect(&servers.new), "EXISTS fitting"), Value::Int(1));
}

#[test]
fn documents_and_filters_are_exported_and_imported() {
    let Some(servers) = Servers::start("modules") else { return };
    let mut new = connect(&servers.new);
    ok(&mut new, "JSON.SET doc $ {\"a\":[1]}");
    ok(&mut new, "BF.MADD filter a b");
    let report = servers.ctl("export modules.rdb --address NEW", true);
    assert!(report.contains("JSON module") && report.contains("Only Pinion loads"), "{report}");
    ok(&mut new, "FLUSHALL");
    servers.ctl("import modules.rdb --address NEW", true);
    assert_eq!(ok(&mut new, "JSON.GET doc a").text().as_deref(), Some("[1]"));
    assert_eq!(ok(&mut new, "BF.MEXISTS filter b c"), Value::Array(vec![Value::Int(1), Value::Int(0)]));
}

#[test]
fn a_document_above_the_limit_of_an_argument_is_exported_and_imported() {
    let Some(servers) = Servers::start("large-document") else { return };
    let mut new = connect(&servers.new);
    ok(&mut new, r#"JSON.SET doc $ {"a\"'":[null,{"b":[]}],"z":1.5}"#);
    let item = format!(r#" {{"text":"{}"}}"#, "x".repeat(100_000));
    (0..9)
        .for_each(|_| _ = ok(&mut new, &format!(r#"JSON.ARRAPPEND doc $["a\"'"][1].b{}"#, item.repeat(20))));
    let before = ok(&mut new, "JSON.GET doc");
    servers.ctl("export large.rdb --address NEW", true);
    ok(&mut new, "FLUSHALL");
    servers.ctl("import large.rdb --address NEW", true);
    assert!(
        ok(&mut new, "JSON.GET doc") == before && before.text().is_some_and(|text| text.len() > 17 << 20)
    );
}

#[test]
fn a_stream_that_would_crash_a_current_redis_is_exported_only_on_request() {
    let Some(servers) = Servers::start("disputed") else { return };
    let mut new = connect(&servers.new);
    ok(&mut new, &format!("XADD s 1 f {}", "x".repeat(16_378)));
    ok(&mut new, "XADD s 2 f v");
    let refusal = servers.ctl("export s.rdb --address NEW", false);
    assert!(refusal.contains("db 0 key \"s\": a string of this stream"), "{refusal}");
    servers.ctl("export s.rdb --address NEW --for-redis-7-0", true);
}

#[test]
fn follower_survives_writes_that_pinion_refuses() {
    let Some(servers) = Servers::start("follow-refused") else { return };
    let mut old = connect(&servers.old);
    let _import = servers.spawn("import --old OLD --address NEW --follow", "import.log", "following");
    ok(&mut old, "XADD x MINID ~ 0 LIMIT 10 * a 3");
    ok(&mut old, "SET counter 1");
    servers.assert_equal();
    // The INCR fails on Pinion, and the later writes depend on it.
    ok(&mut connect(&servers.new), "SET counter text");
    for round in 0..200 {
        ok(&mut old, "INCR counter");
        ok(&mut old, &format!("COPY counter copy:{} REPLACE", round % 7));
    }
    servers.assert_equal();
}

#[test]
fn killed_follower_resumes_without_repeating_or_missing_a_write() {
    let Some(servers) = Servers::start("follow-resume") else { return };
    let (mut old, follow) = (connect(&servers.old), "import --old OLD --address NEW --follow");
    assert!(servers.ctl(&format!("{follow} --resume"), false).contains("--temp-dir"));
    let mut write = || {
        for line in ["SELECT 1", "INCR n", "RPUSH a 1 2", "LMOVE a b LEFT RIGHT", "SELECT 0", "APPEND s x"] {
            ok(&mut old, line);
        }
    };
    write();
    let mut import = servers.spawn(follow, "import.log", "following");
    for _ in 0..2 {
        (0..100).for_each(|_| write());
        drop(import);
        (0..100).for_each(|_| write());
        import = servers.spawn(&format!("{follow} --resume"), "import.log", "");
        wait_for("following", || {
            write();
            servers.log("import.log")
        });
    }
    servers.assert_equal();
    assert!(ok(&mut old, "INFO stats").text().expect("it is text").contains("sync_full:1\r"));
}

#[test]
fn compare_finds_each_kind_of_difference() {
    let Some(servers) = Servers::start("compare") else { return };
    let (mut old, mut new) = (connect(&servers.old), connect(&servers.new));
    fill(&mut old);
    servers.ctl("import --old OLD --address NEW", true);
    ok(&mut old, "PFCOUNT visitors");
    servers.assert_equal();
    for line in [
        "LMOVE list list LEFT RIGHT",
        "HSET hash f1 private",
        "ZINCRBY zset 1 m1",
        "XACK stream group 1-1",
        "EXPIRE session 1010",
        "EXPIRE set 1000",
        "DEL number",
        "SET numbers private",
        "FUNCTION FLUSH",
        "SELECT 9",
        "SET extra private",
    ] {
        ok(&mut new, line);
    }
    let report = servers.ctl("compare --old OLD --address NEW --rechecks 1", false);
    for line in [
        "\"list\": list values differ",
        "\"hash\": hash values differ",
        "\"zset\": zset values differ",
        "\"stream\": stream values differ",
        "\"session\": expiry times differ",
        "\"set\": expires only on new",
        "\"number\": exists only on old",
        "\"numbers\": type is set on old and string on new",
        "db 9 key \"extra\": exists only on new",
        "function libraries differ",
        "compared 20 keys: 10 differences",
    ] {
        assert!(report.contains(line), "{line} is not in: {report}");
    }
    assert!(!report.contains("private"), "{report}");
    let same = "compare --old NEW --old-password new-secret --address NEW";
    assert!(servers.ctl(same, false).contains("the same server"));
    assert!(servers.ctl("compare --old NEW --address NEW", false).contains("--old-password"));
}

#[test]
fn follower_keeps_a_key_whose_life_is_extended_during_the_snapshot_and_reconnects() {
    let Some(servers) = Servers::start("follow") else { return };
    let (mut old, mut new) = (connect(&servers.old), connect(&servers.new));
    // The snapshot takes 600 ms, so the expiry time in it has passed when it is loaded.
    ok(&mut old, "CONFIG SET rdb-key-save-delay 600000");
    ok(&mut old, "HSET session user 1");
    ok(&mut old, "SET token 1 EX 1000");
    ok(&mut old, "PEXPIRE session 500");
    let _import = servers.spawn("import --old OLD --address NEW --follow", "import.log", "");
    let mut info = || ok(&mut old, "INFO stats").text().expect("it is text");
    wait_for("total_forks:1", &mut info);
    // On a slow machine the session has expired by now, and then it must be missing on both servers.
    ok(&mut old, "EXPIRE session 1000");
    ok(&mut old, "EXPIRE token 200000 GT");
    wait_for("following: lag 0 bytes", || servers.log("import.log"));
    for line in ["PEXPIRETIME session", "PEXPIRETIME token"] {
        assert_eq!(ok(&mut new, line), ok(&mut old, line), "{line}");
    }

    // Redis 8 replicates this as HSETEX.
    ok(&mut old, "HINCRBYFLOAT prices tea 1.5");
    ok(&mut old, "SELECT 2");
    ok(&mut old, "INCR counter");
    assert_eq!(ok(&mut old, "CLIENT KILL TYPE replica"), Value::Int(1));
    ok(&mut old, "INCR counter");
    servers.assert_equal();
}

#[test]
fn follower_keeps_its_keys_and_warns_when_redis_restarts_empty() {
    let Some(mut servers) = Servers::start("follow-restart") else { return };
    ok(&mut connect(&servers.old), "SET kept 1");
    let mut import = servers.spawn("import --old OLD --address NEW --follow", "import.log", "following");
    servers.restart_redis_empty();
    assert!(!import.0.wait().expect("it has started").success());
    let log = servers.log("import.log");
    assert!(log.contains("may have lost data") && log.contains("Only then empty Pinion"), "{log}");
    assert_eq!(ok(&mut connect(&servers.new), "EXISTS kept"), Value::Int(1));
}

#[test]
fn a_string_beyond_the_largest_reply_is_exported_and_imported() {
    let Some(servers) = Servers::start("long-string") else { return };
    let mut new = connect(&servers.new);
    ok(&mut new, "SETRANGE long 68000000 end");
    servers.ctl("export long.rdb --address NEW", true);
    ok(&mut new, "FLUSHALL");
    servers.ctl("import long.rdb --address NEW", true);
    assert_eq!(ok(&mut new, "GETRANGE long 67999999 -1"), Value::Bulk(Some(b"\0end".into())));
}

#[test]
fn an_export_under_transactions_is_one_snapshot() {
    const KEYS: usize = 600;
    let Some(servers) = Servers::start("export-snapshot") else { return };
    let mut new = connect(&servers.new);
    let write_round = |client: &mut Client, round: u64| {
        let pairs = Vec::from_iter((0..KEYS).map(|key| format!("key:{key} {round}")));
        for line in [
            "MULTI",
            &format!("MSET {}", pairs.join(" ")),
            &format!("DEL token:{}", round - 1),
            &format!("SET token:{round} here"),
            "SELECT 2",
            &format!("RPUSH rounds {}", "x".repeat(2000)),
            "SELECT 0",
            "EXEC",
        ] {
            ok(client, line);
        }
    };
    write_round(&mut new, 1);
    std::thread::scope(|scope| {
        let export = scope.spawn(|| servers.ctl("export busy.rdb --address NEW", true));
        (2..).take_while(|_| !export.is_finished()).for_each(|round| write_round(&mut new, round));
    });

    let (_redis, address) = start_redis(&servers.dir, "busy.rdb", free_port().expect("a port is free"));
    let mut copy = connect(&address);
    let round = ok(&mut copy, "GET key:0").text().expect("the key is exported");
    for key in 0..KEYS {
        assert_eq!(ok(&mut copy, &format!("GET key:{key}")).text().as_ref(), Some(&round), "key:{key}");
    }
    let token = Value::Bulk(Some(format!("token:{round}").into()));
    assert_eq!(ok(&mut copy, "KEYS token:*"), Value::Array(vec![token]));
    ok(&mut copy, "SELECT 2");
    assert_eq!(ok(&mut copy, "LLEN rounds").number(), round.parse().ok());
    assert_eq!(ok(&mut new, "PINION SNAPSHOT LIST"), Value::Array(Vec::new()), "the pin is removed");
}

#[test]
fn an_export_omits_the_rows_of_deleted_replaced_flushed_and_expired_keys() {
    let Some(servers) = Servers::start("export-garbage") else { return };
    let mut new = connect(&servers.new);
    // The rows of such a hash span several pages of a snapshot.
    let large = Vec::from_iter((0..300).map(|n| format!("field{n} {n:04000}"))).join(" ");
    for line in [
        "SELECT 4",
        "HSET flushed LARGE",
        "FLUSHDB",
        "HSET deleted LARGE",
        "HSET replaced other 1 LARGE",
        "HSET expired LARGE",
        "HSET kept LARGE",
        "PINION FLUSH",
        "DEL deleted replaced",
        "HSET replaced LARGE",
        "HDEL kept field7",
        "PEXPIRE expired 1",
        "SWAPDB 4 6",
        "SELECT 6",
    ] {
        ok(&mut new, &line.replace("LARGE", &large));
    }
    wait_for(":0", || format!("{:?}", ok(&mut new, "EXISTS expired")));
    assert!(servers.ctl("export garbage.rdb --address NEW", true).contains("exported 2 keys"));
    let (_redis, address) = start_redis(&servers.dir, "garbage.rdb", free_port().expect("a port is free"));
    ok(&mut connect(&address), "ACL SETUSER mover on >old-secret ~* +@all");
    servers.ctl(&format!("compare --old {address} --address NEW"), true);
}
