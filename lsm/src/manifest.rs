//! The manifest of a tree: the durable record of its tables and its flush point.
//!
//! A manifest is a log of [edits](edit) in [stamped sectors](sector). The file `CURRENT` names the
//! valid manifest, and is replaced by a rename. A new file gets a new number. Its contents and its
//! name are durable before an edit or `CURRENT` names it. An edit is durable before the tree acts
//! on it.

mod edit;
mod sealed;
mod sector;

use std::collections::BTreeMap;

pub(crate) use edit::Edit;
use pinion_io::crypto::{FileKey, Keys};
use pinion_io::disk::{Access, AlignedBuf, BLOCK_BYTES, Cause, Disk, DiskError, DiskOp, FileId};
use sealed::RecordKeys;

use crate::blob::{BlobInfo, Share, garbage};
use crate::error::{Flaw, OpenError};
use crate::flush_point::FlushPoint;
use crate::format::{
    FORMAT_VERSION, FileNumber, Origin, Put, Take, checksum, corruption, manifest_path, tree_dir,
};
use crate::ids::TreeId;
use crate::table::TableInfo;

pub(crate) const CURRENT: &str = "CURRENT";
pub(crate) const CURRENT_NEXT: &str = "CURRENT.tmp";

const CURRENT_MAGIC: u64 = u64::from_le_bytes(*b"PINCURNT");
const CURRENT_CRC_AT: usize = BLOCK_BYTES - 4;
/// Levels of a tree.
pub(crate) const LEVELS: usize = 7;

/// Bytes of the longest manifest that is read: one is rolled over long before, and a damaged length must not make a reader
/// take all memory.
pub(crate) const MANIFEST_BYTES_MAX: u64 = 1 << 30;

/// Why an edit contradicts the state: the flaw, what is expected, what is found.
pub(crate) type Misfit = (Flaw, u64, u64);

/// What all edits of a manifest add up to.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct State {
    pub next_number: u64,
    pub flush_point: FlushPoint,
    /// Tables with their levels.
    pub tables: BTreeMap<FileNumber, (usize, TableInfo)>,
    /// The blob files that tables refer to.
    pub blobs: BTreeMap<FileNumber, BlobInfo>,
}

impl State {
    /// Applies an edit of `tree`.
    pub fn apply(&mut self, tree: TreeId, edit: &Edit) -> Result<(), Misfit> {
        for number in &edit.removed {
            self.tables.remove(number).ok_or((Flaw::Table, 0, number.0))?;
        }
        for (level, table) in &edit.added {
            let number = table.number;
            if let Some(misfit) = table.misfit(tree) {
                return Err(misfit);
            }
            if *level >= LEVELS {
                return Err((Flaw::Level, LEVELS as u64 - 1, *level as u64));
            }
            if self.tables.insert(number, (*level, table.clone())).is_some() {
                return Err((Flaw::Table, 0, number.0));
            }
            self.next_number = self.next_number.max(number.max(table.file).0 + 1);
        }
        self.apply_blobs(edit)?;
        if let Some(flush_point) = &edit.flush_point {
            let before = &self.flush_point;
            if flush_point.index < before.index || flush_point.term < before.term {
                return Err((Flaw::FlushPoint, before.index.0, flush_point.index.0));
            }
            self.flush_point = flush_point.clone();
        }
        if let Some(number) = edit.next_number {
            if number > FileNumber::MAX {
                return Err((Flaw::Number, FileNumber::MAX.0, number.0));
            }
            self.next_number = self.next_number.max(number.0);
        }
        Ok(())
    }

    /// Adds blob files, and drops those to which no table refers any more.
    fn apply_blobs(&mut self, edit: &Edit) -> Result<(), Misfit> {
        for blobs in &edit.blobs {
            if let Some(misfit) = blobs.misfit() {
                return Err(misfit);
            }
            if self.blobs.insert(blobs.number, blobs.clone()).is_some() {
                return Err((Flaw::Blob, 0, blobs.number.0));
            }
            self.next_number = self.next_number.max(blobs.number.0 + 1);
        }
        for (_, table) in &edit.added {
            let holds = |share: &Share| {
                let there = self.blobs.get(&share.file).map_or(0, |blobs| blobs.blob_bytes);
                share.bytes > 0 && share.bytes <= there
            };
            if let Some(share) = table.blobs.iter().find(|share| !holds(share)) {
                return Err((Flaw::Blob, 0, share.file.0));
            }
            if !table.blobs.is_sorted_by(|a, b| a.name < b.name) {
                return Err((Flaw::Blob, 0, table.number.0));
            }
        }
        self.drop_blobs();
        Ok(())
    }

