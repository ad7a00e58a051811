use pinion_io::Mono;
use pinion_state::{Command, Key, Now, Read, SLOT_COUNT, Slot};

use super::history::RECORDS_MAX;
use super::keys::Source;
use super::record::{KEYS_MAX, NAME_BYTES_MAX, Record};
use super::sampler::SAMPLES_MAX;
use super::*;

const ALL: std::ops::Range<u16> = 0..SLOT_COUNT;

fn at(ms: u64) -> Now {
    Now { mono: Mono(0).plus_millis(ms), wall_ms: 1_000_000 + ms }
}

fn started() -> Sampler {
    let mut sampler = Sampler::new(1_000, 7);
    sampler.roll(at(0));
    sampler
}

fn request(sampler: &mut Sampler, name: &[u8], is_write: bool) {
    if !sampler.skips(1) {
        let key = Key::new(name);
        let source = if is_write {
            Source::Command(Command::Persist { key })
        } else {
            Source::Read(Read::Get { key })
        };
        sampler.pick(1, |_| Some(source));
    }
}

#[track_caller]
fn assert_near(found: f64, expected: f64, tolerance: f64) {
    assert!((found - expected).abs() <= expected * tolerance, "{found} is not near {expected}");
}

#[test]
fn light_load_is_counted_exactly_and_ends_with_its_window() {
    let mut sampler = started();
    let [low, high] = [b"bar", b"foo"].map(|name| Slot::of(name).0);
    (0..30).for_each(|_| request(&mut sampler, b"bar", false));
    (0..10).for_each(|_| request(&mut sampler, b"foo", true));
    assert_eq!(sampler.traffic(ALL), Traffic::default());
    assert_eq!(sampler.roll(at(1_200)).unwrap().period, 1_000_000..1_001_000);
    let expected = Traffic {
        reads_per_second: 30,
        writes_per_second: 10,
        median_slot: Some(low + 1),
        hottest_slot: low,
        hottest_permille: 750,
        samples: 40,
    };
    assert_eq!(sampler.traffic(ALL), expected);
    assert_eq!(sampler.traffic(low + 1..SLOT_COUNT).requests_per_second(), 10);
    assert_eq!(sampler.traffic(low..high).median_slot, Some(low + 1));
    assert_eq!(sampler.traffic(0..low + 1).median_slot, Some(low));
    assert_eq!(sampler.traffic(low..low + 1).median_slot, None);

    request(&mut sampler, b"bar", false);
    assert!(sampler.roll(at(3_000)).is_some());
    assert_eq!(sampler.traffic(ALL), Traffic::default());
    assert!(sampler.roll(at(4_000)).is_none());
}

/// The pattern has a period of 4, so a fixed gap between picks would miss a part of it.
#[test]
fn heavy_periodic_load_is_estimated_from_few_samples() {
    let mut sampler = started();
    for window in 1..=3 {
        for number in 0..65_536_u32 {
            match number % 4 {
                0 => request(&mut sampler, b"hot", true),
                _ => request(&mut sampler, &number.to_le_bytes(), false),
            }
        }
        let record = sampler.roll(at(window * 1_000)).unwrap();
        let traffic = sampler.traffic(ALL);
        assert!((SAMPLES_MAX as u32 / 4..SAMPLES_MAX as u32).contains(&traffic.samples), "{traffic:?}");
        assert_near(traffic.reads_per_second as f64, 49_152.0, 0.1);
        assert_near(traffic.writes_per_second as f64, 16_384.0, 0.2);
        assert_near(traffic.hottest_permille.into(), 250.0, 0.2);
        assert_eq!(traffic.hottest_slot, Slot::of(b"hot").0);
        let lower = sampler.traffic(0..traffic.median_slot.unwrap());
        assert_near(lower.requests_per_second() as f64, 32_768.0, 0.3);
        assert_eq!(record.keys.iter().map(|key| &key.name[..]).collect::<Vec<_>>(), [b"hot"]);
        assert_near(record.keys[0].counts.writes.into(), 16_384.0, 0.2);
    }
}

#[test]
fn a_batch_is_sampled_like_its_single_commands() {
    let names: Vec<[u8; 4]> = (0..20_000_u32).map(u32::to_le_bytes).collect();
    let (mut single, mut batched) = (started(), started());
    names.iter().for_each(|name| request(&mut single, name, true));
    for batch in names.chunks(37) {
        let mut commands = batch.iter().map(|name| Source::Command(Command::Persist { key: Key::new(name) }));
        batched.pick(batch.len() as u32, |skipped| commands.nth(skipped));
    }
    assert_eq!(batched.roll(at(1_000)), single.roll(at(1_000)));
    assert_near(batched.traffic(ALL).writes_per_second as f64, 20_000.0, 0.1);
}

fn window(start_ms: u64, band: usize) -> Record {
    let mut record = Record::empty(start_ms..start_ms + 2_000);
    record.bands[band].reads = 100.0;
    record
}

fn reads(map: &HeatMap, band: usize) -> Vec<u32> {
    map.columns().map(|bands| bands[band].reads.round() as u32).collect()
}

#[test]
fn a_full_history_keeps_all_load_and_recent_detail() {
    let (mut history, end_ms) = (History::default(), 6 * 3_600_000);
    (0..end_ms).step_by(2_000).for_each(|ms| history.add(window(ms, usize::from(ms >= end_ms - 30_000))));
    assert_eq!(history.records.len(), RECORDS_MAX);
    let whole = history.heat_map(end_ms, end_ms, 1);
    assert_eq!((reads(&whole, 0), reads(&whole, 1)), (vec![1_078_500], vec![1_500]));
    assert_eq!(reads(&history.heat_map(end_ms, 20_000, 3), 1), [0, 500, 1_000]);

    // The clock is set back, and then far ahead.
    for ms in [0, 1 << 40] {
        history.add(window(ms, 2));
        assert_eq!(history.records.len(), RECORDS_MAX);
        assert_eq!(reads(&history.heat_map(ms + 2_000, 1_000, 3), 2), [0, 50, 50]);
    }
}

#[test]
fn the_largest_record_fits_a_block_and_any_damage_is_detected() {
    let counts = Counts { reads: 1.0, writes: 2.0 };
    let key = |slot| HotKey { name: vec![b'k'; NAME_BYTES_MAX], length: 500, slot, counts };
    let mut record = Record { bands: vec![counts; BANDS], ..Record::empty(1..2) };
    record.add_keys(&(0..100).map(key).collect::<Vec<_>>(), 1.0);
    let mut bytes = Vec::new();
    record.encode(&mut bytes);
    assert!(record.keys.len() == KEYS_MAX && bytes.len() <= pinion_io::disk::BLOCK_BYTES);
    assert_eq!(Record::decode(&mut &bytes[..]), Some(record));
    for at in (0..bytes.len()).step_by(5) {
        bytes[at] ^= 0x10;
        assert_eq!((Record::decode(&mut &bytes[..]), Record::decode(&mut &bytes[..at])), (None, None));
        bytes[at] ^= 0x10;
    }
}
