//! Stores a new blob on its holders, or on stand-ins for those that fail.

use std::pin::pin;

use bytes::Bytes;
use futures_util::future::{Either, join, select};
use futures_util::stream::{FuturesUnordered, Stream, StreamExt as _};
use pinion_io::planted;

use super::collect::LEASE_MS;
use super::format::{
    Cipher, FRAME_BYTES, LEASE, STORED, STORED_FRAME_BYTES, file_bytes, key_of, name_of, record_of,
};
use super::ranking::Ranking;
use super::{Blob, Blobs, roster};
use crate::codec::encode;
use crate::store::{Error, RequestStep, Transaction};

/// How long a chunk waits for a further holder after a majority has it.
const STRAGGLER_MS: u64 = 2000;
/// The same for a holder that was slow before.
const SUSPECT_STRAGGLER_MS: u64 = 50;
/// An upload tries at most this many nodes more than it needs.
const SPARES_MAX: usize = 8;

/// Cuts a stream into encrypted chunks.
struct Chunker<S> {
    body: S,
    cipher: Cipher,
    /// What has arrived, but is in no chunk yet.
    rest: Bytes,
    size: u64,
}

impl<E, S: Stream<Item = Result<Bytes, E>> + Unpin> Chunker<S> {
    /// Waits for more bytes. Returns whether the body has ended instead.
    async fn has_ended(&mut self) -> Result<bool, E> {
        while self.rest.is_empty() {
            let Some(bytes) = self.body.next().await else { return Ok(true) };
            self.rest = bytes?;
        }
        Ok(false)
    }

    /// The next chunk, and whether it is the last.
    async fn next(&mut self, blobs: &Blobs) -> Result<(Bytes, bool), E> {
        let bytes_max = blobs.chunk_bytes() as usize;
        // Most blobs are smaller than a chunk.
        let mut chunk = if self.size == 0 { Vec::new() } else { blobs.memory.buffer(bytes_max) };
        let mut memory = blobs.memory.charge(chunk.capacity());
        loop {
            let start = chunk.len();
            memory.charge((start + STORED_FRAME_BYTES as usize).saturating_sub(memory.bytes()));
            let end = start + FRAME_BYTES as usize;
            while chunk.len() < end && !self.has_ended().await? {
                chunk.extend_from_slice(&self.rest.split_to(self.rest.len().min(end - chunk.len())));
            }
            let frame = self.size / FRAME_BYTES;
            self.size += (chunk.len() - start) as u64;
            self.cipher.seal(frame, &mut chunk, start);
            let is_last = self.has_ended().await?;
            if is_last || chunk.len() >= bytes_max.min(blobs.chunk_bytes() as usize) {
                return Ok((memory.attach_chunk(chunk), is_last));
            }
        }
    }
}

fn no_majority(causes: &[String]) -> Error {
    Error::Unavailable(format!("too few nodes can store the object ({})", causes.join("; ")))
}

/// The name of the lease of an upload.
async fn read_lease(transaction: &mut Transaction, id: u128) -> Result<Vec<u8>, Error> {
    let lease = transaction.read(record_of(LEASE, id)).await?.pop().map(|(name, _)| name);
    lease.ok_or_else(|| Error::Unavailable("the upload has stalled, and was cancelled. Try again".to_owned()))
}

impl Blob {
    /// Keeps a new blob until it is [released](super::release), if the transaction commits.
    ///
    /// # Errors
    /// If its upload was cancelled, or it is claimed already.
    pub async fn claim(&self, transaction: &mut Transaction) -> Result<(), Error> {
        let lease = read_lease(transaction, self.id).await?;
        transaction.delete(&key_of(self.id), &lease);
        Ok(())
    }
}

impl Blobs {
    /// Stores a stream durably. [Claim](Blob::claim) the blob within 40 seconds. The future may be dropped.
    ///
    /// # Errors
    /// That of the stream, or [`Error::Unavailable`] if too few nodes can store it.
    pub async fn put<E: From<Error>>(&self, body: impl Stream<Item = Result<Bytes, E>>) -> Result<Blob, E> {
        let (id, key) =
            (u128::from_le_bytes(self.store.random()), [self.store.random(), self.store.random()].concat());
        let blob = Blob { id, size: 0, key };
        let (lease, roster) = join(
            self.store.request(&[RequestStep::append(&key_of(id), &name_of(LEASE, id), Vec::new())]),
            self.update_roster(),
        )
        .await;
        let roster = lease.and(roster)?;
        let ranking = roster.ranking(id);
        // One upload may be larger than the disk reserve.
        let body = body.map(|bytes| self.store.check_room().map_err(E::from).and(bytes));
        let chunker =
            Chunker { body: pin!(body.fuse()), cipher: Cipher::of(&blob)?, rest: Bytes::new(), size: 0 };
        match select(pin!(self.upload(id, &ranking, chunker)), pin!(self.renew(id))).await {
            Either::Left((size, _)) => Ok(Blob { size: size?, ..blob }),
            Either::Right((never, _)) => never,
        }
    }

