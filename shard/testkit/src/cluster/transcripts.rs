//! Compares the messages between the replicas of a group with the golden files in
//! `testdata/transcripts`. Set `PINION_BLESS` to rewrite the files.
//!
//! The nodes run in lockstep and their disks take no time, so that only a change of the protocol
//! changes a transcript. In each round, a node receives what was sent in the previous one. When no
//! message is in flight, all clocks tick. Transcripts omit heartbeats, quiescence and the system
//! groups.

use bytes::Bytes;
use pinion_shard::consensus::peer::{Frame, Outgoing, Part, Said, Transfer};
use pinion_shard::group::Group;
use pinion_state::limits::TICK_MS;
use pinion_state::{
    BatchBuilder, Command, Configuration, CoreId, FIRST_DATA_GROUP, Key, Kind, Origin, ReplicaId, batches,
};
use raft::CAMPAIGN_TRANSFER;
use raft::eraftpb::{Entry, EntryType, Message, MessageType};

use super::*;

/// Whatever is waited for comes within so many rounds.
const ROUNDS_MAX: usize = 2_000;
/// The node that is elected first.
const LEADER: u64 = 2;

struct Stage {
    /// From node 1 on, each with what was last told of it.
    nodes: Vec<(SimNode, String)>,
    under_way: Vec<Outgoing>,
    /// It neither hears nor is heard.
    cut_off: Option<u64>,
    /// At first the clock of [`LEADER`] alone runs, so that it wins every election.
    all_tick: bool,
    laggard_bytes_max: usize,
    now: Mono,
    lines: Vec<String>,
}

impl Stage {
    /// Three nodes that have elected their leaders.
    fn founded(laggard_bytes_max: usize) -> Self {
        let (nodes, under_way, lines) = Default::default();
        let mut stage =
            Self { nodes, under_way, cut_off: None, all_tick: false, laggard_bytes_max, now: Mono(0), lines };
        stage.title("three nodes are founded");
        (0..3).for_each(|_| stage.start());
        stage.until(|stage| stage.nodes[LEADER as usize - 1].0.cores()[0].is_ready());
        stage.all_tick = true;
        stage.until(|stage| {
            (1..=3).all(|node| stage.group(node).machine.applied() == stage.group(LEADER).node.last())
        });
        stage
    }

    /// The same, with nothing told so far.
    fn led(laggard_bytes_max: usize) -> Self {
        Self { lines: Vec::new(), ..Self::founded(laggard_bytes_max) }
    }

    fn start(&mut self) {
        let node = NodeId(self.nodes.len() as u64 + 1);
        let founders = (1..=3).map(NodeId).collect();
        let mut options = SimOptions { node, founders, ..SimOptions::small(1, node.0) };
        options.groups_options.spreads_leaderships = false;
        options.groups_options.laggard_bytes_max = self.laggard_bytes_max;
        options.groups_options.laggard_entries_max = 0;
        options.groups_options.safe_point_ms = 1_000_000;
        let disk = SimDisk::new(1, Faults { micros_min: 0, micros_max: 0, ..Faults::default() });
        let node = SimNode::start(disk, options).map_err(|refused| refused.1).expect("a disk without faults");
        self.nodes.push((node, String::new()));
    }

    fn title(&mut self, text: &str) {
        self.lines.push(format!("\n# {text}"));
    }

    fn node(&mut self, node: u64) -> &mut SimNode {
        &mut self.nodes[node as usize - 1].0
    }

    fn group(&self, node: u64) -> &Group {
        self.nodes[node as usize - 1].0.group(FIRST_DATA_GROUP).expect("a disk without faults")
    }

    /// A client counts, and waits for its answer.
    fn count(&mut self, node: u64) {
        let mut builder = BatchBuilder::default();
        builder.push(&Command::IncrBy { key: Key::new(b"counter"), delta: 1 });
        let origin = Origin { node: NodeId(node), core: CoreId(0), slot: 0 };
        self.node(node).submit(FIRST_DATA_GROUP, builder.finish(Kind::Commands, origin));
        self.lines.push(format!("client -> {node}  count"));
        let asked = self.lines.len();
        self.until(|stage| stage.lines[asked..].iter().any(|line| line.contains("-> client")));
    }

    /// Goes on until nothing is under way and `is_so`.
    fn until(&mut self, is_so: impl Fn(&Self) -> bool) {
        for _ in 0..ROUNDS_MAX {
            self.round();
            if self.under_way.is_empty() {
                if is_so(self) {
                    return;
                }
                self.now = self.now.plus_millis(TICK_MS);
            }
        }
        panic!("it does not come to that:\n{}", self.lines.join("\n"));
    }

