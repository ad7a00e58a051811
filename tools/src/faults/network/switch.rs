//! Decides whether and when each packet between nodes is delivered.
//!
//! The switch has no clock and no socket. The caller passes in packets with their arrival times,
//! and asks which are due.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

/// The first three bytes of the nodes' addresses.
pub const PREFIX: [u8; 3] = [10, 0, 0];
/// Where the address of the receiver stands in a packet.
const RECEIVER: Range<usize> = 16..20;
/// A slow way loses what would have to wait for longer.
const WAIT_MAX: Duration = Duration::from_millis(500);

/// How packets fare from one node to another.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Way {
    /// Nothing comes through.
    pub is_cut: bool,
    /// Of a hundred packets so many are lost.
    pub lost: u8,
    /// Of a hundred packets so many come twice.
    pub repeated: u8,
    /// Each packet takes so long at most, and may be overtaken.
    pub delay_ms_max: u64,
    /// What comes through in a second, if that is bounded.
    pub bytes_per_second: Option<u64>,
}

/// All ways between nodes, and the packets on them.
#[derive(Debug)]
pub struct Switch {
    nodes: usize,
    /// From each node to each, in the order of who sends.
    ways: Vec<Way>,
    /// When each way, if it is slow, has let through what it took.
    free_at: Vec<Duration>,
    /// By when they are due, and in the order in which they came.
    under_way: BTreeMap<(Duration, u64), (usize, Vec<u8>)>,
    taken: u64,
    rng: fastrand::Rng,
}

impl Switch {
    /// Between so many nodes everything comes through.
    #[must_use]
    pub fn new(nodes: usize, seed: u64) -> Self {
        Self {
            nodes,
            ways: vec![Way::default(); nodes * nodes],
            free_at: vec![Duration::ZERO; nodes * nodes],
            under_way: BTreeMap::new(),
            taken: 0,
            rng: fastrand::Rng::with_seed(seed),
        }
    }

    /// The way from one node to another, to be changed.
    pub fn way(&mut self, from: usize, to: usize) -> &mut Way {
        &mut self.ways[from * self.nodes + to]
    }

    /// Cuts all ways to a node and from it.
    pub fn cut_off(&mut self, node: usize) {
        for other in 0..self.nodes {
            self.way(node, other).is_cut = true;
            self.way(other, node).is_cut = true;
        }
    }

    /// Everything comes through again.
    pub fn mend(&mut self) {
        self.ways.fill(Way::default());
    }

    /// Takes what a node has sent. Packets for nobody are dropped.
    pub fn take(&mut self, from: usize, packet: &[u8], now: Duration) {
        let Some(to) = receiver(packet).filter(|to| *to < self.nodes) else { return };
        let place = from * self.nodes + to;
        let way = self.ways[place];
        if way.is_cut || self.rng.u8(..100) < way.lost {
            return;
        }
        let mut leaves = now;
        if let Some(rate) = way.bytes_per_second {
            let free_at = self.free_at[place].max(now);
            if free_at > now + WAIT_MAX {
                return;
            }
            leaves = free_at + Duration::from_secs_f64(packet.len() as f64 / rate as f64);
            self.free_at[place] = leaves;
        }
        let copies = 1 + u8::from(self.rng.u8(..100) < way.repeated);
        for _ in 0..copies {
            let due = leaves + Duration::from_millis(self.rng.u64(..=way.delay_ms_max));
            self.under_way.insert((due, self.taken), (to, packet.to_vec()));
            self.taken += 1;
        }
    }

    /// The next packet that has come through, and to whom.
    pub fn next(&mut self, now: Duration) -> Option<(usize, Vec<u8>)> {
        let due = self.under_way.first_entry().filter(|packet| packet.key().0 <= now)?;
        Some(due.remove())
    }

    /// When [`Switch::next`] has something, if nothing more comes.
    #[must_use]
    pub fn next_at(&self) -> Option<Duration> {
        self.under_way.first_key_value().map(|((due, _), _)| *due)
    }
}

/// The node that a packet is for; `None` for another protocol than IPv4, and for other networks.
fn receiver(packet: &[u8]) -> Option<usize> {
    let [first, second, third, node] = *packet.get(RECEIVER)?.first_chunk()?;
    let is_ours = packet[0] >> 4 == 4 && [first, second, third] == PREFIX;
    usize::from(node).checked_sub(1).filter(|_| is_ours)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn packet(to: u8, number: u8) -> Vec<u8> {
        let mut packet = vec![0; 1000];
        packet[0] = 0x45;
        packet[16..20].copy_from_slice(&[10, 0, 0, to + 1]);
        packet[20] = number;
        packet
    }

    /// Sends a hundred packets from node 0 to node 1 at once; answers the numbers of those that come within `timeout`, in their order.
    fn sent(switch: &mut Switch, timeout: Duration) -> Vec<u8> {
        (0..100).for_each(|number| switch.take(0, &packet(1, number), SECOND));
        let through = std::iter::from_fn(|| switch.next(SECOND + timeout));
        through
            .map(|(to, packet)| if to == 1 { packet[20] } else { panic!("it came to node {to}") })
            .collect()
    }

    #[test]
    fn each_fault_does_what_it_says_until_it_is_mended() {
        let all: Vec<u8> = (0..100).collect();
        let mut switch = Switch::new(3, 1);
        assert_eq!(sent(&mut switch, Duration::ZERO), all);
        // The other direction is another way.
        switch.way(1, 0).is_cut = true;
        assert_eq!(sent(&mut switch, Duration::ZERO), all);
        switch.way(0, 1).is_cut = true;
        assert!(sent(&mut switch, SECOND).is_empty());
        *switch.way(0, 1) = Way { lost: 30, ..Way::default() };
        assert!((40..95).contains(&sent(&mut switch, Duration::ZERO).len()));
        *switch.way(0, 1) = Way { repeated: 50, ..Way::default() };
        assert!((120..180).contains(&sent(&mut switch, Duration::ZERO).len()));
        *switch.way(0, 1) = Way { delay_ms_max: 100, ..Way::default() };
        let mut late = sent(&mut switch, SECOND / 10);
        assert_ne!(late, all, "none was overtaken");
        late.sort_unstable();
        assert_eq!(late, all);
        switch.mend();
        assert_eq!(sent(&mut switch, Duration::ZERO), all);
    }

    #[test]
    fn a_slow_way_takes_its_time_and_loses_what_waits_for_too_long() {
        let mut switch = Switch::new(2, 1);
        switch.way(0, 1).bytes_per_second = Some(100_000);
        // A packet takes ten milliseconds.
        assert_eq!(sent(&mut switch, SECOND / 10), (0..10).collect::<Vec<u8>>());
        assert_eq!(switch.next_at(), Some(SECOND + Duration::from_millis(110)));
        let rest = std::iter::from_fn(|| switch.next(3 * SECOND)).count();
        assert_eq!(rest, 51 - 10);
    }

    #[test]
    fn packets_for_nobody_are_dropped() {
        let mut switch = Switch::new(2, 1);
        let mut other = packet(1, 0);
        other[0] = 0x60;
        for stray in [&other[..], &packet(2, 0), &packet(1, 0)[..19], &[]] {
            switch.take(0, stray, SECOND);
            assert_eq!(switch.next_at(), None);
        }
    }
}
