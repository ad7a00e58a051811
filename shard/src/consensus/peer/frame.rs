//! The bytes of a frame, little endian. FORMAT.md gives the table.

use bytes::Bytes;
use pinion_lsm::Timestamp;
use pinion_lsm::copy::ManifestFile;
use pinion_state::limits::{FRAME_ENTRIES_MAX, PIECE_BYTES_MAX};
use pinion_state::{Configuration, CoreId, NodeId, ReplicaId};
use pinion_wal::{GroupId, LogIndex, Term};
use raft::CAMPAIGN_TRANSFER;
use raft::eraftpb::{Entry, EntryType, Message, MessageType};

use super::{
    Ask, Beat, Condition, Grant, Heartbeats, Liveness, Notice, Part, Piece, Question, Receipt, Rest, Role,
    Said, Snapshot, Transfer, Vouch, is_answer,
};
use crate::consensus::storage::LogPoint;

/// The first four bytes, as a little-endian number: "PINP".
const MAGIC: u32 = u32::from_le_bytes(*b"PINP");
const VERSION: u8 = 1;
const HEADER_BYTES: usize = 104;
const ENTRY_HEADER_BYTES: usize = 24;
const BEAT_BYTES: usize = 40;
/// Where the part begins that the checksum covers.
const CHECKED_FROM: usize = 8;

/// A message that refuses what it answers.
const REJECTS: u8 = 1;
/// A vote is asked for because the leader hands its leadership over.
const TRANSFERS: u8 = 2;
/// Who answers would rather not lead.
const DECLINES: u8 = 4;
/// Who answers waits for rows.
const LACKS_ROWS: u8 = 8;
/// A beat that answers one.
const ANSWERS: u8 = 16;
/// The top 3 bits hold the handicap plus 1, or 0.
const HANDICAP_SHIFT: u8 = 5;

/// What a frame carries. Messages of Raft are followed by their kind.
const RAFT: u8 = 1;
const ASK: u8 = 2;
const GRANT: u8 = 3;
const OFFER: u8 = 4;
const ASK_PIECE: u8 = 5;
const PIECE: u8 = 6;
const REST: u8 = 7;
const AGREED: u8 = 8;
const LIVENESS: u8 = 9;
const WANT: u8 = 10;
const SPOILT: u8 = 11;
const NOTICE: u8 = 12;
const SEEK: u8 = 13;
const HEARTBEATS: u8 = 14;
const NOTE: u8 = 15;
const STAGED: u8 = 16;
const QUESTION: u8 = 17;
const VOUCH: u8 = 18;
const RECEIPT: u8 = 20;

/// The kinds of messages that travel, by their number in a frame.
const MESSAGES: [MessageType; 9] = [
    MessageType::MsgAppend,
    MessageType::MsgAppendResponse,
    MessageType::MsgHeartbeat,
    MessageType::MsgHeartbeatResponse,
    MessageType::MsgRequestVote,
    MessageType::MsgRequestVoteResponse,
    MessageType::MsgRequestPreVote,
    MessageType::MsgRequestPreVoteResponse,
    MessageType::MsgTimeoutNow,
];

/// Why bytes are no frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FrameError {
    /// It does not begin as a frame does.
    #[error("it does not begin as a frame: a peer of another kind, or bytes were lost")]
    Magic,
    /// Another version of the protocol.
    #[error("it has version {0} of the protocol between nodes; this program has {VERSION}")]
    Version(u8),
    /// Bytes changed, or are missing.
    #[error("its checksum does not fit: it was damaged on its way")]
    Checksum,
    /// The checksum is valid, but fields contradict one another.
    #[error("its {0} is not possible")]
    Value(&'static str),
}

/// The numbers of a header, by their place. What a kind does not use is 0.
#[derive(Clone, Copy, Debug, Default)]
struct Fields {
    kind: u8,
    message: u8,
    flags: u8,
    /// A group, or a core.
    place: u32,
    entries: u32,
    numbers: [u64; 10],
}

