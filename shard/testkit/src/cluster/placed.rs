//! Groups with replicas on three of four nodes.

use pinion_shard::consensus::peer::{Frame, Said};
use pinion_shard::group::Group;
use pinion_state::FIRST_DATA_GROUP;

use pinion_wal::Term;
use raft::eraftpb::{Message, MessageType};

use super::*;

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

fn cores(cluster: &Cluster) -> impl Iterator<Item = &pinion_shard::Groups> {
    cluster.places.iter().flat_map(|place| &place.node).flat_map(SimNode::cores)
}

/// Waits until the group sleeps on all nodes: then one has no rows, and knows who leads.
fn fall_asleep(cluster: &mut Cluster) -> Result<(), String> {
    run_until(cluster, "asleep", |cluster| {
        cores(cluster).map(pinion_shard::Groups::groups_asleep).sum::<usize>() == SIZE.nodes
    })?;
    let leader = groups(cluster).find(|group| group.node.is_leader()).map(|it| it.node.replica().node().0);
    let statuses = cores(cluster).flat_map(|core| core.statuses(FIRST_DATA_GROUP..GroupId(u32::MAX)));
    let outside: Vec<_> = statuses.filter(|it| !it.votes).map(|it| (it.bytes, it.leader)).collect();
    assert_eq!(outside, [(0, leader)], "seed {}", cluster.seed);
    assert!(cluster.agrees());
    Ok(())
}

/// D1, M2: replicas move away, leave no rows behind, and come back, while nodes crash at any step of that.
#[test]
#[ignore = "long: `.ci/run long-tests` runs it"]
fn replicas_move_away_and_back() -> Result<(), String> {
    for seed in (0..14).filter(|seed| replication_factor(*seed).is_some()) {
        let mut cluster = Cluster::found(seed, SIZE)?;
        let mut history = History::new(seed, cluster.groups.clone());
        let mut voter_sets = std::collections::BTreeSet::new();
        for number in 0..6 {
            cluster.pass(&mut history, 2_000)?;
            run_until(&mut cluster, "moved", |cluster| cluster.move_replica(number))?;
            let (millis, victim) = (cluster.rng.u64(..2_000), cluster.rng.usize(..SIZE.nodes));
            cluster.pass(&mut history, millis)?;
            cluster.crash_for(victim, Pattern::RandomHalf, 100);
            cluster.pass(&mut history, 5_000)?;
            fall_asleep(&mut cluster)?;
            voter_sets.extend(
                groups(&cluster).filter(|it| it.node.is_leader()).map(|it| it.configuration.voters.clone()),
            );
            history.collect(&mut cluster)?;
        }
        assert!(voter_sets.len() > 1, "seed {seed}: no replica has moved");
    }
    Ok(())
}

/// A candidate with an older configuration may need the vote of a node that has closed its replica.
#[test]
fn a_vacancy_votes_by_the_term_and_the_log_that_it_had() -> Result<(), String> {
    let mut cluster = Cluster::found(0, SIZE)?;
    run_until(&mut cluster, "moved", |cluster| cluster.move_replica(0))?;
    run_until(&mut cluster, "empty", |cluster| groups(cluster).any(|group| group.state.is_vacated()))?;
    let removed = groups(&cluster).find(|group| group.state.is_vacated()).expect("it was awaited");
    let (to, from) = (removed.node.replica(), removed.configuration.voters[0]);
    let last = removed.node.last();
    let mut term = Term(0);
    run_until(&mut cluster, "closed", |cluster| {
        let removed = groups(cluster).find(|group| group.node.replica() == to);
        removed.inspect(|group| term = group.node.term()).is_none()
    })?;

    let mut nodes = cluster.places.iter_mut().flat_map(|place| &mut place.node);
    let node = nodes.find(|node| node.layout().replica() == to).expect("it runs");
    let mut votes_for = |term, index| {
        let (log_term, mut message) = (last.term.0, Message::default());
        message.set_msg_type(MessageType::MsgRequestVote);
        let message = Message { from: from.0, to: to.0, term, index, log_term, ..message };
        let (common, condition) = Default::default();
        node.receive(
            &Frame(Said::Raft { group: FIRST_DATA_GROUP, message, round: 0, common, condition }).to_bytes(),
        );
        (0..150).for_each(|_| node.turn_at(node.now().mono.plus_millis(1)));
        node.replica(FIRST_DATA_GROUP).is_some_and(|replica| replica.stored_hard_state().vote == from.0)
    };
    assert!(!votes_for(term.0, last.index.0), "it may have voted in this term");
    assert!(!votes_for(term.0 + 1, last.index.0 - 1), "the candidate lacks a committed entry");
    assert!(votes_for(term.0 + 2, last.index.0));
    Ok(())
}