    async fn renew(&self, id: u128) -> ! {
        let renew = async |transaction: &mut Transaction| {
            let lease = read_lease(transaction, id).await?;
            transaction.delete(&key_of(id), &lease);
            transaction.append(&key_of(id), &name_of(LEASE, id), Vec::new());
            Ok::<_, Error>(())
        };
        loop {
            self.store.sleep(LEASE_MS / 4).await;
            // If the lease is lost, the upload fails at its end.
            let _ = self.store.transact(renew).await;
        }
    }

    /// Receives each chunk while the holders write the one before. Returns the size.
    async fn upload<E: From<Error>>(
        &self,
        id: u128,
        ranking: &Ranking<'_>,
        mut chunker: Chunker<impl Stream<Item = Result<Bytes, E>> + Unpin>,
    ) -> Result<u64, E> {
        let (mut writers, mut offset) = (self.targets(ranking), 0);
        let (mut chunk, mut is_last) = chunker.next(self).await?;
        while !is_last {
            let end = offset + chunk.len() as u64;
            let (written, next) =
                join(self.send_all(&writers, ranking, (id, offset), chunk, false), chunker.next(self)).await;
            (writers, (chunk, is_last), offset) = (written?, next?, end);
        }
        let writers = self.send_all(&writers, ranking, (id, offset), chunk, true).await?;
        self.seal(id, chunker.size, writers, &ranking.holders()).await?;
        Ok(chunker.size)
    }

    /// The nodes that an upload tries, in order.
    fn targets(&self, ranking: &Ranking) -> Vec<u64> {
        if planted::is("upload-only-to-holders") {
            return ranking.holders();
        }
        let (usable, others): (Vec<_>, Vec<_>) = ranking.candidates().partition(|node| self.is_usable(*node));
        usable.into_iter().chain(others).take(ranking.holders().len() + SPARES_MAX).collect()
    }

    /// Writes a chunk on the first of some nodes, and returns those that have it. The next node replaces one that fails.
    async fn send_all(
        &self,
        nodes: &[u64],
        ranking: &Ranking<'_>,
        (id, offset): (u128, u64),
        chunk: Bytes,
        is_last: bool,
    ) -> Result<Vec<u64>, Error> {
        let _turn = self.uploads.acquire().await;
        let send = async |node| (node, self.send(node, id, offset, chunk.clone(), is_last).await);
        let (mut calls, mut awaited, mut spares) = (FuturesUnordered::new(), Vec::new(), nodes.iter());
        let (mut writers, mut causes) = (Vec::new(), Vec::new());
        loop {
            while !ranking.is_complete(&[&writers[..], &awaited].concat())
                && let Some(&node) = spares.next()
            {
                awaited.push(node);
                calls.push(send(node));
            }
            let answer = if awaited.is_empty() {
                break;
            } else if !ranking.is_quorum(&writers) {
                calls.next().await
            } else if awaited.iter().all(|node| self.is_suspect(*node)) {
                self.within(SUSPECT_STRAGGLER_MS, calls.next()).await.flatten()
            } else {
                self.within(STRAGGLER_MS, calls.next()).await.flatten()
            };
            let Some((node, result)) = answer else {
                awaited.iter().filter(|node| !self.is_suspect(**node)).for_each(|node| self.suspect(*node));
                break;
            };
            awaited.retain(|other| *other != node);
            result.map_or_else(|why| causes.push(why), |()| writers.push(node));
        }
        if ranking.is_quorum(&writers) { Ok(writers) } else { Err(no_majority(&causes)) }
    }

    /// Makes the nodes keep a blob, and makes sure that it has a quorum under the current roster.
    async fn seal(
        &self,
        id: u128,
        size: u64,
        mut writers: Vec<u64>,
        first_holders: &[u64],
    ) -> Result<(), Error> {
        let record = async |transaction: &mut Transaction| {
            read_lease(transaction, id).await?;
            transaction.put(&key_of(id), &name_of(STORED, id), encode(&size));
            Ok::<_, Error>(())
        };
        self.store.transact(record).await?;
        // A pass for a later roster than this one sees the record. One for this roster may have missed it.
        let roster = self.read_roster().await?;
        let (ranking, mut causes) = (roster.ranking(id), Vec::new());
        for node in self.targets(&ranking) {
            if !writers.contains(&node) && !ranking.is_quorum(&writers) {
                let copied = self.copy(id, file_bytes(size), node).await;
                copied.map_or_else(|why| causes.push(why.to_string()), |()| writers.push(node));
            }
        }
        if !ranking.is_quorum(&writers) {
            return Err(no_majority(&causes));
        }
        // A holder that has missed the upload may have failed for good, so its stand-in gets a note too.
        let holders = ranking.holders();
        let mut behind = ranking.until_complete(|node| {
            self.is_usable(node) && (writers.contains(&node) || !holders.contains(&node))
        });
        behind.retain(|node| !writers.contains(node));
        if holders != first_holders {
            behind.extend(writers.iter().filter(|node| roster.has(**node) && !holders.contains(node)));
        }
        let remind =
            |node| RequestStep::put(roster::KEY, &roster::name_of(roster::MISSED, node), encode(&id));
        self.store.request(&Vec::from_iter(behind.into_iter().map(remind))).await.map(drop)
    }
}
