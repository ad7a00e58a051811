//! When the commands of a connection were read: one that waits behind others counts from its own arrival, not from the newest.

use std::collections::VecDeque;

/// Arrivals that are told apart behind a command that waits. Of more, the two that were closest count as the earlier one.
const LATER_MAX: usize = 63;

/// The arrival times of a connection's buffered input. Times are ticks, and positions are byte
/// offsets from the start of that input.
#[derive(Debug, Default)]
pub struct Arrivals {
    ticks: u64,
    /// From which place on the input came at which time.
    later: VecDeque<(usize, u64)>,
}

impl Arrivals {
    /// When the last byte of the command in hand was read.
    pub const fn ticks(&self) -> u64 {
        self.ticks
    }

    /// All that is held counts from `ticks`.
    pub fn begin(&mut self, ticks: u64) {
        self.ticks = ticks;
        self.later.clear();
    }

    /// More has come, behind `held` bytes that have to wait.
    pub fn came_behind(&mut self, held: usize, ticks: u64) {
        self.later.push_back((held, ticks));
        if self.later.len() > LATER_MAX {
            let gap = |at: &usize| self.later[*at].1.saturating_sub(self.later[at - 1].1);
            let closest = (1..self.later.len()).min_by_key(gap).expect("there are several");
            self.later.remove(closest);
        }
    }

    /// The command in hand ends before the place `end`.
    #[inline]
    pub fn reach(&mut self, end: usize) {
        while let Some((_, ticks)) = self.later.pop_front_if(|(from, _)| *from < end) {
            self.ticks = ticks;
        }
    }

    /// The first `bytes` are held no longer.
    pub fn drain(&mut self, bytes: usize) {
        self.later.iter_mut().for_each(|(from, _)| *from = from.saturating_sub(bytes));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_arrivals_take_little_room_and_none_is_far_off() {
        let mut arrivals = Arrivals::default();
        (1..=400).for_each(|number| arrivals.came_behind(10 * number as usize, number));
        assert_eq!(arrivals.later.len(), LATER_MAX);
        for number in 0..=400 {
            arrivals.reach(10);
            assert!(number - arrivals.ticks() <= 400 / 20, "{number} counts from {}", arrivals.ticks());
            arrivals.drain(10);
        }
    }
}
