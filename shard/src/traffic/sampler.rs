//! Picks 1 in N requests, and keeps the slots of their keys for one window.
//!
//! All samples of a window have the same weight N. When the buffer is full, the sampler discards half
//! of them and doubles N. The gaps between picks are random, so periodic traffic causes no bias.

use std::ops::Range;

use pinion_io::Mono;
use pinion_state::Now;

use super::Traffic;
use super::keys::{Source, for_each_key};
use super::record::{BAND_SLOTS, Record};
use super::sketch::Sketch;

/// The number of samples that a window aims for.
const SAMPLES: usize = 1_024;
/// The capacity of a window.
pub(super) const SAMPLES_MAX: usize = 2 * SAMPLES;
/// The largest N. It keeps the arithmetic within 32 bits.
const INTERVAL_MAX: u32 = 1 << 30;

/// A slot, shifted left by one bit. That bit is set for a write.
type Sample = u16;

struct Window {
    samples: Vec<Sample>,
    /// The number of requests that one sample stands for.
    interval: u32,
}

impl Window {
    fn new() -> Self {
        Self { samples: Vec::with_capacity(SAMPLES_MAX), interval: 1 }
    }

    /// Keeps a random one of each pair of samples.
    fn thin(&mut self, rng: &mut fastrand::Rng) {
        let half = self.samples.len() / 2;
        for at in 0..half {
            self.samples[at] = self.samples[2 * at + usize::from(rng.bool())];
        }
        self.samples.truncate(half);
        self.interval = (2 * self.interval).min(INTERVAL_MAX);
    }
}

/// The samples of one core.
pub(crate) struct Sampler {
    /// The number of requests up to and including the next pick. At least 1.
    countdown: u32,
    ends_at: Mono,
    window_ms: u64,
    current: Window,
    /// The last complete window. Its samples are sorted.
    last: Window,
    sketch: Sketch,
    rng: fastrand::Rng,
    /// A buffer for a key that has to be unescaped.
    name: Vec<u8>,
}

impl Sampler {
    pub fn new(window_ms: u64, seed: u64) -> Self {
        Self {
            countdown: 1,
            ends_at: Mono(0),
            window_ms: window_ms.max(1),
            current: Window::new(),
            last: Window::new(),
            sketch: Sketch::new(),
            rng: fastrand::Rng::with_seed(seed),
            name: Vec::new(),
        }
    }

    /// Counts `requests` if none of them is picked. Otherwise returns false: call [`Sampler::pick`] then.
    #[inline]
    pub const fn skips(&mut self, requests: u32) -> bool {
        let skips = requests < self.countdown;
        if skips {
            self.countdown -= requests;
        }
        skips
    }

    /// Counts `count` requests, and samples the picked ones. `nth(n)` skips `n` requests and returns
    /// the next one, or `None` if that is no load of a client.
    pub fn pick<'a>(&mut self, mut count: u32, mut nth: impl FnMut(usize) -> Option<Source<'a>>) {
        while !self.skips(count) {
            count -= self.countdown;
            if let Some(source) = nth(self.countdown as usize - 1) {
                self.sample(source);
            }
            self.draw_gap();
        }
    }

    fn draw_gap(&mut self) {
        self.countdown = self.rng.u32(1..2 * self.current.interval);
    }

    fn sample(&mut self, source: Source<'_>) {
        let Self { current, sketch, rng, name, .. } = self;
        let picked_at = current.interval;
        for_each_key(source, name, &mut |key, is_write| {
            // Earlier keys of this request may have raised the interval.
            if current.interval != picked_at && rng.u32(..current.interval) >= picked_at {
                return;
            }
            current.samples.push(key.slot().0 << 1 | u16::from(is_write));
            sketch.add(key, is_write, current.interval);
            if current.samples.len() == SAMPLES_MAX {
                current.thin(rng);
            }
        });
    }

    /// When the current window ends.
    #[inline]
    pub const fn ends_at(&self) -> Mono {
        self.ends_at
    }

    /// Whether the current window has samples.
    #[inline]
    pub const fn has_samples(&self) -> bool {
        !self.current.samples.is_empty()
    }

    /// The wall time at which the last complete window ended.
    pub const fn complete_until_ms(&self, now: Now) -> u64 {
        now.wall_ms.saturating_sub(now.mono.0 % self.window_nanos() / 1_000_000)
    }

    const fn window_nanos(&self) -> u64 {
        self.window_ms * 1_000_000
    }

    /// Discards all samples, unless the length stays the same.
    pub fn set_window_ms(&mut self, window_ms: u64) {
        if window_ms.max(1) != self.window_ms {
            *self = Self::new(window_ms, self.rng.get_seed());
        }
    }

    /// Begins the window that contains `now`. Returns the load of the one that has ended, if it had any.
    pub fn roll(&mut self, now: Now) -> Option<Record> {
        let late_nanos = now.mono.nanos_since(self.ends_at);
        let record =
            self.has_samples().then(|| self.record(now.wall_ms.saturating_sub(late_nanos / 1_000_000)));
        std::mem::swap(&mut self.current, &mut self.last);
        if late_nanos >= self.window_nanos() {
            self.last.samples.clear();
        }
        self.last.samples.sort_unstable();
        let requests = self.last.samples.len() as u64 * u64::from(self.last.interval);
        self.current.samples.clear();
        self.current.interval = (requests / SAMPLES as u64).clamp(1, INTERVAL_MAX.into()) as u32;
        self.ends_at = Mono((now.mono.0 / self.window_nanos() + 1) * self.window_nanos());
        self.draw_gap();
        record
    }

    fn record(&mut self, end_ms: u64) -> Record {
        let mut record = Record::empty(end_ms.saturating_sub(self.window_ms)..end_ms);
        for sample in &self.current.samples {
            let band = &mut record.bands[usize::from((sample >> 1) / BAND_SLOTS)];
            *(if sample & 1 == 1 { &mut band.writes } else { &mut band.reads }) +=
                self.current.interval as f32;
        }
        record.add_keys(&self.sketch.drain(), 1.0);
        record
    }

    /// The load of `slots` in the last complete window.
    pub fn traffic(&self, slots: Range<u16>) -> Traffic {
        let all = &self.last.samples;
        let index_of = |slot: u16| all.partition_point(|sample| sample >> 1 < slot);
        let samples = &all[index_of(slots.start)..index_of(slots.end.max(slots.start))];
        let (total, mut below) = (samples.len(), 0);
        let (mut hottest, mut median) = ((0, slots.start), None);
        for run in samples.chunk_by(|a, b| a >> 1 == b >> 1) {
            let slot = run[0] >> 1;
            if run.len() > hottest.0 {
                hottest = (run.len(), slot);
            }
            for (flush_point, below) in [(slot, below), (slot + 1, below + run.len())] {
                let candidate = ((2 * below).abs_diff(total), flush_point);
                if slots.start < flush_point
                    && flush_point < slots.end
                    && median.is_none_or(|best| candidate < best)
                {
                    median = Some(candidate);
                }
            }
            below += run.len();
        }
        let writes = samples.iter().filter(|sample| *sample & 1 == 1).count();
        let per_second =
            |count: usize| (count as u64 * u64::from(self.last.interval) * 1_000).div_ceil(self.window_ms);
        Traffic {
            reads_per_second: per_second(total - writes),
            writes_per_second: per_second(writes),
            median_slot: median.map(|(_, flush_point)| flush_point),
            hottest_slot: hottest.1,
            hottest_permille: (hottest.0 * 1_000 / total.max(1)) as u16,
            samples: total as u32,
        }
    }
}
