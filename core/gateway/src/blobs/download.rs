//! Reads blobs from any node that has an intact copy.

use std::ops::Range;
use std::rc::Rc;

use bytes::Bytes;
use futures_util::stream::{self, Stream, StreamExt as _};

use super::format::{Cipher, FRAME_BYTES, STORED_FRAME_BYTES, chunks, file_bytes};
use super::peer::Verb;
use super::{Blob, Blobs};
use crate::store::Error;

/// An error names the causes of this many nodes.
const CAUSES_MAX: usize = 3;

#[derive(Debug, thiserror::Error)]
pub(super) enum CopyError {
    #[error("{0}")]
    Read(String),
    #[error("{0}")]
    Write(String),
}

/// One of the downloads of a node.
struct Download {
    blobs: Rc<Blobs>,
    cipher: Cipher,
}

impl Drop for Download {
    fn drop(&mut self) {
        self.blobs.downloads.add_permits(1);
    }
}

impl Blobs {
    /// Streams some bytes of a blob, in pieces of up to 1 MiB. Drop the stream after an error.
    ///
    /// # Errors
    /// [`Error::Unavailable`] under overload.
    ///
    /// # Panics
    /// If the range is not within the blob.
    pub async fn read(
        self: &Rc<Self>,
        blob: &Blob,
        range: Range<u64>,
    ) -> Result<impl Stream<Item = Result<Bytes, Error>> + use<>, Error> {
        let (Range { start, end }, id, cipher) = (range, blob.id, Cipher::of(blob)?);
        assert!(start <= end && end <= blob.size, "the range is not within the blob");
        self.admit(&self.downloads).await?.forget();
        let download = Rc::new(Download { blobs: self.clone(), cipher });
        let frames_end = (end.div_ceil(FRAME_BYTES) * STORED_FRAME_BYTES).min(file_bytes(blob.size));
        let read = move |chunk: Range<u64>| {
            let download = download.clone();
            async move {
                let stored = download.blobs.fetch(id, chunk.clone()).await.map_err(Error::Unavailable)?;
                let plain = Bytes::from(download.cipher.open(chunk.start, stored.into())?);
                let first = chunk.start / STORED_FRAME_BYTES * FRAME_BYTES;
                Ok(plain.slice(start.saturating_sub(first) as usize..plain.len().min((end - first) as usize)))
            }
        };
        // A read ahead would not be polled while the client pauses, and would hold on to a disk thread.
        Ok(stream::iter(chunks(start / FRAME_BYTES * STORED_FRAME_BYTES..frames_end)).then(read))
    }

    /// Reads up to one chunk of a file as it is stored.
    ///
    /// # Errors
    /// Why no node could, for people.
    pub async fn fetch(&self, id: u128, bytes: Range<u64>) -> Result<Bytes, String> {
        if let Ok(found) = self.ask_in_turn(id, &bytes).await {
            return Ok(found);
        }
        // The file or a node may have moved meanwhile.
        self.update_roster().await.map_err(|error| error.to_string())?;
        self.ask_in_turn(id, &bytes).await
    }

    /// All members are asked, because a stand-in or a former holder may have the blob.
    async fn ask_in_turn(&self, id: u128, bytes: &Range<u64>) -> Result<Bytes, String> {
        let (mut nodes, mut causes) = (Vec::from_iter(self.roster().ranking(id).nodes()), Vec::new());
        nodes.sort_by_cached_key(|&node| (self.is_unresponsive(node), node != self.options.node));
        for node in nodes {
            match self.call(node, Verb::Read, id, bytes.clone(), Bytes::new()).await {
                Ok(found) => return Ok(found),
                Err(why) => causes.push(why),
            }
        }
        causes.truncate(CAUSES_MAX);
        Err(format!("no node can read blob {id:032x} ({})", causes.join("; ")))
    }

    /// Gives a node a copy of a file. Each chunk may come from another node, or from its own damaged copy.
    pub(super) async fn copy(&self, id: u128, file_bytes: u64, node: u64) -> Result<(), CopyError> {
        for chunk in chunks(0..file_bytes) {
            let bytes = self.fetch(id, chunk.clone()).await.map_err(CopyError::Read)?;
            self.send(node, id, chunk.start, bytes, chunk.end == file_bytes)
                .await
                .map_err(CopyError::Write)?;
        }
        Ok(())
    }
}
