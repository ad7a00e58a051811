//! Fuzzes a session with mutated input. It must not panic, exceed its memory limit, or deliver a
//! byte that the client did not send.

use std::io::{Read as _, Write as _};
use std::path::Path;
use std::sync::Arc;

use pinion_testkit::fuzz::Rounds;
use rustls::pki_types::ServerName;
use rustls::version::{TLS12, TLS13};
use rustls::{ClientConfig, ClientConnection};

use super::testing::{Authority, Issued};
use super::{ClientAuth, Exhausted, Files, Identity, SESSION_BYTES, Session};

/// What is not whole may have 64 KiB; memory grows by doubling.
const HELD_BYTES_MAX: usize = SESSION_BYTES + (192 << 10);

/// What a client sends.
const SENT: &[u8] = b"*2\r\n$3\r\nGET\r\n$1\r\nk\r\n";

/// Changes some bytes, drops some, repeats some.
fn mutate(bytes: &mut Vec<u8>, rng: &mut fastrand::Rng) {
    for _ in 0..rng.usize(1..4) {
        if bytes.is_empty() {
            return;
        }
        let from = rng.usize(..bytes.len());
        let to = bytes.len().min(from + rng.usize(1..40));
        match rng.u8(0..5) {
            0 => bytes[from] = rng.u8(..),
            1 => bytes[from] ^= 1 << rng.u8(0..8),
            2 => drop(bytes.drain(from..to)),
            3 => {
                let again = bytes[from..to].to_vec();
                bytes.splice(from..from, again);
            }
            _ => bytes.truncate(from),
        }
    }
}

/// What a server of `authority` has, which looks at certificates of clients.
fn identity(authority: &Authority, own: &Issued) -> Identity {
    let read = |path: &Path| {
        Ok(match path.to_str() {
            Some("cert") => own.cert.clone(),
            Some("key") => own.key.clone(),
            _ => authority.pem(),
        })
    };
    let path = |name: &str| Some(name.into());
    let files = Files { cert: path("cert"), key: path("key"), ca: path("ca"), auth: ClientAuth::Optional };
    Identity::load(&files, &read).expect("they fit")
}

/// O1: a message that is announced as long as possible, in short records, is held up to a bound; what follows is ignored.
#[test]
fn a_message_that_does_not_end_is_given_up() {
    let authority = Authority::new("ours");
    let identity = identity(&authority, &authority.issue("localhost"));
    for record_bytes in [1_u16, 100] {
        let mut server = Session::new(&identity).expect("a session");
        let mut scratch = Vec::new();
        // The greeting of a client with 65,535 bytes.
        let mut bytes = vec![22, 3, 1, 0, 4, 1, 0, 0xff, 0xff];
        let mut records = 0;
        loop {
            server.receive(&bytes, &mut scratch);
            let opened = server.open(&mut scratch, &mut |_| panic!("nothing was said"));
            assert!(server.held_bytes() <= HELD_BYTES_MAX, "{} bytes", server.held_bytes());
            if opened.is_err() {
                break;
            }
            bytes = [&[22, 3, 1][..], &record_bytes.to_be_bytes(), &vec![0; record_bytes.into()]].concat();
            records += 1;
            assert!(records * usize::from(record_bytes) < 65_535, "it was whole");
        }
        server.receive(&bytes, &mut scratch);
        assert!(server.has_failed() && server.unopened_bytes() == 0);
        assert_eq!(server.open(&mut scratch, &mut |_| ()), Ok(()));
        assert_eq!(server.seal(b"+OK\r\n", &mut Vec::new()), Err(Exhausted));
    }
}

/// One conversation; answers whether the hands were shaken. After `whole` flights the client's bytes are mutated.
fn converse(identity: &Identity, config: &Arc<ClientConfig>, whole: usize, rng: &mut fastrand::Rng) -> bool {
    let name = ServerName::try_from("localhost").expect("a name");
    let mut client = ClientConnection::new(config.clone(), name).expect("a client");
    let mut server = Session::new(identity).expect("a session");
    let (mut scratch, mut opened) = (Vec::new(), Vec::new());
    client.writer().write_all(SENT).expect("it is short");
    for flight in 0..6 {
        let mut bytes = Vec::new();
        while client.wants_write() {
            client.write_tls(&mut bytes).expect("memory takes everything");
        }
        if flight >= whole {
            mutate(&mut bytes, rng);
        }
        while !bytes.is_empty() {
            let piece: Vec<u8> = bytes.drain(..bytes.len().min(rng.usize(1..2_000))).collect();
            server.receive(&piece, &mut scratch);
            let result = server.open(&mut scratch, &mut |plain| opened.extend_from_slice(plain));
            assert!(server.held_bytes() <= HELD_BYTES_MAX, "{} bytes", server.held_bytes());
            if result.is_err() {
                break;
            }
        }
        let mut out = server.take_outgoing();
        if !server.is_handshaking() {
            let sealed = server.seal(b"$1\r\nv\r\n", &mut out);
            assert!(sealed.is_ok() || flight >= whole);
        }
        let mut out = &out[..];
        while !out.is_empty() && client.read_tls(&mut out).is_ok_and(|read| read > 0) {
            if client.process_new_packets().is_err() {
                break;
            }
            let _ = client.reader().read(&mut [0; 1_000]);
        }
    }
    let _ = server.say_farewell(&mut Vec::new());
    assert!(SENT.starts_with(&opened), "{opened:?} was never sent");
    opened == SENT
}

#[test]
fn mutated_records_neither_panic_nor_are_taken_for_bytes() {
    let authority = Authority::new("ours");
    let own = authority.issue("localhost");
    let identity = identity(&authority, &own);
    let clients = [&TLS12, &TLS13].map(|version| authority.client(version, Some(&own)));
    let (mut number, mut whole) = (0_u64, 0_u64);
    for mut rng in &mut Rounds::new("mutated_records", 20) {
        let client = &clients[rng.usize(..clients.len())];
        // One in ten is left alone, so that it is known how far the others might have come.
        let flights = if rng.u8(..10) == 0 { usize::MAX } else { rng.usize(0..4) };
        let agreed = converse(&identity, client, flights, &mut rng);
        assert!(agreed || flights < usize::MAX, "a sound client");
        whole += u64::from(agreed);
        number += 1;
    }
    println!("{whole} of {number} streams were understood");
}
