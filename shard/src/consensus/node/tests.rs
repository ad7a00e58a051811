use std::collections::{BTreeMap, VecDeque};

use pinion_wal::{LogIndex, Term};
use raft::eraftpb::{ConfState, Entry, HardState, Message, MessageType};

use super::*;

fn start(replica: u64, voters: &[u64], seed: u64) -> Start {
    Start {
        replica: ReplicaId(replica),
        configuration: ConfState { voters: voters.to_vec(), ..ConfState::default() },
        hard_state: HardState::default(),
        prev: LogPoint::default(),
        evicted: Vec::new(),
        entries: Vec::new(),
        applied: LogIndex(0),
        seed,
        restarted: false,
    }
}

/// Takes every Ready as if its log write finished at once, and answers what was committed.
fn drain(node: &mut Node) -> Vec<Entry> {
    let mut committed = Vec::new();
    while let Some(ready) = node.ready() {
        committed.extend(ready.committed);
        node.persisted(ready.number);
        if let Some(last) = committed.last() {
            node.applied(LogIndex(last.index));
        }
        node.check();
    }
    committed
}

#[test]
fn the_only_voter_leads_at_once_and_commits_nothing_before_it_is_stable() {
    let mut node = Node::new(start(7, &[7], 1));
    assert_eq!(node.propose(Bytes::from_static(b"early")), Err(NotLeader));
    node.campaign();
    assert!(node.is_leader() && node.is_only_voter());
    let first = node.ready().unwrap();
    let vote = first.hard_state.clone().unwrap();
    assert_eq!((vote.term, vote.vote), (1, 7));
    assert_eq!(first.entries.len(), 1, "the entry of its own term");
    let index = node.propose(Bytes::from_static(b"x")).unwrap();
    let second = node.ready().unwrap();
    assert!(first.committed.is_empty() && second.committed.is_empty());
    assert!(node.ready().is_none(), "nothing happens until the log is stable");
    node.persisted(first.number);
    assert_eq!(node.committed(), LogIndex(1));
    let third = node.ready().unwrap();
    assert_eq!(third.committed.iter().map(|e| e.index).collect::<Vec<_>>(), [1]);
    assert!(third.hard_state.is_none(), "a commit index alone needs no record");
    node.persisted(second.number);
    let fourth = node.ready().unwrap();
    assert_eq!(LogIndex(fourth.committed[0].index), index);
    assert_eq!(&fourth.committed[0].data[..], b"x");
    node.applied(index);
    node.drop_to(index);
    node.check();
}

/// T3: a restarted leader takes a new term, above everything in its log.
#[test]
fn a_restart_continues_behind_the_log_and_raises_the_term() {
    let entries = (11..=13).map(|index| Entry { index, term: 4, ..Entry::default() }).collect();
    let mut node = Node::new(Start {
        hard_state: HardState { term: 5, vote: 7, commit: 13, ..HardState::default() },
        prev: LogPoint { index: LogIndex(10), term: Term(3) },
        entries,
        applied: LogIndex(13),
        ..start(7, &[7], 1)
    });
    assert_eq!(node.term(), Term(5));
    node.campaign();
    assert_eq!(node.term(), Term(6));
    let committed = drain(&mut node);
    assert_eq!(committed.iter().map(|e| (e.index, e.term)).collect::<Vec<_>>(), [(14, 6)]);
    node.drop_to(LogIndex(12));
    assert_eq!(node.term_of(LogIndex(12)), Some(Term(4)));
    assert_eq!(node.term_of(LogIndex(11)), None);
}

/// A leader of three, which has committed the entry of its term.
fn leader_of_three() -> Node {
    let mut node = Node::new(start(1, &[1, 2, 3], 1));
    node.campaign();
    drain(&mut node);
    // First who would vote, then who does.
    for kind in [MessageType::MsgRequestPreVoteResponse, MessageType::MsgRequestVoteResponse] {
        let mut vote = Message { from: 2, to: 1, term: 1, ..Message::default() };
        vote.set_msg_type(kind);
        node.step(vote).expect("it was asked");
        drain(&mut node);
    }
    assert!(node.is_leader());
    node.step(acknowledges(2, LogIndex(1))).expect("a voter");
    drain(&mut node);
    node
}

