//! Blocks whose checksums are right and whose contents make no sense: the log is refused, or tells damage, or goes on with what it
//! found. It never falls over.

use pinion_io::Mono;
use pinion_io::disk::{BLOCK_BYTES, Disk, Driver, run_until};
use pinion_testkit::crash::{self, WORKLOADS};
use pinion_testkit::disk::{Faults, Image, Pattern, SimDisk};
use pinion_testkit::fuzz::{Rounds, scribble};

use super::format::{BLOCK_HEADER_BYTES, Block, BlockHeader, COUNT_MAX, inspect, seal_block};
use crate::{EntryRef, GroupId, LogId, LogIndex, OpenError, Options, Recovered, Term, Wal};

const LOG: LogId = LogId(0);

fn open(image: Image) -> Result<(Disk, SimDisk, Wal, Recovered), OpenError> {
    let (disk, mut sim) = (Disk::new(), SimDisk::from_image(image, 1, Faults::default()));
    let opened = run_until(&disk, &mut sim, None, Wal::open(&disk, LOG, Options::tiny()));
    let (wal, recovered) = opened.expect("an open without faults ends")?;
    Ok((disk, sim, wal, recovered))
}

/// Changes the header or the records of some block that is whole, and makes its checksums right again.
fn falsify(image: &mut Image, rng: &mut fastrand::Rng) {
    let segments: Vec<String> =
        image.paths().into_iter().map(|(path, _)| path).filter(|path| path.contains("segment-")).collect();
    let path = &segments[rng.usize(..segments.len())];
    let bytes = image.contents(path).expect("it was listed");
    let blocks = bytes.as_chunks::<BLOCK_BYTES>().0;
    let whole = blocks.iter().enumerate().filter(|(_, block)| matches!(inspect(block), Block::Valid(_)));
    let whole: Vec<usize> = whole.map(|(number, _)| number).collect();
    if whole.is_empty() {
        return;
    }
    let number = whole[rng.usize(..whole.len())];
    let mut block = blocks[number];
    let (header, records) = block.split_at_mut(BLOCK_HEADER_BYTES);
    scribble(if rng.u8(..4) == 0 { &mut header[4..] } else { records }, rng);
    let Some(header) = BlockHeader::decode(&block) else { return };
    seal_block(&mut block, &header);
    image.damage(path, (number * BLOCK_BYTES) as u64, |bytes| bytes.copy_from_slice(&block), BLOCK_BYTES);
}

/// Every group that lost nothing takes another entry, which the next open finds.
fn go_on(image: Image) -> Result<(), OpenError> {
    let (disk, mut sim, mut wal, recovered) = open(image)?;
    let mut position = None;
    let mut grown: Vec<(GroupId, LogIndex)> = Vec::new();
    for (&group, found) in recovered.groups.iter().filter(|(_, found)| found.lost.is_none()) {
        for (index, entry) in (found.first.0..).zip(&found.entries) {
            assert_eq!(entry.index, LogIndex(index), "{group}");
        }
        let last = LogIndex(found.first.0 + found.entries.len() as u64);
        let term = found.entries.last().map_or(found.prev_term, |entry| entry.term);
        let entry = EntryRef { index: last, term: Term(term.0.max(1)), kind: 0, data: b"one more" };
        position = Some(wal.append_entries(group, LogIndex(0), &[entry]));
        grown.push((group, last));
    }
    let Some(position) = position else { return Ok(()) };
    let mut now = Mono(1);
    while wal.poll(now).expect("a disk without faults") < position {
        now = now.plus_micros(2_000);
        wal.flush(now, true);
        Driver::drive(&mut sim, &disk);
    }
    let (.., recovered) = open(sim.crashed(Pattern::Nothing, 1))?;
    for (group, index) in grown {
        let Some(found) = recovered.groups.get(&group) else {
            // Its owner takes a group without a record for new only if nothing is damaged.
            assert!(!recovered.damage.is_empty(), "{group} is gone in silence");
            continue;
        };
        let last = found.entries.last().map(|entry| entry.index);
        assert!(found.lost.is_some() || last == Some(index), "{group} has {last:?}, not {index:?}");
    }
    Ok(())
}

/// D3, D4: records that make no sense are damage, or are taken at their word.
#[test]
fn fuzzed_records_neither_panic_nor_stop_the_log() {
    let images: Vec<Image> = (0..20).map(|seed| crash::sample(WORKLOADS[seed % 4], seed as u64)).collect();
    let mut rounds = Rounds::new("fuzzed_records", 500);
    let (mut refused, mut opened) = (0, 0);
    for mut rng in &mut rounds {
        let mut image = images[rng.usize(..images.len())].clone();
        for _ in 0..rng.usize(1..4) {
            falsify(&mut image, &mut rng);
        }
        match go_on(image) {
            Ok(()) => opened += 1,
            Err(_) => refused += 1,
        }
    }
    println!("{opened} logs opened, {refused} refused");
    assert!(opened > 0);
}

#[test]
fn numbers_near_the_largest_lose_no_later_entry() {
    let changes: [fn(&mut BlockHeader, u64); 3] = [
        |header, to| header.epoch.0 = to,
        |header, to| header.stable.0 = to,
        |header, to| header.oldest.0 = to,
    ];
    let (sample, path) = (crash::sample(WORKLOADS[0], 0), "log-0000/segment-00000000");
    let mut refused = 0;
    for change in changes {
        for number in [COUNT_MAX / 2 - 1, COUNT_MAX - 1] {
            let mut image = sample.clone();
            let forge = |bytes: &mut [u8]| {
                let block = bytes.first_chunk_mut().expect("a whole block");
                let mut header = BlockHeader::decode(block).expect("it was written");
                change(&mut header, number);
                seal_block(block, &header);
            };
            image.damage(path, 0, forge, BLOCK_BYTES);
            refused += usize::from(go_on(image).is_err());
        }
    }
    assert!(refused >= 2);
}
