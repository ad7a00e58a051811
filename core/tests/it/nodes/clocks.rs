//! One of three nodes has a wall clock that is a day wrong.

use pinion_state::CLOCK_GROUP;

use super::leadership::groups;
use super::*;

const DAY_MS: i64 = 86_400_000;

/// Sets a key that lives for 1000 s and a clock, and stops all nodes for 100 s. Answers the seconds that the key has 10 s later, what the
/// nodes say, and whether the one with that clock keeps the time.
fn after_a_stop(wrong: usize, by_ms: i64) -> (i64, Vec<String>, bool) {
    let mut cluster = start(140, 1, 1);
    let client = cluster.connect(0, 0);
    assert_eq!(settled(&mut cluster, client, "SET k v EX 1000"), "+OK\r\n");
    cluster.set_clock(wrong, by_ms);
    for node in 0..3 {
        cluster.crash(node, Pattern::Nothing);
        cluster.set_clock(node, 100_000);
    }
    (0..3).for_each(|node| cluster.restart(node));
    cluster.run_until(MILLIS, |_| false);
    let client = cluster.connect(0, 0);
    let seconds = settled(&mut cluster, client, "TTL k")[1..].trim().parse().expect("a number");
    let said = (0..3).flat_map(|node| groups(&mut cluster, node).take_remarks()).collect();
    (seconds, said, groups(&mut cluster, wrong).leads(CLOCK_GROUP).is_some())
}

/// T6: keys expire by the time of the majority, whoever keeps it, and people are told whose clock is wrong.
#[test]
fn one_wrong_clock_expires_nothing_and_is_named() {
    let mut kept_the_time = 0;
    for wrong in 0..3 {
        for (by_ms, side) in [(DAY_MS, "ahead of"), (-DAY_MS, "behind")] {
            let (seconds, said, keeps_the_time) = after_a_stop(wrong, by_ms);
            assert!((885..=891).contains(&seconds), "{seconds} s with node {wrong} {side} the others");
            let names_it =
                |line: &String| line.contains(&format!("{:012x}", wrong + 1)) && line.contains(side);
            assert!(!said.is_empty() && said.iter().all(names_it), "{said:?}");
            kept_the_time += usize::from(keeps_the_time);
        }
    }
    assert!(kept_the_time > 0);
}

#[cfg(debug_assertions)]
#[test]
fn an_oracle_that_believes_its_own_clock_is_caught() {
    pinion_io::planted::plant("own-clock-believed");
    assert!((0..3).any(|wrong| after_a_stop(wrong, DAY_MS).0 == -2));
}

/// T4: who keeps the clock and is cut off renews nothing, and has stopped issuing by the time that another begins above its ceiling.
#[test]
fn an_oracle_that_is_cut_off_stops_before_another_begins() {
    let mut cluster = start(142, 1, 1);
    let issued = |cluster: &mut Cluster, node: usize| {
        let now = cluster.local(node, cluster.now());
        groups(cluster, node).allocator().take(1, now).ok().map(|issued| issued.base)
    };
    let old = (0..3).find(|&node| issued(&mut cluster, node).is_some()).expect("one keeps the clock");
    let (others, ceiling) =
        ([(old + 1) % 3, (old + 2) % 3], groups(&mut cluster, old).allocator().grant().ceiling);
    for other in others {
        cluster.cut(old, other, MILLIS);
        cluster.cut(other, old, MILLIS);
    }
    let first = (0..MILLIS / 10).find_map(|_| {
        cluster.run_until(10, |_| false);
        others.into_iter().find_map(|node| issued(&mut cluster, node))
    });
    assert!(first >= Some(ceiling) && issued(&mut cluster, old).is_none(), "{first:?} behind {ceiling:?}");
}
