//! Feeds the requests of a core to its [sampler](crate::traffic), and reports the load.

use std::ops::Range;

use pinion_io::Mono;
use pinion_io::disk::Disk;
use pinion_state::operation::Operation;
use pinion_state::{
    Batch, BatchBuf, Command, CoreId, FIRST_DATA_GROUP, Identity, Keyspace, Kind, List, Prepared, Read, Role,
    SYSTEM_DATABASE,
};

use super::{Groups, Options};
use crate::traffic::keys::Source;
use crate::traffic::{HeatMap, History, HistoryFile, Sampler, Traffic};

/// The samples and the history of a core.
pub(super) struct Sampling {
    sampler: Sampler,
    history: History,
    file: Option<HistoryFile>,
}

impl Sampling {
    pub async fn open(disk: &Disk, core: CoreId, cores: u16, options: &Options) -> Self {
        let opened = match options.stores_load_history {
            true => Some(HistoryFile::open(disk, core, cores).await),
            false => None,
        };
        let (file, history) = opened.unzip();
        let sampler = Sampler::new(options.load_window_ms, core.0.into());
        Self { sampler, history: history.unwrap_or_default(), file }
    }

    /// When samples are due to be stored. A core without requests needs no turn for this.
    pub fn next_deadline(&self) -> Option<Mono> {
        (self.file.is_some() && self.sampler.has_samples()).then(|| self.sampler.ends_at())
    }
}

impl Groups {
    /// What this core served of `slots` in the last complete window.
    #[must_use]
    pub fn traffic(&self, slots: Range<u16>) -> Traffic {
        self.sampling.sampler.traffic(slots)
    }

    /// Changes [`Options::load_window_ms`]. That discards the samples, but not the history.
    pub fn set_load_window_ms(&mut self, window_ms: u64) {
        self.sampling.sampler.set_window_ms(window_ms);
        self.roll_samples();
    }

    /// The load of this core up to the end of the last complete window.
    #[must_use]
    pub fn heat_map(&self, column_ms: u64, columns: usize) -> HeatMap {
        self.sampling.history.heat_map(
            self.sampling.sampler.complete_until_ms(self.env.now),
            column_ms,
            columns,
        )
    }

    /// Begins the next window if the current one is over.
    #[inline]
    pub(super) fn roll_samples(&mut self) {
        if self.env.now.mono >= self.sampling.sampler.ends_at() {
            self.end_window();
        }
    }

    #[cold]
    fn end_window(&mut self) {
        let Sampling { sampler, history, file } = &mut self.sampling;
        let Some(window) = sampler.roll(self.env.now) else { return };
        history.add(window);
        if let Some(error) =
            file.as_mut().and_then(|file| file.save(history, &self.env.disk, &self.env.spawner))
        {
            self.env.remarks.push(format!(
                "cannot store the load history: {error}. Data is not affected, but `pinionctl keyviz` will have a gap after a restart"
            ));
        }
    }

    /// Counts a read for the member at this index.
    #[inline]
    pub(super) fn sample_read(&mut self, at: usize, read: &Prepared<'_>) {
        if !self.sampling.sampler.skips(1) {
            self.pick_read(self.serves_clients(at, read.epoch), read);
        }
    }

    /// Counts a direct read. Without `read`, it counts as an MGET of its keys.
    #[inline]
    pub(super) fn sample_direct<'a>(
        &mut self,
        read: Option<&Read<'_>>,
        keys: impl Iterator<Item = &'a [u8]>,
    ) {
        if !self.sampling.sampler.skips(1) {
            let keys = Vec::from_iter(keys);
            let read = read.copied().unwrap_or(Read::MGet { keys: List::new(&keys) });
            self.sampling.sampler.pick(1, |_| Some(Source::Read(read)));
        }
    }

    /// Counts a read for a replica that does not lead.
    pub(super) fn sample_replica_read(&mut self, read: &Prepared<'_>) {
        if !self.sampling.sampler.skips(1) {
            self.pick_read(true, read);
        }
    }

    #[cold]
    fn pick_read(&mut self, is_served: bool, read: &Prepared<'_>) {
        let counts = is_served && read.database() != SYSTEM_DATABASE;
        self.sampling.sampler.pick(1, |_| counts.then(|| Source::Read(*read.read())));
    }

    /// Counts the commands of a batch for the member at this index.
    #[inline]
    pub(super) fn sample_batch(&mut self, at: usize, batch: &BatchBuf) {
        if !self.sampling.sampler.skips(batch.count()) {
            self.pick_writes(at, batch.epoch(), batch.as_bytes());
        }
    }

    #[cold]
    fn pick_writes(&mut self, at: usize, epoch: u64, bytes: &[u8]) {
        let Ok((batch, _)) = Batch::split(bytes) else { return };
        let counts = self.serves_clients(at, epoch)
            && batch.header.keyspace != Keyspace::of_database(SYSTEM_DATABASE)
            && Identity::read(bytes).is_none_or(|identity| identity.role != Role::Inquiry);
        let mut archives = batch.archives();
        self.sampling.sampler.pick(batch.header.count, |skipped| {
            let archive = archives.nth(skipped).filter(|_| counts)?;
            match batch.header.kind {
                Kind::Commands => Command::open(archive).ok().map(Source::Command),
                Kind::Operations => Operation::open(archive).ok().map(Source::Operation),
                _ => None,
            }
        });
    }

    /// A follower, or a group in another epoch, returns the request. Its retry is counted instead.
    fn serves_clients(&self, at: usize, epoch: u64) -> bool {
        let group = &self.members[at].group;
        group.id >= FIRST_DATA_GROUP
            && group.node.is_leader()
            && group.machine.apply.state().tenure.serves(epoch)
    }
}
