//! Commit epochs over several logs, and their recovery.

use std::ops::RangeInclusive;

use pinion_io::disk::run_until;
use pinion_testkit::disk::PATTERNS;

use super::*;

const LOGS: usize = 3;
const GROUP: GroupId = GroupId(1);

/// A log with one group.
struct Log {
    wal: Wal,
    last: u64,
    /// The position of each entry that is not stable.
    unstable: Vec<(Position, u64)>,
    acknowledged: u64,
}

impl Log {
    fn append(&mut self, bytes: usize) {
        self.last += 1;
        let position = self.wal.append_entries(GROUP, LogIndex(0), &[entry(self.last, &vec![7; bytes])]);
        self.unstable.push((position, self.last));
    }

    /// Appends a part with entries of these sizes, and returns their indexes.
    fn append_part(&mut self, epoch: u64, logs: &[usize], sizes: &[usize]) -> RangeInclusive<u64> {
        let first = self.last + 1;
        self.wal.release_part();
        self.wal.begin_part(epoch);
        sizes.iter().for_each(|bytes| self.append(*bytes));
        self.wal.end_part(logs.iter().map(|log| LogId(*log as u32)).collect());
        first..=self.last
    }
}

struct Directory {
    sim: SimDisk,
    disk: Disk,
    logs: Vec<Log>,
}

fn ids() -> impl Iterator<Item = LogId> {
    (0..LOGS as u32).map(LogId)
}

impl Directory {
    fn open(image: Image, seed: u64) -> Self {
        let (disk, mut sim) = (Disk::new(), SimDisk::from_image(image, seed, Faults::default()));
        if !sim.image().paths().is_empty() {
            block_on(&disk, &mut sim, None, agree(&disk, ids(), false)).unwrap();
        }
        assert_eq!(sim.open_files(), 0);
        let open = |log| {
            let (wal, found) =
                block_on(&disk, &mut sim, None, Wal::open(&disk, log, Options::tiny())).unwrap();
            let last = found.groups.get(&GROUP).map_or(0, |it| it.first.0 - 1 + it.entries.len() as u64);
            Log { wal, last, unstable: Vec::new(), acknowledged: last }
        };
        let logs = ids().map(open).collect();
        Self { sim, disk, logs }
    }

    fn lasts(&self) -> Vec<u64> {
        self.logs.iter().map(|log| log.last).collect()
    }

    /// Lets the disk complete what is due next, and one log take a turn.
    fn turn(&mut self, log: usize) {
        let now = self.sim.next_due().unwrap_or(self.sim.clock().plus_micros(500));
        self.sim.drive(&self.disk, now);
        let Log { wal, unstable, acknowledged, .. } = &mut self.logs[log];
        let stable = wal.poll(now).unwrap();
        *acknowledged =
            unstable.extract_if(.., |(at, _)| *at <= stable).last().map_or(*acknowledged, |it| it.1);
        wal.flush(now, true);
        wal.check();
    }

    fn run(&mut self, turns: usize) {
        (0..turns).for_each(|turn| self.turn(turn % LOGS));
    }
}

/// Three logs whose first entries are stable.
fn founded() -> Directory {
    let mut directory = Directory::open(Image::default(), 1);
    directory.logs.iter_mut().for_each(|log| log.append(10));
    directory.run(300);
    directory
}

#[test]
fn a_part_and_all_later_records_wait_for_the_release() {
    let mut directory = founded();
    // The part takes more flushes than may be in flight, and several segments.
    directory.logs[0].append_part(1, &[0, 1], &[100_000, 100_000]);
    directory.logs[0].append(10);
    directory.run(3_000);
    let log = &directory.logs[0];
    assert!(log.wal.has_durable_part() && log.acknowledged == 1 && !log.wal.is_marked());
    assert_eq!(Directory::open(directory.sim.crashed(Pattern::Nothing, 1), 1).lasts(), [1, 1, 1]);
    directory.logs[0].wal.release_part();
    directory.run(300);
    assert!(directory.logs[0].acknowledged == 4 && directory.logs[0].wal.is_marked());
}