pub(super) fn encode(said: &Said) -> Vec<u8> {
    match said {
        Said::Raft { group, message, round, common, condition } => {
            let kind = message.get_msg_type();
            let number = MESSAGES.iter().position(|known| *known == kind).expect("only these are sent");
            let transfers = if message.context == CAMPAIGN_TRANSFER { TRANSFERS } else { 0 };
            let (flags, last) = if is_answer(kind) { encode_condition(condition) } else { (0, common.0) };
            let fields = Fields {
                kind: RAFT,
                message: u8::try_from(number).expect("few kinds"),
                flags: transfers | flags | if message.reject { REJECTS } else { 0 },
                place: group.0,
                entries: u32::try_from(message.entries.len()).expect("a message has few entries"),
                numbers: [
                    message.from,
                    message.to,
                    message.term,
                    message.log_term,
                    message.index,
                    message.commit,
                    message.commit_term,
                    message.reject_hint,
                    *round,
                    last,
                ],
            };
            frame(&fields, &message.entries, &[])
        }
        Said::Ask(Ask { node, core, number, count }) => {
            let numbers = [node.0, *number, *count, 0, 0, 0, 0, 0, 0, 0];
            frame(&Fields { kind: ASK, place: core.0.into(), numbers, ..Fields::default() }, &[], &[])
        }
        Said::Grant(Grant { core, number, base, count, time_ms }) => {
            let numbers = [0, *number, *count, base.0, *time_ms, 0, 0, 0, 0, 0];
            frame(&Fields { kind: GRANT, place: core.0.into(), numbers, ..Fields::default() }, &[], &[])
        }
        Said::Heartbeats(heartbeats) => encode_heartbeats(heartbeats),
        Said::Snapshot(transfer) => encode_transfer(transfer),
        Said::Rest(Rest { group, from, to, term, last, liveness, agrees }) => {
            let kind = if *agrees { AGREED } else { REST };
            let Liveness { node, core, life } = liveness;
            let numbers = [from.0, to.0, term.0, last.0, node.0, core.0.into(), *life, 0, 0, 0];
            frame(&Fields { kind, place: group.0, numbers, ..Fields::default() }, &[], &[])
        }
        Said::Notice(Notice { group, from, term, configuration, kept, is_lasting }) => {
            let numbers = [from.0, term.0, kept.index.0, kept.term.0, (*is_lasting).into(), 0, 0, 0, 0, 0];
            frame(
                &Fields { kind: NOTICE, place: group.0, numbers, ..Fields::default() },
                &[],
                &configuration.encode(),
            )
        }
        Said::Note(node, note) => {
            let numbers = [node.0, 0, 0, 0, 0, 0, 0, 0, 0, 0];
            frame(&Fields { kind: NOTE, numbers, ..Fields::default() }, &[], note)
        }
        Said::Staged { group, from, job } => {
            let numbers = [from.0, *job, 0, 0, 0, 0, 0, 0, 0, 0];
            frame(&Fields { kind: STAGED, place: group.0, numbers, ..Fields::default() }, &[], &[])
        }
        Said::Receipt(Receipt { group, from, term, configuration }) => {
            let numbers = [from.0, term.0, configuration.0, 0, 0, 0, 0, 0, 0, 0];
            frame(&Fields { kind: RECEIPT, place: group.0, numbers, ..Fields::default() }, &[], &[])
        }
        Said::Question(question) => {
            let (place, numbers) = (question.group.0, question.encode());
            frame(&Fields { kind: QUESTION, place, numbers, ..Fields::default() }, &[], &[])
        }
        Said::Vouch(vouch) => {
            let (numbers, locked) = vouch.encode();
            frame(&Fields { kind: VOUCH, place: vouch.group.0, numbers, ..Fields::default() }, &[], &locked)
        }
        Said::Seek(group, node) => {
            let numbers = [node.0, 0, 0, 0, 0, 0, 0, 0, 0, 0];
            frame(&Fields { kind: SEEK, place: group.0, numbers, ..Fields::default() }, &[], &[])
        }
        Said::Liveness(Liveness { node, core, life }) => {
            let numbers = [node.0, *life, 0, 0, 0, 0, 0, 0, 0, 0];
            frame(&Fields { kind: LIVENESS, place: core.0.into(), numbers, ..Fields::default() }, &[], &[])
        }
    }
}

