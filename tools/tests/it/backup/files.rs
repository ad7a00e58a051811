//! Backups of a single server in a directory.

use pinion_io::crypto::KeyRing;

use super::*;
use crate::migrate::fill;

#[test]
#[ignore = "long: `.ci/run long-tests` runs it"]
fn a_chain_restores_all_types_with_users_and_scripts() {
    let Some(place) = TestDirectory::new("backup-chain") else { return };
    let mut node = place.start("data");
    let create = format!("backup create --to b --address {}", node.address);
    fill(&mut node.client);
    let script =
        node.client.call(&[b"SCRIPT", b"LOAD", b"return 42"]).expect("it answers").text().expect("a hash");
    call(&mut node.client, "ACL SETUSER app on >secret ~app:* +@read");
    place.says(&create, "full backup");
    place.says(&create, "0 rows written, 0 deleted");
    for line in
        ["SET number 7", "DEL session", "SELECT 3", "HDEL hash f1", "HEXPIRE hash 900 FIELDS 1 f2", "DEL set"]
    {
        call(&mut node.client, line);
    }
    place.says(&create, "incremental backup");
    place.assert_restores("--from b", "before-swap", &node);
    call(&mut node.client, "SWAPDB 0 3");
    place.says(&create, "incremental backup");
    assert_eq!(call(&mut node.client, "PINION SNAPSHOT LIST"), Value::Array(Vec::new()));
    assert_eq!(place.says("backup list --from b", "full").matches("incremental").count(), 3);
    place.says("backup verify --from b", "all 4 restore points are sound");

    drop(place.assert_restores("--from b", "restored", &node));
    let users = place.dir.join("restored/users.acl").display().to_string();
    let mut restored = place.try_start("restored", &["--aclfile", &users]).expect("it starts");
    assert_eq!(call(&mut restored.client, &format!("EVALSHA {script} 0")), Value::Int(42));
    assert_eq!(call(&mut restored.client, "FCALL one 0"), Value::Int(1));
    for line in ["ACL LIST", "PEXPIRETIME hash", "HPEXPIRETIME hash FIELDS 1 f2"] {
        call(&mut node.client, "SELECT 0");
        assert_eq!(call(&mut restored.client, line), call(&mut node.client, line), "{line}");
    }
    place.fails("backup restore --from b --data-dir restored", "is not empty");

    place.says("backup prune --from b --before 2999-01-01T00:00:00Z", "deleted 0 restore points");
    place.says(&format!("{create} --full"), "full backup");
    place.says(
        "backup prune --from b --before 2999-01-01T00:00:00Z --dry-run",
        "would delete 4 restore points and 3 layers",
    );
    place
        .says("backup prune --from b --before 2999-01-01T00:00:00Z", "deleted 4 restore points and 3 layers");
    place.assert_restores("--from b", "pruned", &node);
}

#[test]
#[ignore = "long: `.ci/run long-tests` runs it"]
fn damage_is_refused_with_its_place_and_a_restore_resumes_after_the_repair() {
    let Some(place) = TestDirectory::new("backup-damage") else { return };
    let mut node = place.start("data");
    write_large(&mut node.client, 10);
    let create = format!("backup create --to b --address {}", node.address);
    place.says(&create, "full backup");
    let all = ["b/backups", "b/layers"].map(|folder| files(&place.dir.join(folder))).concat();
    assert_eq!(all.len(), 5, "{all:?}");
    for path in &all {
        let (bytes, name) = (
            std::fs::read(path).expect("it is readable"),
            path.strip_prefix(&place.dir).expect("it is inside").display(),
        );
        let (mut flipped, middle) = (bytes.clone(), bytes.len() / 2);
        flipped[middle] ^= 1;
        let damaged = format!("{name} is damaged at offset {}:", middle - middle % 65_540);
        for (contents, words) in
            [(&flipped[..], damaged), (&bytes[..middle], format!("{name} is truncated at offset {middle}:"))]
        {
            std::fs::write(path, contents).expect("it is writable");
            place.fails("backup verify --from b", &words);
            place.fails("backup restore --from b --data-dir restored", &words);
        }
        std::fs::write(path, bytes).expect("it is writable");
    }
    let refusal = place.try_start("restored", &[]).err().expect("it is incomplete");
    assert!(refusal.to_string().contains("restore into this data directory is incomplete"), "{refusal}");
    let (last, away) = (&all[4], place.dir.join("away"));
    std::fs::rename(last, &away).expect("it moves");
    place.fails(&create, "00000001.values is missing. With --full");
    std::fs::rename(away, last).expect("it moves");
    place.fails("backup restore --from b --data-dir restored --groups 1000", "Resume it with");
    place.says("backup restore --from b --data-dir restored", "resuming the restore");
    let restored = place.start("restored");
    place.says(&format!("compare --old {} --address {}", node.address, restored.address), "no differences");
}

