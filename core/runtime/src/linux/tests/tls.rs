//! Tests over real sockets with TLS clients, including faulty, slow and silent ones.

#[path = "../../../../protocol/src/tls/testing.rs"]
mod testing;

use std::io;

use pinion_config::TlsRules;
use pinion_protocol::tls::{ClientAuth, Files, Identity, SESSION_BYTES};
use rustls::pki_types::ServerName;
use rustls::version::{TLS12, TLS13};
use rustls::{ClientConfig, ClientConnection, StreamOwned};
use testing::{Authority, Issued};

use super::*;
use crate::budget::memory_budget::Budget;

type Client = StreamOwned<ClientConnection, Torn>;

/// A connection whose bytes leave in odd pieces.
struct Torn {
    stream: TcpStream,
    pieces: fastrand::Rng,
    longest: usize,
}

impl Read for Torn {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        self.stream.read(into)
    }
}

impl Write for Torn {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let len = bytes.len().min(self.pieces.usize(1..=self.longest));
        self.stream.write(&bytes[..len])
    }

    fn flush(&mut self) -> io::Result<()> {
        self.stream.flush()
    }
}

/// What a server of `authority` shows, and asks of its clients.
fn identity(authority: &Authority, auth: ClientAuth) -> Identity {
    let Issued { cert, key } = authority.issue("localhost");
    let read = |path: &std::path::Path| {
        Ok(match path.to_str() {
            Some("cert") => cert.clone(),
            Some("key") => key.clone(),
            _ => authority.pem(),
        })
    };
    let path = |name: &str| Some(name.into());
    let files = Files { cert: path("cert"), key: path("key"), ca: path("ca"), auth };
    Identity::load(&files, &read).expect("they fit")
}

fn rules(authority: &Authority, auth: ClientAuth) -> TlsRules {
    TlsRules { identity: Some(identity(authority, auth)), ..TlsRules::default() }
}

/// An echo behind TLS on one core.
fn serve(
    authority: &Authority,
    auth: ClientAuth,
    adjust: impl FnOnce(&mut Plan),
    test: impl FnOnce(SocketAddr, &Siblings, &Published<Live>),
) {
    let (mut sockets, address) = bind(LOOPBACK, 1).expect("loopback can be bound");
    let listen_socket = ListenSocket { socket: sockets.remove(0), placing: Placing::Spread, way: Way::Tls };
    let live = Published::new(Live { tls: rules(authority, auth), ..Live::default() });
    let mut plan = Plan { live: live.clone(), ..Plan::new(vec![pin::available()[0]], Vec::new()) };
    plan.listen_sockets = vec![vec![listen_socket]];
    adjust(&mut plan);
    let cores = Cores::start(plan, |_| Ok::<_, std::convert::Infallible>(crate::Echo::new()));
    let cores = cores.expect("the host starts on this kernel");
    test(address, cores.siblings(), &live);
    cores.stop();
    assert_eq!(cores.join(), [Exit::Stopped]);
}

/// Connects; the hands are shaken with the first bytes.
fn greet(address: SocketAddr, config: &Arc<ClientConfig>, longest: usize) -> Client {
    let name = ServerName::try_from("localhost").expect("a name");
    let tls = ClientConnection::new(config.clone(), name).expect("a client");
    let stream = connect(address);
    stream.set_nodelay(true).expect("it can be set");
    StreamOwned::new(tls, Torn { stream, pieces: fastrand::Rng::with_seed(1), longest })
}

fn echo(client: &mut Client, bytes: &[u8]) -> io::Result<()> {
    client.write_all(bytes)?;
    let mut got = vec![0; bytes.len()];
    client.read_exact(&mut got)?;
    assert!(got == bytes, "{} bytes came back changed", bytes.len());
    Ok(())
}

#[test]
fn bytes_come_back_whole_however_their_records_are_cut() {
    let authority = Authority::new("ours");
    serve(
        &authority,
        ClientAuth::No,
        |_| {},
        |address, siblings, _| {
            for version in [&TLS12, &TLS13] {
                let config = authority.client(version, None);
                for (longest, lens) in [(1, &[1, 700][..]), (7_001, &[1, 16 << 10, (16 << 10) + 1, 300_000])]
                {
                    let mut client = greet(address, &config, longest);
                    for &len in lens {
                        echo(&mut client, &pattern(len, len)).expect("the host echoes");
                    }
                }
            }
            while siblings.clients() > 0 {
                std::thread::yield_now();
            }
        },
    );
}