#[test]
fn a_proposal_reaches_followers_and_is_refused_during_a_transfer() {
    let mut node = leader_of_three();
    node.step(acknowledges(2, node.last().index)).unwrap();
    drain(&mut node);
    let index = node.propose(Bytes::from_static(b"x")).unwrap();
    assert!(said_to(&mut node, 2).iter().any(|it| it.entries.iter().any(|entry| entry.index == index.0)));
    assert!(node.hand_over(ReplicaId(2)));
    assert_eq!((node.propose(Bytes::from_static(b"y")), node.last().index), (Err(NotLeader), index));
}

fn acknowledges(from: u64, index: LogIndex) -> Message {
    let mut message = Message { from, to: 1, term: 1, index: index.0, ..Message::default() };
    message.set_msg_type(MessageType::MsgAppendResponse);
    message
}

#[test]
fn a_long_probe_is_repeated_only_when_it_was_lost() {
    let mut node = leader_of_three();
    node.propose(vec![7; probes::REPEATED_BYTES_MAX + 1].into()).expect("it leads");
    drain(&mut node);
    let entries_behind_a_heartbeat = |node: &mut Node| {
        let answer = Message { msg_type: MessageType::MsgHeartbeatResponse, ..acknowledges(3, LogIndex(0)) };
        node.step(answer).expect("a voter");
        node.ready().expect("it probes").messages[0].entries.len()
    };
    assert_eq!([(); 2].map(|()| entries_behind_a_heartbeat(&mut node)), [0, 0]);
    node.step(acknowledges(3, LogIndex(0))).expect("a voter");
    assert_eq!([(); 2].map(|()| entries_behind_a_heartbeat(&mut node)), [2, 0]);
}

/// M4: while a change of the configuration is under way there is no other one, whoever asks.
#[test]
fn one_change_is_under_way_at_a_time() {
    let mut node = leader_of_three();
    let change = node.propose_change(Bytes::from_static(b"one")).expect("none is under way");
    assert!(!node.takes_changes());
    assert_eq!(node.propose_change(Bytes::from_static(b"two")), Err(NotLeader));
    drain(&mut node);
    node.step(acknowledges(3, change)).expect("a voter");
    assert_eq!(drain(&mut node).len(), 1);
    assert!(node.takes_changes());
}

/// M7: who was replaced is heard no more: neither its vote nor what it acknowledges counts.
#[test]
fn who_was_replaced_acknowledges_nothing() {
    let voters = |voters: &[u64], outgoing: &[u64]| ConfState {
        voters: voters.to_vec(),
        voters_outgoing: outgoing.to_vec(),
        ..ConfState::default()
    };
    let mut node = leader_of_three();
    let learns = ConfState { learners: vec![4], ..voters(&[1, 2, 3], &[]) };
    for next in [learns, voters(&[1, 2, 4], &[1, 2, 3]), voters(&[1, 2, 4], &[])] {
        node.configure(&next).expect("each follows the one before");
    }
    assert_eq!(node.configure(&voters(&[5, 6], &[])), Err(Unreachable));
    let index = node.propose(Bytes::from_static(b"x")).expect("it leads");
    drain(&mut node);
    assert_eq!(node.step(acknowledges(3, index)), Err(Misuse::WrongSender));
    assert!(drain(&mut node).is_empty());
    node.step(acknowledges(4, index)).expect("it has the place of the other one");
    assert_eq!(drain(&mut node).len(), 1);
}

