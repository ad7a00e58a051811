//! Building a blob file: values go in, bytes of a file and references come out.

use pinion_io::crypto::FileKey;
use pinion_io::disk::BLOCK_BYTES;
use xxhash_rust::xxh3::Xxh3;

use super::{BlobInfo, BlobRef};
use crate::format::{FileNumber, Origin};
use crate::ids::TreeId;
use crate::table::envelope::{Compression, Kind, Scratch, seal};

/// Memory that is kept from value to value.
const KEPT_BYTES: usize = 512 << 10;

/// A blob file that is being built. Pure: the bytes are to be written in the order in which they are taken.
pub(crate) struct BlobBuilder {
    origin: Origin,
    key: FileKey,
    compression: Compression,
    scratch: Scratch,
    /// Bytes of the file; those before `start` were taken.
    pending: Vec<u8>,
    start: usize,
    /// Bytes of the file, taken or not.
    bytes: u64,
    file_hash: Xxh3,
}

impl BlobBuilder {
    pub fn new(tree: TreeId, number: FileNumber, compression: Compression, key: FileKey) -> Self {
        let origin = Origin { tree, number };
        Self {
            origin,
            key,
            compression,
            scratch: Scratch::default(),
            pending: Vec::new(),
            start: 0,
            bytes: 0,
            file_hash: Xxh3::new(),
        }
    }

    /// Adds a value, and answers where it will be.
    pub fn add(&mut self, value: &[u8]) -> BlobRef {
        let (offset, from) = (self.bytes, self.pending.len());
        let Self { pending, scratch, compression, origin, key, .. } = self;
        seal(pending, scratch, value, Kind::Blob, *compression, (*origin, key.data_key()), offset);
        if value.len() > KEPT_BYTES {
            // One large value must not hold memory to the end of the file.
            *scratch = Scratch::default();
        }
        let blob = &self.pending[from..];
        self.file_hash.update(blob);
        self.bytes += blob.len() as u64;
        let bytes = |len| u32::try_from(len).expect("below the limit of an envelope");
        let (stored_bytes, value_bytes) = (bytes(blob.len()), bytes(value.len()));
        BlobRef { file: self.origin.number, offset, stored_bytes, value_bytes }
    }

    /// Bytes of the file so far.
    pub const fn file_bytes(&self) -> u64 {
        self.bytes
    }

    /// Bytes to be written: whole blocks of the disk.
    pub const fn ready_bytes(&self) -> usize {
        (self.pending.len() - self.start) / BLOCK_BYTES * BLOCK_BYTES
    }

    /// Moves the front of the pending bytes to `into`.
    pub fn take(&mut self, into: &mut [u8]) {
        into.copy_from_slice(&self.pending[self.start..][..into.len()]);
        self.start += into.len();
        if self.start > self.pending.len() / 2 {
            self.pending.drain(..self.start);
            self.pending.shrink_to(KEPT_BYTES);
            self.start = 0;
        }
    }

    /// Ends the file; what is pending then are whole blocks.
    pub fn finish(&mut self) -> BlobInfo {
        assert!(self.bytes > 0, "an empty blob file is not written");
        let Self { origin, bytes, .. } = *self;
        let mut info = BlobInfo {
            number: origin.number,
            origin,
            blob_bytes: bytes,
            file_hash: 0,
            key: self.key.clone(),
        };
        let zeros = vec![0; usize::try_from(info.file_bytes() - bytes).expect("less than a block")];
        self.pending.extend_from_slice(&zeros);
        self.file_hash.update(&zeros);
        info.file_hash = self.file_hash.digest();
        info
    }
}
