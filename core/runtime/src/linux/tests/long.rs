//! Tests of long replies, and of clients that do not read them.

use std::net::{TcpListener, TcpStream};

use rustix::net::{SendFlags, send};

use super::LOOPBACK;
use crate::ConnId;
use crate::linux::*;

/// O5: what many clients ask for at once is copied over many turns, and others are served in between.
#[test]
fn a_turn_gives_the_kernel_so_many_bytes_of_long_replies_at_most() {
    const CLIENTS: u32 = 8;
    let (mut ring, mut net) = (Ring::for_tests(), Net::default());
    let mut inbox = Inbox::with_slab(Slab::new(8, 4096));
    let mut outbox = Outbox::new();
    let listener = TcpListener::bind(LOOPBACK).expect("a free port");
    let address = listener.local_addr().expect("it is bound");
    let mut clients = Vec::new();
    for slot in 0..CLIENTS {
        clients.push(TcpStream::connect(address).expect("somebody listens"));
        let socket = listener.accept().expect("it waits there").0.into();
        assert!(net.open(
            Arrival { socket, way: Way::Plain, name: None },
            &Live::default().tls,
            &mut ring,
            &mut inbox
        ));
        net.send(ConnId { slot, generation: 0 }, vec![b'v'; 1 << 20], &mut ring, &mut outbox);
    }
    for left in (0..CLIENTS).rev() {
        net.push_long_sends(&mut ring);
        assert_eq!(net.has_long_sends(), left > 0, "{left} clients wait for their turn");
    }
    // The ring was never entered: the kernel knows of nothing.
}

/// O1: what the kernel holds for a client that reads nothing is memory too.
#[test]
fn the_kernel_takes_little_for_a_client_that_reads_nothing() {
    let (sockets, address) = bind(LOOPBACK, 1).expect("a free port");
    let listen_sockets: Vec<_> = sockets.into_iter().map(ListenSocket::plain).collect();
    listen(&listen_sockets, 16, 0).expect("bound sockets can be listened on");
    let _client = TcpStream::connect(address).expect("somebody listens");
    let accepted = rustix::net::accept(&listen_sockets[0].socket).expect("it waits there");
    let (bytes, mut taken) = (vec![0; 256 << 10], 0);
    while let Ok(more) = send(&accepted, &bytes, SendFlags::DONTWAIT) {
        taken += more;
    }
    assert!(taken < 512 << 10, "{taken} bytes were taken; without a bound it is megabytes");
}

/// O1: bytes of replies are counted, so short ones that wait must not keep a buffer each.
#[test]
fn short_replies_that_wait_share_their_buffers() {
    const REPLIES: usize = 100;
    /// By it the buffers are told from fresh ones.
    const CAPACITY: usize = 5_000;
    let (mut ring, mut net) = (Ring::for_tests(), Net::default());
    let (mut inbox, mut outbox) = (Inbox::with_slab(Slab::new(8, 4096)), Outbox::new());
    let listener = TcpListener::bind(LOOPBACK).expect("a free port");
    let _client = TcpStream::connect(listener.local_addr().expect("it is bound")).expect("somebody listens");
    let socket = listener.accept().expect("it waits there").0.into();
    assert!(net.open(
        Arrival { socket, way: Way::Plain, name: None },
        &Live::default().tls,
        &mut ring,
        &mut inbox
    ));
    for _ in 0..REPLIES {
        let mut buffer = Vec::with_capacity(CAPACITY);
        buffer.extend_from_slice(b"+PONG\r\n");
        net.send(ConnId { slot: 0, generation: 0 }, buffer, &mut ring, &mut outbox);
    }
    // The ring was never entered: one buffer is being sent, and one waits.
    let given_back = (0..REPLIES).filter(|_| outbox.buffer().capacity() == CAPACITY).count();
    assert_eq!(given_back, REPLIES - 2);
}
