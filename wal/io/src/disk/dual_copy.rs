//! Dual-copy files: small files that are replaced atomically and in place. A file holds two copies
//! of its content, which are written one after the other.
//!
//! Replacing an existing file overwrites its blocks, so it needs no free space unless the file
//! system copies on write. One copy is always intact, so a crash leaves either the old or the new
//! content. If one copy is damaged, the other supplies the content.
//!
//! | bytes of a half | what |
//! |---|---|
//! | 4 | `PTW1`: magic and version |
//! | 4 | CRC-32C of the rest of the half |
//! | 4 | bytes of the content |
//! | 4 | zero |
//! | 8 | how often the content was replaced |
//! | … | the content, then zeros |
//!
//! The file has two halves of equal size, which is a power of two and at least 4 KiB. The intact
//! half with the higher replacement count is current. A replacement writes the other half first, so
//! a read never returns older content than an earlier read did.

use super::{Access, AlignedBuf, BLOCK_BYTES, Cause, Disk, DiskError, FileId};

const MAGIC: u32 = u32::from_le_bytes(*b"PTW1");
const HEADER_BYTES: usize = 24;
/// Larger files are not read: they are not ours.
const HALF_BYTES_MAX: usize = 8 << 20;

/// Why the content cannot be read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DualCopyError {
    /// The disk failed.
    #[error("{0}")]
    Disk(#[from] DiskError),
    /// Both copies are damaged.
    #[error("both copies in {path} are damaged: expected checksum {expected:08x}, found {found:08x}")]
    Damaged {
        /// The file.
        path: String,
        /// The checksum that stands in the first copy.
        expected: u32,
        /// The checksum of it.
        found: u32,
    },
}

/// What stands in a half.
enum Half {
    Whole { replaced: u64, content: Vec<u8> },
    Damaged { expected: u32, found: u32 },
}

impl Half {
    fn encode(replaced: u64, content: &[u8], half_bytes: usize) -> AlignedBuf {
        let mut buf = AlignedBuf::zeroed(half_bytes);
        let length = u32::try_from(content.len()).expect("a small file");
        buf[0..4].copy_from_slice(&MAGIC.to_le_bytes());
        buf[8..12].copy_from_slice(&length.to_le_bytes());
        buf[16..24].copy_from_slice(&replaced.to_le_bytes());
        buf[HEADER_BYTES..HEADER_BYTES + content.len()].copy_from_slice(content);
        let crc = crc32c::crc32c(&buf[8..half_bytes]);
        buf[4..8].copy_from_slice(&crc.to_le_bytes());
        buf
    }

    fn decode(from: &[u8]) -> Self {
        let u32_at = |at: usize| u32::from_le_bytes(from[at..at + 4].try_into().expect("four bytes"));
        let (expected, found) = (u32_at(4), crc32c::crc32c(&from[8..]));
        if u32_at(0) != MAGIC {
            return Self::Damaged { expected: MAGIC, found: u32_at(0) };
        }
        let end = HEADER_BYTES.saturating_add(u32_at(8) as usize);
        if expected != found || end > from.len() {
            return Self::Damaged { expected, found };
        }
        let replaced = u64::from_le_bytes(from[16..24].try_into().expect("eight bytes"));
        Self::Whole { replaced, content: from[HEADER_BYTES..end].to_vec() }
    }

    const fn replaced(&self) -> Option<u64> {
        match self {
            Self::Whole { replaced, .. } => Some(*replaced),
            Self::Damaged { .. } => None,
        }
    }
}

/// A damaged copy in a dual-copy file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DamagedHalf {
    /// Where it begins in the file, in bytes.
    pub offset: u64,
    /// The checksum that stands in it.
    pub expected: u32,
    /// The checksum of it.
    pub found: u32,
}

