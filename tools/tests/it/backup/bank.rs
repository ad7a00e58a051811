//! A backup of a cluster under load, restored into a cluster of another size.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use pinion_tools::cluster::nodes::Options;
use pinion_tools::faults::site::Site;

use super::*;

const ACCOUNTS: u64 = 40;

pub(super) fn site(place: &TestDirectory, name: &str, nodes: u16, offset: u16) -> Site {
    let port = 12_000 + (std::process::id() % 64) as u16 * 200 + offset;
    let (dir, server) = (place.dir.join(name), Some(place.program.clone()));
    Site::new(&Options { nodes, port, dir, memory: "128MiB".into(), server }, None)
        .expect("its directory can be made")
}

pub(super) fn start(site: &Site, nodes: std::ops::Range<usize>, more: &[&str]) -> Vec<Running> {
    let more: Vec<String> = more.iter().map(ToString::to_string).collect();
    let mut running: Vec<_> = nodes.clone().map(|node| site.start(node, &more).expect("it starts")).collect();
    nodes.zip(&mut running).for_each(|(node, it)| site.wait_for(node, it).expect("it serves"));
    running
}

/// Moves money between two accounts and leaves a receipt, in one transaction, until `stops`.
fn transfer(mut client: Client, teller: usize, acknowledged: &AtomicU64, stops: &AtomicBool) {
    let mut rng = fastrand::Rng::with_seed(teller as u64);
    while !stops.load(Ordering::Relaxed) {
        let ([from, to], next) =
            ([(); 2].map(|()| rng.u64(..ACCOUNTS)), acknowledged.load(Ordering::Relaxed));
        for line in [
            "MULTI",
            &format!("DECRBY account:{from} 5"),
            &format!("INCRBY account:{to} 5"),
            &format!("SET receipt:{teller}:{next} 1"),
        ] {
            call(&mut client, line);
        }
        if matches!(client.call(&[b"EXEC"]).expect("it answers"), Value::Array(_)) {
            acknowledged.fetch_add(1, Ordering::Relaxed);
        }
    }
}

/// B1
#[test]
#[ignore = "long: `.ci/run long-tests` runs it"]
fn a_backup_under_transfers_and_splits_seeds_a_cluster_of_another_size() {
    let Some(place) = TestDirectory::new("backup-bank") else { return };
    let old = site(&place, "old", 3, 70);
    let running = start(&old, 0..3, &["--groups", "2"]);
    let address = format!("127.0.0.1:{}", old.servers[0].0.port);
    let mut client = old.connect(0, START).expect("it serves");
    (0..ACCOUNTS).for_each(|account| _ = call(&mut client, &format!("SET account:{account} 100")));
    write_large(&mut client, 4);
    call(&mut client, "SADD waits-for-transactions 1");

    let (acknowledged, stops) = ([0; 3].map(AtomicU64::new), AtomicBool::new(false));
    let counts = || acknowledged.each_ref().map(|count| count.load(Ordering::Relaxed));
    let (before, backups) = std::thread::scope(|scope| {
        for (teller, acknowledged) in acknowledged.iter().enumerate() {
            let (client, stops) = (old.connect(teller, START).expect("it serves"), &stops);
            scope.spawn(move || transfer(client, teller, acknowledged, stops));
        }
        let _ =
            within(60, || if counts().iter().all(|count| *count > 5) { Ok(()) } else { Err(String::new()) });
        let split = |slot| place.output(&format!("range split {slot} --address {address}"));
        let splits = scope.spawn(move || [4_000, 12_000, 2_000].map(split));
        let (mut before, mut backups) = ([0; 3], Vec::new());
        // The last backup begins while a split is still under way.
        while backups.is_empty() || !splits.is_finished() {
            before = counts();
            backups.push(place.output(&format!("backup create --to b --address {address}")));
        }
        stops.store(true, Ordering::Relaxed);
        backups.extend(splits.join().expect("it does not panic"));
        (before, backups)
    });
    assert!(
        backups.iter().all(Result::is_ok) && before.iter().all(|count| *count > 5),
        "{backups:?} {before:?}"
    );
    drop(running);

    let new = site(&place, "new", 2, 80);
    place.says("backup restore --from b --data-dir new/node-1 --groups 5", "into 5 groups");
    let _running = [start(&new, 0..1, &[]), start(&new, 1..2, &["--join", "yes"])];
    let status = format!("cluster status --address 127.0.0.1:{}", new.servers[1].0.port);
    within(START.as_secs(), || place.output(&status)).expect("the cluster is whole");
    let mut client = new.connect(1, START).expect("it serves");
    let mut number = |line: String| call(&mut client, &line).text().and_then(|text| text.parse::<i64>().ok());
    let balances: Vec<i64> =
        (0..ACCOUNTS).filter_map(|account| number(format!("GET account:{account}"))).collect();
    assert_eq!(balances.iter().sum::<i64>(), 100 * ACCOUNTS as i64, "{balances:?}");
    for (teller, count) in before.into_iter().enumerate() {
        (0..count).for_each(|next| {
            assert_eq!(number(format!("GET receipt:{teller}:{next}")), Some(1), "{teller}:{next}")
        });
    }
}