    /// Drops the blob files to which no table refers.
    pub fn drop_blobs(&mut self) {
        if self.blobs.is_empty() {
            return;
        }
        let live = garbage::live(self.tables.values().map(|(_, table)| table));
        self.blobs.retain(|number, blobs| {
            let mut live = live.get(number).copied().unwrap_or(0);
            if pinion_io::planted::is("blob-garbage-counted-twice") {
                live = live.saturating_sub(blobs.blob_bytes.saturating_sub(live));
            }
            live > 0
        });
    }

    /// Tables of a level below 0 are disjoint, and so are parts of one file in level 0; what is said of a file is the same in
    /// all of its parts.
    fn check_levels(&self) -> Result<(), Misfit> {
        for level in 0..LEVELS {
            let run = |table: &TableInfo| if level == 0 { table.file } else { FileNumber(0) };
            let of_level = self.tables.values().filter(|(of, _)| *of == level).map(|(_, table)| table);
            let mut tables: Vec<&TableInfo> = of_level.collect();
            tables.sort_by(|a, b| (run(a), &a.min).cmp(&(run(b), &b.min)));
            let overlap =
                |pair: &&[&TableInfo]| run(pair[0]) == run(pair[1]) && !pair[0].ends_before(&pair[1].min);
            if let Some(pair) = tables.windows(2).find(overlap) {
                return Err((Flaw::Overlap, pair[0].number.0, pair[1].number.0));
            }
        }
        let mut files = BTreeMap::new();
        for (_, table) in self.tables.values() {
            let first = *files.entry(table.file).or_insert(table);
            if !table.is_of_file(first) {
                return Err((Flaw::Identity, first.number.0, table.number.0));
            }
        }
        Ok(())
    }

    /// The edit that makes this state from nothing.
    fn snapshot(&self, tree: TreeId) -> Edit {
        Edit {
            tree: Some(tree),
            next_number: Some(FileNumber(self.next_number)),
            flush_point: Some(self.flush_point.clone()),
            added: self.tables.values().cloned().collect(),
            removed: Vec::new(),
            blobs: self.blobs.values().cloned().collect(),
        }
    }
}

/// The manifest file that is being appended to.
pub(crate) struct Manifest {
    tree: TreeId,
    disk: Disk,
    number: FileNumber,
    /// Closed with the manifest.
    file: FileId,
    /// A record did not fit the disk: what of it is there is unknown, and nothing may follow it.
    broken: bool,
    /// Bytes of the first record, which holds the whole state of its time.
    first_bytes: u64,
    end: u64,
    next_record: u32,
    keys: RecordKeys,
}

/// A manifest that was read.
pub(crate) struct Loaded {
    pub manifest: Manifest,
    pub state: State,
}

impl Manifest {
    pub const fn number(&self) -> FileNumber {
        self.number
    }

    /// Its length.
    pub const fn bytes(&self) -> u64 {
        self.end
    }

