//! Checking a whole blob file against the disk, piece by piece.
//!
//! As with tables, the file is read to its end and compared with its hash. Only when it does not fit, every blob is read by
//! itself, up to the first that is damaged; if none is, it was a fault of reading.

use xxhash_rust::xxh3::Xxh3;

use super::BlobFile;
use crate::engine::EngineShared;
use crate::error::{Flaw, ReadError};
use crate::format::corruption;
use crate::table::CheckProgress;
use crate::table::envelope::{self, ENVELOPE_BYTES};
use crate::tokens::{IoClass, Slack};

/// Bytes read at once, unless a single blob is larger.
const PIECE_BYTES: u64 = 256 << 10;

/// A blob file that is being checked.
pub(crate) struct BlobCheck {
    /// Of the bytes before `at`.
    hash: Box<Xxh3>,
    at: u64,
    /// It did not fit its hash: `at` is a blob now.
    closer: bool,
    /// It did not fit before, and all blobs were sound.
    again: bool,
    /// What the disk does not read counts as damage.
    pub gives_up: bool,
}

impl BlobCheck {
    pub fn new() -> Self {
        Self { hash: Box::new(Xxh3::new()), at: 0, closer: false, again: false, gives_up: false }
    }

    /// Reads the next piece. Damage is noted in the file.
    ///
    /// # Errors
    /// When the disk fails: the next call tries the same piece again.
    pub async fn go_on(&mut self, file: &BlobFile) -> Result<CheckProgress, ReadError> {
        let end = if self.closer { file.info.blob_bytes } else { file.info.file_bytes() };
        if self.at == end {
            return Ok(self.judge(file));
        }
        let len = self.next_bytes(file, end - self.at).await;
        let read = file.read_range(self.at, len).await.and_then(|bytes| {
            if self.closer {
                return file.check_blob(self.at, &bytes);
            }
            self.hash.update(&bytes);
            Ok(())
        });
        match read {
            Ok(()) => {
                self.at += len;
                Ok(CheckProgress::Read(len))
            }
            Err(error @ ReadError::Disk(_)) if !self.gives_up => Err(error),
            Err(cause) => {
                file.note(self.at, len, cause);
                Ok(CheckProgress::Over { misread: false })
            }
        }
    }

    /// How much to read next: a piece, or a blob.
    async fn next_bytes(&self, file: &BlobFile, left: u64) -> u64 {
        if self.closer
            && let Ok(head) = file.read_range(self.at, ENVELOPE_BYTES as u64).await
        {
            return envelope::stored_bytes(&head).min(left);
        }
        left.min(PIECE_BYTES)
    }

    /// Everything was read.
    fn judge(&mut self, file: &BlobFile) -> CheckProgress {
        let (expected, found) = (file.info.file_hash, self.hash.digest());
        if self.closer {
            *self = Self { again: true, gives_up: self.gives_up, ..Self::new() };
        } else if found == expected {
            file.acquit();
            return CheckProgress::Over { misread: self.again };
        } else if self.again {
            // Behind the blobs, where nobody reads.
            file.note_unused(corruption(file.path(), 0, Flaw::Checksum, expected, found).into());
            return CheckProgress::Over { misread: false };
        } else {
            (self.closer, self.at) = (true, 0);
        }
        CheckProgress::Read(0)
    }
}

impl BlobFile {
    /// Reads the whole file and compares it with its checksums. Somebody waits for that, so it waits for no tokens.
    pub async fn verify(&self, engine: &EngineShared, class: IoClass) -> Result<(), ReadError> {
        let mut check = BlobCheck::new();
        while let CheckProgress::Read(bytes) = check.go_on(self).await? {
            engine.take_tokens(class, bytes, || Slack::NONE).await;
            engine.spawner.pace().await;
        }
        self.damages().into_iter().next().map_or(Ok(()), |damage| Err(damage.cause))
    }
}
