//! When flushes leave, and when the zeros of new segments do.

use super::*;

/// A log on a disk that takes the same time for every operation.
struct Timed {
    disk: Disk,
    sim: SimDisk,
    wal: Wal,
    now: Mono,
    index: u64,
}

impl Timed {
    fn new(write_micros: u64) -> Self {
        Self::with(
            write_micros,
            Options { segment_bytes: 2 << 20, retained_bytes_max: 1 << 30, ..Options::tiny() },
        )
    }

    fn with(write_micros: u64, options: Options) -> Self {
        let (disk, mut sim) = (Disk::new(), SimDisk::new(1, Faults::default()));
        let (wal, _) = block_on(&disk, &mut sim, None, Wal::open(&disk, LogId(0), options)).unwrap();
        sim.set_faults(Faults { micros_min: write_micros, micros_max: write_micros, ..Faults::default() });
        let mut timed = Self { now: sim.clock(), disk, sim, wal, index: 0 };
        timed.pass(100_000);
        timed
    }

    /// Turns of ten microseconds.
    fn pass(&mut self, micros: u64) {
        for _ in 0..micros / 10 {
            self.wal.flush(self.now, true);
            self.sim.drive(&self.disk, self.now);
            self.now = self.now.plus_micros(10);
            self.sim.drive(&self.disk, self.now);
            self.wal.poll(self.now).unwrap();
        }
    }

    /// Appends so many short entries, one in each `gap` microseconds. Answers how many flushes they took.
    fn write(&mut self, entries: u64, gap: u64) -> u64 {
        let before = self.wal.metrics().flushes;
        for _ in 0..entries {
            self.index += 1;
            self.wal.append_entries(GroupId(1), LogIndex(self.index - 1), &[entry(self.index, b"x")]);
            self.pass(gap);
        }
        self.wal.metrics().flushes - before
    }
}

/// Records that come fast share flushes; those that come singly wait for none that is under way.
#[test]
fn a_flush_waits_for_the_one_ahead_only_when_that_pays() {
    let mut log = Timed::new(400);
    log.write(50, 50);
    let flushes = log.write(400, 50);
    assert!(
        (400 / 14..=400 / 11).contains(&flushes),
        "{flushes} flushes, though twelve records come in one and its rest"
    );
    log.write(50, 350);
    let overlapped = log.wal.metrics().flushes_overlapped;
    assert_eq!(log.write(100, 350), 100);
    assert!(log.wal.metrics().flushes_overlapped - overlapped > 90);
}

#[test]
fn a_patient_log_waits_for_fewer_records_and_for_longer() {
    let options =
        Options { segment_bytes: 2 << 20, retained_bytes_max: 1 << 30, ..Options::tiny().patient() };
    let mut log = Timed::with(400, options);
    let flushes = [350, 500].map(|gap| {
        log.write(50, gap);
        log.write(100, gap)
    });
    assert!(matches!(flushes, [27..=32, 100]), "{flushes:?}");
}

/// A client that waits for each answer never waits for a rest of the disk, also not soon after many others have left.
#[test]
fn one_client_waits_for_the_disk_alone() {
    let mut log = Timed::new(400);
    log.write(400, 50);
    let mut waits = Vec::new();
    for _ in 0..20 {
        let from = log.now;
        log.write(1, 10);
        while log.wal.stable() < log.wal.appended() {
            log.pass(10);
        }
        waits.push(log.now.nanos_since(from) / 1_000);
        log.pass(30);
    }
    assert!(waits[8..].iter().all(|&micros| micros <= 420), "{waits:?}");
}

/// A disk that takes milliseconds gets several flushes at a time however fast records come.
#[test]
fn a_slow_disk_is_not_waited_for() {
    let mut log = Timed::new(10_000);
    log.write(400, 50);
    assert!(log.wal.flights.len() > 1);
}

/// O4: a new segment is written beside the log's own writes and in step with them, and is ready before it is needed. That
/// holds with pauses, too, in which the log writes its marker.
#[test]
fn zeros_go_in_step_with_the_log() {
    for gap in [300, 4_000] {
        let mut log = Timed::new(100);
        let segment_bytes = log.wal.options.segment_bytes;
        while log.wal.metrics().segments_started < 2 {
            log.write(1, gap);
        }
        let before = log.wal.metrics();
        while log.wal.metrics().segments_created == before.segments_created {
            log.write(1, gap);
            assert!(!log.wal.background.ready.is_empty());
        }
        let written = log.wal.metrics().flush_bytes - before.flush_bytes;
        assert!(
            (segment_bytes * 7 / 10..segment_bytes * 9 / 10).contains(&written),
            "with a record in {gap} us it was ready after {written} bytes"
        );
    }
}