/// The last entries after a crash, in which the last flush of log 1 was damaged. It has a part, or else a lone record.
fn with_damage(participants: [usize; 2]) -> Vec<u64> {
    let mut directory = founded();
    let before = directory.sim.image().clone();
    directory.logs[0].append_part(1, &participants, &[100]);
    match participants.contains(&1) {
        true => _ = directory.logs[1].append_part(1, &participants, &[100]),
        false => directory.logs[1].append(100),
    }
    directory.run(300);
    let mut image = directory.sim.crashed(Pattern::Nothing, 1);
    for (path, _) in image.paths().into_iter().filter(|(path, _)| path.starts_with("log-0001/segment")) {
        let (old, new) = (before.contents(&path).unwrap(), image.contents(&path).unwrap());
        let changed = old.iter().zip(&new).rposition(|(old, new)| old != new);
        changed.into_iter().for_each(|at| image.flip(&path, at as u64, 1));
    }
    Directory::open(image, 1).lasts()
}

/// D1: both parts were durable, so log 0 may have acknowledged its part.
#[test]
fn damage_to_one_log_removes_no_part_from_another() {
    assert_eq!(with_damage([0, 1]), [2, 1, 1]);
}

#[test]
fn damage_to_a_third_log_excuses_no_missing_part() {
    assert_eq!(with_damage([0, 2])[0], 1);
}

/// Log 0 has its part, and log 1 lacks its own.
fn with_half_an_epoch() -> Image {
    let mut directory = founded();
    directory.logs[0].append_part(1, &[0, 1], &[100]);
    directory.run(300);
    directory.sim.crashed(Pattern::Nothing, 1)
}

#[test]
fn nothing_is_decided_while_a_head_is_missing() {
    for accepts_loss in [false, true] {
        let (disk, mut image) = (Disk::new(), with_half_an_epoch());
        let before = image.contents("log-0000/HEAD");
        image.remove("log-0001/HEAD");
        let mut sim = SimDisk::from_image(image, 1, Faults::default());
        let outcome = block_on(&disk, &mut sim, None, agree(&disk, ids(), accepts_loss));
        assert_eq!(matches!(outcome, Err((LogId(1), OpenError::Head(_)))), !accepts_loss);
        assert_eq!(sim.image().contents("log-0000/HEAD") == before, !accepts_loss);
    }
}

#[test]
fn a_read_that_fails_once_hides_no_part() {
    let image = with_half_an_epoch();
    for nth in 1..=12 {
        let (path_part, fault) = ("/segment".to_owned(), Fault::Error(5));
        let rules = vec![Rule { kind: Some(OpKind::Read), path_part, nth, for_ever: false, fault }];
        let (disk, mut sim) =
            (Disk::new(), SimDisk::from_image(image.clone(), 1, Faults { rules, ..Faults::default() }));
        block_on(&disk, &mut sim, None, agree(&disk, ids(), false)).unwrap();
        assert_eq!(
            block_on(&disk, &mut sim, None, reopened(&disk)).1.groups[&GROUP].entries.len(),
            1,
            "read {nth}"
        );
    }
}