/// As flags and a number.
fn encode_condition(condition: &Condition) -> (u8, u64) {
    let flags =
        if condition.declines { DECLINES } else { 0 } | if condition.lacks_rows { LACKS_ROWS } else { 0 };
    let handicap = condition.handicap.map_or(0, |handicap| handicap.0 + 1);
    (
        flags | handicap << HANDICAP_SHIFT,
        u64::from(condition.load) << 32 | u64::from(condition.persist_micros),
    )
}

fn decode_condition(flags: u8, number: u64) -> Condition {
    let [declines, lacks_rows] = [DECLINES, LACKS_ROWS].map(|flag| flags & flag != 0);
    let handicap = (flags >> HANDICAP_SHIFT).checked_sub(1).map(super::Handicap);
    Condition { declines, lacks_rows, handicap, load: (number >> 32) as u32, persist_micros: number as u32 }
}

fn encode_heartbeats(Heartbeats { from, to, wall_ms, beats }: &Heartbeats) -> Vec<u8> {
    let mut data = Vec::with_capacity(beats.len() * BEAT_BYTES);
    for Beat { group, term, commit, round, by } in beats {
        let (answers, (flags, last)) = match by {
            Role::Leader(common) => (0, (0, common.0)),
            Role::Follower(condition) => (ANSWERS, encode_condition(condition)),
        };
        data.extend(group.0.to_le_bytes());
        data.extend([answers | flags, 0, 0, 0]);
        data.extend_from_slice([term.0, commit.0, *round, last].map(u64::to_le_bytes).as_flattened());
    }
    let numbers = [from.0, to.0, *wall_ms, 0, 0, 0, 0, 0, 0, 0];
    frame(&Fields { kind: HEARTBEATS, numbers, ..Fields::default() }, &[], &data)
}

fn decode_heartbeats([from, to, wall_ms, ..]: [u64; 10], data: &[u8]) -> Result<Heartbeats, FrameError> {
    let (beats @ [_, ..], []) = data.as_chunks::<BEAT_BYTES>() else {
        return Err(FrameError::Value("list of heartbeats"));
    };
    let beats = beats.iter().map(|beat| {
        let (flags, [term, commit, round, last]) = (beat[4], [8, 16, 24, 32].map(|at| u64_at(beat, at)));
        let by = match flags & ANSWERS {
            0 => Role::Leader(LogIndex(last)),
            _ => Role::Follower(decode_condition(flags, last)),
        };
        Beat { group: GroupId(u32_at(beat, 0)), term: Term(term), commit: LogIndex(commit), round, by }
    });
    Ok(Heartbeats { from: ReplicaId(from), to: ReplicaId(to), wall_ms, beats: beats.collect() })
}

fn encode_transfer(Transfer { group, from, to, snapshot, part }: &Transfer) -> Vec<u8> {
    let Snapshot { point, manifest } = snapshot;
    let nothing = Piece { file: 0, offset: 0, bytes: 0 };
    let (kind, piece, data) = match part {
        // Older releases ignore the piece of an offer.
        Part::Offer { is_urgent } => (OFFER, &Piece { file: (*is_urgent).into(), ..nothing }, &[][..]),
        Part::Want => (WANT, &nothing, &[][..]),
        Part::Spoilt => (SPOILT, &nothing, &[][..]),
        Part::Ask(piece) => (ASK_PIECE, piece, &[][..]),
        Part::Bytes(piece, data) => (PIECE, piece, &data[..]),
    };
    let numbers = [
        from.0,
        to.0,
        point.index.0,
        point.term.0,
        manifest.number,
        manifest.bytes,
        piece.file.into(),
        piece.offset,
        piece.bytes.into(),
        0,
    ];
    frame(&Fields { kind, place: group.0, numbers, ..Fields::default() }, &[], data)
}

