//! Segments that are used again, and what a full disk leaves possible.

use pinion_io::disk::Driver;

use super::*;

/// D6: a log that needs segments faster than they are built uses those again that nobody needs: it does not wait for a
/// build while they lie idle, and its files do not grow in number.
#[test]
fn segments_are_used_again_while_others_are_built() {
    let fault = Fault::Slow(5_000);
    let rule = Rule { kind: None, path_part: "new-".into(), nth: 1, for_ever: true, fault };
    let faults = Faults { rules: vec![rule], ..Faults::default() };
    let (disk, mut sim) = (Disk::new(), SimDisk::new(1, faults));
    let (mut wal, _) = block_on(&disk, &mut sim, None, reopened(&disk));
    let (mut now, mut index, mut waited, mut untold) = (sim.clock(), 0, 0, 0);
    while wal.metrics().segments_started < 40 {
        if wal.closed.is_empty() {
            index += 1;
            wal.append_entries(GroupId(1), LogIndex(index - 1), &[entry(index, &[1; 3_000])]);
            wal.append_first(GroupId(1), LogIndex(index), Term(1));
        } else {
            waited += 1;
        }
        now = now.plus_micros(600);
        wal.flush(now, true);
        sim.drive(&disk, now);
        wal.poll(now).unwrap();
        untold = untold.max(wal.stable_block.0 - wal.head.stable.0);
    }
    let metrics = wal.metrics();
    assert!(metrics.segments_recycled > metrics.segments_created, "{metrics:?}");
    assert!(waited < 200, "{waited} turns waited for a segment");
    assert!(untold < 160, "{untold} stable blocks were not told to the head");
    let files = sim.crashed(Pattern::Everything, 0).paths().len();
    assert!(files <= 10, "{files} files");
}

/// D6: a loss can be accepted on a full disk: what waits for a segment that cannot be built is refused, and nothing else.
#[test]
fn a_loss_is_accepted_on_a_full_disk() {
    let (disk, mut sim) = (Disk::new(), SimDisk::new(1, Faults::default()));
    block_on(&disk, &mut sim, None, two_groups(&disk));
    let mut image = sim.crashed(Pattern::Nothing, 0);
    image.flip("log-0000/segment-00000000", 4096 + 700, 3);
    let (disk, mut sim) = (Disk::new(), SimDisk::from_image(image, 1, Faults::default()));
    let (mut wal, _) = block_on(&disk, &mut sim, None, reopened(&disk));
    while wal.background.ready.len() < 2 {
        pinion_io::disk::Driver::drive(&mut sim, &disk);
        wal.poll(Mono(0)).unwrap();
    }
    let image = sim.crashed(Pattern::Nothing, 0);
    let used = image.paths().iter().map(|(_, bytes)| bytes).sum();
    let fault = Fault::Slow(50_000);
    let rule = Rule { kind: None, path_part: "HEAD".into(), nth: 1, for_ever: true, fault };
    let faults = Faults { capacity_bytes: Some(used), rules: vec![rule], ..Faults::default() };
    let (disk, mut full) = (Disk::new(), SimDisk::from_image(image, 1, faults));
    let recovered = block_on(&disk, &mut full, None, async {
        let (mut wal, _) = reopened(&disk).await;
        wal.accept_loss(GroupId(1));
        assert!(wal.accept_damage());
        wal.settle_and_mark().await.unwrap();
        assert!(wal.background.retry.is_some(), "no segment could be built");
        for index in 3..200 {
            wal.append_entries(GroupId(2), LogIndex(0), &[entry(index, &[1; 3_000])]);
        }
        assert_eq!(wal.settle().await, Err(Unwritable::NoSpace), "these wait for a segment");
        wal.close().await.unwrap();
        reopened(&disk).await.1
    });
    assert_eq!(recovered.damage, []);
    assert_eq!(recovered.lost(GroupId(1)), None);
}

