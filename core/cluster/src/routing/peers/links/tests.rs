#[path = "../../../../../protocol/src/handshake/testing.rs"]
mod testing;

use pinion_protocol::handshake::{PROTOCOL, PROTOCOL_MIN};
use pinion_protocol::packet::Packets;
use pinion_runtime::Action;
pub(super) use testing::handshake;

use super::*;
use crate::routing::peers::remote_requester;

/// Bytes that each of the two other nodes may leave untaken.
const SHARE: usize = 10_000;

/// Node 1, connected to nodes 2 and 3. The connection to each has its number.
fn connected() -> Links {
    let mut links = Links::new(handshake(1), &[handshake(2).address, handshake(3).address], 2 * SHARE);
    for (peer, node) in links.peers.iter_mut().zip([2, 3]) {
        peer.handshake = Some(handshake(node.into()));
        peer.state = State::Up(Stream::new(ConnId { slot: node, generation: 0 }, Mono(0)), Mono(0));
    }
    links
}

/// The frames that leave: to whom, and their first bytes.
fn sent(links: &mut Links) -> Vec<(u32, u8)> {
    let (mut outbox, mut frames) = (Outbox::new(), Vec::new());
    links.flush(&mut outbox);
    for action in outbox.drain() {
        let Action::Send(conn, bytes) = action else { panic!("nothing else is done") };
        let mut packets = Packets::default();
        packets.receive(&bytes);
        while let Some((_, body)) = packets.next(BODY_BYTES_MAX).expect("they are sound") {
            frames.push((conn.slot, body[0]));
        }
    }
    frames
}

/// O5: a heartbeat passes all pieces of snapshots that have not left, and one piece at most is under way.
#[test]
fn a_heartbeat_is_not_behind_bulk() {
    let mut links = connected();
    (0..5).for_each(|_| links.frame(NodeId(2), Urgency::Bulk, &[b'b'; 1_000]));
    links.frame(NodeId(2), Urgency::Heartbeat, b"h");
    assert_eq!(sent(&mut links), [(2, b'h'), (2, b'b')]);
    links.frame(NodeId(2), Urgency::Heartbeat, b"h");
    assert_eq!(sent(&mut links), [(2, b'h')]);
}

/// The bodies that a node receives, in their order, when a heartbeat follows a long entry, a request and a
/// short entry by a turn.
fn behind_a_long_entry(long: &[u8]) -> Vec<Bytes> {
    let (mut links, mut outbox) =
        (Links::new(handshake(1), &[handshake(2).address], 2 * long.len()), Outbox::new());
    links.peers[0].state = State::Greeting(Stream::new(ConnId { slot: 2, generation: 0 }, Mono(0)));
    let welcome = handshake(2).to_bytes().into();
    links.peer_says(0, Kind::Welcome, welcome, Mono(0), &mut Vec::new()).expect("it is a member");
    links.frame(NodeId(2), Urgency::Append, long);
    assert!(links.requests(0, 1, |out| out.push(b'r')));
    links.frame(NodeId(2), Urgency::Append, b"a");
    links.flush(&mut outbox);
    links.frame(NodeId(2), Urgency::Heartbeat, b"h");
    for _ in 0..4 {
        links.stream(Whose::Peer(0)).sent(usize::MAX);
        links.flush(&mut outbox);
    }
    assert!(links.stream(Whose::Peer(0)).has_room(0), "nothing is left");
    bodies(&mut outbox)
}

/// What has left on the only connection.
fn bodies(outbox: &mut Outbox) -> Vec<Bytes> {
    let mut packets = Packets::default();
    for action in outbox.drain() {
        let Action::Send(_, bytes) = action else { panic!("nothing else is done") };
        packets.receive(&bytes);
    }
    std::iter::from_fn(|| packets.next(BODY_BYTES_MAX).expect("they are sound"))
        .map(|(_, body)| body)
        .collect()
}

/// O5: a heartbeat passes an entry that has begun to leave, and nothing else does.
#[test]
fn a_heartbeat_passes_a_long_entry() {
    let long: Vec<u8> = (0..=250).cycle().take(5 * AHEAD_BYTES_MAX / 2).collect();
    assert!(behind_a_long_entry(&long) == [b"h", &long[..], b"r", b"a"]);
}

