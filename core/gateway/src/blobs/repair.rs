//! Makes the files of this node agree with the records and the roster.
//!
//! One mechanism, the *pass*, covers restarts, missed uploads, damage, new and lost members, and missed deletions.
//!
//! A node keeps a blob unless the nodes that rank higher can keep all its copies. It deletes its file only after
//! those have verified theirs under the same roster, so two nodes never rely on each other.

use std::collections::BTreeMap;

use bytes::Bytes;
use pinion_io::planted;

use super::download::CopyError;
use super::format::{
    LEASE, SENTINEL, SHARDS, STORED, TOMBSTONE, chunks, file_bytes_of, id_of, key_of, record_of, section_of,
    shard_key,
};
use super::liveness::Failure;
use super::peer::Verb;
use super::ranking::Ranking;
use super::roster::{self, POLL_MS, Pass, Roster};
use super::{Blobs, File};
use crate::codec::encode;
use crate::store::{Error, Range, RequestStep};

/// The pause after a pass that has left nothing to do.
const IDLE_POLLS: u64 = 600;
/// The pause doubles up to this while passes fail, or leave something to do.
const RETRY_POLLS_MAX: u64 = 32;
/// The scrubber pauses this long before each chunk, so it reads at most 8 MiB per second.
const SCRUB_CHUNK_MS: u64 = 125;
/// It pauses this long before each of the 256 sections, so a round takes at least 4 hours.
const SCRUB_SECTION_MS: u64 = 60_000;

impl Blobs {
    pub(super) async fn repair(&self) {
        let (node, mut retry_polls) = (self.options.node, 1);
        // The failures that the published result of this node accounts for.
        let mut covered = None;
        loop {
            let (roster, failures) = (self.roster(), self.lasting_failures());
            let (clean, is_current) = (
                roster.clean_pass(node),
                self.cluster.view().is_some_and(|view| view.cluster == roster.head.view.cluster),
            );
            // A node that was removed, or has not been added yet, leaves its files alone.
            let is_done = is_current
                && roster.has(node)
                && self
                    .pass(&roster, covered.as_ref() != Some(&failures))
                    .await
                    .inspect(|_| covered = Some(failures.clone()))
                    .inspect_err(|error| tracing::warn!("cannot check the object files: {error}"))
                    .is_ok_and(|pass| pass == clean);
            retry_polls = if is_done { 1 } else { (retry_polls * 2).min(RETRY_POLLS_MAX) };
            for _ in 0..if is_done { IDLE_POLLS } else { retry_polls } {
                self.store.sleep(POLL_MS).await;
                let has_work = self.roster().clean_pass(node) != clean || !self.damaged.borrow().is_empty();
                let has_changed =
                    self.roster().head.version != clean.version || self.lasting_failures() != failures;
                if has_changed || is_done && has_work {
                    break;
                }
            }
        }
    }

    /// The ids and file sizes of the blobs of a section that the cluster keeps.
    async fn kept_in(&self, section: u8) -> Result<BTreeMap<u128, u64>, Error> {
        let (mut range, mut kept) =
            (Range::prefixed(&shard_key(section), &[STORED, section], 4096), BTreeMap::new());
        loop {
            let page = self.store.read(range.clone()).await?;
            for (name, value) in &page {
                kept.insert(id_of(name)?, file_bytes_of(value)?);
            }
            let Some((last, _)) = page.last().filter(|_| range.is_cut(&page)) else { return Ok(kept) };
            range.from = [last, &[0][..]].concat();
        }
    }