    /// Reads the manifest that `CURRENT` names.
    pub async fn load(disk: &Disk, tree: TreeId) -> Result<Loaded, OpenError> {
        let current = format!("{}/{CURRENT}", tree_dir(tree));
        let (file, bytes) = disk.open(&current, Access::Read).await?;
        if bytes != BLOCK_BYTES as u64 {
            return Err(corruption(&current, 0, Flaw::Length, BLOCK_BYTES, bytes).into());
        }
        let buf = disk.read(file, 0, AlignedBuf::zeroed(BLOCK_BYTES), BLOCK_BYTES).await;
        disk.close(file).await?;
        let number = decode_current(&buf?, &current, tree)?;
        let path = manifest_path(tree, number);
        let missing = |error: DiskError| match error.cause {
            Cause::NotFound => OpenError::from(corruption(&path, 0, Flaw::Missing, 1u64, 0u64)),
            _ => error.into(),
        };
        let (file, bytes) = disk.open(&path, Access::ReadWrite).await.map_err(missing)?;
        // From here on the file is closed with the manifest.
        let mut manifest = Self {
            tree,
            disk: disk.clone(),
            number,
            file,
            broken: false,
            first_bytes: 0,
            end: 0,
            next_record: 1,
            keys: RecordKeys::default(),
        };
        if bytes > MANIFEST_BYTES_MAX {
            return Err(corruption(&path, 0, Flaw::Length, MANIFEST_BYTES_MAX, bytes).into());
        }
        let len = usize::try_from(bytes).expect("just bounded") / BLOCK_BYTES * BLOCK_BYTES;
        if len == 0 {
            return Err(corruption(&path, 0, Flaw::Length, BLOCK_BYTES, len).into());
        }
        let buf = disk.read(file, 0, AlignedBuf::zeroed(len), len).await?;
        let found = sector::decode(&buf[..len], &path, Origin { tree, number })?;
        let (state, keys) = replay(&found.records, &path, Origin { tree, number }, &disk.keys())?;
        manifest.keys = keys;
        (manifest.broken, manifest.end) = (found.torn, found.end);
        manifest.first_bytes =
            found.records.first().map_or(0, |first| sector::record_bytes(first.len()) as u64);
        manifest.next_record = u32::try_from(found.records.len() + 1).expect("manifests are rolled over");
        Ok(Loaded { manifest, state })
    }

    /// Writes a new manifest with the whole `state` and makes it the current one.
    ///
    /// # Errors
    /// A failure before `CURRENT` was touched leaves the old manifest in force, and a file that the caller may remove;
    /// any other one leaves unknown which is in force.
    pub async fn create(
        disk: &Disk,
        tree: TreeId,
        number: FileNumber,
        state: &State,
    ) -> Result<Self, CreateError> {
        let dir = tree_dir(tree);
        let early = CreateError::Before;
        let (file, _) = disk.open(&manifest_path(tree, number), Access::CreateNew).await.map_err(early)?;
        let disk_kept = disk.clone();
        let mut manifest = Self {
            tree,
            disk: disk_kept,
            number,
            file,
            broken: false,
            first_bytes: 0,
            end: 0,
            next_record: 1,
            keys: RecordKeys::default(),
        };
        let written = async {
            manifest.append(&state.snapshot(tree)).await?;
            manifest.first_bytes = manifest.end;
            disk.sync(file).await?;
            let temporary = format!("{dir}/{CURRENT_NEXT}");
            write_current(disk, &temporary, tree, number).await?;
            if !pinion_io::planted::is("manifest-directory-sync-lost") {
                disk.sync_dir(&dir).await?;
            }
            Ok(())
        };
        written.await.map_err(CreateError::Before)?;
        let installed = async {
            disk.rename(&format!("{dir}/{CURRENT_NEXT}"), &format!("{dir}/{CURRENT}")).await?;
            if !pinion_io::planted::is("manifest-directory-sync-lost") {
                disk.sync_dir(&dir).await?;
            }
            Ok(())
        };
        installed.await.map_err(CreateError::After)?;
        Ok(manifest)
    }

    /// Appends an edit; it is durable when this returns.
    pub async fn append(&mut self, edit: &Edit) -> Result<(), DiskError> {
        let origin = Origin { tree: self.tree, number: self.number };
        let record = self.keys.seal(&self.disk.keys(), origin, self.end, edit.encode());
        let len = sector::record_bytes(record.len());
        let mut buf = AlignedBuf::zeroed(len);
        sector::encode(&record, self.next_record, origin, self.end, &mut buf[..len]);
        if let Err(error) = self.disk.write(self.file, self.end, buf, len, true).await {
            self.broken = true;
            return Err(error);
        }
        self.end += len as u64;
        self.next_record += 1;
        Ok(())
    }

    /// Whether the next edit needs a new file: this one is too long, or its end is unknown. A file that begins with a
    /// large state may be twice as long as that, so that edits, not states, are what is written most.
    pub fn must_roll_over(&self, bytes_max: u64) -> bool {
        self.broken || self.end >= bytes_max.max((2 * self.first_bytes).min(MANIFEST_BYTES_MAX / 2))
    }

    /// Whether a record has another key than the current one.
    pub fn has_old_key(&self) -> bool {
        let current = self.disk.keys().current();
        self.keys.0.keys().any(|id| *id != current)
    }

