//! The contract of [`Ring`], checked on every back end of this build.
#![expect(unsafe_code, reason = "sends and file calls point to memory")]
#![expect(clippy::disallowed_methods, reason = "these tests measure real timeouts")]

use std::io::{Read, Write};
use std::os::fd::{AsFd, AsRawFd, IntoRawFd};
use std::os::unix::net::UnixStream;
use std::time::{Duration, Instant};

use rustix::event::{EventfdFlags, eventfd};

use super::super::tests::backends;
use super::*;
use crate::receive_time;

const LONG: Wait = Wait::Nanos(20_000_000_000);
const RECEIVE: Token = Token::disk(1);
const SEND: Token = Token::disk(2);

/// Runs `test` with a ring of each back end, which has `buffers` buffers of 64 bytes.
fn on_each(buffers: u16, test: impl Fn(&mut Ring, &mut Slab)) {
    for backend in backends() {
        eprintln!("back end: {}", backend.name());
        let (mut ring, mut slab) = (Ring::new(backend, &[]).unwrap(), Slab::new(buffers, 64));
        ring.provide(&mut slab).unwrap();
        test(&mut ring, &mut slab);
    }
}

fn next(ring: &mut Ring) -> Completion {
    let end = Instant::now() + Duration::from_secs(20);
    loop {
        if let Some(completion) = ring.next() {
            return completion;
        }
        assert!(Instant::now() < end, "nothing completes");
        ring.enter(LONG).unwrap();
    }
}

fn assert_silent(ring: &mut Ring) {
    ring.enter(Wait::Nanos(2_000_000)).unwrap();
    assert!(ring.next().is_none() && !ring.is_ready());
}

fn receive(ring: &mut Ring, socket: &impl AsRawFd, is_timed: bool) {
    ring.start(Op::Receive { socket: socket.as_raw_fd(), is_timed, is_rationed: false }, RECEIVE);
}

/// Returns the bytes of a receive, and lends their buffer again.
fn take(ring: &mut Ring, slab: &mut Slab, completion: Completion) -> Vec<u8> {
    let buffer = completion.buffer().expect("a buffer was picked");
    // SAFETY: the receive into this buffer has completed.
    unsafe { slab.take_back(buffer) };
    let bytes = slab.bytes(buffer)[..completion.result as usize].to_vec();
    ring.lend(slab, buffer);
    ring.publish_buffers();
    bytes
}

/// These are more operations than io_uring has room for completions, and none is taken in between.
#[test]
fn every_operation_completes_with_its_token() {
    on_each(1, |ring, _| {
        (0..32_768).for_each(|slot| ring.start(Op::Nop, Token::disk(slot)));
        for slot in 0..32_768 {
            let completion = next(ring);
            assert_eq!((completion.token, completion.result), (Token::disk(slot), 0));
        }
    });
}

#[test]
fn one_enter_brings_what_fifty_clients_have_sent() {
    on_each(64, |ring, _| {
        let pairs = [(); 50].map(|()| UnixStream::pair().unwrap());
        pairs.iter().for_each(|(_, theirs)| receive(ring, theirs, false));
        ring.enter(Wait::No).unwrap();
        for mut ours in pairs.iter().map(|(ours, _)| ours) {
            ours.write_all(b"x").unwrap();
        }
        ring.enter(Wait::Forever).unwrap();
        assert_eq!(std::iter::from_fn(|| ring.next()).count(), pairs.len());
    });
}

/// A timeout that was rounded to milliseconds would never end within one.
#[test]
fn timeouts_are_finer_than_a_millisecond() {
    on_each(1, |ring, _| {
        // An earlier, later deadline must not stay in force.
        let bell = eventfd(0, EventfdFlags::CLOEXEC).unwrap();
        ring.start(Op::Bell(bell.as_raw_fd()), RECEIVE);
        rustix::io::write(&bell, &1_u64.to_ne_bytes()).unwrap();
        assert_eq!(next(ring).token, RECEIVE);
        let mut waits = (0..2_000).map(|_| {
            let begun = Instant::now();
            ring.enter(Wait::Nanos(100_000)).unwrap();
            assert!(ring.next().is_none() && begun.elapsed() < Duration::from_secs(10));
            begun.elapsed()
        });
        assert!(waits.any(|wait| (100..900).contains(&wait.as_micros())));
    });
}

#[test]
fn a_receive_fills_lent_buffers_until_they_run_out_and_loses_nothing() {
    on_each(2, |ring, slab| {
        let (mut ours, theirs) = UnixStream::pair().unwrap();
        let sent: Vec<u8> = (0..200).collect();
        ours.write_all(&sent).unwrap();
        receive(ring, &theirs, false);
        let held = [next(ring), next(ring)];
        let starved = next(ring);
        assert_eq!((starved.result, starved.more()), (-libc::ENOBUFS, false));
        let mut got: Vec<u8> = held.into_iter().flat_map(|it| take(ring, slab, it)).collect();
        drop(ours);
        receive(ring, &theirs, false);
        loop {
            match next(ring) {
                Completion { result: 0, .. } => break,
                completion if completion.result == -libc::ENOBUFS => receive(ring, &theirs, false),
                completion => got.extend(take(ring, slab, completion)),
            }
        }
        assert_eq!(got, sent);
        assert_silent(ring);
    });
}