/// O5: on a way that heartbeats keep full, entries and snapshots move, beside one another.
#[test]
fn no_kind_of_packets_starves_another() {
    let (mut stream, mut outbox) = (Stream::new(ConnId { slot: 2, generation: 0 }, Mono(0)), Outbox::new());
    stream.ahead_bytes_max = 1_000;
    stream.put_urgent(&[b'h'; 2_000], SHARE);
    stream.flush(&mut outbox);
    assert!(stream.has_room(1_000));
    for _ in 0..3 {
        stream.put_in_order(Kind::Frame, 1_000, |out| out.extend([b'a'; 1_000]));
        stream.put_bulk(&[b'b'; 1_000], SHARE);
    }
    for _ in 0..100 {
        stream.put_urgent(&[b'h'; 500], SHARE);
        stream.flush(&mut outbox);
        stream.sent(500);
    }
    let firsts = bodies(&mut outbox).into_iter().map(|body| body[0]);
    let firsts: Vec<u8> = firsts.filter(|first| *first != b'h').collect();
    assert_eq!(firsts.len(), 6);
    assert!(firsts.windows(3).all(|three| three != b"aaa" && three != b"bbb"), "{firsts:?}");
}

/// O5: a node that takes nothing fills its own queue and no other; heartbeats still find room there.
#[test]
fn a_hung_node_costs_its_own_queue_only() {
    let mut links = connected();
    (0..100).for_each(|_| links.frame(NodeId(2), Urgency::Append, &[b'a'; 1_000]));
    assert_eq!(sent(&mut links).len(), SHARE / 1_000);
    assert!(!links.requests(0, 1, |out| out.push(b'r')));
    assert!(links.requests(1, 1, |out| out.push(b'r')));
    links.frame(NodeId(2), Urgency::Heartbeat, b"h");
    assert_eq!(sent(&mut links), [(2, b'h'), (3, b'r')]);
}

/// The frame by which a node tells that it is alive, as `shard/FORMAT.md` has it.
fn pulse(node: u64) -> Vec<u8> {
    let mut checked = vec![0; 96];
    checked[..2].copy_from_slice(&[1, 9]);
    checked[16..24].copy_from_slice(&node.to_le_bytes());
    [b"PINP", &crc32c::crc32c(&checked).to_le_bytes()[..], &checked].concat()
}

/// M8: a member that speaks in the name of another, or sends what is no frame, is not heard, loses its connection, and people are told.
#[test]
fn a_member_speaks_in_its_own_name_only() {
    for (frame, why) in
        [(pulse(3), "in the name of node 000000000003"), (vec![7; 200], "does not begin as a frame")]
    {
        let (mut links, mut outbox, mut news) = (connected(), Outbox::new(), Vec::new());
        let stream = Stream::new(ConnId { slot: 9, generation: 0 }, Mono(0));
        links.remote_requesters.push(RemoteRequester {
            start: None,
            bus: BusUse::None,
            stream,
            name: remote_requester(CoreId(0), 1),
            from: Some((2, 0)),
            accepted_at: Mono(0),
            answered_at: Mono(0),
        });
        let mut bytes = Vec::new();
        for frame in [pulse(2), frame, pulse(2)] {
            packet::put(&mut bytes, Kind::Frame, |out| out.extend(frame));
        }
        links.received(Whose::RemoteRequester(0), &bytes, Mono(0), &mut outbox, &mut news);
        assert!(
            matches!(&news[..], [News::Frame(_, bytes), News::Left(_)] if *bytes == pulse(2)),
            "{news:?}"
        );
        assert!(links.remote_requesters.is_empty());
        let told = links.take_told().concat();
        assert!(told.starts_with("node 000000000002") && told.contains(why), "{told}");
    }
}

#[test]
fn an_invalid_reply_is_logged_with_its_sender() {
    let mut links = connected();
    links.give_up(0);
    assert!(!links.has_rejected() && links.take_told().is_empty());
    links.reject(0);
    assert!(links.has_rejected());
    assert!(links.take_told().concat().starts_with("node 000000000002 sent an invalid reply"));
}