/// Runs random epochs and lone records. Returns the parts of each epoch; one that was not appended has no indexes.
fn run_epochs(
    directory: &mut Directory,
    rng: &mut fastrand::Rng,
) -> Vec<Vec<(usize, Option<RangeInclusive<u64>>)>> {
    let (mut epochs, mut durable, mut released) = (Vec::<Vec<_>>::new(), Vec::new(), 0);
    for _ in 0..rng.usize(..600) {
        if released == epochs.len() && rng.bool() {
            let owners = rng.usize(1..1 << LOGS);
            epochs.push((0..LOGS).filter(|log| owners >> log & 1 == 1).map(|log| (log, None)).collect());
            durable.clear();
        }
        let (at, number) = (rng.usize(..LOGS), epochs.len() as u64);
        let (log, parts) =
            (&mut directory.logs[at], epochs.last_mut().map_or(&mut [][..], Vec::as_mut_slice));
        let (logs, bytes) =
            (Vec::from_iter(parts.iter().map(|part| part.0)), if rng.u8(..8) == 0 { 20_000 } else { 500 });
        match rng.u8(..8) {
            0 => log.append(rng.usize(..bytes)),
            1 if log.acknowledged > 0 => _ = log.wal.append_first(GROUP, LogIndex(log.acknowledged), Term(1)),
            2..5 if let Some((_, part @ None)) = parts.iter_mut().find(|part| part.0 == at) => {
                *part = Some(log.append_part(number, &logs, &[rng.usize(..bytes), rng.usize(..bytes)]));
            }
            5.. if log.wal.awaited_epoch().is_some_and(|epoch| epoch <= released as u64) => {
                log.wal.release_part()
            }
            _ => {}
        }
        directory.turn(at);
        let wal = &directory.logs[at].wal;
        if wal.awaited_epoch() == Some(number) && wal.has_durable_part() && !durable.contains(&at) {
            durable.push(at);
            released += usize::from(durable.len() == logs.len());
        }
    }
    epochs
}

/// D1, T15: crashes also interrupt the recovery, and the opens after it.
#[test]
fn a_crash_keeps_an_epoch_in_all_logs_or_in_none() {
    let first = pinion_testkit::seeds::seed(1);
    let mut outcomes = [0; 2];
    for seed in first..first + 40 * pinion_testkit::seeds::size("PINION_SCALE", 1) {
        println!("seed {seed}");
        let (mut rng, mut directory) = (fastrand::Rng::with_seed(seed), founded());
        for _ in 0..5 {
            let epochs = run_epochs(&mut directory, &mut rng);
            let acknowledged = Vec::from_iter(directory.logs.iter().map(|log| log.acknowledged));
            let mut sim = directory.sim;
            for operations in [0, rng.u64(..120), rng.u64(..120)] {
                let disk = Disk::new();
                sim.halt_after(Some(sim.completed() + operations));
                let start = async {
                    agree(&disk, ids(), false).await.unwrap();
                    drop(Wal::open(&disk, LogId(rng.u32(..LOGS as u32)), Options::tiny()).await.unwrap());
                };
                _ = (operations > 0).then(|| run_until(&disk, &mut sim, None, start));
                let image = sim.crashed(PATTERNS[rng.usize(..PATTERNS.len())], rng.u64(..));
                sim = SimDisk::from_image(image, rng.u64(..), Faults::default());
            }
            directory = Directory::open(sim.image().clone(), seed);
            let lasts = directory.lasts();
            assert!(
                lasts.iter().zip(&acknowledged).all(|(last, least)| last >= least),
                "{lasts:?}, {acknowledged:?}"
            );
            for parts in &epochs {
                let count = |end: fn(&RangeInclusive<u64>) -> &u64| {
                    parts
                        .iter()
                        .filter(|(log, part)| part.as_ref().is_some_and(|it| lasts[*log] >= *end(it)))
                        .count()
                };
                let (begun, whole) = (count(RangeInclusive::start), count(RangeInclusive::end));
                assert!(begun == 0 || whole == parts.len(), "the logs end at {lasts:?}, within {parts:?}");
                outcomes[usize::from(begun > 0)] += 1;
            }
        }
    }
    assert!(outcomes.iter().all(|count| *count > 50), "{outcomes:?}");
}

#[cfg(debug_assertions)]
#[test]
fn bugs_in_the_recovery_of_epochs_are_caught() {
    for (bug, test) in [
        ("incomplete-epoch-kept", "a_crash_keeps_an_epoch_in_all_logs_or_in_none"),
        ("kept-epoch-not-marked", "a_crash_keeps_an_epoch_in_all_logs_or_in_none"),
    ] {
        pinion_io::planted::assert_caught(bug, &[&format!("log::tests::parts::{test}")]);
    }
}
