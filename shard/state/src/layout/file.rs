//! Reading and replacing the file `NODE`: written beside it, synced, renamed over it, and the directory synced.

use pinion_io::disk::{Access, AlignedBuf, BLOCK_BYTES, Cause, Disk, DiskError};

use super::format::{BYTES_MAX, FormatError, decode_marked, encode_marked};
use super::{Layout, Wanted};
use crate::BoxFuture;
use crate::limits::{CORES_MAX, DATA_GROUPS_MAX};

/// The name of the file in the data directory.
pub const FILE: &str = "NODE";
const FILE_NEW: &str = "NODE.new";
/// While a directory without `NODE` has a file of this name, no server uses it. The caller of a
/// restore creates and removes it.
pub const MARKER: &str = "RESTORING";

/// Why the layout of a directory cannot be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LayoutError {
    /// The disk failed.
    #[error("{0}")]
    Disk(#[from] DiskError),
    /// The file is not what it must be.
    #[error("the file NODE cannot be used: {0}")]
    Format(#[from] FormatError),
    /// There is data, but no file that says whose.
    #[error(
        "the directory holds {found} but no file NODE: it is not a whole data directory; restore NODE or choose another directory"
    )]
    Lost {
        /// A name that only a data directory has.
        found: String,
    },
    /// The flags ask for another number of groups than the directory was bootstrapped with.
    #[error(
        "this directory was founded with {stored} data groups and cannot be opened with {wanted}: leave the number of groups out, or choose another directory"
    )]
    Groups {
        /// As stored.
        stored: u32,
        /// As asked for.
        wanted: u32,
    },
    /// The same of the replication factor.
    #[error(
        "this cluster was founded with a replication factor of {stored}, not {wanted}: leave it out; `pinionctl group` changes the replicas of a group"
    )]
    Factor {
        /// As stored.
        stored: usize,
        /// As asked for.
        wanted: usize,
    },
    /// Some groups may belong to the old cluster and some to the new one.
    #[error(
        "a forced recovery of this data directory was interrupted: run `pinionctl recover` again to finish it"
    )]
    Recovering,
    /// The directory holds only a part of a backup.
    #[error(
        "a restore into this data directory is incomplete: run `pinionctl backup restore` again to finish it"
    )]
    Restoring,
    /// A number outside its limits.
    #[error("{wanted} {what} were asked for; possible are 1 to {max}")]
    Limit {
        /// Of what.
        what: &'static str,
        /// How many.
        wanted: u32,
        /// The largest number.
        max: u32,
    },
}

/// Reads the layout; founds it when the directory is new. The stored number of cores may differ from the wanted
/// one: then the groups have to be re-homed before they are opened.
///
/// # Errors
/// When the directory cannot be used as it is wanted; nothing has changed.
#[inline(never)]
pub fn open<'a>(disk: &'a Disk, wanted: &'a Wanted) -> BoxFuture<'a, Result<Layout, LayoutError>> {
    Box::pin(async move {
        let limit = |what, wanted, max| {
            if (1..=max).contains(&wanted) { Ok(()) } else { Err(LayoutError::Limit { what, wanted, max }) }
        };
        limit("cores", u32::from(wanted.cores), u32::from(CORES_MAX))?;
        limit("data groups", wanted.groups.unwrap_or(1), DATA_GROUPS_MAX)?;
        let Some(layout) = load(disk).await? else {
            let names = disk.list("").await?;
            if let Some(found) = names.into_iter().find(|n| n.starts_with("log-") || n.starts_with("tree-")) {
                return Err(LayoutError::Lost { found });
            }
            // The directory counts as being bootstrapped until `rehome` has created its logs.
            let layout = Layout { moving_to: Some(wanted.cores), ..Layout::found(wanted) };
            store(disk, &layout).await?;
            return Ok(layout);
        };
        let stored = u32::try_from(layout.groups.len()).expect("within its limit");
        if let Some(wanted) = wanted.groups.filter(|groups| *groups != stored) {
            return Err(LayoutError::Groups { stored, wanted });
        }
        let stored = layout.rule(crate::FIRST_DATA_GROUP).factor;
        if let Some(wanted) =
            wanted.bootstrap.replication_factor.map(usize::from).filter(|factor| *factor != stored)
        {
            return Err(LayoutError::Factor { stored, wanted });
        }
        Ok(layout)
    })
}

/// Reads the layout, if there is one.
///
/// # Errors
/// When the file cannot be read or is damaged, or a forced recovery is unfinished.
#[inline(never)]
pub fn load(disk: &Disk) -> BoxFuture<'_, Result<Option<Layout>, LayoutError>> {
    Box::pin(async move {
        match load_for_recovery(disk).await? {
            Some((_, true)) => Err(LayoutError::Recovering),
            loaded => Ok(loaded.map(|(layout, _)| layout)),
        }
    })
}

/// Reads the layout, and whether a forced recovery has begun.
#[inline(never)]
pub fn load_for_recovery(disk: &Disk) -> BoxFuture<'_, Result<Option<(Layout, bool)>, LayoutError>> {
    Box::pin(async move {
        let (file, bytes) = match disk.open(FILE, Access::Read).await {
            Ok(opened) => opened,
            Err(DiskError { cause: Cause::NotFound, .. }) => {
                let is_restoring = disk.list("").await?.iter().any(|name| name == MARKER);
                return if is_restoring { Err(LayoutError::Restoring) } else { Ok(None) };
            }
            Err(error) => return Err(error.into()),
        };
        let length = usize::try_from(bytes).unwrap_or(usize::MAX);
        if length == 0 || length > BYTES_MAX || !length.is_multiple_of(BLOCK_BYTES) {
            disk.close(file).await?;
            return Err(FormatError::Length(u32::try_from(bytes).unwrap_or(u32::MAX)).into());
        }
        let read = disk.read(file, 0, AlignedBuf::zeroed(length), length).await;
        disk.close(file).await?;
        Ok(Some(decode_marked(&read?[..length])?))
    })
}

/// Replaces the layout: after a crash the directory has the old or the new one, whole.
///
/// # Errors
/// When the disk failed: which of the two is there is then unknown.
#[inline(never)]
pub fn store<'a>(disk: &'a Disk, layout: &'a Layout) -> BoxFuture<'a, Result<(), LayoutError>> {
    Box::pin(replace(disk, layout, false))
}

/// Stores the layout with a mark that keeps every server from opening the directory until the next [`store`].
#[inline(never)]
pub fn store_for_recovery<'a>(disk: &'a Disk, layout: &'a Layout) -> BoxFuture<'a, Result<(), LayoutError>> {
    Box::pin(replace(disk, layout, true))
}

async fn replace(disk: &Disk, layout: &Layout, is_recovering: bool) -> Result<(), LayoutError> {
    layout.check();
    match disk.remove(FILE_NEW).await {
        Ok(()) | Err(DiskError { cause: Cause::NotFound, .. }) => {}
        Err(error) => return Err(error.into()),
    }
    let bytes = encode_marked(layout, is_recovering);
    let mut buf = AlignedBuf::zeroed(bytes.len());
    buf[..bytes.len()].copy_from_slice(&bytes);
    let (file, _) = disk.open(FILE_NEW, Access::CreateNew).await?;
    let written = disk.write(file, 0, buf, bytes.len(), false).await.map(drop);
    let synced = if written.is_ok() { disk.sync(file).await } else { Ok(()) };
    disk.close(file).await?;
    written?;
    synced?;
    disk.rename(FILE_NEW, FILE).await?;
    disk.sync_dir("").await?;
    Ok(())
}