#[test]
fn a_failed_backup_releases_its_snapshot_and_is_resumed() {
    let Some(place) = TestDirectory::new("backup-resume") else { return };
    let mut node = place.start("data");
    write_large(&mut node.client, 10);
    let create = format!("backup create --to b --address {}", node.address);
    // The last step fails, because a file is in the place of the folder.
    std::fs::create_dir(place.dir.join("b"))
        .and_then(|()| std::fs::write(place.dir.join("b/backups"), ""))
        .expect("it is writable");
    place.fails(&create, "cannot write b/backups/");
    assert_eq!(call(&mut node.client, "PINION SNAPSHOT LIST"), Value::Array(Vec::new()));
    std::fs::remove_file(place.dir.join("b/backups")).expect("it exists");
    place.fails("backup restore --from b --data-dir none", "has no complete backup");

    (0..5).for_each(|number| _ = call(&mut node.client, &format!("DEL large:{number}")));
    let report = place.says(&format!("{create} --full"), "resuming backup");
    assert!((0..=2).any(|rows| report.contains(&format!(": {rows} rows written"))), "{report}");
    place.assert_restores("--from b", "restored", &node);
}

#[test]
#[ignore = "long: `.ci/run long-tests` runs it"]
fn an_archive_restores_each_of_its_times() {
    let Some(place) = TestDirectory::new("backup-archive") else { return };
    let mut node = place.start("data");
    call(&mut node.client, "MSET a 1 b 1");
    let archive =
        place.spawn(&format!("backup archive --to b --interval 1 --address {}", node.address), "archive.log");
    place.await_line("archive.log", "full backup", 1);
    let mut times = Vec::new();
    for (count, line) in (1..).zip(["SET a 2", "DEL b"]) {
        call(&mut node.client, line);
        times.push(
            place.await_line("archive.log", "restore point", count)["restore point ".len()..][..24]
                .to_owned(),
        );
    }
    call(&mut node.client, "FLUSHALL");
    place.await_line("archive.log", "0 rows written, 2 deleted", 1);
    call(&mut node.client, "SET b 3");
    place.await_line("archive.log", "restore point", 3);
    drop(archive);
    place.says("backup list --from b", "2 points, until");
    place.says(&format!("backup prune --from b --before {}", times[0]), "deleted 0 restore points");
    place.says("backup verify --from b", "all 5 restore points are sound");
    let values = |number: usize, at: &str| {
        place.says(&format!("backup restore --from b --data-dir r{number} --groups 1 --at {at}"), "restored");
        ["GET a", "GET b"]
            .map(|line| call(&mut place.start(&format!("r{number}")).client, line).text().unwrap_or_default())
    };
    assert_eq!(
        [values(0, &times[0]), values(1, &times[1]), values(2, "2999-01-01T01:00:00+01:00")],
        [["2", "1"], ["2", ""], ["", "3"]]
    );
    place.fails("backup restore --from b --data-dir none --at 2001-01-01T00:00:00Z", "Choose a later --at");
    place.fails("backup restore --from b --data-dir none --at 2001-01-01", "a time with its zone");
}