/// Who sends one entry for longer than a silence may last hears something meanwhile.
#[test]
fn a_long_packet_on_a_slow_way_is_not_taken_for_silence() {
    let (mut links, mut outbox, mut news) = (Links::new(handshake(1), &[], SHARE), Outbox::new(), Vec::new());
    let stream = Stream::new(ConnId { slot: 9, generation: 0 }, Mono(0));
    links.remote_requesters.push(RemoteRequester {
        stream,
        name: remote_requester(CoreId(0), 1),
        from: Some((2, 0)),
        accepted_at: Mono(0),
        answered_at: Mono(0),
        start: None,
        bus: BusUse::None,
    });
    let mut bytes = Vec::new();
    packet::put(&mut bytes, Kind::Frame, |out| out.extend([0; 10_000]));
    let mut told_at = Mono(0);
    for (looks, piece) in (1..100).zip(bytes.chunks(100)) {
        let now = Mono(0).plus_millis(looks * LOOK_MS);
        links.received(Whose::RemoteRequester(0), piece, now, &mut outbox, &mut news);
        links.look(now, &mut outbox, &mut news);
        links.flush(&mut outbox);
        if outbox.drain().any(|action| matches!(action, Action::Send(..))) {
            told_at = now;
        }
        assert!(now < told_at.plus_millis(SILENCE_MS_MAX));
    }
}

#[test]
fn a_hello_for_another_endpoint_is_refused_and_replaces_no_link() {
    for (from, why) in
        [(2, "node 10.0.0.1:7400 answers there"), (1, "that address leads to this node itself")]
    {
        let (mut links, mut outbox) = (Links::new(handshake(1), &[], SHARE), Outbox::new());
        let mut greet = |slot, handshake: Handshake| {
            let mut hello = Vec::new();
            packet::put(&mut hello, Kind::Hello, |out| out.extend(handshake.to_bytes()));
            links.come(ConnId { slot, generation: 0 }, Mono(0), &mut outbox);
            links.received(
                Whose::RemoteRequester(slot as usize),
                &hello,
                Mono(0),
                &mut outbox,
                &mut Vec::new(),
            );
        };
        // A node of the previous release does not say what it dialed.
        greet(0, handshake(2));
        greet(1, Handshake { dialed: Some("db3:7400".parse().unwrap()), ..handshake(from) });
        assert!(
            matches!(outbox.drain().next(), Some(Action::Send(_, bytes)) if bytes.ends_with(why.as_bytes()))
        );
        assert!(
            matches!(&links.remote_requesters[..], [first] if first.from == Some((2, 0)) && !first.stream.is_over)
        );
    }
}

#[test]
fn a_member_that_was_never_reached_is_looked_up() {
    let (mut asking, mut outbox, mut news) = (connected(), Outbox::new(), Vec::new());
    asking.peers.truncate(1);
    asking.look_up_members(Mono(0));
    asking.flush(&mut outbox);
    let [ids] = &bodies(&mut outbox)[..] else { panic!("one ping leaves") };
    let mut asked = connected();
    asked.come(ConnId { slot: 9, generation: 0 }, Mono(0), &mut outbox);
    asked.remote_requesters[0].from = Some((2, 0));
    asked.remote_requester_says(0, Kind::Ping, ids.clone(), &mut outbox, &mut news).expect("it is sound");
    asked.flush(&mut outbox);
    let answer = bodies(&mut outbox).remove(0);
    asking.peer_says(0, Kind::Endpoints, answer, Mono(0), &mut news).expect("it is sound");
    assert_eq!(news, [News::Met(vec![handshake(3).endpoint()])]);
    asked.look_up_members(Mono(0));
    assert_eq!(sent(&mut asked), [], "it has reached all members");
}

#[test]
fn a_core_takes_more_remote_requesters_as_its_cluster_grows() {
    for (members, expected) in [(7, 250), (1_024, 1_100)] {
        let mut links =
            Links::new(Handshake { members: (1..=members).collect(), ..handshake(1) }, &[], SHARE);
        (0..1_100).for_each(|slot| links.come(ConnId { slot, generation: 0 }, Mono(0), &mut Outbox::new()));
        assert_eq!(
            links
                .remote_requesters
                .iter()
                .map(|remote_requester| remote_requester.name)
                .collect::<BTreeSet<_>>()
                .len(),
            expected
        );
    }
}
