//! Groups with replicas on three of four nodes.

use super::*;
use crate::FIRST_DATA_GROUP;
use crate::group::Group;

const SIZE: Size = Size { nodes: 4, places: 4, groups: 1, spreads: true };

fn groups(cluster: &Cluster) -> impl Iterator<Item = &Group> {
    cluster.places.iter().filter_map(|place| place.node.as_ref()?.group(FIRST_DATA_GROUP))
}

fn run_until(
    cluster: &mut Cluster,
    what: &str,
    mut done: impl FnMut(&mut Cluster) -> bool,
) -> Result<(), String> {
    let end = cluster.now.plus_millis(30_000);
    while !done(cluster) {
        if cluster.now > end {
            return Err(format!("seed {}: never {what}: {}", cluster.seed, cluster.describe()));
        }
        cluster.step()?;
    }
    Ok(())
}

/// Waits until the group sleeps on all nodes: then one has no rows, and knows who leads.
fn fall_asleep(cluster: &mut Cluster) -> Result<(), String> {
    run_until(cluster, "asleep", |cluster| {
        let cores = cluster.places.iter().flat_map(|place| &place.node).flat_map(SimNode::cores);
        cores.map(crate::Groups::groups_asleep).sum::<usize>() == SIZE.nodes
    })?;
    let leader = groups(cluster).find(|group| group.node.is_leader()).map(|group| group.node.replica());
    let outside: Vec<_> = groups(cluster).filter(|group| group.outside.is_some()).collect();
    let [outside] = outside[..] else { return Err(cluster.describe()) };
    let rows = outside.machine.apply.tree().metrics();
    assert_eq!((rows.memtable_bytes, rows.level_bytes.iter().sum()), (0, 0_u64), "seed {}", cluster.seed);
    assert_eq!(outside.outside.as_ref().map(|notice| notice.from), leader);
    assert!(cluster.agrees());
    Ok(())
}

/// D1, M2: replicas move away, leave no rows behind, and come back, while nodes crash at any step of that.
#[test]
fn replicas_move_away_and_back() -> Result<(), String> {
    for seed in (0..14).filter(|seed| replication_factor(*seed).is_some()) {
        let mut cluster = Cluster::found(seed, SIZE)?;
        let mut history = History::new(seed, cluster.groups.clone());
        for number in 0..6 {
            cluster.pass(&mut history, 2_000)?;
            run_until(&mut cluster, "moved", |cluster| cluster.move_replica(number))?;
            let (millis, victim) = (cluster.rng.u64(..2_000), cluster.rng.usize(..SIZE.nodes));
            cluster.pass(&mut history, millis)?;
            cluster.crash_for(victim, Pattern::RandomHalf, 100);
            cluster.pass(&mut history, 5_000)?;
            fall_asleep(&mut cluster)?;
            history.collect(&mut cluster)?;
        }
        assert!(groups(&cluster).any(|group: &Group| group.state.is_vacated()), "seed {seed}");
    }
    Ok(())
}