/// The next election would overflow it, after every start.
#[test]
fn a_term_beyond_all_elections_is_refused() {
    let mut node = leader_of_three();
    let term = node.term();
    assert_eq!(node.step(Message { term: u64::MAX, ..acknowledges(2, LogIndex(1)) }), Err(Misuse::NoTerm));
    node.hear_of(Term(u64::MAX));
    let far = term.0 + checks::TERM_LEAP_MAX + 1;
    assert_eq!(node.step(Message { term: far, ..acknowledges(2, LogIndex(1)) }), Err(Misuse::NoTerm));
    node.hear_of(Term(far));
    assert!(node.is_leader() && node.term() == term);
    let mut new = Node::new(start(4, &[1, 2, 3], 1));
    new.hear_of(Term(far));
    assert_eq!(new.term(), Term(far), "who has no entry believes it");
}

#[test]
fn who_confirms_entries_that_nobody_proposed_commits_nothing() {
    let mut node = leader_of_three();
    let index = node.propose(Bytes::from_static(b"x")).expect("it leads");
    drain(&mut node);
    assert_eq!(node.step(acknowledges(2, index.next())), Err(Misuse::Beyond));
    assert!(drain(&mut node).is_empty());
}

/// Three nodes in memory, with lost and reordered messages; everything they do, as text.
fn transcript(seed: u64) -> String {
    let mut rand = fastrand::Rng::with_seed(seed);
    let mut nodes: BTreeMap<u64, Node> =
        (1..=3).map(|id| (id, Node::new(start(id, &[1, 2, 3], seed ^ id)))).collect();
    let mut wire: VecDeque<Message> = VecDeque::new();
    let mut out = String::new();
    let mut chosen: BTreeMap<u64, (u64, Bytes)> = BTreeMap::new();
    for round in 0..3_000_u32 {
        for (id, node) in &mut nodes {
            if rand.u8(0..4) == 0 {
                node.tick();
            }
            if node.is_leader() && rand.u8(0..8) == 0 {
                let _ = node.propose(Bytes::from(format!("{round} of {id}")));
            }
            while let Some(ready) = node.ready() {
                wire.extend(ready.messages);
                node.persisted(ready.number);
                wire.extend(ready.messages_when_stable);
                for entry in ready.committed {
                    let value = (entry.term, entry.data.clone());
                    let agreed = chosen.entry(entry.index).or_insert_with(|| value.clone());
                    assert_eq!(*agreed, value, "entry {} differs on {id}", entry.index);
                    node.applied(LogIndex(entry.index));
                    out += &format!("{id} applies {} of term {}\n", entry.index, entry.term);
                }
            }
            node.check();
        }
        for _ in 0..wire.len() {
            let Some(message) = wire.pop_front() else { break };
            match rand.u8(0..10) {
                0 => {}
                1 => wire.push_back(message),
                _ => {
                    let node = nodes.get_mut(&message.to).unwrap();
                    let _ = node.step(message);
                }
            }
        }
    }
    let leaders = nodes.values().filter(|n| n.is_leader()).count();
    out + &format!("{leaders} leaders, {} entries\n", chosen.len())
}

/// The `raft` crate draws election timeouts from the thread's random generator: they must not matter. A second
/// process (this binary run again) and a second thread give the same transcript.
#[test]
fn elections_depend_on_the_seed_alone() {
    const CHILD: &str = "PINION_TRANSCRIPT_CHILD";
    let seed = pinion_testkit::seeds::seed(42);
    let mine = transcript(seed);
    if std::env::var_os(CHILD).is_some() {
        println!("transcript {:016x}", xxhash_rust::xxh3::xxh3_64(mine.as_bytes()));
        return;
    }
    assert!(mine.lines().count() > 100, "the nodes elected and committed something:\n{mine}");
    let other_thread = std::thread::scope(|scope| scope.spawn(|| transcript(seed)).join().unwrap());
    assert_eq!(mine, other_thread);
    let child = std::process::Command::new(std::env::current_exe().unwrap())
        .args(["--exact", "consensus::node::tests::elections_depend_on_the_seed_alone", "--nocapture"])
        .env(CHILD, "1")
        .env("PINION_SEED", seed.to_string())
        .output()
        .unwrap();
    let said = String::from_utf8_lossy(&child.stdout).into_owned();
    let expected = format!("transcript {:016x}", xxhash_rust::xxh3::xxh3_64(mine.as_bytes()));
    assert!(said.contains(&expected), "expected {expected} in:\n{said}");
    assert_ne!(transcript(seed + 1), mine, "another seed gives another history");
}