/// The segment that a log began is finished when nobody writes any more, and a close does not wait for writes that never come.
#[test]
fn a_segment_is_finished_without_writes() {
    for closes in [false, true] {
        let mut log = Timed::new(100);
        log.write(10, 300);
        assert!(log.wal.background.has_job() && !log.wal.marked);
        if closes {
            let Timed { disk, mut sim, wal, .. } = log;
            block_on(&disk, &mut sim, None, wal.close()).unwrap();
        } else {
            log.pass(5_000);
            let quiet = log.wal.next_deadline().expect("nothing else wakes the owner");
            assert!(log.wal.is_marked() && quiet > log.now && quiet < log.now.plus_millis(10));
            log.pass(100_000);
            assert_eq!((log.wal.background.has_job(), log.wal.background.ready.len()), (false, 2));
            assert_eq!(log.wal.next_deadline(), None);
        }
    }
}

#[test]
fn the_faster_a_log_is_written_the_more_segments_are_ready() {
    let ready = |gap, capacity_bytes| {
        let mut log =
            Timed::with(10, Options { pool_millis: 20, retained_bytes_max: 1 << 30, ..Options::tiny() });
        log.sim.set_faults(Faults { micros_min: 10, micros_max: 10, capacity_bytes, ..Faults::default() });
        log.write(if capacity_bytes.is_some() { 200 } else { 1_000 }, gap);
        let busy = log.wal.background.ready.len();
        log.pass(100_000);
        (busy, log.wal.background.ready.len())
    };
    let (slow, fast) = (ready(1_000, None), ready(100, None));
    assert!(ready(100, Some(2 << 20)).0 <= 2, "not with the last room of the disk");
    assert!(slow.0 <= 2 && (5..=8).contains(&fast.0) && fast.1 <= 4, "{slow:?}, {fast:?}");
}

#[test]
fn a_log_that_does_not_grow_builds_no_segment_when_its_rate_swings() {
    let mut log = Timed::with(10, Options { pool_millis: 20, keep_millis: 60_000, ..Options::tiny() });
    let made = [1_000, 100, 1_000, 100].map(|gap| {
        for _ in 0..50 {
            log.write(10, gap);
            log.wal.append_first(GroupId(1), LogIndex(log.index), Term(1));
        }
        log.wal.metrics().segments_created
    });
    assert_eq!(made, [made[0]; 4]);
}

#[test]
fn a_log_that_stops_growing_keeps_few_segments_ready_at_the_same_rate() {
    let mut log =
        Timed::with(10, Options { pool_millis: 20, retained_bytes_max: 1 << 30, ..Options::tiny() });
    log.write(500, 100);
    let growing = log.wal.background.ready.len();
    for _ in 0..500 {
        log.write(1, 100);
        log.wal.append_first(GroupId(1), LogIndex(log.index - 500), Term(1));
    }
    let steady = log.wal.background.ready.len();
    assert!(growing > 4 && steady <= 4, "{growing}, {steady}");
}

#[test]
fn a_head_that_finds_no_space_stops_the_log() {
    let mut log = Timed::new(100);
    log.write(1, 10);
    while !log.wal.background.is_telling() {
        log.pass(10);
    }
    log.sim.set_faults(Faults::default().with(OpKind::Write, 1, true, Fault::NoSpace));
    // No flush is asked for: only the head is written.
    let poison = (0..1_000).find_map(|_| {
        log.now = log.now.plus_micros(100);
        log.sim.drive(&log.disk, log.now);
        log.wal.poll(log.now).err()
    });
    let said = poison.expect("the write is tried again and again").to_string();
    assert!(said.contains("HEAD"), "{said}");
}

#[test]
fn a_growing_log_writes_the_zeros_of_the_next_burst_in_a_pause() {
    for (capacity_bytes, stock) in [(None, 4), (Some(32 << 20), 2)] {
        let mut log = Timed::new(100);
        log.sim.set_faults(Faults { micros_min: 100, micros_max: 100, capacity_bytes, ..Faults::default() });
        while log.wal.metrics().segments_started < 2 || log.wal.background.ready.len() < 2 {
            log.write(1, 300);
        }
        log.pass(5_000);
        assert_eq!(log.wal.next_deadline(), Some(log.wal.batching.quiet_at), "nothing else wakes the owner");
        log.pass(200_000);
        assert_eq!((log.wal.background.ready.len(), log.wal.next_deadline()), (stock, None));
        let before = log.wal.metrics().segments_created;
        while log.wal.metrics().segments_started < 4 {
            log.write(1, 300);
        }
        assert_eq!(log.wal.metrics().segments_created == before, stock == 4);
    }
}

#[test]
fn a_quiet_log_on_a_full_disk_rests_between_its_attempts() {
    let mut log = Timed::new(100);
    let capacity_bytes = Some(7 << 20);
    log.sim.set_faults(Faults { micros_min: 100, micros_max: 100, capacity_bytes, ..Faults::default() });
    while log.wal.background.retry.is_none() {
        log.write(1, 300);
    }
    log.pass(100_000);
    assert!(log.wal.metrics().segments_started > 1 && !log.wal.background.has_job());
    assert_eq!(log.wal.next_deadline(), log.wal.background.retry);
}