    /// Its own keys, and those of the files of its `state`.
    pub fn keys_with(&self, state: &State) -> Vec<FileKey> {
        let tables = state.tables.values().map(|(_, table)| &table.key);
        let blobs = state.blobs.values().map(|blobs| &blobs.key);
        self.keys.0.values().chain(tables).chain(blobs).cloned().collect()
    }

    /// Removes the file of a manifest that another one has replaced. When it fails, the next open removes it.
    pub async fn remove(mut self) {
        let path = manifest_path(self.tree, self.number);
        let (disk, _in_use_until_removed) = (self.disk.clone(), std::mem::take(&mut self.keys));
        drop(self);
        drop(disk.remove(&path).await);
    }
}

impl Drop for Manifest {
    fn drop(&mut self) {
        drop(self.disk.start(DiskOp::Close { file: self.file }));
    }
}

/// Removes what a creation that failed early left behind.
pub(crate) async fn remove_unfinished(disk: &Disk, tree: TreeId, number: FileNumber) {
    drop(disk.remove(&manifest_path(tree, number)).await);
    drop(disk.remove(&format!("{}/{CURRENT_NEXT}", tree_dir(tree))).await);
}

/// When the creation of a manifest failed.
#[derive(Debug)]
pub(crate) enum CreateError {
    /// Before it could count.
    Before(DiskError),
    /// Which manifest counts is unknown.
    After(DiskError),
}

impl CreateError {
    pub fn into_disk(self) -> DiskError {
        match self {
            Self::Before(error) | Self::After(error) => error,
        }
    }
}

fn replay(
    records: &[Vec<u8>],
    path: &str,
    origin: Origin,
    keys: &Keys,
) -> Result<(State, RecordKeys), OpenError> {
    let (tree, mut state, mut used) = (origin.tree, State::default(), RecordKeys::default());
    let mut at = 0;
    for (index, record) in records.iter().enumerate() {
        let edit = Edit::decode(&used.open(keys, (path, origin), at, record)?, path, at)?;
        let owner = if index == 0 { Some(tree) } else { None };
        if edit.tree != owner {
            let found = edit.tree.map_or(u32::MAX, |tree| tree.0);
            return Err(corruption(path, at, Flaw::Identity, tree.0, found).into());
        }
        let damage = |(what, expected, found): Misfit| corruption(path, at, what, expected, found);
        state.apply(tree, &edit).map_err(damage)?;
        at += sector::record_bytes(record.len()) as u64;
    }
    if records.is_empty() {
        // Its first record was durable before `CURRENT` named it.
        return Err(corruption(path, 0, Flaw::Length, 1u64, 0u64).into());
    }
    let damage = |(what, expected, found): Misfit| corruption(path, 0, what, expected, found);
    state.check_levels().map_err(damage)?;
    state.unlock(keys, tree)?;
    Ok((state, used))
}

async fn write_current(disk: &Disk, path: &str, tree: TreeId, number: FileNumber) -> Result<(), DiskError> {
    let (file, _) = disk.open(path, Access::CreateNew).await?;
    let mut buf = AlignedBuf::zeroed(BLOCK_BYTES);
    buf.copy_from_slice(&encode_current(tree, number));
    let written = async {
        disk.write(file, 0, buf, BLOCK_BYTES, true).await?;
        disk.sync(file).await
    };
    let written = written.await;
    disk.close(file).await.and(written)
}

/// The manifest that the bytes of a whole `CURRENT` name.
pub(crate) fn named_by(tree: TreeId, path: &str, bytes: &[u8]) -> Result<FileNumber, OpenError> {
    if bytes.len() != BLOCK_BYTES {
        return Err(corruption(path, 0, Flaw::Length, BLOCK_BYTES, bytes.len()).into());
    }
    decode_current(bytes, path, tree)
}

/// What the bytes of a whole manifest add up to, how many edits there are, and whether the last one was cut short.
pub(crate) fn add_up(
    tree: TreeId,
    number: FileNumber,
    bytes: &[u8],
    keys: &Keys,
) -> Result<(State, usize, bool), OpenError> {
    let path = manifest_path(tree, number);
    let len = bytes.len() / BLOCK_BYTES * BLOCK_BYTES;
    if len == 0 {
        return Err(corruption(&path, 0, Flaw::Length, BLOCK_BYTES, len).into());
    }
    let found = sector::decode(&bytes[..len], &path, Origin { tree, number })?;
    let (state, _) = replay(&found.records, &path, Origin { tree, number }, keys)?;
    Ok((state, found.records.len(), found.torn))
}

