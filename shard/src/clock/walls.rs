//! The wall clocks of the members, as the leader of the clock group hears of them with the answers to its heartbeats.
//!
//! Time never goes back, and what has expired is gone: no clock that is wrong may be believed for a moment. So the oracle goes by the
//! latest time that a majority has reached. What was heard is too early by the time that it took to come, which harms nothing.

use pinion_io::{Mono, planted};
use pinion_state::limits::{CLOCK_STEP_MS_MAX, CLOCK_WRONG_MS, LEASE_MS, MEMBERS_MAX};
use pinion_state::{NodeId, Now};

/// The last wall clock reading of each member, as the oracle received it.
#[derive(Default)]
pub(crate) struct Walls(Vec<Wall>);

struct Wall {
    node: NodeId,
    /// What it showed, and when that was heard here.
    read: Now,
    /// When it last fitted the others; `None`: people were told that it does not.
    fitted: Option<Mono>,
}

impl Wall {
    fn millis_at(&self, now: Mono) -> u64 {
        self.read.wall_ms.saturating_add(now.nanos_since(self.read.mono) / 1_000_000)
    }
}

impl Walls {
    /// Notes the clock of a voter, be it this node, and forgets those that were not heard for the time of a lease.
    pub fn note(&mut self, node: NodeId, read: Now) {
        self.0.retain(|wall| read.mono <= wall.read.mono.plus_millis(LEASE_MS));
        match self.0.iter_mut().find(|wall| wall.node == node) {
            Some(wall) => wall.read = read,
            None => self.0.push(Wall { node, read, fitted: Some(read.mono) }),
        }
    }

    /// Whether those that are known disagree, and others of so many voters could tell which is wrong.
    pub fn are_in_doubt(&self, now: Now, voters: usize) -> bool {
        self.0.len() < voters && self.0.iter().any(|wall| !are_close(wall.millis_at(now.mono), now.wall_ms))
    }

    /// Whether the clocks of a majority of so many voters are known.
    pub const fn are_a_majority(&self, voters: usize) -> bool {
        self.0.len() > voters / 2
    }

    /// Whether the clocks of a majority of so many voters are close to `time`.
    pub fn confirm(&self, time: Now, voters: usize) -> bool {
        self.0.iter().filter(|wall| are_close(wall.millis_at(time.mono), time.wall_ms)).count() > voters / 2
    }

    /// The time by a majority of so many voters, or by all that are known if these are fewer; `now` itself if that is close to it.
    pub fn agreed(&self, now: Now, voters: usize) -> Now {
        let mut millis = [0; 2 * MEMBERS_MAX];
        let millis = &mut millis[..self.0.len().min(2 * MEMBERS_MAX)];
        millis.iter_mut().zip(&self.0).for_each(|(millis, wall)| *millis = wall.millis_at(now.mono));
        millis.sort_unstable();
        match millis.get(millis.len().saturating_sub(voters / 2 + 1)) {
            Some(&wall_ms) if !are_close(wall_ms, now.wall_ms) && !planted::is("own-clock-believed") => {
                Now { wall_ms, ..now }
            }
            _ => now,
        }
    }

    /// What people are to be told of a clock that has not fitted the `agreed` time for a while, once.
    pub fn complaint(&mut self, agreed: Now) -> Option<String> {
        self.0.iter_mut().find_map(|wall| {
            let millis = wall.millis_at(agreed.mono);
            if are_close(millis, agreed.wall_ms) {
                wall.fitted = Some(agreed.mono);
            }
            wall.fitted.take_if(|fitted| agreed.mono >= fitted.plus_millis(CLOCK_WRONG_MS))?;
            let side = if millis > agreed.wall_ms { "ahead of" } else { "behind" };
            Some(format!(
                "the clock of node {:012x} is {} ms {side} the time that the cluster goes by: set the clocks of all nodes, best by NTP",
                wall.node.0,
                millis.abs_diff(agreed.wall_ms)
            ))
        })
    }
}

const fn are_close(one_ms: u64, other_ms: u64) -> bool {
    one_ms.abs_diff(other_ms) <= CLOCK_STEP_MS_MAX.unsigned_abs()
}