/// Decodes the bytes of a whole dual-copy file into its current content and its damaged copies. It
/// repairs nothing.
///
/// # Errors
/// When neither copy is whole.
pub fn decode(path: &str, bytes: &[u8]) -> Result<(Vec<u8>, Vec<DamagedHalf>), DualCopyError> {
    let half_bytes = half_of(bytes.len() as u64);
    if half_bytes == 0 {
        return Err(DualCopyError::Damaged { path: path.to_owned(), expected: MAGIC, found: 0 });
    }
    let mut damaged = Vec::new();
    let mut newest: Option<(u64, Vec<u8>)> = None;
    for (index, half) in bytes.chunks_exact(half_bytes).enumerate() {
        match Half::decode(half) {
            Half::Damaged { expected, found } => {
                damaged.push(DamagedHalf { offset: (index * half_bytes) as u64, expected, found });
            }
            Half::Whole { replaced, content } => {
                if newest.as_ref().is_none_or(|(other, _)| replaced > *other) {
                    newest = Some((replaced, content));
                }
            }
        }
    }
    match (newest, damaged.first()) {
        (Some((_, content)), _) => Ok((content, damaged)),
        (None, first) => {
            let (expected, found) = first.map_or((MAGIC, 0), |half| (half.expected, half.found));
            Err(DualCopyError::Damaged { path: path.to_owned(), expected, found })
        }
    }
}

/// The bytes of a half of a file of so many bytes; 0 if it is no pair of halves.
fn half_of(bytes: u64) -> usize {
    let half = usize::try_from(bytes / 2).unwrap_or(usize::MAX);
    let sound = half.is_power_of_two() && (BLOCK_BYTES..=HALF_BYTES_MAX).contains(&half);
    if sound && bytes.is_multiple_of(2) { half } else { 0 }
}

/// The content of the file at `path`; `None` if there is none. When only one half is whole, or a replacement was
/// interrupted, the other half is written anew.
///
/// # Errors
/// When the disk fails, or neither copy is whole.
pub async fn read(disk: &Disk, path: &str) -> Result<Option<Vec<u8>>, DualCopyError> {
    let Some((file, half_bytes)) = open(disk, path).await? else { return Ok(None) };
    let content = match read_halves(disk, file, half_bytes).await {
        Ok(halves) => newest(disk, path, file, half_bytes, halves).await,
        Err(error) => Err(error.into()),
    };
    disk.close(file).await?;
    content.map(Some)
}

/// The content that counts, after both halves hold it.
async fn newest(
    disk: &Disk,
    path: &str,
    file: FileId,
    half_bytes: usize,
    halves: [Half; 2],
) -> Result<Vec<u8>, DualCopyError> {
    let counts = [halves[0].replaced(), halves[1].replaced()];
    let second = counts[1] > counts[0];
    let [first_half, second_half] = halves;
    match if second { second_half } else { first_half } {
        Half::Damaged { expected, found } => {
            Err(DualCopyError::Damaged { path: path.to_owned(), expected, found })
        }
        Half::Whole { replaced, content } => {
            if counts[0] != counts[1] {
                let offset = if second { 0 } else { half_bytes as u64 };
                let half = Half::encode(replaced, &content, half_bytes);
                disk.write(file, offset, half, half_bytes, true).await?;
            }
            Ok(content)
        }
    }
}

