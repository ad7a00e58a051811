//! The differential test against the current versions of Redis and Valkey.

use std::path::Path;
use std::process::{Command, Stdio};

use pinion_testkit::seeds;

use super::differential::{COMMANDS_DEFAULT, differential, pipeline};
use super::generate::Generator;
use super::process::{Scratch, Server};
use super::reference::Reference;
use super::restore::{ask, words};
use super::served::Served;
use super::wire::{Connection, Peer, Value};

fn compare(reference: Reference, server: &Server) {
    let (seed, count) = (seeds::seed(1), seeds::size("PINION_ORACLE_COMMANDS", COMMANDS_DEFAULT));
    let mut peer = Connection::open(server.address).expect("it answers");
    let mut pinion = Served::start(&format!("{reference:?}"), &[]);
    if let Err(difference) = differential([&mut peer, &mut pinion], reference, seed, count) {
        panic!("{difference}");
    }
}

/// The old server runs the random commands while `pinionctl import` follows it.
fn follow(reference: Reference, server: &Server) {
    let (seed, count) = (seeds::seed(1), seeds::size("PINION_ORACLE_COMMANDS", COMMANDS_DEFAULT));
    let name = format!("follow-{reference:?}");
    let (mut old, mut new) =
        (Connection::open(server.address).expect("it answers"), Served::start(&name, &[]));
    let (scratch, addresses) = (Scratch::new(&format!("{name}-tools")), [server.address, new.server.address]);
    let ctl = |arguments: &str| {
        let mut command = Command::new(Path::new(env!("CARGO_BIN_EXE_pinion")).with_file_name("pinionctl"));
        command.args(format!("{arguments} --old {} --address {}", addresses[0], addresses[1]).split(' '));
        command.current_dir(scratch.path()).stdout(Stdio::piped());
        command
    };
    ask(&mut old, "config set repl-diskless-sync-delay 0");
    let mut import = ctl("import --follow").spawn().expect("pinionctl is built");
    let mut catch_up = |old: &mut Connection, mark: usize| {
        old.ask(&words("select 0"));
        old.ask(&words(&format!("set mark {mark}")));
        while new.ask(&words("get mark")) != Value::Bulk(mark.to_string().into()) {
            assert_eq!(
                import.try_wait().expect("it is our child"),
                None,
                "seed {seed}: the import has ended"
            );
            new.pause();
        }
    };
    let (mut generator, mut difference) = (Generator::new(seed), None);
    generator.reference = reference;
    for round in 0..count as usize / 900 {
        catch_up(&mut old, round);
        generator.begin_round(seed as usize % 1_000 + round);
        for command in (0..super::differential::PIPELINES_PER_ROUND).flat_map(|_| pipeline(&mut generator)) {
            old.ask(&command);
        }
        let output = ctl("compare").output().expect("it runs");
        if !output.status.success() {
            difference = Some(format!("round {round}: {}", String::from_utf8_lossy(&output.stdout)));
            break;
        }
    }
    import.kill().and_then(|()| import.wait()).expect("it ends");
    assert_eq!(difference, None, "seed {seed}");
}

#[test]
#[ignore = "needs redis-server 8.8 in PATH; `.ci/run current-redis` runs it"]
fn an_import_follows_redis_8() {
    follow(Reference::Redis8, &Server::on_path("redis-server", "8.8"));
}

#[test]
#[ignore = "needs valkey-server 9.1 in PATH; `.ci/run current-redis` runs it"]
fn an_import_follows_valkey_9() {
    follow(Reference::Valkey9, &Server::on_path("valkey-server", "9.1"));
}

#[test]
#[ignore = "needs redis-server 8.8 in PATH; `.ci/run current-redis` runs it"]
fn random_commands_match_redis_8() {
    compare(Reference::Redis8, &Server::on_path("redis-server", "8.8"));
}

#[test]
#[ignore = "needs valkey-server 9.1 in PATH; `.ci/run current-redis` runs it"]
fn random_commands_match_valkey_9() {
    compare(Reference::Valkey9, &Server::on_path("valkey-server", "9.1"));
}
