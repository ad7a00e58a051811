//! How long the recent input of a connection waited in its socket.
//!
//! The waits are stored once per read, not per request. A request finds its wait by the time at
//! which it was read, and does so only if it may be among the slowest.

use std::collections::VecDeque;

/// The number of reads that are remembered. Requests of older ones report no wait.
const READS_MAX: usize = 32;

/// For each read, its time and the wait before it, in ticks.
#[derive(Debug, Default)]
pub struct SocketWaits(VecDeque<(u64, u64)>);

impl SocketWaits {
    /// Notes that the input read at `read_ticks` had waited for `wait_ticks`.
    pub fn note(&mut self, read_ticks: u64, wait_ticks: u64) {
        if self.0.len() == READS_MAX {
            self.0.pop_front();
        }
        self.0.push_back((read_ticks, wait_ticks));
    }

    /// The wait before the read at `read_ticks`. Of several reads in one turn, the last one counts.
    pub fn before(&self, read_ticks: u64) -> u64 {
        self.0.iter().rfind(|(ticks, _)| *ticks == read_ticks).map_or(0, |(_, wait)| *wait)
    }

    /// The longest remembered wait.
    pub fn longest(&self) -> u64 {
        if self.0.is_empty() { 0 } else { self.0.iter().fold(0, |longest, (_, wait)| longest.max(*wait)) }
    }

    /// Forgets all waits. Call it when every request has been answered.
    pub fn clear(&mut self) {
        self.0.clear();
    }
}