fn frame(fields: &Fields, entries: &[Entry], data: &[u8]) -> Vec<u8> {
    let body: usize = entries.iter().map(|entry| ENTRY_HEADER_BYTES + entry.data.len()).sum();
    let body = body + data.len();
    let mut out = Vec::with_capacity(HEADER_BYTES + body);
    out.extend(MAGIC.to_le_bytes());
    out.extend([0; 4]);
    out.extend([VERSION, fields.kind, fields.message, fields.flags]);
    out.extend(fields.place.to_le_bytes());
    out.extend(fields.entries.to_le_bytes());
    out.extend(u32::try_from(body).expect("messages are bounded").to_le_bytes());
    out.extend(fields.numbers.iter().flat_map(|number| number.to_le_bytes()));
    for entry in entries {
        out.extend(entry.index.to_le_bytes());
        out.extend(entry.term.to_le_bytes());
        out.extend((entry.entry_type as u32).to_le_bytes());
        out.extend(u32::try_from(entry.data.len()).expect("entries are bounded").to_le_bytes());
        out.extend_from_slice(&entry.data);
    }
    out.extend_from_slice(data);
    let crc = crc32c::crc32c(&out[CHECKED_FROM..]);
    out[4..CHECKED_FROM].copy_from_slice(&crc.to_le_bytes());
    out
}

pub(super) fn decode(frame: &Bytes) -> Result<Said, FrameError> {
    if frame.len() < HEADER_BYTES || u32_at(frame, 0) != MAGIC {
        return Err(FrameError::Magic);
    }
    if frame[8] != VERSION {
        return Err(FrameError::Version(frame[8]));
    }
    if u32_at(frame, 4) != crc32c::crc32c(&frame[CHECKED_FROM..]) {
        return Err(FrameError::Checksum);
    }
    let place = u32_at(frame, 12);
    let numbers: [u64; 10] = std::array::from_fn(|at| u64_at(frame, 24 + 8 * at));
    if u32_at(frame, 20) as usize != frame.len() - HEADER_BYTES {
        return Err(FrameError::Value("length"));
    }
    let core = || u16::try_from(place).map(CoreId).map_err(|_| FrameError::Value("core"));
    let [node, number, count, base, time_ms, ..] = numbers;
    match frame[9] {
        RAFT => {
            let entries = decode_entries(frame, u32_at(frame, 16) as usize)?;
            let kind = MESSAGES.get(usize::from(frame[10])).ok_or(FrameError::Value("kind of message"))?;
            let [from, to, term, log_term, index, commit, commit_term, reject_hint, round, last] = numbers;
            let mut message = Message {
                from,
                to,
                term,
                log_term,
                index,
                commit,
                commit_term,
                reject_hint,
                reject: frame[11] & REJECTS != 0,
                entries: entries.into(),
                ..Message::default()
            };
            message.set_msg_type(*kind);
            if frame[11] & TRANSFERS != 0 {
                message.context = Bytes::from_static(CAMPAIGN_TRANSFER);
            }
            let (common, fares) = if is_answer(*kind) { (0, last) } else { (last, 0) };
            let condition = decode_condition(frame[11], fares);
            Ok(Said::Raft { group: GroupId(place), message, round, common: LogIndex(common), condition })
        }
        ASK => Ok(Said::Ask(Ask { node: NodeId(node), core: core()?, number, count })),
        GRANT => Ok(Said::Grant(Grant { core: core()?, number, base: Timestamp(base), count, time_ms })),
        kind @ (OFFER | ASK_PIECE | PIECE | WANT | SPOILT) => {
            decode_transfer(kind, GroupId(place), numbers, frame.slice(HEADER_BYTES..)).map(Said::Snapshot)
        }
        kind @ (REST | AGREED) => {
            let [from, to, term, last, node, core, life, ..] = numbers;
            let core = u16::try_from(core).map(CoreId).map_err(|_| FrameError::Value("core"))?;
            Ok(Said::Rest(Rest {
                group: GroupId(place),
                from: ReplicaId(from),
                to: ReplicaId(to),
                term: Term(term),
                last: LogIndex(last),
                liveness: Liveness { node: NodeId(node), core, life },
                agrees: kind == AGREED,
            }))
        }
        NOTICE => decode_notice(GroupId(place), numbers, &frame[HEADER_BYTES..]).map(Said::Notice),
        RECEIPT => Ok(Said::Receipt(Receipt {
            group: GroupId(place),
            from: ReplicaId(numbers[0]),
            term: Term(numbers[1]),
            configuration: LogIndex(numbers[2]),
        })),
        HEARTBEATS => decode_heartbeats(numbers, &frame[HEADER_BYTES..]).map(Said::Heartbeats),
        NOTE => Ok(Said::Note(NodeId(node), frame.slice(HEADER_BYTES..))),
        STAGED => Ok(Said::Staged { group: GroupId(place), from: ReplicaId(node), job: number }),
        QUESTION => Ok(Said::Question(Question::decode(GroupId(place), numbers))),
        VOUCH => Vouch::decode(GroupId(place), numbers, &frame[HEADER_BYTES..]).map(Said::Vouch),
        SEEK => Ok(Said::Seek(GroupId(place), NodeId(node))),
        LIVENESS => Ok(Said::Liveness(Liveness { node: NodeId(node), core: core()?, life: number })),
        _ => Err(FrameError::Value("kind")),
    }
}

