//! Backups beside the wrong server, a dead node or a rotated key.

use std::os::unix::fs::MetadataExt as _;

use pinion_io::crypto::KeyRing;

use super::*;

#[test]
fn a_destination_refuses_another_cluster() {
    let Some(place) = TestDirectory::new("backup-foreign") else { return };
    let (mut node, empty) = (place.start("data"), place.start("empty"));
    call(&mut node.client, "SET a 1");
    place.says(&format!("backup create --to b --address {}", node.address), "full backup");
    let before = files(&place.dir.join("b"));
    for job in ["create", "create --full", "archive"] {
        place.fails(
            &format!("backup {job} --to b --address {}", empty.address),
            "holds the backups of cluster",
        );
    }
    assert_eq!(files(&place.dir.join("b")), before);
    drop(node);
    let restarted = place.start("data");
    place.says(&format!("backup create --to b --address {}", restarted.address), "incremental");
}

#[test]
#[ignore = "long: `.ci/run long-tests` runs it"]
fn an_archive_fails_over_and_avoids_an_empty_server_at_its_address() {
    let Some(place) = TestDirectory::new("backup-failover") else { return };
    let site = bank::site(&place, "cluster", 3, 75);
    let mut running = bank::start(&site, 0..3, &[]);
    let ((first, cpu, _), mut client) = (&site.servers[0], site.connect(1, START).unwrap());
    call(&mut client, "SET before 1");
    let flags = format!("--to b --interval 1 --address 127.0.0.1:{}", first.port);
    let archive = place.spawn(&format!("backup archive {flags}"), "log");
    place.await_line("log", "full backup", 1);
    let pid = rustix::process::Pid::from_child(&archive.0);
    rustix::process::kill_process(pid, rustix::process::Signal::STOP).unwrap();
    running.remove(0).kill().unwrap();
    let arguments = vec!["--memory=128MiB".to_owned()];
    let empty = Server { data_dir: place.dir.join("empty"), arguments, ..first.clone() };
    let mut empty = empty.start(cpu).unwrap();
    empty.wait_until_ready(START).unwrap();
    rustix::process::kill_process(pid, rustix::process::Signal::CONT).unwrap();
    call(&mut client, "MSET after 1 again 1");
    place.await_line("log", "2 rows written, 0 deleted", 1);
    // Only the empty server remains.
    drop(running);
    place.await_line("log", "archiving is interrupted", 1);
    drop(archive);
    place.says("backup restore --from b --data-dir restored --groups 1", "restored");
    assert_eq!(call(&mut place.start("restored").client, "EXISTS before after again"), Value::Int(3));
}

