//! The network between simulated nodes.

use std::collections::VecDeque;
use std::ops::Range;

use bytes::Bytes;
use pinion_io::Mono;
use pinion_shard::consensus::peer::{Frame, Said};
use pinion_state::FIRST_DATA_GROUP;
use raft::eraftpb::MessageType;

use super::plan::Weather;

/// Carries messages between simulated nodes, and injects network faults.
pub(super) struct Network {
    rng: fastrand::Rng,
    pub weather: Weather,
    /// When that is over.
    calm_at: Mono,
    /// Who hands the leadership of a data group over before this moment hears nothing until then.
    pub deafens: Mono,
    /// A node that receives the order to take over a leadership at the start of this period, and
    /// nothing else during it.
    pub detained: Option<(usize, Range<Mono>)>,
    /// What a frame takes at least.
    pub delay_micros_min: u64,
    /// Until when frames from one node to another are lost, each way by itself.
    cut: Vec<Vec<Mono>>,
    /// By receiver: frames by the time at which they arrive, and the order in which they were sent.
    under_way: Vec<VecDeque<(Mono, Bytes)>>,
    sent: u64,
    hash: u64,
    /// What happens to each frame before it leaves.
    #[cfg(test)]
    pub forge: Option<fn(Vec<u8>) -> Vec<u8>>,
}

fn hands_over(frame: &Bytes) -> bool {
    let frame = Frame::read(frame).map(|frame| frame.0);
    // The clock may have gone before, and must be heard by then.
    let Ok(Said::Raft { group, message, .. }) = frame else { return false };
    group >= FIRST_DATA_GROUP && message.get_msg_type() == MessageType::MsgTimeoutNow
}

impl Network {
    pub fn new(seed: u64, nodes: usize) -> Self {
        Self {
            rng: fastrand::Rng::with_seed(seed ^ 0x6e65_7477),
            weather: Weather::default(),
            calm_at: Mono(u64::MAX),
            deafens: Mono(0),
            detained: None,
            delay_micros_min: 20,
            cut: vec![vec![Mono(0); nodes]; nodes],
            under_way: vec![VecDeque::new(); nodes],
            sent: 0,
            hash: 0,
            #[cfg(test)]
            forge: None,
        }
    }

    pub fn send(&mut self, from: usize, to: usize, frame: Bytes, now: Mono) {
        #[cfg(test)]
        let frame = if let Some(forge) = self.forge { forge(frame.into()).into() } else { frame };
        if now >= self.calm_at {
            self.change(Weather::default(), Mono(u64::MAX));
        }
        let Weather { lost_percent, repeated_percent, delay_micros_max } = self.weather;
        let copies = 1 + usize::from(self.rng.u8(..100) < repeated_percent);
        self.hash = self.hash.rotate_left(1) ^ pinion_lsm::hash_of(&frame) ^ now.0;
        if now < self.deafens && hands_over(&frame) {
            self.cut.iter_mut().for_each(|cut| cut[from] = self.deafens);
        }
        let leaves = match &self.detained {
            Some((node, deaf)) if *node == to && deaf.contains(&now) => return,
            Some((node, deaf)) if *node == from && now < deaf.start && hands_over(&frame) => deaf.start,
            _ => now,
        };
        for frame in std::iter::repeat_n(frame, copies) {
            if now < self.cut[from][to] || self.rng.u8(..100) < lost_percent {
                continue;
            }
            let due = leaves.plus_micros(self.delay_micros_min + self.rng.u64(0..=delay_micros_max));
            self.sent += 1;
            let frames = &mut self.under_way[to];
            frames.insert(frames.partition_point(|(other, _)| *other <= due), (due, frame));
        }
    }

    /// The next frame that has arrived at a node.
    pub fn arrived(&mut self, at: usize, now: Mono) -> Option<Bytes> {
        self.under_way[at].pop_front_if(|(due, _)| *due <= now).map(|(_, frame)| frame)
    }

    /// Of all frames that were sent, and when.
    pub const fn hash(&self) -> u64 {
        self.hash
    }

    /// When the next frame arrives at a node; the far end of time if none is under way.
    pub fn next_due(&self, at: usize) -> Mono {
        self.under_way[at].front().map_or(Mono(u64::MAX), |(due, _)| *due)
    }

    /// Connections of a node end: what is under way to it is lost.
    pub fn reset(&mut self, at: usize) {
        self.under_way[at].clear();
    }

    /// Frames that were sent so far.
    #[cfg(test)]
    pub const fn sent(&self) -> u64 {
        self.sent
    }

    /// What it does to frames until then.
    pub const fn change(&mut self, weather: Weather, until: Mono) {
        (self.weather, self.calm_at) = (weather, until);
    }

    /// Nothing comes from one node to another until then.
    pub fn cut(&mut self, from: usize, to: usize, until: Mono) {
        self.cut[from][to] = until;
    }

    /// All is well.
    pub fn mend(&mut self) {
        (self.weather, self.deafens, self.detained) = (Weather::default(), Mono(0), None);
        self.cut.iter_mut().flatten().for_each(|until| *until = Mono(0));
    }
}