/// Whatever a peer sends, `raft` does not panic: it is refused or ignored.
#[test]
fn random_messages_are_refused_or_harmless() {
    let seed = pinion_testkit::seeds::seed(7);
    let mut rand = fastrand::Rng::with_seed(seed);
    let mut refused = 0;
    for round in 0..300 {
        let mut node = Node::new(start(1, &[1, 2, 3], seed + round));
        for _ in 0..60 {
            if rand.u8(0..6) == 0 {
                node.tick();
            }
            refused += u32::from(node.step(random_message(&mut rand)).is_err());
            drain(&mut node);
        }
    }
    assert!(refused > 1_000, "{refused} messages were refused");
}

fn random_message(rand: &mut fastrand::Rng) -> Message {
    const KINDS: [MessageType; 19] = [
        MessageType::MsgHup,
        MessageType::MsgBeat,
        MessageType::MsgPropose,
        MessageType::MsgAppend,
        MessageType::MsgAppendResponse,
        MessageType::MsgRequestVote,
        MessageType::MsgRequestVoteResponse,
        MessageType::MsgSnapshot,
        MessageType::MsgHeartbeat,
        MessageType::MsgHeartbeatResponse,
        MessageType::MsgUnreachable,
        MessageType::MsgSnapStatus,
        MessageType::MsgCheckQuorum,
        MessageType::MsgTransferLeader,
        MessageType::MsgTimeoutNow,
        MessageType::MsgReadIndex,
        MessageType::MsgReadIndexResp,
        MessageType::MsgRequestPreVote,
        MessageType::MsgRequestPreVoteResponse,
    ];
    let small = |rand: &mut fastrand::Rng| rand.u64(0..6);
    let mut message = Message {
        from: rand.u64(0..5),
        to: if rand.u8(0..10) == 0 { 2 } else { 1 },
        term: small(rand),
        log_term: small(rand),
        index: small(rand),
        commit: small(rand),
        commit_term: small(rand),
        reject: rand.bool(),
        reject_hint: small(rand),
        ..Message::default()
    };
    message.set_msg_type(KINDS[rand.usize(0..KINDS.len())]);
    let count = rand.u64(0..4);
    let entries: Vec<Entry> = (0..count)
        .map(|i| {
            let index = if rand.u8(0..8) == 0 { small(rand) } else { message.index + 1 + i };
            Entry { index, term: message.log_term.max(small(rand)), ..Entry::default() }
        })
        .collect();
    message.entries = entries.into();
    message
}

/// A voter of three in term 4, of whose entries the first is committed. Each is a term, or the negative one of a change.
fn voter_with(replica: u64, entries: &[i64]) -> Node {
    let entry = |(index, term): (u64, &i64)| Entry {
        index,
        term: term.unsigned_abs(),
        entry_type: if *term < 0 { EntryType::EntryConfChangeV2 } else { EntryType::EntryNormal },
        ..Entry::default()
    };
    let mut node = Node::new(Start {
        hard_state: HardState { term: 4, commit: 1, ..HardState::default() },
        entries: (1..).zip(entries).map(entry).collect(),
        ..start(replica, &[1, 2, 3], replica)
    });
    drain(&mut node);
    node
}

/// What a node says to another one, once all is stable.
fn said_to(node: &mut Node, to: u64) -> Vec<Message> {
    let mut said = Vec::new();
    while let Some(ready) = node.ready() {
        node.persisted(ready.number);
        said.extend(ready.messages.into_iter().chain(ready.messages_when_stable));
    }
    said.retain(|message| message.to == to);
    said
}

/// Replica 1 campaigns so often, with only replica 2 to hear it, which has no rows.
fn campaign_beside_one_without_rows(own: &[i64], other: &[i64], times: usize) -> Node {
    let (mut healthy, mut rowless) = (voter_with(1, own), voter_with(2, other));
    rowless.abstain();
    for _ in 0..times {
        healthy.campaign();
        // The tail, the pre-vote and the vote.
        for _ in 0..3 {
            said_to(&mut healthy, 2).into_iter().for_each(|message| rowless.step(message).unwrap());
            said_to(&mut rowless, 1).into_iter().for_each(|message| healthy.step(message).unwrap());
        }
        healthy.check();
    }
    healthy
}

