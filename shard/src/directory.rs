//! Checks and offline changes of a data directory.

pub(crate) mod backlog;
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
    match may_have_epochs(layout) {
        true => pinion_wal::agree(disk, (0..layout.cores.into()).map(LogId), accepts_loss).await,
        false => Ok(()),
    }
}

/// Whether a node may use commit epochs. One that began in a cluster never does, so that its starts read no log twice.
pub(crate) fn may_have_epochs(layout: &Layout) -> bool {
    layout.cores > 1 && layout.began_alone()
}