#[test]
#[ignore = "long: `.ci/run long-tests` runs it"]
fn an_archive_outlasts_a_rotation_and_a_lost_chain_and_exports_its_time() {
    let Some(place) = TestDirectory::new("backup-rotation") else { return };
    let mut node = place.start("data");
    let use_key = |secret| {
        std::fs::write(place.dir.join("next"), KeyRing::with_key([secret; 32]).to_text()).unwrap();
        std::fs::rename(place.dir.join("next"), place.dir.join("key")).unwrap();
    };
    use_key(1);
    call(&mut node.client, "SET a 1");
    let flags =
        format!("--encryption-key-file key --metrics-file b.prom --interval 1 --address {}", node.address);
    let archive = place.spawn(&format!("backup archive --to b\"1 {flags}"), "log");
    place.await_line("log", "full backup", 1);
    let sample = || place.await_line("b.prom", r#"pinion_backup_timestamp_seconds{destination="b\"1"} "#, 1);
    let first = sample();
    within(60, || if sample() > first { Ok(()) } else { Err(sample()) }).unwrap();
    use_key(2);
    place.await_line("log", "full backup", 2);
    std::fs::remove_dir_all(place.dir.join("b\"1/backups")).unwrap();
    place.await_line("log", "full backup", 3);
    call(&mut node.client, "SET b 1");
    place.await_line("log", "restore point", 1);
    drop(archive);
    place.says("backup restore --from b\"1 --data-dir restored --encryption-key-file key", "restored");
    let key = place.dir.join("key").display().to_string();
    let mut restored = place.try_start("restored", &["--encryption-key-file", &key]).unwrap();
    assert_eq!(call(&mut restored.client, "EXISTS a b"), Value::Int(2));
}

#[test]
fn data_and_backups_are_private_in_existing_directories() {
    let Some(place) = TestDirectory::new("backup-private") else { return };
    let dirs = ["data", "b", "restored"].map(|name| place.dir.join(name));
    dirs.iter().for_each(|dir| std::fs::create_dir_all(dir).unwrap());
    let mut node = place.start("data");
    call(&mut node.client, "SET a 1");
    call(&mut node.client, "SAVE");
    place.says(&format!("backup create --to b --address {}", node.address), "full backup");
    place.says("backup restore --from b --data-dir restored", "restored");
    drop((node, place.start("new")));
    for path in dirs.iter().flat_map(|dir| files(dir)).chain([place.dir.join("new")]) {
        assert_eq!(path.metadata().unwrap().mode() & 0o077, 0, "{path:?}");
    }
}

#[test]
fn prune_keeps_the_last_point_from_before_a_claim() {
    let Some(place) = TestDirectory::new("backup-unclaimed") else { return };
    let archive = concat!(env!("CARGO_MANIFEST_DIR"), "/testdata/compat/stores/backup-format-1.tar.gz");
    let tar = Command::new("tar").args(["--no-same-owner", "-xzf", archive]).current_dir(&place.dir).status();
    assert!(tar.unwrap().success());
    let empty = place.start("empty");
    place.says(&format!("backup create --full --to backup --address {}", empty.address), "full backup");
    let prune = "backup prune --from backup --before 2999-01-01T00:00:00Z";
    place.says(prune, "deleted 0 restore points");
    assert!(!place.says(&format!("{prune} --other-clusters"), "deleted").contains("deleted 0"));
}

#[test]
fn prune_keeps_a_point_of_another_cluster_that_it_cannot_read() {
    let Some(place) = TestDirectory::new("backup-unreadable") else { return };
    let [old, new] = ["old", "new"].map(|name| place.start(name));
    std::fs::write(place.dir.join("key"), KeyRing::with_key([1; 32]).to_text()).unwrap();
    place.says(&format!("backup create --to b --encryption-key-file key --address {}", old.address), "full");
    std::fs::remove_dir_all(place.dir.join("b/cluster")).unwrap();
    place.says(&format!("backup create --full --to b --address {}", new.address), "full backup");
    let prune = "backup prune --from b --before 2999-01-01T00:00:00Z";
    place.fails(prune, "so nothing was deleted");
    place.says(&format!("{prune} --other-clusters"), "deleted 1 restore points");
}

#[test]
fn a_backup_after_a_rotation_needs_no_old_key() {
    let Some(place) = TestDirectory::new("backup-old-key") else { return };
    let (mut node, mut ring) = (place.start("data"), KeyRing::with_key([1; 32]));
    let save = |ring: &KeyRing| std::fs::write(place.dir.join("key"), ring.to_text()).unwrap();
    save(&ring);
    write_large(&mut node.client, 10);
    // A file in the place of the folder leaves an unfinished backup.
    std::fs::create_dir(place.dir.join("b"))
        .and_then(|()| std::fs::write(place.dir.join("b/backups"), ""))
        .unwrap();
    let create = format!("backup create --to b --encryption-key-file key --address {}", node.address);
    place.fails(&create, "cannot write b/backups/");
    std::fs::remove_file(place.dir.join("b/backups")).unwrap();
    let new = ring.add([2; 32]).unwrap();
    ring.set_current(Some(new)).unwrap();
    save(&ring);
    place.says(&create, "full backup");
    save(&KeyRing::with_key([2; 32]));
    place.says("backup verify --from b --encryption-key-file key", "are sound");
}

#[test]
#[ignore = "long: `.ci/run long-tests` runs it"]
fn an_archive_leaves_a_node_that_answers_but_cannot_serve() {
    let Some(place) = TestDirectory::new("backup-removed") else { return };
    let site = bank::site(&place, "cluster", 3, 85);
    let _running = bank::start(&site, 0..3, &["--request-timeout=3000"]);
    let flags = format!("--to b --interval 1 --address 127.0.0.1:{}", site.servers[0].0.port);
    let _archive = place.spawn(&format!("backup archive {flags}"), "log");
    place.await_line("log", "full backup", 1);
    let (id, peers) = (site.info(0, "node").unwrap(), &site.servers[0].0.arguments[1]);
    place.says(&format!("cluster remove {id} --nodes {peers}"), "was removed");
    place.await_line("log", ". Trying 127.0.0.1", 1);
    call(&mut site.connect(1, START).unwrap(), "SET a 1");
    place.await_line("log", "1 rows written", 1);
}
