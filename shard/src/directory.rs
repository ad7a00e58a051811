//! Checks and offline changes of a data directory.

pub(crate) mod keys;
pub mod loss;
pub mod recovery;
pub mod rehome;
pub(crate) mod replay;
pub(crate) mod snapshots;
pub(crate) mod vacant;

use pinion_io::disk::{Disk, DiskError};
use pinion_state::Layout;
use pinion_wal::LogId;

/// Makes the logs agree on their newest commit epoch. It must precede the first open of a log after a crash.
async fn agree(disk: &Disk, layout: &Layout) -> Result<(), DiskError> {
    match layout.cores {
        0 | 1 => Ok(()),
        cores => pinion_wal::agree(disk, (0..cores.into()).map(LogId)).await,
    }
}