fn decode_notice(group: GroupId, numbers: [u64; 10], data: &[u8]) -> Result<Notice, FrameError> {
    let [from, term, kept_index, kept_term, lasting, ..] = numbers;
    let configuration = Configuration::decode(data).ok_or(FrameError::Value("configuration"))?;
    let kept = LogPoint { index: LogIndex(kept_index), term: Term(kept_term) };
    Ok(Notice {
        group,
        from: ReplicaId(from),
        term: Term(term),
        configuration,
        kept,
        is_lasting: lasting != 0,
    })
}

fn decode_transfer(
    kind: u8,
    group: GroupId,
    numbers: [u64; 10],
    data: Bytes,
) -> Result<Transfer, FrameError> {
    let [from, to, index, term, number, bytes, file, offset, piece_bytes, _] = numbers;
    let small = |number: u64| u32::try_from(number).map_err(|_| FrameError::Value("piece"));
    let piece = Piece { file: small(file)?, offset, bytes: small(piece_bytes)? };
    let expected = if kind == PIECE { piece.bytes as usize } else { 0 };
    if piece.bytes as usize > PIECE_BYTES_MAX || data.len() != expected {
        return Err(FrameError::Value("piece"));
    }
    let part = match kind {
        OFFER => Part::Offer { is_urgent: file == 1 },
        WANT => Part::Want,
        SPOILT => Part::Spoilt,
        ASK_PIECE => Part::Ask(piece),
        _ => Part::Bytes(piece, data),
    };
    let point = LogPoint { index: LogIndex(index), term: Term(term) };
    let snapshot = Snapshot { point, manifest: ManifestFile { number, bytes } };
    Ok(Transfer { group, from: ReplicaId(from), to: ReplicaId(to), snapshot, part })
}

