//! LATENCY: what takes long on any core is told on every core.

use pinion_config::Live;
use pinion_mesh::publish::Published;

use super::*;

fn ask(host: &mut Node, client: ClientId, line: &str) -> String {
    host.send(client, &[words(line), words("ECHO end")].concat());
    let end = b"$3\r\nend\r\n";
    assert!(host.run_until(MILLIS, |host| host.received(client).ends_with(end)), "{line} was not answered");
    let mut reply = host.take_received(client);
    reply.truncate(reply.len() - end.len());
    String::from_utf8(reply).expect("it is text")
}

#[test]
fn what_takes_long_is_told_on_every_core() {
    let shown = [("latency-monitor-threshold".to_owned(), "0".to_owned())].into();
    let live = Published::new(Live { shown, ..Live::default() });
    let mut host = plain_node(seed(88), 2, 4, World::default(), |settings| settings.live = live.clone());
    let clients = [host.connect(0), host.connect(1)];
    // Some of these keys are on core 1: they are read when it goes on.
    let wait_for_a_core = |host: &mut Node| {
        host.pause(1, 30);
        host.send(clients[0], &words("MGET a b c d e f g h i j"));
        await_reply(host, clients[0], &format!("*10\r\n{}", "$-1\r\n".repeat(10)));
    };
    wait_for_a_core(&mut host);
    for client in clients {
        assert_eq!(ask(&mut host, client, "LATENCY LATEST"), "*0\r\n");
        assert!(ask(&mut host, client, "LATENCY DOCTOR").contains("Nothing is watched"));
    }
    expect(&mut host, clients[1], &words("CONFIG SET latency-monitor-threshold 20"), "+OK\r\n");
    assert!(ask(&mut host, clients[0], "LATENCY DOCTOR").contains("Nothing has taken 20 milliseconds"));
    wait_for_a_core(&mut host);
    for client in clients {
        let latest = ask(&mut host, client, "LATENCY LATEST");
        let lines: Vec<&str> = latest.lines().collect();
        assert_eq!(lines.len(), 1 + 2 * 6, "{latest}");
        assert_eq!((lines[0], lines[3], lines[9]), ("*2", "fast-command", "preempted"));
        for millis in [5, 6, 11, 12].map(|at| lines[at].trim_start_matches(':').parse::<u64>()) {
            assert!((29..35).contains(&millis.expect("a number")), "{latest}");
        }
        let history = ask(&mut host, client, "LATENCY HISTORY fast-command");
        assert_eq!(history.lines().collect::<Vec<_>>(), ["*1", "*2", lines[4], lines[5]]);
        assert!(ask(&mut host, client, "LATENCY GRAPH preempted").contains("preempted - high "));
        let doctor = ask(&mut host, client, "LATENCY DOCTOR");
        assert!(doctor.contains("1. fast-command: ") && doctor.contains("2. preempted: "), "{doctor}");
    }
    assert_eq!(ask(&mut host, clients[0], "LATENCY HISTORY disk"), "*0\r\n");
    assert_eq!(ask(&mut host, clients[0], "LATENCY RESET disk preempted"), ":1\r\n");
    assert_eq!(ask(&mut host, clients[1], "LATENCY RESET"), ":1\r\n");
    assert_eq!(ask(&mut host, clients[0], "LATENCY LATEST"), "*0\r\n");
}

/// The durations of all cores together, in powers of two.
#[test]
fn a_histogram_counts_the_commands_of_all_cores() {
    let mut host = plain_node(seed(89), 2, 4, World::default(), |_| {});
    let clients = [host.connect(0), host.connect(1)];
    for client in clients {
        expect(
            &mut host,
            client,
            &["GET a", "GET b", "SET c 1"].map(words).concat(),
            "$-1\r\n$-1\r\n+OK\r\n",
        );
        ask(&mut host, client, "CLIENT ID");
    }
    assert_eq!(ask(&mut host, clients[0], "LATENCY HISTOGRAM nonsense"), "*0\r\n");
    let reply = ask(&mut host, clients[0], "LATENCY HISTOGRAM get CLIENT nonsense");
    let lines: Vec<&str> = reply.lines().collect();
    assert_eq!(lines[0], "*4", "{reply}");
    for (name, count) in [("get", ":4"), ("client|id", ":2")] {
        let at = lines.iter().position(|&line| line == name).unwrap_or_else(|| panic!("{name}: {reply}"));
        assert_eq!((lines[at + 3], lines[at + 4]), ("calls", count), "{reply}");
        // Pairs of a bound and how many took no longer: the last has all of them.
        let pairs: usize = lines[at + 7][1..].parse().expect("a length");
        let numbers: Vec<u64> = lines[at + 8..at + 8 + pairs]
            .iter()
            .map(|line| line.trim_start_matches(':').parse().expect("a number"))
            .collect();
        assert!(numbers.chunks(2).is_sorted_by(|a, b| a[0] < b[0] && a[1] < b[1]), "{reply}");
        assert_eq!(numbers.last(), Some(&count[1..].parse().expect("a number")), "{reply}");
    }
}
