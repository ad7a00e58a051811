//! The waits of a request before its first stage and after its last one.

use pinion_config::Live;
use pinion_mesh::publish::Published;
use pinion_metrics::slow::{Record, SLOWEST_MAX, sketch};
use pinion_runtime::{Inbox, Machine, Outbox};

use super::*;

const MS: u64 = 1_000_000;

fn node(socket_timestamps: bool) -> Node {
    let live = Published::new(Live { socket_timestamps, ..Live::default() });
    let world = World { network_micros_max: 0, ..World::default() };
    plain_node(seed(62), 1, 1, world, |settings| settings.live = live.clone())
}

/// Sends the commands 10 ms apart to a core that gets no CPU, and lets it run 10 ms after the last.
fn send_to_paused_core(host: &mut Node, commands: &[(ClientId, &str)]) {
    host.pause(0, 10 * commands.len() as u64);
    for &(client, command) in commands {
        host.send(client, &words(command));
        assert_eq!(host.take_turn(), None);
        host.pass_time(host.now().mono.plus_millis(10));
    }
    host.run_until(1, |_| false);
}

fn core(host: &Node) -> &Core {
    host.machines().next().expect("the node has a core")
}

fn key(record: &Record) -> String {
    String::from_utf8_lossy(&sketch::show(&record.sketch)[1]).into_owned()
}

fn longest_ms(host: &Node, name: &str) -> Option<u64> {
    core(host).sample().series.iter().find(|series| series.name == name).map(|series| series.max / MS)
}

#[test]
fn each_request_of_a_turn_has_its_own_receive_wait() {
    let mut host = node(true);
    let (early, late) = (connect_relaxed(&mut host, 0), host.connect(0));
    // These fill the list of the slowest, with stages that take longer than those of a lone GET.
    expect(&mut host, early, &words("SET k v").repeat(2 * SLOWEST_MAX), &"+OK\r\n".repeat(2 * SLOWEST_MAX));
    host.pass_time(host.now().mono.plus_millis(100));
    send_to_paused_core(&mut host, &[(early, "GET early"), (late, "GET late")]);
    let slowest: Vec<(String, u64)> =
        core(&host).slow().slowest().take(2).map(|it| (key(it), it.socket_nanos[0] / MS)).collect();
    assert_eq!(slowest, [("early".to_owned(), 20), ("late".to_owned(), 10)]);
    assert_eq!(longest_ms(&host, "socket/receive"), Some(20));
    // The stages, and so SLOWLOG with its threshold of 10 ms, do not include the wait.
    assert_eq!((longest_ms(&host, "command/get/total"), core(&host).slow().log().count()), (Some(0), 0));
    host.take_received(late);
    let reply = call(&mut host, late, "PINION SLOWEST 1", |reply| reply.ends_with(b"send\r\n:0\r\n"));
    assert!(reply.contains("socket_ns\r\n*4\r\n$7\r\nreceive\r\n:200"), "{reply}");
}

#[test]
fn receive_waits_are_not_recorded_without_the_setting() {
    let mut host = node(false);
    let client = host.connect(0);
    send_to_paused_core(&mut host, &[(client, "GET k")]);
    assert_eq!(core(&host).slow().slowest().map(|it| it.socket_nanos).collect::<Vec<_>>(), [[0, 0]]);
    assert_eq!(longest_ms(&host, "socket/receive"), None);
}

#[test]
fn a_slow_send_counts_for_the_replies_of_its_turn() {
    let mut host = node(false);
    let client = host.connect(0);
    expect(&mut host, client, &words("GET before"), "$-1\r\n");
    host.run_until(1, |_| false);
    host.send(client, &words("GET delayed"));
    assert!(host.run_until(MILLIS, |host| core(host).counters().commands == 2));
    // The simulated kernel takes sends at once, so the test plays the host for the next turn.
    let (now, mut inbox) = (host.now(), Inbox::new());
    inbox.set_sent_at_ticks(now.mono.plus_micros(7_900).0);
    host.machine_mut(0).turn(now, &mut inbox, &mut Outbox::new());
    let slowest: Vec<(String, u64)> =
        core(&host).slow().slowest().map(|it| (key(it), it.socket_nanos[1] / MS)).collect();
    assert_eq!(slowest, [("delayed".to_owned(), 7), ("before".to_owned(), 0)]);
    assert_eq!(longest_ms(&host, "socket/send"), Some(7));
}