/// A client that says that it will send no more still gets everything, and then the same from the server: nothing was cut off.
#[test]
fn both_sides_say_farewell() {
    let authority = Authority::new("ours");
    serve(
        &authority,
        ClientAuth::No,
        |_| {},
        |address, _, _| {
            for version in [&TLS12, &TLS13] {
                let mut client = greet(address, &authority.client(version, None), 16 << 10);
                let sent = pattern(200_000, 5);
                client.write_all(&sent).expect("the host reads");
                client.conn.send_close_notify();
                let mut got = Vec::new();
                // An end without a farewell is an error here.
                client.read_to_end(&mut got).expect("the host echoes, then says that this was all");
                assert!(got == sent);
            }
        },
    );
}

/// O6: who does not show what is asked for does not come in; whoever is served notices nothing.
#[test]
fn only_certificates_that_are_asked_for_open_the_listen_socket() {
    let (ours, theirs) = (Authority::new("ours"), Authority::new("theirs"));
    let (known, stranger) = (ours.issue("client"), theirs.issue("client"));
    let expired = ours.issue_until("client", 2020);
    let stolen = Issued { cert: known.cert.clone(), key: stranger.key.clone() };
    for (auth, with, without) in [(ClientAuth::Yes, true, false), (ClientAuth::Optional, true, true)] {
        serve(
            &ours,
            auth,
            |_| {},
            |address, siblings, _| {
                for version in [&TLS12, &TLS13] {
                    let try_with =
                        |own| echo(&mut greet(address, &ours.client(version, own), 1_000), b"ping").is_ok();
                    assert_eq!(try_with(Some(&known)), with, "{auth:?}");
                    assert_eq!(try_with(None), without, "{auth:?}");
                    assert!(!try_with(Some(&stranger)), "{auth:?}: a certificate of somebody else");
                    assert!(!try_with(Some(&expired)), "{auth:?}: a certificate of the past");
                    assert!(!try_with(Some(&stolen)), "{auth:?}: a certificate without its key");
                    // The client is the one that refuses: it does not know who signed for the server.
                    let mut suspicious = greet(address, &theirs.client(version, Some(&known)), 1_000);
                    assert!(echo(&mut suspicious, b"ping").is_err());
                }
                while siblings.clients() > 0 {
                    std::thread::yield_now();
                }
            },
        );
    }
}

#[test]
fn plain_text_gets_an_alert_and_the_end() {
    let authority = Authority::new("ours");
    serve(
        &authority,
        ClientAuth::No,
        |_| {},
        |address, siblings, _| {
            let mut plain = connect(address);
            plain.write_all(b"*1\r\n$4\r\nPING\r\n").expect("the host reads");
            let mut got = Vec::new();
            plain.read_to_end(&mut got).expect("an alert, then the end");
            // 21: an alert; its level 2: fatal.
            assert!(got.len() == 7 && got[0] == 21 && got[5] == 2, "{got:?}");
            while siblings.clients() > 0 {
                std::thread::yield_now();
            }
        },
    );
}

/// A record that nobody sealed ends the connection that it came on, with an alert, and no other.
#[test]
fn a_forged_record_ends_its_connection_alone() {
    let authority = Authority::new("ours");
    serve(
        &authority,
        ClientAuth::No,
        |_| {},
        |address, siblings, _| {
            for version in [&TLS12, &TLS13] {
                let config = authority.client(version, None);
                let (mut good, mut bad) = (greet(address, &config, 1_000), greet(address, &config, 1_000));
                for client in [&mut good, &mut bad] {
                    echo(client, b"ping").expect("the host echoes");
                }
                // Application data of 40 bytes, in the place of what the client would seal next.
                let forged = [&[23, 3, 3, 0, 40][..], &[7; 40]].concat();
                bad.sock.stream.write_all(&forged).expect("the host reads");
                let error = bad.read(&mut [0; 100]).expect_err("an alert").to_string();
                assert!(error.contains("BadRecordMac"), "{error}");
                echo(&mut good, b"ping").expect("the host echoes");
                drop((good, bad));
            }
            while siblings.clients() > 0 {
                std::thread::yield_now();
            }
        },
    );
}

