//! Encrypts the bodies of entries, and clears the log of keys that are no longer current.
//!
//! Encryption lies above the checksums. Recovery therefore tells a torn tail from damage without any
//! key, and a missing key cannot be mistaken for either.
//!
//! | invariant | how |
//! |---|---|
//! | `HEAD` lists every key that occurs in any file of the log, and plaintext too | a key is used only after `HEAD` lists it |
//! | a key leaves `HEAD` only when no byte of its data is left | the cleanup below |
//!
//! After a change of the current key, all existing segments and files are *outdated*. The cleanup
//! overwrites unused files with zeros, starts a new segment in one of them, and [copies the needed
//! entries forward](super::rewrite), which seals them again. The segments that this frees are
//! overwritten in turn. After a restart the cleanup begins anew.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use pinion_io::Mono;
use pinion_io::collect::CollectTree as _;
use pinion_io::crypto::{FileKey, KeyError, KeyId, Keys, Opener, Sealer, Unopened};
use pinion_io::disk::BLOCK_BYTES;

use super::background::{Outcome, write_zeros};
use super::format::RecordHeader;
use super::ids::Epoch;
use super::pool::wake;
use super::wal::{Segment, SegmentFile, Wal};
use crate::LogId;

/// A data key is replaced after so many bytes, which is far below the limits of AES-GCM.
const DATA_KEY_BYTES_MAX: u64 = 256 << 20;
/// The buffer for one sealed entry keeps at most this capacity.
const SCRATCH_BYTES_MAX: usize = 256 << 10;
/// The time between two steps of a cleanup.
const STEP_MILLIS: u64 = 10;
/// Each step counts as so many written blocks for the [pace](super::pace), which allows about 16 MB of
/// zeros per second. Otherwise a log with few writes would take hours.
const STEP_BLOCKS: u64 = 32;

/// The keys that `HEAD` lists. `None` is plaintext, which is all that a log without encryption has.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct KeySet(pub BTreeSet<Option<KeyId>>);

impl Default for KeySet {
    fn default() -> Self {
        Self([None].into())
    }
}

/// The state of a log whose node has a key file.
pub(super) struct Encryption {
    keys: Keys,
    sealer: Sealer,
    /// Takes over once `HEAD` lists its key.
    next: Option<Sealer>,
    /// Keeps the keys in use that `HEAD` lists, or is about to.
    held: BTreeMap<Option<KeyId>, FileKey>,
    cleanup: Option<Cleanup>,
    scratch: Vec<u8>,
}

/// What is outdated.
struct Cleanup {
    /// Segments below this epoch.
    epoch: Epoch,
    /// Files below this number, unless they are wiped.
    file: u32,
    wiped: BTreeSet<u32>,
    step_at: Mono,
}

impl Cleanup {
    fn new(epoch: Epoch, file: u32) -> Self {
        Self { epoch, file, wiped: BTreeSet::new(), step_at: Mono(0) }
    }

    fn has_file(&self, number: u32) -> bool {
        number < self.file && !self.wiped.contains(&number)
    }

    fn has_segment(&self, segment: &Segment) -> bool {
        segment.epoch < self.epoch || segment.file.is_some_and(|file| self.has_file(file.number))
    }
}

impl Encryption {
    /// Checks that the node has every key that `HEAD` lists, and adds the current one to the list.
    /// Returns `None` if there is no key file.
    pub fn open(keys: &Keys, listed: &mut KeySet, is_new: bool) -> Result<Option<Self>, KeyError> {
        let sealer = Sealer::new(keys);
        if is_new {
            listed.0.clear();
        }
        listed.0.insert(sealer.key().id());
        let held = listed.0.iter().map(|&id| Ok((id, keys.hold(id)?))).collect::<Result<_, _>>()?;
        let (keys, scratch) = (keys.clone(), Vec::new());
        Ok(keys.are_configured().then_some(Self { keys, sealer, next: None, held, cleanup: None, scratch }))
    }

