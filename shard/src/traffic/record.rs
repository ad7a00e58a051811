//! The load of one period, and its bytes. `FORMAT.md` has the layout.

use std::ops::Range;

use pinion_io::disk::BLOCK_BYTES;
use pinion_state::SLOT_COUNT;
use pinion_state::encoding::take_array;

/// The history counts this many neighbouring slots together, as one band.
pub const BAND_SLOTS: u16 = 64;
/// The number of bands.
pub const BANDS: usize = (SLOT_COUNT / BAND_SLOTS) as usize;
/// A hot key keeps this many bytes of its name.
pub(super) const NAME_BYTES_MAX: usize = 80;
/// A record keeps this many keys.
pub(super) const KEYS_MAX: usize = 16;
const VERSION: u8 = 1;

const _: () = assert!(BANDS <= 256 && 26 + 9 * BANDS + KEYS_MAX * (14 + NAME_BYTES_MAX) <= BLOCK_BYTES);

/// Estimated numbers of requests.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Counts {
    /// Keys read.
    pub reads: f32,
    /// Keys written.
    pub writes: f32,
}

impl Counts {
    /// No requests.
    pub const ZERO: Self = Self { reads: 0.0, writes: 0.0 };

    /// Reads and writes.
    #[must_use]
    pub const fn total(self) -> f32 {
        self.reads + self.writes
    }

    /// Adds `share` times the `other` counts.
    pub const fn add(&mut self, other: Self, share: f32) {
        self.reads += other.reads * share;
        self.writes += other.writes * share;
    }

    fn encode(self, out: &mut Vec<u8>) {
        out.extend_from_slice([self.reads, self.writes].map(f32::to_le_bytes).as_flattened());
    }

    fn decode(input: &mut &[u8]) -> Option<Self> {
        let mut count = || take_array(input).ok().map(f32::from_le_bytes);
        Some(Self { reads: count()?, writes: count()? })
    }
}

/// A key with many requests. Equal names in different databases count as one key.
#[derive(Clone, Debug, PartialEq)]
pub struct HotKey {
    /// The first 80 bytes of its name.
    pub name: Vec<u8>,
    /// The length of the whole name.
    pub length: u32,
    /// Its slot.
    pub slot: u16,
    /// Its requests while it was among the hottest keys.
    pub counts: Counts,
}

/// The load of one core during one period.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Record {
    /// In milliseconds of the wall clock.
    pub period: Range<u64>,
    /// One for each band.
    pub bands: Vec<Counts>,
    /// The hottest first.
    pub keys: Vec<HotKey>,
}

impl Record {
    pub fn empty(period: Range<u64>) -> Self {
        Self { period, bands: vec![Counts::ZERO; BANDS], keys: Vec::new() }
    }

    pub fn add_bands(&mut self, other: &Self, share: f32) {
        self.bands.iter_mut().zip(&other.bands).for_each(|(own, other)| own.add(*other, share));
    }

    /// Adds `share` of the counts of `keys`, and keeps the hottest keys.
    pub fn add_keys(&mut self, keys: &[HotKey], share: f32) {
        // The new keys are distinct, so each is compared with the earlier ones only.
        let known = self.keys.len();
        for key in keys {
            let is_same =
                |own: &HotKey| (own.slot, own.length, &own.name) == (key.slot, key.length, &key.name);
            let at = self.keys[..known].iter().position(is_same).unwrap_or_else(|| {
                self.keys.push(HotKey { counts: Counts::ZERO, ..key.clone() });
                self.keys.len() - 1
            });
            self.keys[at].counts.add(key.counts, share);
        }
        self.keys.sort_by(|a, b| b.counts.total().total_cmp(&a.counts.total()));
        self.keys.truncate(KEYS_MAX);
        self.keys.shrink_to(KEYS_MAX);
    }

    /// Extends this record by another one.
    pub fn absorb(&mut self, other: &Self) {
        self.period = self.period.start.min(other.period.start)..self.period.end.max(other.period.end);
        self.add_bands(other, 1.0);
        self.add_keys(&other.keys, 1.0);
    }

    /// Appends at most one block of bytes.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let start = out.len();
        let bands = || self.bands.iter().enumerate().filter(|(_, counts)| counts.total() > 0.0);
        out.push(VERSION);
        out.extend_from_slice([self.period.start, self.period.end].map(u64::to_le_bytes).as_flattened());
        out.extend_from_slice(&(bands().count() as u16).to_le_bytes());
        for (band, counts) in bands() {
            out.push(band as u8);
            counts.encode(out);
        }
        out.push(self.keys.len() as u8);
        for key in &self.keys {
            out.extend_from_slice(&key.slot.to_le_bytes());
            out.extend_from_slice(&key.length.to_le_bytes());
            key.counts.encode(out);
            out.extend_from_slice(&key.name);
        }
        out.extend_from_slice(&crc32c::crc32c(&out[start..]).to_le_bytes());
    }

    /// Takes a record from the front of `input`. `None` if it is damaged or of another version.
    pub fn decode(input: &mut &[u8]) -> Option<Self> {
        let all = *input;
        take_array(input).ok().filter(|version| *version == [VERSION])?;
        let mut time = || take_array(input).ok().map(u64::from_le_bytes);
        let mut record = Self::empty(time()?..time()?);
        for _ in 0..u16::from_le_bytes(take_array(input).ok()?) {
            let [band] = take_array(input).ok()?;
            *record.bands.get_mut(usize::from(band))? = Counts::decode(input)?;
        }
        let [keys] = take_array(input).ok()?;
        for _ in 0..usize::from(keys).min(KEYS_MAX) {
            let slot = u16::from_le_bytes(take_array(input).ok()?);
            let length = u32::from_le_bytes(take_array(input).ok()?);
            let counts = Counts::decode(input)?;
            let name = input.split_off(..NAME_BYTES_MAX.min(length as usize))?.to_vec();
            record.keys.push(HotKey { name, length, slot, counts });
        }
        let crc = crc32c::crc32c(&all[..all.len() - input.len()]);
        (take_array(input).ok()? == crc.to_le_bytes() && !record.period.is_empty()).then_some(record)
    }
}