/// The marker of a log without entries may begin a segment. The one before is not needed then, which is told in a marker too:
/// the wait ends for every length of the log.
#[test]
fn a_marker_that_begins_a_segment_is_waited_for() {
    let mut begun = 0;
    for records in 1..40 {
        let (disk, mut sim) = (Disk::new(), SimDisk::new(1, Faults::default()));
        block_on(&disk, &mut sim, None, async {
            let (mut wal, _) = reopened(&disk).await;
            for _ in 0..records {
                wal.append_hard_state(GroupId(1), HardState::default());
                wal.settle().await.unwrap();
            }
            let before = wal.metrics().segments_started;
            wal.settle_and_mark().await.unwrap();
            assert!(wal.is_marked());
            begun += wal.metrics().segments_started - before;
        });
    }
    assert!(begun > 1, "{begun} markers began a segment");
}

/// Grows a log to `segments` segments and truncates it, while no time passes.
async fn grow(wal: &mut Wal, last: &mut u64, segments: usize) {
    while wal.segments.len() < segments {
        *last += 1;
        wal.append_entries(GroupId(1), LogIndex(*last - 1), &[entry(*last, &[1; 3_000])]);
        wal.settle().await.unwrap();
    }
    wal.append_first(GroupId(1), LogIndex(*last + 1), Term(1));
    wal.settle_and_mark().await.unwrap();
    while !wal.retiring.is_empty() || wal.background.has_job() {
        wal.append_hard_state(GroupId(1), HardState::default());
        wal.settle().await.unwrap();
    }
}

/// Bytes of the files of a log whose names begin so.
fn bytes_of(sim: &SimDisk, name: &str) -> u64 {
    let files = sim.image().paths().into_iter();
    files.filter_map(|(path, bytes)| path.contains(name).then_some(bytes)).sum()
}

/// A log that is truncated and grows again takes the files that it had. Those that it has not needed for a while are given
/// back one by one. No start reads them meanwhile, and the log works on whatever is left of them.
#[test]
fn files_rest_and_are_given_back_when_they_are_not_needed() {
    let (disk, mut sim) = (Disk::new(), SimDisk::new(1, Faults::default()));
    let (mut wal, _) = block_on(&disk, &mut sim, None, reopened(&disk));
    let (mut last, mut created) = (0, Vec::new());
    for _ in 0..4 {
        block_on(&disk, &mut sim, None, grow(&mut wal, &mut last, 12));
        created.push(wal.metrics().segments_created);
    }
    assert!(created.iter().all(|&files| files == created[0]), "{created:?}");
    let options = Options::tiny();
    assert!(bytes_of(&sim, "/free-") > 6 * options.segment_bytes);

    let image = sim.crashed(Pattern::Nothing, 0);
    let rule = Rule {
        kind: Some(OpKind::Read),
        path_part: "/free-".into(),
        nth: 1,
        for_ever: true,
        fault: Fault::Error(libc::EIO),
    };
    let faults = Faults { rules: vec![rule], ..Faults::default() };
    let (other, mut restarted) = (Disk::new(), SimDisk::from_image(image, 1, faults));
    let (mut again, recovered) = block_on(&other, &mut restarted, None, reopened(&other));
    assert_eq!((recovered.damage, recovered.groups[&GroupId(1)].first), (vec![], LogIndex(last + 1)));
    block_on(&other, &mut restarted, None, grow(&mut again, &mut { last }, 8));
    assert_eq!(again.metrics().segments_created, 0, "the files that rested were used");

    let mut now = sim.clock();
    let mut before = bytes_of(&sim, "/");
    while let Some(next) = wal.next_deadline() {
        assert!(next.0 < 10_000_000_000, "it does not end");
        now = now.max(next);
        wal.flush(now, true);
        wal.poll(now).unwrap();
        while wal.background.is_busy() || !wal.flights.is_empty() {
            Driver::drive(&mut sim, &disk);
            wal.poll(now).unwrap();
            let bytes = bytes_of(&sim, "/");
            assert!(before.saturating_sub(bytes) <= options.segment_bytes, "{before} and then {bytes} bytes");
            before = bytes;
        }
    }
    assert_eq!(bytes_of(&sim, "/free-"), 0);
    assert!(bytes_of(&sim, "/segment-") <= 5 * options.segment_bytes);
    block_on(&disk, &mut sim, None, grow(&mut wal, &mut last, 12));
}