    /// Starts a cleanup if the log has other keys than the current one.
    pub fn resume(&mut self, next_epoch: Epoch, next_file: u32) {
        self.cleanup = (self.held.len() > 1).then(|| Cleanup::new(next_epoch, next_file));
    }

    /// The keys that `HEAD` is to list, if they differ from `listed`.
    pub fn keys_due(&self, listed: &KeySet) -> Option<KeySet> {
        match &self.next {
            Some(next) if listed.0.contains(&next.key().id()) => None,
            Some(next) => Some(KeySet(listed.0.iter().copied().chain([next.key().id()]).collect_tree())),
            None if self.cleanup.is_none() && listed.0.len() > 1 => {
                Some(KeySet([self.sealer.key().id()].into()))
            }
            None => None,
        }
    }

    /// Notes that the file of a segment is unused again.
    pub fn note_dropped(&mut self, segment: &Segment) {
        if let Some((cleanup, file)) = self.cleanup.as_mut().zip(segment.file)
            && segment.epoch < cleanup.epoch
        {
            cleanup.file = cleanup.file.max(file.number + 1);
            cleanup.wiped.remove(&file.number);
        }
    }

    pub fn note_wiped(&mut self, file: SegmentFile) {
        self.cleanup.iter_mut().for_each(|cleanup| _ = cleanup.wiped.insert(file.number));
    }

    pub fn next_deadline(&self, now: Mono) -> Option<Mono> {
        let switches = self.next.as_ref().map(|_| now.plus_millis(STEP_MILLIS));
        switches.or(self.cleanup.as_ref().map(|cleanup| cleanup.step_at.max(now)))
    }
}

/// Binds the body of an entry to its log, group, index, term and kind.
fn associated(log: LogId, header: &RecordHeader) -> [u8; 29] {
    let mut bytes = [0; 29];
    bytes[..4].copy_from_slice(b"PWLE");
    bytes[4..8].copy_from_slice(&log.0.to_le_bytes());
    bytes[8..12].copy_from_slice(&header.group.0.to_le_bytes());
    bytes[12..20].copy_from_slice(&header.index.0.to_le_bytes());
    bytes[20..28].copy_from_slice(&header.term.0.to_le_bytes());
    bytes[28] = header.kind;
    bytes
}

/// The plaintext of the body of a record.
pub(super) fn open_body(
    opener: &mut Opener,
    log: LogId,
    header: &RecordHeader,
    body: Bytes,
) -> Result<Bytes, Unopened> {
    if header.is_sealed { opener.open(&associated(log, header), &body).map(Bytes::from) } else { Ok(body) }
}

impl Wal {
    /// Appends the record of an entry on a node that has a key file.
    #[inline(never)]
    pub(super) fn put_sealed(&mut self, header: RecordHeader, data: &[u8]) -> super::ids::Start {
        let encryption = self.encryption.as_mut().expect("the caller has checked");
        let mut scratch = std::mem::take(&mut encryption.scratch);
        let sealed = encryption.sealer.seal(&associated(self.id, &header), data, &mut scratch);
        let start = self.put(RecordHeader { is_sealed: sealed.is_some(), ..header }, sealed.unwrap_or(data));
        if let Some(encryption) = self.encryption.as_mut().filter(|_| scratch.capacity() <= SCRATCH_BYTES_MAX)
        {
            encryption.scratch = scratch;
        }
        start
    }

