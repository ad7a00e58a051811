//! Producers and consumers of lists, sets, sorted sets and streams, while nodes and links fail.

use std::collections::BTreeSet;

use pinion_wal::seeds::Seeds;

use super::leadership::groups;
use super::*;

/// For each type: the push of element `{e}`, a pop with timeout `{s}` seconds or `{ms}` milliseconds,
/// and the removal of everything.
const KINDS: [[&str; 3]; 4] = [
    ["RPUSH list {e}", "BLPOP list {s}", "LPOP list 100000"],
    ["SADD set {e}", "SPOP set", "SPOP set 100000"],
    ["ZADD zset 1 {e}", "BZPOPMIN zset {s}", "ZPOPMIN zset 100000"],
    [
        "XADD stream * f {e}",
        "XREADGROUP GROUP g c COUNT 1 BLOCK {ms} STREAMS stream >",
        "XREADGROUP GROUP g c STREAMS stream >",
    ],
];
const CLIENTS: usize = 24;
const STEP_MILLIS: u64 = 5;
const STEPS: usize = 2_400;

/// What happened to the elements of one key.
#[derive(Default)]
struct Ledger {
    /// Elements whose push was acknowledged, and those whose push has an unknown outcome.
    acknowledged: BTreeSet<String>,
    uncertain: BTreeSet<String>,
    popped: BTreeSet<String>,
    unknown_pops: usize,
}

impl Ledger {
    fn note_pops(&mut self, reply: &str) {
        for element in reply.lines().filter(|line| line.starts_with("element:")) {
            assert!(self.popped.insert(element.to_owned()), "{element} was delivered twice");
        }
    }

    /// Notes the reply to a push of `element`, or to a pop. `None`: the connection has ended.
    fn note(&mut self, element: Option<String>, reply: Option<&str>) {
        let is_unknown = reply.is_none_or(|reply| reply.starts_with("-UNKNOWN"));
        let reply = reply.unwrap_or_default();
        let is_refused = reply.starts_with("-TRYAGAIN");
        assert!(is_unknown || is_refused || !reply.starts_with('-'), "{reply}");
        match element {
            Some(element) if is_unknown => _ = self.uncertain.insert(element),
            Some(element) if !is_refused => _ = self.acknowledged.insert(element),
            Some(_) => {}
            None if is_unknown => self.unknown_pops += 1,
            None => self.note_pops(reply),
        }
    }

    fn check(&self) {
        let is_pushed = |element| self.acknowledged.contains(element) || self.uncertain.contains(element);
        assert_eq!(self.popped.iter().find(|element| !is_pushed(*element)), None, "it was never pushed");
        let missing: Vec<_> = self.acknowledged.difference(&self.popped).collect();
        assert!(missing.len() <= self.unknown_pops, "{missing:?} after {} unknown pops", self.unknown_pops);
        assert!(self.acknowledged.len() >= 20, "only {} pushes were acknowledged", self.acknowledged.len());
    }
}

/// A command in flight. A PING follows it, so that the end of its reply is known.
struct Call {
    kind: usize,
    element: Option<String>,
    received: String,
}

struct Run {
    cluster: Cluster,
    rng: fastrand::Rng,
    clients: Vec<(Option<ClusterClient>, Option<Call>)>,
    ledgers: [Ledger; KINDS.len()],
    pushes: usize,
}

impl Run {
    /// Collects replies. Returns whether a command is still in flight.
    fn collect(&mut self) -> bool {
        for (connection, in_flight) in &mut self.clients {
            let Some(client) = *connection else { continue };
            let bytes = self.cluster.take_received(client);
            *connection = bytes.is_some().then_some(client);
            let Some(call) = in_flight else { continue };
            call.received += str::from_utf8(bytes.as_deref().unwrap_or_default()).expect("it is text");
            if bytes.is_none() || call.received.ends_with("+PONG\r\n") {
                self.ledgers[call.kind].note(call.element.take(), bytes.and(Some(&call.received)));
                *in_flight = None;
            }
        }
        self.clients.iter().any(|(_, in_flight)| in_flight.is_some())
    }