    /// Copies what this node lacks, deletes what it need not have, and publishes the result.
    async fn pass(&self, roster: &Roster, is_result_outdated: bool) -> Result<Pass, Error> {
        let (node, mut cause, mut is_full) = (self.options.node, None, false);
        let (mut pass, name) = (roster.clean_pass(node), roster::name_of(roster::PASS, node));
        if is_result_outdated {
            // Files may have gone while the node was stopped, or it may have to stand in for another.
            self.store.request(&[RequestStep::delete(roster::KEY, &name)]).await?;
        }
        self.pass_version.set(Some(pass.version));
        for section in 0..=u8::MAX {
            // In this order, an upload that ends meanwhile does not look missing.
            let kept = self.kept_in(section).await?;
            // The files of a section that cannot be listed count as missing.
            let mut files = self.volume.list(section).await.unwrap_or_default();
            self.damaged.borrow_mut().retain(|id| section_of(*id) != section || kept.contains_key(id));
            let mut is_writable = true;
            for (id, file_bytes) in kept {
                let is_here = files.remove(&(id, true));
                let is_lacking = !is_here || self.damaged.borrow().contains(&id);
                if let Some(keepers) = self.other_keepers(&roster.ranking(id), id, is_here).await {
                    self.damaged.borrow_mut().remove(&id);
                    let is_gone = !is_here
                        || self.is_confirmed(id, file_bytes, &keepers).await
                            && self.volume.delete((id, true)).await.is_ok();
                    pass.surplus += u64::from(!is_gone);
                } else if is_lacking && !is_writable {
                    pass.missing += 1;
                } else if is_lacking {
                    match self.copy(id, file_bytes, node).await {
                        Ok(()) => drop(self.damaged.borrow_mut().remove(&id)),
                        Err(why) => {
                            is_writable = matches!(why, CopyError::Read(_));
                            is_full |= !is_writable;
                            self.is_full.update(|was_full| was_full || is_full);
                            (pass.missing, cause) = (pass.missing + 1, Some(why));
                        }
                    }
                }
            }
            for file in files {
                if self.is_orphan(file).await? && self.volume.delete(file).await.is_err() {
                    pass.surplus += 1;
                }
            }
        }
        self.is_full.set(is_full);
        if let Some(cause) = cause {
            tracing::warn!("this node lacks {} object files, and will try again: {cause}", pass.missing);
        }
        self.store.request(&[RequestStep::put(roster::KEY, &name, encode(&pass))]).await?;
        Ok(pass)
    }

    /// The higher-ranked nodes that have all copies of a blob, or will make them. `None` if this node must keep one.
    async fn other_keepers(&self, ranking: &Ranking<'_>, id: u128, is_here: bool) -> Option<Vec<u64>> {
        let mut higher = Vec::from_iter(ranking.nodes().take_while(|node| *node != self.options.node));
        higher.retain(|node| self.failure_of(*node) != Some(Failure::Dead));
        if !ranking.is_complete(&higher) {
            return None;
        }
        let (is_full, mut keepers) = (|node| self.failure_of(node) == Some(Failure::Full), Vec::new());
        if !is_here {
            // Any keepers will do, so ask a full node only if the others are too few.
            higher.sort_by_key(|node| is_full(*node));
        }
        for node in higher {
            if !is_full(node) || self.call(node, Verb::Find, id, 0..0, Bytes::new()).await.is_ok() {
                keepers.push(node);
            }
            if ranking.is_complete(&keepers) {
                return Some(keepers);
            }
        }
        None
    }

    /// Whether all these nodes have verified their copies.
    async fn is_confirmed(&self, id: u128, file_bytes: u64, keepers: &[u64]) -> bool {
        if planted::is("copy-deleted-unconfirmed") {
            return true;
        }
        if keepers.iter().any(|node| self.is_unresponsive(*node)) {
            return false;
        }
        for chunk in chunks(0..file_bytes) {
            for &node in keepers {
                if self.call(node, Verb::Confirm, id, chunk.clone(), Bytes::new()).await.is_err() {
                    return false;
                }
            }
        }
        true
    }

    /// Only an upload needs a partial file, because the copies of this pass have ended.
    async fn is_orphan(&self, (id, is_complete): File) -> Result<bool, Error> {
        let ranges = [LEASE, STORED, TOMBSTONE].map(|kind| record_of(kind, id));
        let reads = Vec::from_iter(
            ranges.into_iter().chain([Range::one(&key_of(id), SENTINEL)]).map(RequestStep::Read),
        );
        let found =
            Vec::from_iter(self.store.request(&reads).await?.iter().map(|records| !records.is_empty()));
        Ok(if is_complete { found == [false, false, false, true] } else { !found[0] })
    }

    /// The steps that write each [`SENTINEL`]. There are none if files show that earlier records were lost.
    pub(super) async fn sentinels(&self) -> Vec<RequestStep> {
        for section in 0..=u8::MAX {
            if !self.volume.list(section).await.is_ok_and(|files| files.is_empty()) {
                return Vec::new();
            }
        }
        (0..SHARDS).map(|shard| RequestStep::put(&shard_key(shard), SENTINEL, Vec::new())).collect()
    }

    /// Reads all local files, slowly, so that damage is repaired while other copies exist.
    pub(super) async fn scrub(&self) {
        for section in (0..=u8::MAX).cycle().skip(self.store.random_below(256) as usize) {
            self.store.sleep(SCRUB_SECTION_MS).await;
            let files = self.volume.list(section).await.unwrap_or_default();
            let kept = self.kept_in(section).await.unwrap_or_default();
            for (id, file_bytes) in kept.into_iter().filter(|(id, _)| files.contains(&(*id, true))) {
                for chunk in chunks(0..file_bytes) {
                    self.store.sleep(SCRUB_CHUNK_MS).await;
                    if self.read_file(id, chunk.start, chunk.end - chunk.start).await.is_err() {
                        break;
                    }
                }
            }
        }
    }
}