#[test]
fn an_idle_archive_survives_the_pruning_of_its_chain() {
    let Some(place) = TestDirectory::new("backup-rebase") else { return };
    let mut node = place.start("data");
    let target = format!("--to b --address {}", node.address);
    let archive = place.spawn(&format!("backup archive --interval 1 {target}"), "archive.log");
    place.await_line("archive.log", "full backup", 1);
    place.says(&format!("backup create --full {target}"), "full backup");
    place.says("backup prune --from b --before 2999-01-01T00:00:00Z", "deleted 1 restore points");
    call(&mut node.client, "SET a 1");
    place.await_line("archive.log", "1 rows written", 1);
    drop(archive);
    place.assert_restores("--from b", "restored", &node);
}

#[test]
fn an_encrypted_backup_needs_its_key() {
    let Some(place) = TestDirectory::new("backup-key") else { return };
    let mut node = place.start("data");
    call(&mut node.client, "SET secret-name secret-value");
    let create = format!("backup create --to b --address {}", node.address);
    for (file, secret) in [("key", 1), ("other", 2)] {
        std::fs::write(place.dir.join(file), KeyRing::with_key([secret; 32]).to_text())
            .expect("it is writable");
    }
    let has_plaintext = |dir: &str| {
        let contents =
            files(&place.dir.join(dir)).into_iter().map(|path| std::fs::read(path).expect("it is readable"));
        contents.into_iter().any(|bytes| bytes.windows(7).any(|window| window == b"secret-"))
    };
    place.says(&create.replace("--to b", "--to plain"), "full backup");
    place.says(&format!("{create} --encryption-key-file key"), "full backup");
    assert_eq!((has_plaintext("plain"), has_plaintext("b")), (true, false));
    place.fails(&create, "no key file was given");
    place.fails(
        "backup restore --from b --data-dir restored --encryption-key-file other",
        "not in the key file",
    );
    place.says("backup verify --from b --encryption-key-file key", "are sound");
    place.fails(
        "backup restore --from plain --data-dir restored --encryption-key-file key",
        "Pass --plaintext",
    );
    place.says(
        &format!("{} --encryption-key-file key", create.replace("--to b", "--to plain")),
        "full backup",
    );

    place.says("backup restore --from b --data-dir restored --encryption-key-file key", "restored");
    assert!(!has_plaintext("restored") && place.try_start("restored", &[]).is_err());
    let key = place.dir.join("key").display().to_string();
    let mut restored = place.try_start("restored", &["--encryption-key-file", &key]).expect("it starts");
    assert_eq!(call(&mut restored.client, "GET secret-name").text().as_deref(), Some("secret-value"));
    let create = format!("backup create --to c --address {}", restored.address);
    place.fails(&create, "the server encrypts its data");
    place.says(&format!("{create} --plaintext"), "full backup");
}

#[test]
fn a_stored_chain_of_format_1_restores() {
    let Some(place) = TestDirectory::new("backup-format-1") else { return };
    let archive = concat!(env!("CARGO_MANIFEST_DIR"), "/testdata/compat/stores/backup-format-1.tar.gz");
    let tar = Command::new("tar").args(["--no-same-owner", "-xzf", archive]).current_dir(&place.dir).status();
    assert!(tar.expect("tar is installed").success());
    place.says("backup verify --from backup", "all 2 restore points are sound");
    place.says("backup restore --from backup --data-dir data --groups 2", "restored");
    let users = place.dir.join("data/users.acl").display().to_string();
    let mut node = place.try_start("data", &["--aclfile", &users]).expect("it starts");
    for (line, expected) in
        [("GET kept", "2"), ("HGET hash f", "v"), ("LINDEX list 1", "b"), ("ZSCORE zset m", "1.5")]
    {
        assert_eq!(call(&mut node.client, line).text().as_deref(), Some(expected), "{line}");
    }
    for (line, expected) in
        [("EXISTS gone", 0), ("XLEN stream", 1), ("EVALSHA 59b6ab2fbe0ee4b25733de0f62e6cda4899ef8e9 0", 7)]
    {
        assert_eq!(call(&mut node.client, line), Value::Int(expected), "{line}");
    }
    call(&mut node.client, "SELECT 3");
    call(&mut node.client, "AUTH reader any");
    assert_eq!(call(&mut node.client, "PEXPIRETIME expiring"), Value::Int(9_000_000_000_000));
}