    /// Lets some idle clients send a command. A third of them are producers.
    fn send(&mut self) {
        for (number, (connection, in_flight)) in self.clients.iter_mut().enumerate() {
            let (node, kind) = (self.rng.usize(..3), number % KINDS.len());
            if in_flight.is_some() || self.rng.u8(..6) > 0 || self.cluster.node(node).is_none() {
                continue;
            }
            let client = *connection.get_or_insert_with(|| self.cluster.connect(node, self.rng.usize(..2)));
            self.pushes += 1;
            let element = (number < CLIENTS / 3).then(|| format!("element:{}", self.pushes));
            let millis = [1, 5, 20, 4_000][self.rng.usize(..4)];
            let line = KINDS[kind][usize::from(element.is_none())]
                .replace("{e}", element.as_deref().unwrap_or_default())
                .replace("{ms}", &millis.to_string())
                .replace("{s}", &(f64::from(millis) / 1_000.0).to_string());
            self.cluster.send(client, &[words(&line), words("PING")].concat());
            *in_flight = Some(Call { kind, element, received: String::new() });
        }
    }

    /// Moves leaderships, or if `is_harsh` also crashes a node or breaks links.
    fn disturb(&mut self, is_harsh: bool) {
        let node = self.rng.usize(..3);
        if let Some(down) = (0..3).find(|&node| self.cluster.node(node).is_none()) {
            return self.cluster.restart(down);
        }
        match self.rng.u8(..if is_harsh { 4 } else { 1 }) {
            0 => (0..3).for_each(|other| groups(&mut self.cluster, other).set_leading(other == node, true)),
            1 => self.cluster.crash(node, Pattern::Nothing),
            2 => self.cluster.reset(node),
            _ => self.cluster.cut(node, (node + 1) % 3, self.rng.u64(100..2_500)),
        }
    }
}

/// An acknowledged element is delivered at most once, and is missing only if a pop had an unknown outcome.
#[test]
fn queues_neither_lose_nor_repeat_elements_under_faults() {
    for seed in Seeds::new(2).iter() {
        let mut cluster = start(seed, 2, 4);
        let client = cluster.connect(0, 0);
        assert_eq!(settled(&mut cluster, client, "XGROUP CREATE stream g $ MKSTREAM"), "+OK\r\n");
        let (rng, clients) = (fastrand::Rng::with_seed(seed), (0..CLIENTS).map(|_| (None, None)).collect());
        let mut run = Run { cluster, rng, clients, ledgers: Default::default(), pushes: 0 };
        for step in 1..=STEPS {
            if step % 250 == 0 {
                run.disturb(seed % 2 == 0);
            }
            run.send();
            run.cluster.run_until(STEP_MILLIS, |_| false);
            run.collect();
        }
        run.cluster.mend();
        if let Some(down) = (0..3).find(|&node| run.cluster.node(node).is_none()) {
            run.cluster.restart(down);
        }
        run.cluster.run_until(2 * MILLIS, |_| false);
        assert!(!run.collect(), "a command was never answered");
        let client = run.cluster.connect(0, 0);
        for ([.., remove_all], ledger) in KINDS.iter().zip(&mut run.ledgers) {
            run.cluster.send(client, &words(remove_all));
            run.cluster.run_until(1_000, |_| false);
            let reply = run.cluster.take_received(client).expect("its node runs");
            assert!(reply.starts_with(b"*"), "{}", reply.escape_ascii());
            ledger.note_pops(str::from_utf8(&reply).expect("it is text"));
            println!(
                "{remove_all}: {} pushes, {} unknown pops",
                ledger.acknowledged.len(),
                ledger.unknown_pops
            );
            ledger.check();
        }
        (0..3).for_each(|node| run.cluster.node(node).expect("it runs").check());
    }
}