#[test]
fn a_cancelled_receive_leaves_later_bytes_in_the_socket() {
    on_each(2, |ring, slab| {
        let (mut ours, theirs) = UnixStream::pair().unwrap();
        receive(ring, &theirs, false);
        assert_silent(ring);
        ring.cancel(theirs.as_raw_fd(), RECEIVE);
        let cancelled = next(ring);
        assert_eq!((cancelled.token, cancelled.result, cancelled.more()), (RECEIVE, -libc::ECANCELED, false));
        ours.write_all(b"later").unwrap();
        assert_silent(ring);
        receive(ring, &theirs, false);
        let completion = next(ring);
        assert_eq!(take(ring, slab, completion), b"later");
    });
}

#[test]
#[expect(clippy::disallowed_types, reason = "only TCP sockets have timestamps")]
fn a_timed_receive_reports_when_its_bytes_arrived() {
    on_each(2, |ring, slab| {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let mut ours = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (theirs, _) = listener.accept().unwrap();
        receive_time::enable(theirs.as_fd(), true);
        receive(ring, &theirs, true);
        // The kernel turns timestamps on in the background.
        let mut times = (0..10_000).filter_map(|_| {
            let before = receive_time::now();
            ours.write_all(b"ping").unwrap();
            let completion = next(ring);
            let bytes = take(ring, slab, completion);
            assert_eq!(&bytes[TIMED_HEADER_BYTES.into()..], b"ping");
            std::thread::sleep(Duration::from_millis(1));
            ring.arrival(&bytes).map(|arrived| (before, arrived))
        });
        let (before, arrived) = times.next().expect("a packet has a timestamp");
        assert!((before..=receive_time::now()).contains(&arrived));
    });
}

#[test]
fn a_send_waits_for_a_full_socket_and_fails_when_the_peer_leaves() {
    static BYTES: [u8; 2 << 20] = [7; 2 << 20];
    on_each(1, |ring, _| {
        let (mut ours, theirs) = UnixStream::pair().unwrap();
        let send = Op::Send { socket: theirs.as_raw_fd(), from: BYTES.as_ptr(), len: BYTES.len() as u32 };
        // SAFETY: the bytes are static.
        unsafe { ring.push(send, SEND) };
        assert_silent(ring);
        std::thread::scope(|scope| {
            scope.spawn(|| ours.read_exact(&mut vec![0; BYTES.len()]).unwrap());
            assert_eq!(next(ring).result as usize, BYTES.len());
        });
        drop(ours);
        // SAFETY: as above.
        unsafe { ring.push(send, SEND) };
        assert_eq!(next(ring).result, -libc::EPIPE);
        ring.start(Op::Close(theirs.into_raw_fd()), SEND);
        assert_eq!(next(ring).result, 0);
    });
}

#[test]
fn several_polls_may_wait_for_one_descriptor() {
    on_each(1, |ring, _| {
        let event = eventfd(0, EventfdFlags::CLOEXEC).unwrap();
        for token in [RECEIVE, SEND] {
            ring.start(Op::Poll { fd: event.as_raw_fd(), for_writing: false }, token);
        }
        assert_silent(ring);
        rustix::io::write(&event, &1_u64.to_ne_bytes()).unwrap();
        let [first, second] = [next(ring), next(ring)];
        assert!(first.result > 0 && second.result > 0 && first.token != second.token);
        assert_silent(ring);
    });
}

#[test]
fn the_bell_wakes_a_sleeping_ring_every_time() {
    on_each(1, |ring, _| {
        let (bell, mut is_armed) = (eventfd(0, EventfdFlags::CLOEXEC).unwrap(), false);
        for _ in 0..5 {
            if !is_armed {
                ring.start(Op::Bell(bell.as_raw_fd()), RECEIVE);
            }
            assert_silent(ring);
            std::thread::scope(|scope| {
                scope.spawn(|| rustix::io::write(&bell, &1_u64.to_ne_bytes()).unwrap());
                is_armed = next(ring).more();
            });
        }
    });
}

#[test]
fn file_calls_pass_on_errors_and_short_counts() {
    on_each(1, |ring, _| {
        let flags = rustix::fs::MemfdFlags::CLOEXEC | rustix::fs::MemfdFlags::ALLOW_SEALING;
        let owned = rustix::fs::memfd_create("short", flags).unwrap();
        let page = pinion_io::mapping::page_bytes();
        rustix::fs::ftruncate(&owned, 2 * page as u64).unwrap();
        rustix::fs::fcntl_add_seals(&owned, rustix::fs::SealFlags::GROW).unwrap();
        let (file, len) = (owned.as_raw_fd(), 2 * page as u32);
        // The kernel can copy only the first of these two pages.
        // SAFETY: the calls make a new mapping, which is never unmapped, and protect a part of it.
        let at = unsafe {
            let (access, kind) =
                (libc::PROT_READ | libc::PROT_WRITE, libc::MAP_PRIVATE | libc::MAP_ANONYMOUS);
            let at = libc::mmap(std::ptr::null_mut(), 2 * page, access, kind, -1, 0);
            assert_eq!(libc::mprotect(at.wrapping_byte_add(page), page, libc::PROT_NONE), 0);
            at.cast::<u8>()
        };
        let write = |offset| FileCall::Write { file, from: at, len, offset, fixed: None, is_durable: true };
        for (call, expected) in [
            (write(0), page as i32),
            (write(len.into()), -libc::EPERM),
            (FileCall::Read { file, into: at, len, offset: u64::from(len) - 512, fixed: None }, 512),
            (FileCall::Allocate { file, bytes: 2 * u64::from(len) }, -libc::EPERM),
        ] {
            // SAFETY: the mapping has `len` bytes, and only the kernel uses it.
            unsafe { ring.push(Op::File(call, Lane::Log), SEND) };
            assert_eq!(next(ring).result, expected, "{call:?}");
        }
    });
}
