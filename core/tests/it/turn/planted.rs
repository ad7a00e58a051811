//! What these tests check can fail: each planted bug is caught by one of them, and the same run is clean without it.

use pinion_io::planted::{assert_caught, plant};

use super::*;

/// Runs `check` with a bug and without it, in threads of their own.
fn caught(bug: &'static str, check: fn()) {
    std::thread::scope(|scope| {
        let with = scope.spawn(move || {
            plant(bug);
            check();
        });
        assert!(with.join().is_err(), "{bug} was not caught");
        assert!(scope.spawn(check).join().is_ok(), "a clean run fails");
    });
}

/// BITFIELD reads or writes, so both can belong to one relaxed run.
fn pipeline_of_one_key() {
    let mut node = super::node::fresh(&pinion_server_testkit::NodeOptions::small(2, 4, seed(41)));
    let client = connect_relaxed(&mut node, 0);
    let pipeline = ["BITFIELD k SET u8 0 1", "BITFIELD k GET u8 0"].map(words).concat();
    expect(&mut node, client, &pipeline, "*1\r\n:0\r\n*1\r\n:1\r\n");
}

fn pipeline_over_all_cores() {
    let mut host = plain_node(seed(42), 3, 6, World::default(), |_| {});
    let client = connect_relaxed(&mut host, 0);
    let pipeline: Vec<u8> =
        (0..30).flat_map(|number| words(&format!("INCRBY key:{number} {number}"))).collect();
    let expected: String = (0..30).map(|number| format!(":{number}\r\n")).collect();
    expect(&mut host, client, &pipeline, &expected);
    expect(
        &mut host,
        client,
        &pipeline,
        &(0..30).map(|number| format!(":{}\r\n", 2 * number)).collect::<String>(),
    );
}

#[test]
fn a_read_that_forgets_its_own_writes_is_caught() {
    caught("read-forgets-own-write", pipeline_of_one_key);
}

#[test]
fn a_message_delivered_twice_is_caught() {
    caught("message-delivered-twice", pipeline_over_all_cores);
}

/// M1, O6: each check of a whole node or server fails under the bug that the table of promises names.
#[test]
#[ignore = "long: `.ci/run long-tests` runs it"]
fn bugs_of_a_server_are_caught() {
    for (bug, test) in [
        ("level-of-a-silent-node", "nodes::levels::a_level_is_in_force_only_when_all_have_it"),
        (
            "shared-file-removed-early",
            "server::volumes::links_that_a_move_has_separated_or_lost_cost_no_data",
        ),
        ("password-not-asked", "turn::pressure::a_password_stands_before_every_command"),
        ("deleted-user-stays", "turn::users::the_connections_of_a_deleted_user_end"),
        ("strangers-let-in", "turn::users::strangers_are_refused_while_no_password_is_asked"),
        (
            "node-certificate-not-asked",
            "server::nodes::tls::only_who_has_a_certificate_of_nodes_is_heard_at_their_ports",
        ),
    ] {
        assert_caught(bug, &[test]);
    }
}

/// A core that is kept busy for 20 ms is told as a stall of that core and of the phase, and its requests wait in that stage;
/// the other core has neither.
#[test]
fn a_core_kept_busy_is_caught_and_named() {
    plant("core-kept-busy");
    let mut host = plain_node(seed(43), 2, 4, World::default(), |_| {});
    let clients = [host.connect(0), host.connect(1)];
    for number in 0..8 {
        expect(&mut host, clients[1], &words(&format!("SET k{number} 1")), "+OK\r\n");
        expect(&mut host, clients[0], &words("PING"), "+PONG\r\n");
    }
    let samples: Vec<_> = host.machines().map(Core::sample).collect();
    let longest = |core: usize, name: &str| {
        let series = samples[core].series.iter().find(|series| series.name == name);
        series.map_or(0, |series| series.max)
    };
    assert!(longest(1, "stall/requests") >= 20_000_000 && longest(1, "command/set/admit") >= 20_000_000);
    assert_eq!(longest(0, "stall/requests"), 0);
    assert!(longest(0, "command/ping/total") < 5_000_000);
    plant("");
}