/// A client may renew its keys at any time and ask the server for the same, while bytes are on their way in both directions.
#[test]
fn keys_are_renewed_on_the_way() {
    let authority = Authority::new("ours");
    serve(
        &authority,
        ClientAuth::No,
        |_| {},
        |address, _, _| {
            let mut client = greet(address, &authority.client(&TLS13, None), 1_000);
            for round in 0..20 {
                client.write_all(&pattern(40_000, round)).expect("the host reads");
                client.conn.refresh_traffic_keys().expect("the version knows it");
                let mut got = vec![0; 40_000];
                client.read_exact(&mut got).expect("the host echoes");
                assert!(got == pattern(40_000, round));
            }
        },
    );
}

/// O5: a handshake that does not end is ended, wherever it stands, and the connections of others go on.
#[test]
fn who_does_not_shake_hands_in_time_is_closed() {
    let authority = Authority::new("ours");
    let hasty = |plan: &mut Plan| plan.options.handshake_ms = 300;
    serve(&authority, ClientAuth::No, hasty, |address, siblings, _| {
        let mut good = greet(address, &authority.client(&TLS13, None), 1_000);
        echo(&mut good, b"ping").expect("the host echoes");
        let mut silent = connect(address);
        let mut torn = connect(address);
        // The beginning of a record of a handshake.
        torn.write_all(&[22, 3, 1, 2, 0, 1]).expect("the host reads");
        for late in [&mut silent, &mut torn] {
            assert_eq!(late.read(&mut [0; 100]).expect("the end, not an error"), 0);
        }
        while siblings.clients() > 1 {
            std::thread::yield_now();
        }
        echo(&mut good, b"ping").expect("the host echoes");
    });
}

/// Certificates may change at any time: who is there stays, who comes sees the new one.
#[test]
fn certificates_change_under_load() {
    let (old, new) = (Authority::new("old"), Authority::new("new"));
    let (trusts_old, trusts_new) = (old.client(&TLS13, None), new.client(&TLS13, None));
    serve(
        &old,
        ClientAuth::No,
        |_| {},
        |address, _, live| {
            let mut there = greet(address, &trusts_old, 5_000);
            for round in 0..40 {
                let (authority, trusting, other) = if round % 2 == 0 {
                    (&new, &trusts_new, &trusts_old)
                } else {
                    (&old, &trusts_old, &trusts_new)
                };
                there.write_all(&pattern(50_000, round)).expect("the host reads");
                let tls = rules(authority, ClientAuth::No);
                live.update(|live| Ok::<_, ()>(Live { tls, ..live.clone() })).expect("it is not refused");
                echo(&mut greet(address, trusting, 1_000), b"ping").expect("the new certificate is shown");
                assert!(echo(&mut greet(address, other, 1_000), b"ping").is_err(), "the old one still is");
                let mut got = vec![0; 50_000];
                there.read_exact(&mut got).expect("the host echoes");
                assert!(got == pattern(50_000, round));
            }
        },
    );
}

/// O1: when the memory for TLS is used up, nobody else comes in, and who is there is served; a long record ends its sender.
#[test]
fn memory_for_tls_is_bounded() {
    let authority = Authority::new("ours");
    let config = authority.client(&TLS13, None);
    let small = |plan: &mut Plan| plan.tls_memory = Budget::fixed(4 * SESSION_BYTES as u64 + 4_000);
    serve(&authority, ClientAuth::No, small, |address, siblings, _| {
        let mut there: Vec<Client> = (0..4).map(|_| greet(address, &config, 1_000)).collect();
        for client in &mut there {
            echo(client, b"ping").expect("the host echoes");
        }
        assert!(echo(&mut greet(address, &config, 1_000), b"ping").is_err(), "there is no memory for it");
        for client in &mut there {
            // In one record it would have to be held until it is whole.
            for piece in pattern(30_000, 9).chunks(1_000) {
                echo(client, piece).expect("the host echoes");
            }
        }
        let mut greedy = there.pop().expect("there are four");
        assert!(echo(&mut greedy, &pattern(16 << 10, 3)).is_err(), "a long record was held");
        drop(greedy);
        while siblings.clients() > 3 {
            std::thread::yield_now();
        }
        echo(&mut greet(address, &config, 1_000), b"ping").expect("there is room again");
    });
}