fn decode_entries(frame: &Bytes, count: usize) -> Result<Vec<Entry>, FrameError> {
    let wrong = FrameError::Value("list of entries");
    if count > FRAME_ENTRIES_MAX {
        return Err(wrong);
    }
    let mut entries = Vec::with_capacity(count);
    let mut at = HEADER_BYTES;
    for _ in 0..count {
        let data = at + ENTRY_HEADER_BYTES;
        if data > frame.len() {
            return Err(wrong);
        }
        let end = data + u32_at(frame, at + 20) as usize;
        let kinds = [EntryType::EntryNormal, EntryType::EntryConfChangeV2];
        let kind = kinds.into_iter().find(|kind| u32_at(frame, at + 16) == *kind as u32);
        let Some(kind) = kind.filter(|_| end <= frame.len()) else { return Err(wrong) };
        let (index, term) = (u64_at(frame, at), u64_at(frame, at + 8));
        let mut entry = Entry { index, term, data: frame.slice(data..end), ..Entry::default() };
        entry.set_entry_type(kind);
        entries.push(entry);
        at = end;
    }
    if at == frame.len() { Ok(entries) } else { Err(wrong) }
}

fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes(bytes[at..at + 4].try_into().expect("four bytes"))
}

fn u64_at(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(bytes[at..at + 8].try_into().expect("eight bytes"))
}

#[cfg(test)]
mod tests {
    use pinion_state::placement::Rule;

    use super::*;

