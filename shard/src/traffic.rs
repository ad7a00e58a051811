//! Load sampling: which slots and keys the requests on a core use.
//!
//! A core keeps one set of samples, by slot. So their memory does not depend on the number of groups,
//! and a split or merge does not invalidate them. `docs/internals/ranges.md` explains the design.
//!
//! | module | job |
//! |---|---|
//! | `sampler` | picks 1 in N requests, and keeps their slots for one window |
//! | `keys` | finds the keys of a picked request |
//! | `sketch` | finds the hottest keys of a window |
//! | `record` | the load of one period, and its bytes |
//! | `history` | a bounded set of records, and the heat map drawn from it |
//! | `file` | keeps the history across restarts |
//!
//! | invariant | requirement |
//! |---|---|
//! | only the leader that takes a request counts it, and only once | O3 |
//! | a request that is not picked costs one subtraction | O3 |
//! | no reply, log entry or start of a node depends on the samples or their file | |

mod file;
mod history;
pub(crate) mod keys;
mod record;
mod sampler;
mod sketch;
#[cfg(test)]
mod tests;

use serde::{Deserialize, Serialize};

pub(crate) use file::HistoryFile;
pub use history::HeatMap;
pub(crate) use history::History;
pub use record::{BAND_SLOTS, BANDS, Counts, HotKey};
pub(crate) use sampler::Sampler;

/// The load of a range of slots in one window. A request counts once for each of its keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Traffic {
    /// Keys read per second.
    pub reads_per_second: u64,
    /// Keys written per second.
    pub writes_per_second: u64,
    /// The boundary that divides the load most evenly, as the first slot of the upper part. It lies
    /// inside the range. `None` without load, or if the range has one slot.
    pub median_slot: Option<u16>,
    /// The slot with the most requests. Without load, the first slot of the range.
    pub hottest_slot: u16,
    /// Its share of the requests, from 0 to 1,000.
    pub hottest_permille: u16,
    /// The number of samples. With fewer than about 100, the median and the share are unreliable.
    pub samples: u32,
}

impl Traffic {
    /// Reads and writes per second.
    #[must_use]
    pub const fn requests_per_second(&self) -> u64 {
        self.reads_per_second + self.writes_per_second
    }
}