fn current_origin(tree: TreeId) -> Origin {
    Origin { tree, number: FileNumber(0) }
}

fn encode_current(tree: TreeId, number: FileNumber) -> Vec<u8> {
    let mut out = Vec::with_capacity(BLOCK_BYTES);
    out.put_u64(CURRENT_MAGIC);
    out.put_u32(FORMAT_VERSION);
    out.put_u32(tree.0);
    out.put_u64(number.0);
    out.resize(CURRENT_CRC_AT, 0);
    let crc = checksum(current_origin(tree), 0, &[&out]);
    out.put_u32(crc);
    out
}

fn decode_current(bytes: &[u8], path: &str, tree: TreeId) -> Result<FileNumber, OpenError> {
    let expected = u32::from_le_bytes(bytes[CURRENT_CRC_AT..BLOCK_BYTES].try_into().expect("four bytes"));
    let found = checksum(current_origin(tree), 0, &[&bytes[..CURRENT_CRC_AT]]);
    if found != expected {
        return Err(corruption(path, 0, Flaw::Checksum, expected, found).into());
    }
    let mut take = Take::new(bytes);
    let fields = (|| Some((take.u64()?, take.u32()?, take.u32()?, take.u64()?)))();
    let (magic, version, owner, number) = fields.expect("within the block");
    if magic != CURRENT_MAGIC {
        return Err(corruption(path, 0, Flaw::Magic, CURRENT_MAGIC, magic).into());
    }
    if version != FORMAT_VERSION {
        let (file, number) = (path.to_owned(), version.into());
        return Err(OpenError::Unsupported { file, what: "format version", number });
    }
    if owner != tree.0 {
        return Err(corruption(path, 0, Flaw::Identity, tree.0, owner).into());
    }
    if number > FileNumber::MAX.0 {
        return Err(corruption(path, 0, Flaw::Number, FileNumber::MAX.0, number).into());
    }
    Ok(FileNumber(number))
}

#[cfg(test)]
mod tests {
    use pinion_testkit::fuzz::{Rounds, scribble};

    use super::*;
    use crate::testing::{assert_golden, hex};

    #[test]
    fn the_bytes_of_current_and_of_a_record_are_golden() {
        let current = encode_current(TreeId(16), FileNumber(7));
        assert_eq!(decode_current(&current, "f", TreeId(16)), Ok(FileNumber(7)));
        assert!(decode_current(&current, "f", TreeId(17)).is_err());
        let record = State { next_number: 8, ..State::default() }.snapshot(TreeId(16)).encode();
        let mut sectors = vec![0; sector::record_bytes(record.len())];
        sector::encode(&record, 1, Origin { tree: TreeId(16), number: FileNumber(7) }, 0, &mut sectors);
        let tail = &current[CURRENT_CRC_AT - 28..];
        let golden = [hex(&current[..64]), hex(tail), hex(&sectors[..1024])].join("\n");
        assert_golden("manifest.hex", &golden);
    }

    fn table(number: u64, min: &str, max: &str) -> TableInfo {
        TableInfo {
            number: FileNumber(number),
            file: FileNumber(number),
            origin: Origin { tree: TreeId(16), number: FileNumber(number) },
            bytes: 8192,
            file_hash: 0,
            rows: 2,
            tombstones: 1,
            shadowed: 0,
            at_min: crate::ids::Timestamp(5),
            at_max: crate::ids::Timestamp(6),
            min: min.into(),
            max: max.into(),
            part: None,
            blobs: Vec::new(),
            key: FileKey::default(),
        }
    }

    fn flush_point(index: u64, term: u64) -> Option<FlushPoint> {
        let (index, term) = (pinion_wal::LogIndex(index), pinion_wal::Term(term));
        Some(FlushPoint { index, term, ..FlushPoint::default() })
    }

    /// A manifest with right checksums that holds these edits, and what is read from it.
    fn read(edits: &[Edit]) -> Result<State, OpenError> {
        let origin = Origin { tree: TreeId(16), number: FileNumber(3) };
        let mut file = Vec::new();
        for (index, edit) in edits.iter().enumerate() {
            let (record, start) = (edit.encode(), file.len());
            file.resize(start + sector::record_bytes(record.len()), 0);
            sector::encode(&record, index as u32 + 1, origin, start as u64, &mut file[start..]);
        }
        let found = sector::decode(&file, "MANIFEST-3", origin)?;
        replay_plain(&found.records)
    }

