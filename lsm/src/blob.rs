//! Blob files: large values, stored outside the tables that refer to them.
//!
//! A flush writes values of at least [`Options::blob_bytes_min`](crate::Options::blob_bytes_min)
//! bytes to a blob file, and stores a [`BlobRef`] in the table. Compactions move references, not
//! values. The manifest lists the blob files, and how many bytes of each a table refers to
//! ([`Share`]). There is no other accounting: bytes that no table refers to are garbage. The edit
//! that removes the last share of a blob file also removes the file.
//!
//! A row identifies a blob file by the number that the file had when the row's table was written. A
//! blob file that is ingested from another tree gets a new number, which the table's share records.
//!
//! Rewriting values into other files reclaims space. A compaction rewrites the values that it finds
//! in [stale](garbage) files. The values of whole tables are rewritten once the garbage exceeds the
//! size of those tables.
//!
//! | invariant | where |
//! |---|---|
//! | a blob file and its name are complete and durable before an edit names it | `tree::output` |
//! | every share of a table refers to a blob file in the manifest | [`State::apply`](crate::manifest::State::apply) |
//! | an open table holds its blob files, so a reader of the table pins them | `table::read` |

mod build;
mod check;
pub(crate) mod garbage;
mod read;
#[cfg(test)]
mod tests;

pub(crate) use build::BlobBuilder;
pub(crate) use check::BlobCheck;
pub(crate) use read::{BlobFile, Value, ValuesAhead};

use pinion_io::crypto::FileKey;
use pinion_io::disk::BLOCK_BYTES;

use crate::error::Flaw;
use crate::format::{FileNumber, Origin, Put, Take};

/// Bytes of a reference in a row.
pub(crate) const REF_BYTES: usize = 24;

/// Where a value is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct BlobRef {
    /// The file, as the rows of the table [call](Share::name) it.
    pub file: FileNumber,
    /// Where its envelope begins.
    pub offset: u64,
    /// Bytes of the envelope.
    pub stored_bytes: u32,
    /// Bytes of the value.
    pub value_bytes: u32,
}

impl BlobRef {
    pub fn encode(self) -> [u8; REF_BYTES] {
        let mut out = Vec::with_capacity(REF_BYTES);
        out.put_u64(self.file.0);
        out.put_u64(self.offset);
        out.put_u32(self.stored_bytes);
        out.put_u32(self.value_bytes);
        out.try_into().expect("these are its bytes")
    }

    pub fn decode(bytes: &[u8; REF_BYTES]) -> Self {
        let mut take = Take::new(bytes);
        let fields = (|| Some((take.u64()?, take.u64()?, take.u32()?, take.u32()?)))();
        let (file, offset, stored_bytes, value_bytes) = fields.expect("these are its bytes");
        Self { file: FileNumber(file), offset, stored_bytes, value_bytes }
    }
}

/// What the manifest says about a blob file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct BlobInfo {
    /// Names its file in the directory of the tree.
    pub number: FileNumber,
    /// The tree and the number under which the file was written.
    pub origin: Origin,
    /// Bytes of its blobs, from the start of the file on. Zeros follow up to a multiple of 4096.
    pub blob_bytes: u64,
    pub file_hash: u64,
    /// How the file is encrypted.
    pub key: FileKey,
}

impl BlobInfo {
    pub const fn file_bytes(&self) -> u64 {
        self.blob_bytes.next_multiple_of(BLOCK_BYTES as u64)
    }

    /// What of it can be true of no blob file: the flaw, what is expected, what is found.
    pub fn misfit(&self) -> Option<(Flaw, u64, u64)> {
        let number = self.number.max(self.origin.number);
        if number > FileNumber::MAX {
            return Some((Flaw::Number, FileNumber::MAX.0, number.0));
        }
        let is_long = self.blob_bytes > BLOB_FILE_BYTES_MAX;
        (self.blob_bytes == 0 || is_long).then_some((Flaw::Length, BLOB_FILE_BYTES_MAX, self.blob_bytes))
    }
}

/// No blob file is longer: what a manifest says above it is damage.
const BLOB_FILE_BYTES_MAX: u64 = 1 << 48;

/// How much of a blob file a table refers to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Share {
    /// The number by which rows of the table call the file.
    pub name: FileNumber,
    pub file: FileNumber,
    /// Bytes of envelopes.
    pub bytes: u64,
}
