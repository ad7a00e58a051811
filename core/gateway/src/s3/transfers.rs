//! Limits the transfers of object files by the memory that each holds while its client is slow.

use futures_util::StreamExt as _;

use super::fault::Result;
use super::layout::INLINE_BYTES_MAX;
use super::payload::Content;
use crate::pool::{Pool, Reservation};
use crate::service::Refusal;

/// The smallest chunks of a transfer, and the buffers of its connection. These sizes are measured.
const DOWNLOAD_BYTES: usize = 144 << 10;
const UPLOAD_BYTES: usize = 320 << 10;

pub struct Transfers(Pool);

impl Transfers {
    /// `chunk_bytes` is the size of the pool of chunks. Its largest size admits a transfer on every connection.
    pub fn new(chunk_bytes: usize) -> Self {
        Self(Pool::new(chunk_bytes / 2 * 5))
    }

    pub fn admit_download(&self, size: u64) -> Result<Reservation> {
        let bytes = size.saturating_mul(2).min(DOWNLOAD_BYTES as u64);
        Ok(self.0.reserve(bytes as usize).map_err(Refusal::from)?)
    }

    /// Reserves as the first bytes arrive, and fails if there is no room. An object that is stored in its record needs none.
    /// An upload that states its size is refused at once if there is no room now.
    pub fn admit_upload<'a>(&self, stated_size: Option<u64>, content: Content<'a>) -> Result<Content<'a>> {
        if stated_size.is_some_and(|size| size > INLINE_BYTES_MAX as u64) {
            self.0.reserve(UPLOAD_BYTES).map_err(Refusal::from)?;
        }
        let (mut memory, mut size) = (self.0.charge(0), 0_usize);
        let admit = move |piece: Result<bytes::Bytes>| {
            size = size.saturating_add(piece.as_ref().map_or(0, bytes::Bytes::len));
            let missing = size.saturating_mul(3).min(UPLOAD_BYTES) - memory.bytes();
            if size > INLINE_BYTES_MAX && missing > 0 {
                memory.grow(missing).map_err(Refusal::from)?;
            }
            piece
        };
        Ok(content.map(admit).boxed_local())
    }
}