    fn round(&mut self) {
        let arriving = std::mem::take(&mut self.under_way);
        for id in 1..=self.nodes.len() as u64 {
            let now = if self.all_tick || id == LEADER { self.now } else { Mono(0) };
            let mut sent = Vec::new();
            let node = self.node(id);
            let mut frames = arriving.iter().filter(|frame| frame.to.0 == id);
            // Until two turns in a row have left nothing for the disk: what a task has done in one is seen in the next.
            let mut quiet = 0;
            while quiet < 2 {
                node.begin_turn(now);
                frames.by_ref().for_each(|frame| node.receive(&frame.frame.clone().into()));
                node.end_turn();
                node.send(|frame| sent.push(frame));
                quiet = if node.disk_mut().next_due().is_some() { 0 } else { quiet + 1 };
            }
            self.tell_of(id);
            // Pieces are read in an order that the disk draws.
            sent.sort_by_key(|frame| (frame.to, (frame.urgency == Urgency::Bulk).then(|| told(frame))));
            sent.into_iter().for_each(|frame| self.send(id, frame));
        }
    }

    fn send(&mut self, from: u64, outgoing: Outgoing) {
        let to = outgoing.to.0;
        if self.cut_off == Some(from) || self.cut_off == Some(to) {
            return;
        }
        self.lines.extend(told(&outgoing).map(|meaning| format!("{from} -> {to}  {meaning}")));
        self.under_way.push(outgoing);
    }

    /// Tells how a replica stands if that is new, and what it has answered.
    fn tell_of(&mut self, id: u64) {
        let Some(Group { node, machine, .. }) = self.nodes[id as usize - 1].0.group(FIRST_DATA_GROUP) else {
            return;
        };
        let role = match node.leader() {
            _ if node.is_leader() => "leads".to_owned(),
            Some(leader) => format!("follows {}", leader.node().0),
            None => "knows no leader".to_owned(),
        };
        let state =
            format!("        {id} {role} in term {}, has applied {}", node.term(), machine.applied().index);
        let (node, told) = &mut self.nodes[id as usize - 1];
        if *told != state {
            told.clone_from(&state);
            self.lines.push(state);
        }
        self.lines.extend(node.take_replies().values().map(|reply| match reply {
            pinion_state::OwnedReply::Plain(reply) => format!("{id} -> client  {reply:?}"),
            other => panic!("a count is answered {other:?}"),
        }));
    }

    /// Who was cut off is heard again, and catches up with `leader`.
    fn mend(&mut self, leader: u64) {
        let node = self.cut_off.take().expect("one is cut off");
        self.title(&format!("{node} is back"));
        self.until(|stage| stage.group(node).machine.applied() == stage.group(leader).machine.applied());
    }

    #[expect(clippy::disallowed_methods, reason = "goldens are files of the source tree")]
    fn assert_golden(&self, name: &str) {
        let path = format!("{}/testdata/transcripts/{name}.txt", env!("CARGO_MANIFEST_DIR"));
        let found = format!("{}\n", self.lines.join("\n").trim_start());
        if std::env::var_os("PINION_BLESS").is_some() {
            std::fs::write(&path, &found).expect("the source tree can be written to");
        }
        let golden = std::fs::read(&path).expect("the golden exists; PINION_BLESS=1 makes it");
        assert!(
            golden == found.as_bytes(),
            "{path} tells something else; if this is meant, PINION_BLESS=1 writes it:\n{found}"
        );
    }
}

/// What a frame means, unless it is left out.
fn told(outgoing: &Outgoing) -> Option<String> {
    match Frame::read(&Bytes::from(outgoing.frame.clone())).expect("a sound frame").0 {
        Said::Raft { group: FIRST_DATA_GROUP, message, .. } => Some(meaning(&message)),
        Said::Snapshot(transfer) if transfer.group == FIRST_DATA_GROUP => Some(of_snapshot(&transfer)),
        _ => None,
    }
}

fn meaning(message: &Message) -> String {
    let Message { term, index, log_term, commit, reject, reject_hint, .. } = message;
    let point = format!("{index} of term {log_term}");
    let answer = if *reject { "refused" } else { "granted" };
    let text = match message.get_msg_type() {
        MessageType::MsgRequestPreVote => format!("pre-vote? my last entry is {point}"),
        MessageType::MsgRequestPreVoteResponse => format!("pre-vote {answer}"),
        MessageType::MsgRequestVote if message.context == CAMPAIGN_TRANSFER => {
            format!("vote? the leader gives way, my last entry is {point}")
        }
        MessageType::MsgRequestVote => format!("vote? my last entry is {point}"),
        MessageType::MsgRequestVoteResponse => format!("vote {answer}"),
        MessageType::MsgAppend => {
            let entries: Vec<String> = message.entries.iter().map(of_entry).collect();
            format!("append behind {point} [{}], {commit} is committed", entries.join("; "))
        }
        MessageType::MsgAppendResponse if *reject => format!("I lack {index}, try behind {reject_hint}"),
        MessageType::MsgAppendResponse => format!("I have up to {index}"),
        MessageType::MsgTimeoutNow => "take over".to_owned(),
        other => panic!("{other:?} does not travel"),
    };
    format!("term {term}: {text}")
}