    fn said() -> Vec<Said> {
        let entry = |index, data: &'static [u8]| Entry {
            index,
            term: 7,
            data: Bytes::from_static(data),
            ..Entry::default()
        };
        let mut change = entry(6, b"");
        change.set_entry_type(EntryType::EntryConfChangeV2);
        let raft = MESSAGES.iter().map(|&kind| {
            let mut message =
                Message { from: 1, to: 2, term: 8, log_term: 7, index: 4, ..Message::default() };
            (message.commit, message.commit_term, message.reject_hint) = (3, 6, 9);
            message.set_msg_type(kind);
            match kind {
                MessageType::MsgAppend => message.entries = vec![entry(5, b"one"), change.clone()].into(),
                MessageType::MsgAppendResponse => message.reject = true,
                MessageType::MsgRequestVote => message.context = Bytes::from_static(CAMPAIGN_TRANSFER),
                _ => {}
            }
            let (common, condition) = if is_answer(kind) {
                (
                    LogIndex(0),
                    Condition {
                        declines: true,
                        lacks_rows: false,
                        load: 5,
                        persist_micros: 2,
                        handicap: None,
                    },
                )
            } else {
                (LogIndex(2), Condition::default())
            };
            Said::Raft { group: GroupId(17), message, round: 10, common, condition }
        });
        let ask = Ask { node: NodeId(3), core: CoreId(1), number: 5, count: 40 };
        let grant = Grant { core: CoreId(1), number: 5, base: Timestamp(900), count: 40, time_ms: 77 };
        let piece = Piece { file: 2, offset: 8_192, bytes: 3 };
        let parts = [
            Part::Offer { is_urgent: false },
            Part::Ask(piece),
            Part::Bytes(piece, Bytes::from_static(b"row")),
        ];
        let transfer = |part| {
            let point = LogPoint { index: LogIndex(90), term: Term(7) };
            let snapshot = Snapshot { point, manifest: ManifestFile { number: 12, bytes: 4_096 } };
            let (from, to) = (ReplicaId(1), ReplicaId(2));
            Said::Snapshot(Transfer { group: GroupId(17), from, to, snapshot, part })
        };
        let liveness = Liveness { node: NodeId(3), core: CoreId(1), life: 99 };
        let rest = |agrees| {
            let (from, to, last) = (ReplicaId(1), ReplicaId(2), LogIndex(6));
            Said::Rest(Rest { group: GroupId(17), from, to, term: Term(8), last, liveness, agrees })
        };
        raft.chain([Said::Ask(ask), Said::Grant(grant)])
            .chain(parts.map(transfer))
            .chain([rest(false), rest(true), Said::Liveness(liveness)])
            .chain([Part::Want, Part::Spoilt].map(transfer))
            .chain([
                Said::Notice(notice()),
                Said::Seek(GroupId(17), NodeId(3)),
                Said::Heartbeats(heartbeats()),
            ])
            .collect()
    }

    fn heartbeats() -> Heartbeats {
        let condition =
            Condition { declines: false, lacks_rows: true, load: 5, persist_micros: 2, handicap: None };
        let beat =
            |group, by| Beat { group: GroupId(group), term: Term(8), commit: LogIndex(3), round: 10, by };
        let beats = vec![beat(17, Role::Leader(LogIndex(2))), beat(18, Role::Follower(condition))];
        Heartbeats { from: ReplicaId(1), to: ReplicaId(2), wall_ms: 77, beats }
    }

    fn notice() -> Notice {
        let configuration = Rule { group: GroupId(17), factor: 1 }.found(&[ReplicaId(1), ReplicaId(2)]);
        let configuration = Configuration { index: LogIndex(4), ..configuration };
        let kept = LogPoint { index: LogIndex(6), term: Term(8) };
        Notice {
            group: GroupId(17),
            from: ReplicaId(2),
            term: Term(8),
            configuration,
            kept,
            is_lasting: false,
        }
    }

    #[test]
    fn frames_are_golden_and_come_back() {
        let mut text = String::new();
        for said in said() {
            let frame = encode(&said);
            text += &frame.iter().map(|byte| format!("{byte:02x}")).collect::<String>();
            text += "\n";
            assert_eq!(decode(&frame.into()), Ok(said));
        }
        assert_eq!(text, include_str!("../../../testdata/frames.hex"));
    }

    #[test]
    fn lasting_notices_and_receipts_come_back() {
        let receipt =
            Receipt { group: GroupId(17), from: ReplicaId(2), term: Term(8), configuration: LogIndex(4) };
        for said in [Said::Notice(Notice { is_lasting: true, ..notice() }), Said::Receipt(receipt)] {
            assert_eq!(decode(&encode(&said).into()), Ok(said));
        }
    }

    #[test]
    fn questions_and_vouches_come_back() {
        let (group, from, committed) =
            (GroupId(17), ReplicaId(2), LogPoint { index: LogIndex(4), term: Term(5) });
        let question =
            |load_median| Said::Question(Question { group, from, number: 3, reads: 9, load_median });
        let vouch = |locked| {
            let (at, issued) = (Timestamp(6), Timestamp(7));
            Said::Vouch(Vouch { group, from, number: 3, committed, at, time_ms: 8, epoch: 9, issued, locked })
        };
        for said in
            [question(None), question(Some(0)), vouch(None), vouch(Some(vec![])), vouch(Some(vec![1, 2]))]
        {
            assert_eq!(decode(&encode(&said).into()), Ok(said));
        }
    }

    /// D3: what is damaged on its way is refused, and nothing that a peer says makes this node panic.
    #[test]
    fn damaged_and_forged_frames_are_refused_or_read() {
        let mut rng = fastrand::Rng::with_seed(1);
        for said in said() {
            let frame = encode(&said);
            for bit in 0..frame.len() * 8 {
                let mut flipped = frame.clone();
                flipped[bit / 8] ^= 1 << (bit % 8);
                assert!(decode(&flipped.into()).is_err(), "bit {bit} of {said:?}");
            }
            for _ in 0..10_000 {
                // Behind a right checksum anything may stand.
                let mut forged = frame.clone();
                forged.truncate(HEADER_BYTES + rng.usize(..=frame.len() - HEADER_BYTES));
                for _ in 0..rng.usize(1..4) {
                    let at = rng.usize(9..forged.len());
                    forged[at] = if rng.bool() { rng.u8(..) } else { u8::MAX };
                }
                let crc = crc32c::crc32c(&forged[CHECKED_FROM..]);
                forged[4..CHECKED_FROM].copy_from_slice(&crc.to_le_bytes());
                let _ = decode(&forged.into());
            }
        }
    }
}