/// Replaces the content of the file at `path`, durably, and makes the file when there is none. Space is needed only for
/// that, and when the content has outgrown its half.
///
/// # Errors
/// When the disk fails, or has no room for a new or larger file. The content is the one before or `content`.
///
/// # Panics
/// When `content` has more than 8 MiB less 24 bytes: [`read`] takes such a file for another's.
pub async fn replace(disk: &Disk, path: &str, content: &[u8]) -> Result<(), DiskError> {
    let needed = (HEADER_BYTES + content.len()).next_power_of_two().max(BLOCK_BYTES);
    assert!(needed <= HALF_BYTES_MAX, "the content of a dual-copy file has {} bytes", content.len());
    let Some((file, half_bytes)) = open(disk, path).await? else {
        return create(disk, path, 1, content, needed).await;
    };
    let written = match read_halves(disk, file, half_bytes).await {
        Ok(halves) => {
            let newest = halves.iter().map(Half::replaced).max().flatten();
            let replaced = newest.map_or(1, |replaced| replaced + 1);
            match newest {
                Some(_) if needed <= half_bytes => {
                    let first = usize::from(halves[0].replaced() == newest && halves[1].replaced() != newest);
                    write_halves(disk, file, first, &Half::encode(replaced, content, half_bytes))
                        .await
                        .map(|()| None)
                }
                _ => Ok(Some(replaced)),
            }
        }
        Err(error) => Err(error),
    };
    disk.close(file).await?;
    match written? {
        None => Ok(()),
        Some(replaced) => create(disk, path, replaced, content, needed.max(half_bytes)).await,
    }
}

/// Writes both halves, one after the other, `first` first.
async fn write_halves(disk: &Disk, file: FileId, first: usize, half: &AlignedBuf) -> Result<(), DiskError> {
    let mut buf = AlignedBuf::zeroed(half.capacity());
    buf.copy_from_slice(half);
    for half in [first, 1 - first] {
        let len = buf.capacity();
        buf = disk.write(file, (half * len) as u64, buf, len, true).await?;
    }
    Ok(())
}

/// Makes the file beside its place, whole and durable, and puts it there.
async fn create(
    disk: &Disk,
    path: &str,
    replaced: u64,
    content: &[u8],
    half_bytes: usize,
) -> Result<(), DiskError> {
    let new = format!("{path}.new");
    remove_if_there(disk, &new).await?;
    let (file, _) = disk.open(&new, Access::CreateNew).await?;
    let half = Half::encode(replaced, content, half_bytes);
    let mut buf = AlignedBuf::zeroed(2 * half_bytes);
    buf[..half_bytes].copy_from_slice(&half);
    buf[half_bytes..].copy_from_slice(&half);
    let written = match disk.write(file, 0, buf, 2 * half_bytes, false).await {
        Ok(_) => disk.sync(file).await,
        Err(error) => Err(error),
    };
    disk.close(file).await?;
    if written.as_ref().is_err_and(|error| error.cause == Cause::NoSpace) {
        remove_if_there(disk, &new).await?;
    }
    written?;
    disk.rename(&new, path).await?;
    disk.sync_dir(path.rsplit_once('/').map_or("", |(dir, _)| dir)).await
}

async fn remove_if_there(disk: &Disk, path: &str) -> Result<(), DiskError> {
    match disk.remove(path).await {
        Err(error) if error.cause != Cause::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// The open file and the bytes of a half; 0 if the file is no pair of halves.
async fn open(disk: &Disk, path: &str) -> Result<Option<(FileId, usize)>, DiskError> {
    match disk.open(path, Access::ReadWrite).await {
        Err(error) if error.cause == Cause::NotFound => Ok(None),
        Err(error) => Err(error),
        Ok((file, bytes)) => Ok(Some((file, half_of(bytes)))),
    }
}

/// A half that the disk cannot read is a damaged one.
async fn read_halves(disk: &Disk, file: FileId, half_bytes: usize) -> Result<[Half; 2], DiskError> {
    let mut halves = [0, 1].map(|_| Half::Damaged { expected: MAGIC, found: 0 });
    for (index, half) in halves.iter_mut().enumerate().filter(|_| half_bytes > 0) {
        let offset = (index * half_bytes) as u64;
        match disk.read(file, offset, AlignedBuf::zeroed(half_bytes), half_bytes).await {
            Ok(buf) => *half = Half::decode(&buf[..half_bytes]),
            Err(error) if error.cause.is_unreadable() => {}
            Err(error) => return Err(error),
        }
    }
    Ok(halves)
}
