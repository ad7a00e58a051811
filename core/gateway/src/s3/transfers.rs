//! Limits the transfers of object files by the memory that each holds while its client is slow.

use super::fault::Result;
use super::layout::INLINE_BYTES_MAX;
use crate::pool::{Pool, Reservation};
use crate::service::Refusal;

/// The smallest chunks of a transfer, and the buffers of its connection. These sizes are measured.
const DOWNLOAD_BYTES: u64 = 144 << 10;
const UPLOAD_BYTES: u64 = 320 << 10;

pub struct Transfers(Pool);

impl Transfers {
    /// `chunk_bytes` is the size of the pool of chunks. Its largest size admits a transfer on every connection.
    pub fn new(chunk_bytes: usize) -> Self {
        Self(Pool::new(chunk_bytes / 2 * 5))
    }

    pub fn admit_download(&self, size: u64) -> Result<Reservation> {
        self.admit(size.saturating_mul(2).min(DOWNLOAD_BYTES))
    }

    /// An object that is stored in its record is always admitted.
    pub fn admit_upload(&self, size: Option<u64>) -> Result<Reservation> {
        self.admit(match size.unwrap_or(u64::MAX) {
            size if size <= INLINE_BYTES_MAX as u64 => 0,
            size => size.saturating_mul(3).min(UPLOAD_BYTES),
        })
    }

    fn admit(&self, bytes: u64) -> Result<Reservation> {
        Ok(self.0.reserve(bytes as usize).map_err(Refusal::from)?)
    }
}