    fn replay_plain(records: &[Vec<u8>]) -> Result<State, OpenError> {
        let origin = Origin { tree: TreeId(16), number: FileNumber(3) };
        Ok(replay(records, "MANIFEST-3", origin, &Keys::default())?.0)
    }

    fn blobs(number: u64, blob_bytes: u64) -> BlobInfo {
        let number = FileNumber(number);
        BlobInfo {
            number,
            origin: Origin { tree: TreeId(16), number },
            blob_bytes,
            file_hash: 0,
            key: FileKey::default(),
        }
    }

    fn share(number: u64, bytes: u64) -> Share {
        Share { name: FileNumber(number), file: FileNumber(number), bytes }
    }

    fn whole() -> Edit {
        let mut tables = [(0, table(1, "a", "z")), (1, table(2, "a", "c")), (1, table(4, "d", "f"))];
        tables[1].1.blobs = vec![share(3, 5_000)];
        let next_number = Some(FileNumber(5));
        Edit {
            tree: Some(TreeId(16)),
            next_number,
            flush_point: flush_point(9, 2),
            added: tables.into(),
            blobs: vec![blobs(3, 6_000)],
            ..Edit::default()
        }
    }

    /// D3: what no writer writes is damage that names the file, the place and what is wrong, whatever its checksum.
    #[test]
    fn edits_that_make_no_sense_are_damage_and_never_a_panic() {
        let added = |level, table| Edit { added: vec![(level, table)], ..Edit::default() };
        let with = |change: fn(&mut TableInfo)| {
            let mut table = table(7, "g", "h");
            change(&mut table);
            added(1, table)
        };
        // Two parts of the file 7, the second one changed.
        let parts = |level, change: fn(&mut TableInfo)| {
            let whole = table(7, "g", "k");
            let left = whole.narrowed(b"g", b"i", true);
            let mut right = TableInfo { number: FileNumber(8), ..whole.narrowed(b"i", b"k", false) };
            change(&mut right);
            Edit { added: vec![(level, left), (level, right)], ..Edit::default() }
        };
        assert!(read(&[whole(), parts(0, |_| ())]).is_ok() && read(&[whole(), parts(1, |_| ())]).is_ok());
        assert!(read(&[whole(), added(1, table(7, "g", "h"))]).is_ok());
        for (edit, what, expected, found) in [
            (added(7, table(7, "g", "h")), Flaw::Level, 6, 7),
            (added(1, table(7, "f", "g")), Flaw::Overlap, 4, 7),
            (added(1, table(7, "a", "z")), Flaw::Overlap, 2, 7),
            (added(0, table(2, "g", "h")), Flaw::Table, 0, 2),
            (Edit { removed: vec![FileNumber(3)], ..Edit::default() }, Flaw::Table, 0, 3),
            (Edit { flush_point: flush_point(8, 2), ..Edit::default() }, Flaw::FlushPoint, 9, 8),
            (Edit { flush_point: flush_point(10, 1), ..Edit::default() }, Flaw::FlushPoint, 9, 10),
            (
                Edit { next_number: Some(FileNumber(u64::MAX)), ..Edit::default() },
                Flaw::Number,
                1 << 48,
                u64::MAX,
            ),
            (added(0, table(u64::MAX, "g", "h")), Flaw::Number, 1 << 48, u64::MAX),
            (Edit { blobs: vec![blobs(3, 6_000)], ..Edit::default() }, Flaw::Blob, 0, 3),
            (Edit { blobs: vec![blobs(9, 0)], ..Edit::default() }, Flaw::Length, 1 << 48, 0),
            (Edit { blobs: vec![blobs(u64::MAX, 9)], ..Edit::default() }, Flaw::Number, 1 << 48, u64::MAX),
            (with(|table| table.blobs = vec![share(3, 6_001)]), Flaw::Blob, 0, 3),
            (with(|table| table.blobs = vec![share(3, 0)]), Flaw::Blob, 0, 3),
            (with(|table| table.blobs = vec![share(5, 1)]), Flaw::Blob, 0, 5),
            (with(|table| table.blobs = vec![share(3, 1); 2]), Flaw::Blob, 0, 7),
            (with(|table| table.origin.tree = TreeId(17)), Flaw::Identity, 16, 17),
            (with(|table| table.bytes = 0), Flaw::Length, 8192, 0),
            (with(|table| table.bytes = 9000), Flaw::Length, 8192, 9000),
            (with(|table| table.bytes = u64::MAX), Flaw::Length, u64::MAX - 4095, u64::MAX),
            (with(|table| table.rows = 0), Flaw::Rows, 1, 0),
            (with(|table| table.tombstones = 3), Flaw::Rows, 3, 2),
            (with(|table| table.min = b"i".to_vec()), Flaw::Span, 5, 6),
            (with(|table| table.at_max = crate::ids::Timestamp(4)), Flaw::Span, 5, 4),
            (parts(0, |right| right.min = b"h".to_vec()), Flaw::Overlap, 7, 8),
            (parts(1, |right| right.min = b"h".to_vec()), Flaw::Overlap, 7, 8),
            (parts(1, |right| right.max = b"l".to_vec()), Flaw::Span, 5, 6),
            (parts(1, |right| right.file_hash = 1), Flaw::Identity, 7, 8),
            (parts(1, |right| right.file = FileNumber(u64::MAX)), Flaw::Number, 1 << 48, u64::MAX),
        ] {
            // What only the sum of all edits shows has no place.
            let of_all = what == Flaw::Overlap || (what, expected) == (Flaw::Identity, 7);
            let offset = if of_all { 0 } else { 4096 };
            let damage = corruption("MANIFEST-3", offset, what, expected, found);
            assert_eq!(read(&[whole(), edit.clone()]), Err(damage.into()), "{edit:?}");
        }
    }