#[test]
fn a_replica_without_rows_gives_its_tail_to_who_can_lead() {
    let healthy = campaign_beside_one_without_rows(&[3, 3], &[3, 3, 3, 4], 2);
    assert!(healthy.is_leader(), "{healthy:?}");
    assert_eq!(
        [3, 4, 5].map(|index| healthy.term_of(LogIndex(index))),
        [3, 4, 5].map(|term| Some(Term(term)))
    );
}

#[test]
fn a_long_tail_is_fetched_without_an_election_timeout() {
    let long = vec![3; TAIL_ENTRIES + 2];
    let (mut healthy, mut rowless) = (voter_with(1, &[3]), voter_with(2, &long));
    rowless.abstain();
    healthy.campaign();
    // Two parts of the tail, the pre-vote and the vote.
    for _ in 0..4 {
        said_to(&mut healthy, 2).into_iter().for_each(|message| rowless.step(message).unwrap());
        said_to(&mut rowless, 1).into_iter().for_each(|message| healthy.step(message).unwrap());
    }
    assert!(healthy.is_leader(), "{healthy:?}");
}

#[test]
fn a_tail_starts_no_campaign_while_a_confirmed_lease_may_last() {
    for is_silent in [false, true] {
        let (mut asker, mut rowless) = (voter_with(1, &[3]), voter_with(2, &[3, 4]));
        rowless.abstain();
        asker.campaign();
        said_to(&mut asker, 2).into_iter().for_each(|message| rowless.step(message).unwrap());
        asker.silent_ticks = usize::from(is_silent);
        said_to(&mut rowless, 1).into_iter().for_each(|message| asker.step(message).unwrap());
        assert_eq!(asker.last().index, LogIndex(2));
        assert_eq!(said_to(&mut asker, 2).is_empty(), is_silent);
    }
}

#[test]
fn a_diverged_candidate_takes_a_newer_log_in_a_new_term() {
    for (own, other) in [(&[3, 3][..], &[3, 4, 4][..]), (&[1, 1, 3, 3], &[1, 2, 4]), (&[1, 1, 2], &[1, 1, 4])]
    {
        let healthy = campaign_beside_one_without_rows(own, other, 1);
        assert!(healthy.is_leader() && healthy.term() == Term(6), "{healthy:?}");
        let terms = (1..=3).map(|index| healthy.term_of(LogIndex(index)).unwrap().0.cast_signed());
        assert!(terms.eq(other.iter().copied()));
    }
}

/// A delayed tail may be older than what the candidate has received since.
#[test]
fn an_older_tail_replaces_no_entry() {
    let (mut before, mut rowless) = (voter_with(1, &[1]), voter_with(2, &[1, 2, 2]));
    rowless.abstain();
    before.campaign();
    said_to(&mut before, 2).into_iter().for_each(|message| rowless.step(message).unwrap());
    let (mut since, tail) = (voter_with(1, &[1, 3]), said_to(&mut rowless, 1).remove(0));
    assert_eq!(tail.entries.len(), 2);
    since.step(tail).unwrap();
    assert_eq!(since.last(), LogPoint { index: LogIndex(2), term: Term(3) });
}

#[test]
fn an_append_that_contradicts_any_committed_entry_is_refused() {
    let append = |term| {
        let entries = vec![Entry { index: 1, term, ..Entry::default() }].into();
        Message { msg_type: MessageType::MsgAppend, from: 2, to: 1, term: 4, entries, ..Message::default() }
    };
    let mut node = voter_with(1, &[3, 3]);
    assert_eq!([4, 3].map(|term| node.step(append(term))), [Err(Misuse::Committed), Ok(())]);
}

