//! Checks and offline changes of a data directory.

pub(crate) mod keys;
pub mod loss;
pub mod recovery;
pub mod rehome;
pub(crate) mod replay;
pub(crate) mod snapshots;
pub(crate) mod vacant;

use pinion_io::disk::Disk;
use pinion_state::Layout;
use pinion_wal::{LogId, OpenError};

/// Makes the logs [agree](pinion_wal::agree) on their newest commit epoch. It must precede the first open of a log.
async fn agree(disk: &Disk, layout: &Layout, accepts_loss: bool) -> Result<(), (LogId, OpenError)> {
    match layout.cores {
        0 | 1 => Ok(()),
        cores => pinion_wal::agree(disk, (0..cores.into()).map(LogId), accepts_loss).await,
    }
}