    /// A blob file is there as long as a table refers to it.
    #[test]
    fn a_blob_file_goes_with_its_last_table() {
        let mut state = State::default();
        state.apply(TreeId(16), &whole()).unwrap();
        assert_eq!(state.blobs.keys().collect::<Vec<_>>(), [&FileNumber(3)]);
        let mut moved = table(7, "a", "c");
        moved.blobs = vec![share(3, 1)];
        let moves = Edit { removed: vec![FileNumber(2)], added: vec![(2, moved)], ..Edit::default() };
        state.apply(TreeId(16), &moves).unwrap();
        assert_eq!(state.blobs.len(), 1);
        state.apply(TreeId(16), &Edit { removed: vec![FileNumber(7)], ..Edit::default() }).unwrap();
        assert!(state.blobs.is_empty());
    }

    /// D3: mutated edits behind right checksums never end in a panic, and what is accepted holds the invariants.
    #[test]
    fn fuzzed_edits_never_panic() {
        let later = Edit { removed: vec![FileNumber(2)], flush_point: flush_point(11, 2), ..Edit::default() };
        let parted =
            Edit { added: vec![(1, table(7, "g", "k").narrowed(b"g", b"i", true))], ..Edit::default() };
        let corpus = [whole().encode(), later.encode(), parted.encode()];
        let (mut rounds, mut accepted, mut refused) = (Rounds::new("fuzzed_edits", 20_000), 0, 0);
        for mut random in &mut rounds {
            let mut records = corpus.to_vec();
            for _ in 0..random.usize(1..4) {
                let which = random.usize(..records.len());
                let record = &mut records[which];
                if record.is_empty() {
                    continue;
                }
                match random.u8(..5) {
                    0 => record.truncate(random.usize(..record.len())),
                    1 => records.push(corpus[random.usize(..3)].clone()),
                    _ => scribble(record, &mut random),
                }
            }
            match replay_plain(&records) {
                Ok(state) => {
                    accepted += 1;
                    assert_eq!(state.check_levels(), Ok(()));
                    assert!(state.tables.values().all(|(_, table)| table.misfit(TreeId(16)).is_none()));
                    assert!(state.tables.keys().all(|number| number.0 < state.next_number));
                    let mut shares = state.tables.values().flat_map(|(_, table)| &table.blobs);
                    assert!(shares.all(|share| state.blobs.contains_key(&share.file)));
                }
                Err(OpenError::Corruption(damage)) => {
                    refused += 1;
                    assert_eq!(damage.file, "MANIFEST-3");
                }
                Err(_) => refused += 1,
            }
        }
        assert!(accepted > 0 && refused > rounds.count() / 4, "{accepted} accepted, {refused} refused");
    }
}