    /// Follows the current key, and takes the next step of a cleanup.
    #[inline(never)]
    pub(super) fn follow_keys(&mut self) {
        let Some(encryption) = self.encryption.as_mut().filter(|_| self.poison.is_none()) else { return };
        let Encryption { keys, sealer, next, held, cleanup, .. } = &mut **encryption;
        let newest = next.as_ref().unwrap_or(sealer);
        if keys.current() != newest.key().id() || newest.sealed_bytes() >= DATA_KEY_BYTES_MAX {
            let new = Sealer::new(keys);
            held.insert(new.key().id(), new.key().clone());
            *next = Some(new);
        }
        // A replacement of `HEAD` that is under way may add or remove keys.
        if !self.background.is_telling() {
            let listed = &self.head.keys.0;
            if let Some(new) = next.take_if(|next| listed.contains(&next.key().id())) {
                if new.key().id() != sealer.key().id() {
                    *cleanup = Some(Cleanup::new(self.next_epoch, self.background.next_number));
                }
                *sealer = new;
            }
            if next.is_none() && held.len() > listed.len() {
                held.retain(|id, _| listed.contains(id));
            }
        }
        if let Some(mut cleanup) = cleanup.take_if(|cleanup| self.now >= cleanup.step_at) {
            cleanup.step_at = self.now.plus_millis(STEP_MILLIS);
            let goes_on = self.clean_up(&cleanup);
            if let Some(encryption) = self.encryption.as_mut().filter(|_| goes_on) {
                encryption.cleanup = Some(cleanup);
            }
        }
    }

    /// Takes one step. Returns false when nothing outdated is left.
    fn clean_up(&mut self, cleanup: &Cleanup) -> bool {
        // On a full disk the unused files are a reserve, and copies would use it up.
        if self.background.retry.is_some() {
            return true;
        }
        self.background.pace.earn(STEP_BLOCKS);
        // A job holds files that are in no list.
        let is_busy = self.background.has_job() || self.start_wipe(cleanup);
        let ready = &self.background.ready;
        match self.segments.back().map(|newest| self.current && !cleanup.has_segment(newest)) {
            Some(false) if !is_busy && !ready.is_empty() => self.start_segment(),
            Some(true) if self.segments.iter().any(|segment| cleanup.has_segment(segment)) => {
                let is_readable = |group: &_| self.rewrite_cost_bytes(*group) < u64::MAX;
                let groups: Vec<_> = self.groups_in_oldest().into_iter().filter(is_readable).collect();
                groups.into_iter().for_each(|group| self.rewrite(group));
            }
            _ => {}
        }
        let background = &self.background;
        let mut segments = self.segments.iter().chain(self.retiring.iter().map(|(segment, _)| segment));
        let unfit = background.unfit.iter().map(|file| file.number);
        let mut unused = unfit.chain(background.pool.resting.iter().map(|file| file.number));
        is_busy
            || background.keeps_damaged_files
            || segments.any(|segment| cleanup.has_segment(segment))
            || unused.any(|number| cleanup.has_file(number))
    }

    /// Starts to overwrite an outdated file that is unused, if there is one. Files of another size than
    /// a segment are left to the pool, which removes them.
    fn start_wipe(&mut self, cleanup: &Cleanup) -> bool {
        let (disk, dir, background) = (self.disk.clone(), self.dir.clone(), &mut self.background);
        let (pace, blocks) = (background.pace.clone(), self.options.segment_blocks());
        let wipe = async move |disk: &_, file: SegmentFile| {
            let bytes = file.blocks * BLOCK_BYTES as u64;
            Ok(Outcome::Wiped(file, write_zeros(disk, file.file, bytes, &pace).await))
        };
        let resting = &mut background.pool.resting;
        if let Some(at) = background.ready.iter().rposition(|file| cleanup.has_file(file.number)) {
            let file = background.ready.remove(at);
            background.start(async move { wipe(&disk, file).await });
        } else if let Some(at) =
            resting.iter().position(|it| it.blocks == blocks && cleanup.has_file(it.number))
        {
            let file = resting.swap_remove(at);
            background.start(async move {
                match wake(&disk, &dir, file).await {
                    Ok(file) => wipe(&disk, file).await,
                    Err(error) if error.is_full() => Ok(Outcome::Rests { files: vec![file], free_bytes: 0 }),
                    Err(error) => Err(error),
                }
            });
        }
        background.has_job()
    }
}