#[test]
fn an_append_with_other_data_in_a_committed_term_is_refused() {
    let entries = vec![Entry { index: 1, term: 3, data: "other".into(), ..Entry::default() }].into();
    let append =
        Message { msg_type: MessageType::MsgAppend, from: 2, to: 1, term: 4, entries, ..Message::default() };
    assert_eq!(voter_with(1, &[3, 3]).step(append), Err(Misuse::Committed));
}

#[test]
fn a_tail_brings_no_change_behind_an_open_one() {
    for own in [&[3][..], &[3, -3]] {
        let healthy = campaign_beside_one_without_rows(own, &[3, -3, 3, -4, 4], 3);
        assert!(!healthy.is_leader());
        assert_eq!(healthy.last().index, LogIndex(3));
    }
    let (mut asker, mut rowless) = (voter_with(1, &[3, -3]), voter_with(2, &[3, -3, -3, 4]));
    rowless.raw.raft.raft_log.commit_to(4);
    rowless.abstain();
    asker.campaign();
    said_to(&mut asker, 2).into_iter().for_each(|message| rowless.step(message).unwrap());
    said_to(&mut rowless, 1).into_iter().for_each(|message| asker.step(message).unwrap());
    assert_eq!((asker.committed(), asker.last().index), (LogIndex(2), LogIndex(4)));
}

#[test]
fn a_tail_that_comes_late_or_has_gaps_is_not_taken() {
    let (mut asker, mut rowless) = (voter_with(1, &[3]), voter_with(2, &[3, 4]));
    rowless.abstain();
    asker.campaign();
    said_to(&mut asker, 2).into_iter().for_each(|message| rowless.step(message).unwrap());
    let refusal = said_to(&mut rowless, 1).remove(0);
    let from_third = |kind, term| Message { msg_type: kind, from: 3, to: 1, term, ..Message::default() };
    let mut follower = voter_with(1, &[3]);
    follower.step(from_third(MessageType::MsgHeartbeat, 4)).unwrap();
    let mut longer = voter_with(1, &[3, 4, 4]);
    let mut candidate = voter_with(1, &[3]);
    candidate.campaign();
    candidate.step(from_third(MessageType::MsgRequestPreVoteResponse, 5)).unwrap();
    for (node, term) in [(&mut follower, 4), (&mut longer, 4), (&mut candidate, 5)] {
        let before = node.last();
        node.step(Message { term, ..refusal.clone() }).unwrap();
        assert_eq!(node.last(), before, "{node:?}");
    }
    assert_eq!(asker.step(Message { index: 7, ..refusal.clone() }), Err(Misuse::Entries));
    asker.step(refusal).unwrap();
    assert_eq!(asker.last().index, LogIndex(2));
}

#[test]
fn no_tail_is_given_of_entries_that_were_just_replaced() {
    let (mut asker, mut rowless) = (voter_with(1, &[1, 2]), voter_with(2, &[1, 3, 3]));
    rowless.abstain();
    let entries = [(2, 2), (3, 5)].map(|(index, term)| Entry { index, term, ..Entry::default() });
    let mut append = Message { from: 3, to: 2, term: 5, index: 1, log_term: 1, ..Message::default() };
    (append.msg_type, append.entries) = (MessageType::MsgAppend, entries.to_vec().into());
    rowless.step(append).unwrap();
    asker.campaign();
    said_to(&mut asker, 2).into_iter().for_each(|message| rowless.step(message).unwrap());
    let refusal = said_to(&mut rowless, 1).remove(0);
    assert!(refusal.reject && refusal.entries.is_empty(), "{refusal:?}");
}

#[test]
fn logs_that_diverge_after_many_uncommitted_entries_elect_a_leader() {
    let log = |last| [vec![1; TAIL_ENTRIES + 5], vec![last]].concat();
    let healthy = campaign_beside_one_without_rows(&log(2), &log(4), 2);
    assert!(healthy.is_leader(), "{healthy:?}");
}

/// The empty entries that one message carries.
const TAIL_ENTRIES: usize = pinion_state::limits::ENTRY_BYTES_MAX / 64;
