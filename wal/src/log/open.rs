//! Opening a log: recovery, and a new incarnation before the first append.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use pinion_io::disk::{BLOCK_BYTES, Cause, Disk, DiskError};
use pinion_io::{Mono, planted};

use super::background::{Background, build_segment};
use super::batching::Batching;
use super::encryption::Encryption;
use super::error::{Damage, OpenError};
use super::format::COUNT_MAX;
use super::head::Head;
use super::holding::{Contents, Holding, all_held};
use super::ids::{Incarnation, Position};
use super::options::Options;
use super::parts::Parts;
use super::pool::{self, Pool};
use super::read::{self, Scanned};
use super::replay::RecoveredGroup;
use super::replayer::Replayer;
use super::scan::{self, Chain};
use super::wal::Wal;
use crate::{GroupId, LogId};

/// What an open found.
#[derive(Clone, Debug, Default)]
pub struct Recovered<Data = Bytes> {
    /// The groups whose home this log is.
    pub groups: BTreeMap<GroupId, RecoveredGroup<Data>>,
    /// The incarnation that this open began.
    pub incarnation: Incarnation,
    /// Every damage that was found, now or at an earlier open, and that nobody has
    /// [accepted](Wal::accept_damage) since.
    pub damage: Vec<Damage>,
}

impl<Data> Recovered<Data> {
    /// Why a group that the owner knows to live in this log must not be served from it as it is: its records are
    /// damaged, or there is damage in which all of them may have stood. `None` of a group that is not in `groups` means
    /// that it never had a record here.
    #[must_use]
    pub fn lost(&self, group: GroupId) -> Option<&Damage> {
        match self.groups.get(&group) {
            Some(found) => found.lost.as_ref(),
            None => self.damage.first(),
        }
    }
}

/// The directory of a log.
pub(super) fn dir_of(log: LogId) -> String {
    format!("log-{:04}", log.0)
}

/// The numbers of the segment files among the names in such a directory.
pub(super) fn segment_numbers(names: &[String]) -> Vec<u32> {
    names.iter().filter_map(|name| name.strip_prefix("segment-")?.parse().ok()).collect()
}

impl Wal {
    /// Opens the log, creating it when there is none: reads what is there, cuts what was torn, and begins a new
    /// incarnation durably. All entries that were not dropped are in memory then, in what it answers. The log must not be open
    /// already, here or in another process. If it may have [parts](Wal::begin_part), [`agree`](super::agree) comes first.
    ///
    /// # Errors
    /// See [`OpenError`]: nothing that counted is lost, and it may be tried again. Damaged records are no error:
    /// [`Recovered::lost`] tells whom they concern.
    ///
    /// # Panics
    /// When the options contradict each other ([`Options::check`]).
    pub async fn open(disk: &Disk, log: LogId, options: Options) -> Result<(Self, Recovered), OpenError> {
        let (wal, Recovered { groups, incarnation, damage }) =
            Self::open_holding(disk, log, options, Holding::ALL).await?;
        Ok((wal, Recovered { groups: all_held(groups), incarnation, damage }))
    }

    /// Like [`Wal::open`], but holds only some entries in memory.
    ///
    /// # Errors
    /// As [`Wal::open`].
    ///
    /// # Panics
    /// As [`Wal::open`].
    pub async fn open_holding(
        disk: &Disk,
        log: LogId,
        mut options: Options,
        holding: Holding,
    ) -> Result<(Self, Recovered<Contents>), OpenError> {
        options.check();
        let dir = dir_of(log);
        let names = list_or_create(disk, &dir).await?;
        let numbers = segment_numbers(&names);
        let is_new = numbers.is_empty() && !names.iter().any(|name| Pool::number(name).is_some());
        let mut head = match Head::read(disk, log, &dir).await? {
            Some(head) => head,
            None if is_new => Head::default(),
            None => return Err(Head::missing(&dir)),
        };
        let keys = disk.keys();
        let mut encryption = Encryption::open(&keys, &mut head.keys, is_new)
            .map_err(|error| OpenError::Key { file: dir.clone(), error })?;
        let mut files = read::read_segments(disk, &dir, &head, &numbers, holding.bytes_max).await?;
        let chain = scan::chain(log, &head, &files);
        // The log goes on above every number that it finds: near the largest it would write blocks that no open reads.
        let number = chain.next_epoch.0.max(chain.end.0);
        if number > COUNT_MAX / 2 {
            return Err(OpenError::Absurd { dir, number });
        }
        let outcome =
            Replayer::new(log, &keys, &head, (&chain, &files), holding).read(disk, &mut files).await?;
        let mut damages = outcome.damages;
        // What told it first may be gone since.
        damages.extend(head.damage.filter(|known| !damages.contains(known)));

        for name in names.iter().filter(|name| name.starts_with("new-")) {
            disk.remove(&format!("{dir}/{name}")).await?;
        }
        // A log without segments begins with the next one.
        let oldest = if chain.segments.is_empty() { chain.next_epoch } else { chain.oldest };
        let base = chain.segments.first().map_or(chain.end, |(segment, _)| segment.base);
        let mark = head.damage.or(damages.first().copied());
        let head =
            raise_incarnation(disk, log, &dir, head.reopened(oldest, base, chain.end, mark), head).await?;
        let background = fill_pool(disk, &dir, &mut options, &chain, &files, &names, mark.is_some()).await?;
        if let Some(encryption) = &mut encryption {
            encryption.resume(chain.next_epoch, background.next_number);
        }
        let pinned = if mark.is_none() && outcome.states.values().all(|s| s.loss.is_none()) {
            None
        } else {
            Some(chain.oldest)
        };
        let damage = damages.iter().map(|mark| mark.damage(&dir)).collect();
        let recovered = Recovered { groups: outcome.groups, incarnation: head.incarnation(), damage };
        let wal = Self {
            disk: disk.clone(),
            mailbox: disk.mailbox(),
            id: log,
            dir,
            arena: options.arena(),
            options,
            incarnation: head.incarnation(),
            head,
            accepting: None,
            groups: outcome.states.into_iter().map(|(group, state)| (group, Box::new(state))).collect(),
            references: outcome.references,
            segments: chain.segments.into_iter().map(|(segment, _)| segment).collect(),
            current: false,
            next_epoch: chain.next_epoch,
            next_block: chain.end,
            oldest,
            dropping: None,
            retiring: VecDeque::new(),
            pinned,
            appended: Position(0),
            stable: Position(0),
            stable_block: chain.end,
            open: None,
            atomic: None,
            parts: Parts::default(),
            closed: VecDeque::new(),
            flights: VecDeque::new(),
            spare_buffers: VecDeque::new(),
            touched: Vec::new(),
            marker_since: chain.end,
            marked: true,
            idle_since: None,
            batching: Batching::default(),
            now: Mono::default(),
            background,
            encryption: encryption.map(Box::new),
            poison: None,
            metrics: super::metrics::Metrics::default(),
        };
        wal.check();
        Ok((wal, recovered))
    }