/// D6: what a log keeps for later is given back at once while the disk is short of space.
#[test]
fn a_full_disk_gets_back_what_rests() {
    let options = Options { keep_millis: 1 << 30, ..Options::tiny() };
    for short in [false, true] {
        let (disk, mut sim) = (Disk::new(), SimDisk::new(1, Faults::default()));
        let opened = block_on(&disk, &mut sim, None, Wal::open(&disk, LogId(0), options.clone()));
        let (mut wal, _) = opened.unwrap();
        let spare = if short { 2 } else { 20 };
        sim.set_capacity(Some((14 + spare) * options.segment_bytes));
        block_on(&disk, &mut sim, None, grow(&mut wal, &mut 0, 12));
        let mut now = sim.clock();
        for _ in 0..3_000 {
            now = now.plus_millis(1);
            wal.flush(now, true);
            Driver::drive(&mut sim, &disk);
            wal.poll(now).unwrap();
        }
        let (resting, free) = (bytes_of(&sim, "/free-"), block_on(&disk, &mut sim, None, disk.free_space()));
        assert!(resting <= free.unwrap());
        assert_eq!(resting > 6 * options.segment_bytes, !short, "{resting} bytes rest");
    }
}

/// D1: a log that goes on behind a state from elsewhere has none of its entries any more, whether they lay before or behind, and the
/// segments that held them are free.
#[test]
fn a_log_goes_on_behind_a_state_from_elsewhere() {
    for first in [LogIndex(5), LogIndex(11), LogIndex(90)] {
        let (disk, mut sim) = (Disk::new(), SimDisk::new(1, Faults::default()));
        block_on(&disk, &mut sim, None, async {
            let (mut wal, _) = Wal::open(&disk, LogId(0), Options::tiny()).await.unwrap();
            let vote = HardState { term: Term(3), vote: 7, commit: LogIndex(2) };
            wal.append_hard_state(GroupId(1), vote);
            for index in 1..=10 {
                wal.append_entries(GroupId(1), LogIndex(2), &[entry(index, b"old")]);
            }
            wal.append_restart(GroupId(1), first, Term(2));
            wal.settle_and_mark().await.unwrap();
            wal.close().await.unwrap();
            let (mut wal, recovered) = Wal::open(&disk, LogId(0), Options::tiny()).await.unwrap();
            let found = &recovered.groups[&GroupId(1)];
            assert_eq!((found.first, found.prev_term, found.entries.len()), (first, Term(2), 0));
            assert_eq!((found.hard_state, found.lost.is_some()), (vote, false));
            wal.append_entries(GroupId(1), first, &[entry(first.0, b"new")]);
            wal.settle_and_mark().await.unwrap();
        });
    }
}

#[test]
fn a_start_on_a_full_disk_makes_do_with_segments_of_another_size() {
    let sized = |segment_bytes| Options { segment_bytes, ..Options::tiny() };
    let vote = async |disk: &Disk, options, vote| {
        let (mut wal, recovered) = Wal::open(disk, LogId(0), options).await.unwrap();
        wal.append_hard_state(GroupId(1), HardState { term: Term(vote), vote, commit: LogIndex(0) });
        wal.settle_and_mark().await.unwrap();
        wal.close().await.unwrap();
        recovered.groups.get(&GroupId(1)).map(|group| group.hard_state.vote)
    };
    for (before, after) in [(64 << 10, 128 << 10), (128 << 10, 64 << 10)] {
        let (disk, mut sim) = (Disk::new(), SimDisk::new(1, Faults::default()));
        block_on(&disk, &mut sim, None, vote(&disk, sized(before), 1));
        let used = sim.image().paths().iter().map(|(_, bytes)| bytes).sum();
        sim.set_faults(Faults { capacity_bytes: Some(used), ..Faults::default() });
        assert_eq!(block_on(&disk, &mut sim, None, vote(&disk, sized(after), 2)), Some(1));
        sim.set_faults(Faults::default());
        assert_eq!(block_on(&disk, &mut sim, None, vote(&disk, sized(after), 3)), Some(2));
    }
}