fn of_entry(entry: &Entry) -> String {
    let what = if entry.entry_type == EntryType::EntryNormal {
        let first = batches(&entry.data).map_while(Result::ok).next();
        first.map_or("empty".to_owned(), |batch| format!("{:?}", batch.header.kind).to_lowercase())
    } else {
        let Configuration { voters, outgoing, learners, .. } =
            Configuration::decode(&entry.data).expect("a sound entry");
        let list = |(name, replicas): (&str, Vec<ReplicaId>)| {
            let nodes: Vec<String> = replicas.iter().map(|replica| replica.node().0.to_string()).collect();
            (!nodes.is_empty()).then(|| format!("{name} {}", nodes.join(" ")))
        };
        let lists = [("voters", voters), ("jointly with", outgoing), ("learners", learners)];
        lists.into_iter().filter_map(list).collect::<Vec<_>>().join(", ")
    };
    format!("{}: {what}", entry.index)
}

fn of_snapshot(transfer: &Transfer) -> String {
    let what = match &transfer.part {
        Part::Offer { .. } => "offered".to_owned(),
        Part::Ask(piece) => format!("send file {}", piece.file),
        Part::Bytes(piece, _) => format!("file {}", piece.file),
        Part::Want => "want".to_owned(),
        Part::Spoilt => "spoilt".to_owned(),
    };
    format!("snapshot up to {}: {what}", transfer.snapshot.point.index)
}

/// Bytes of entries that are enough for whoever is behind here.
const PLENTY: usize = 1 << 20;

#[test]
fn an_election_goes_as_written() {
    let mut stage = Stage::founded(PLENTY);
    stage.title("3 misses an entry");
    stage.cut_off = Some(3);
    stage.count(LEADER);
    stage.title("the leader is cut off instead: only 1 can win");
    stage.cut_off = Some(LEADER);
    stage.until(|stage| stage.group(1).leads_ready());
    stage.mend(1);
    stage.assert_golden("election");
}

#[test]
fn replication_goes_as_written() {
    let mut stage = Stage::led(PLENTY);
    stage.title("all are there");
    stage.count(LEADER);
    stage.title("a follower is asked");
    stage.count(1);
    stage.title("1 is cut off");
    stage.cut_off = Some(1);
    (0..2).for_each(|_| stage.count(LEADER));
    stage.mend(LEADER);
    stage.assert_golden("replication");
}

#[test]
fn a_change_of_the_configuration_goes_as_written() {
    let mut stage = Stage::led(PLENTY);
    stage.title("3 is lost, and 4 comes in its place");
    stage.cut_off = Some(3);
    stage.start();
    stage.node(LEADER).admit(NodeId(4), Some(NodeId(3))).expect("it leads the catalog");
    let has_joined = |group: &Group| group.node.is_voter() && group.configuration.is_settled();
    stage.until(|stage| stage.nodes[3].0.group(FIRST_DATA_GROUP).is_some_and(has_joined));
    stage.assert_golden("configuration");
}

#[test]
fn a_snapshot_goes_as_written() {
    let mut stage = Stage::led(0);
    stage.title("1 is cut off, and no entry is kept for it");
    stage.cut_off = Some(1);
    (0..2).for_each(|_| stage.count(LEADER));
    stage.until(|stage| stage.group(LEADER).node.prev() == stage.group(LEADER).node.last());
    stage.mend(LEADER);
    assert!(snapshots_of(stage.node(1)) > 0);
    stage.title("the log goes on behind the snapshot");
    stage.count(LEADER);
    stage.assert_golden("snapshot");
}

#[test]
fn a_transfer_goes_as_written() {
    let mut stage = Stage::led(PLENTY);
    stage.title("2 hands its leadership over");
    stage.until(|stage| stage.group(LEADER).node.keeps_up(stage.group(1).node.replica()));
    assert!(stage.node(LEADER).hand_over(FIRST_DATA_GROUP));
    stage.until(|stage| stage.group(1).leads_ready());
    stage.until(|stage| stage.group(1).node.keeps_up(stage.group(LEADER).node.replica()));
    stage.title("1 hands it back to 2, who does not hear of it: there is no lease before a new term");
    assert!(stage.node(1).hand_over(FIRST_DATA_GROUP));
    stage.cut_off = Some(2);
    stage.until(|stage| stage.group(1).holds_lease(stage.now));
    stage.assert_golden("transfer");
}