    /// The incarnation of this open.
    #[must_use]
    pub const fn incarnation(&self) -> Incarnation {
        self.incarnation
    }

    /// The id of this log.
    #[must_use]
    pub const fn id(&self) -> LogId {
        self.id
    }
}

async fn list_or_create(disk: &Disk, dir: &str) -> Result<Vec<String>, DiskError> {
    match disk.list(dir).await {
        Err(DiskError { cause: Cause::NotFound, .. }) => {
            disk.make_dir(dir).await?;
            disk.sync_dir("").await?;
            Ok(Vec::new())
        }
        // A directory that a crash left with its name not yet durable is given one.
        Ok(names) if names.is_empty() => disk.sync_dir("").await.map(|()| names),
        other => other,
    }
}

async fn raise_incarnation(
    disk: &Disk,
    log: LogId,
    dir: &str,
    next: Head,
    before: Head,
) -> Result<Head, DiskError> {
    if planted::is("cut-record-comes-back") && !before.lives.is_empty() {
        return Ok(before);
    }
    next.replace(disk, log, dir).await?;
    Ok(next)
}

/// Segments that hold nothing are ready for use, after a sync of the directory (a crash may have left a name that is
/// not durable). At least one is ready when the log is open.
async fn fill_pool(
    disk: &Disk,
    dir: &str,
    options: &mut Options,
    chain: &Chain,
    files: &[Scanned],
    names: &[String],
    keep_damaged: bool,
) -> Result<Background, DiskError> {
    let resting = pool::find_resting(disk, dir, names).await?;
    let numbers = files.iter().map(|file| file.file.number).chain(resting.iter().map(|file| file.number));
    let mut background = Background::default();
    background.next_number = numbers.max().map_or(0, |number| number + 1);
    let found = files.len() + resting.len();
    background.pool = Pool::found(resting, found);
    for (index, scanned) in files.iter().enumerate() {
        if chain.segments.iter().any(|(_, used)| *used == index) {
            continue;
        }
        if keep_damaged && (scanned.is_damaged() || chain.misplaced.contains(&index)) {
            // Nothing tells what it held; whoever looks into the damage may want it.
            disk.close(scanned.file.file).await?;
            background.keeps_damaged_files = true;
        } else if scanned.file.blocks * BLOCK_BYTES as u64 == options.segment_bytes {
            background.ready.push(scanned.file);
        } else {
            background.unfit.push(scanned.file);
        }
    }
    if !planted::is("lost-directory-sync") {
        disk.sync_dir(dir).await?;
    }
    if background.ready.is_empty()
        && let Some(file) = background.pool.take_whole(options)
    {
        background.ready.push(pool::wake(disk, dir, file).await?);
    }
    if background.ready.is_empty() {
        let number = background.next_number;
        background.next_number += 1;
        match build_segment(
            disk.clone(),
            dir.to_owned(),
            number,
            options.segment_bytes,
            background.pace.clone(),
        )
        .await
        {
            Ok(file) => background.ready.push(file),
            // A full disk: what is there can be read, and writes resume when there is room.
            Err(error) if error.is_full() => {
                background.retry = Some(Mono::default());
                keep_segment_size(&mut background, options);
            }
            Err(error) => return Err(error),
        }
    }
    Ok(background)
}

/// The files that were kept for a start on a full disk may have another size than is asked for now. Theirs holds until the next open.
fn keep_segment_size(background: &mut Background, options: &mut Options) {
    let blocks = background.unfit.iter().map(|file| file.blocks).max().unwrap_or(0);
    let bytes = blocks * BLOCK_BYTES as u64;
    if bytes >= 4 * options.flush_bytes_max as u64 {
        options.segment_bytes = bytes;
        options.retained_bytes_max = options.retained_bytes_max.max(2 * bytes);
        background.ready.extend(background.unfit.extract_if(.., |file| file.blocks == blocks));
    }
}
