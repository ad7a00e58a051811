//! Random operations on a tree and its model, under any options.
//!
//! The operations depend only on the seed and the model, never on what the tree does. A seed
//! therefore yields the same operations and the same results under every [`Setting`].

use pinion_lsm::{Cursor, KeyRange, Options, Timestamp};
use pinion_testkit::disk::Faults;

use super::model::{MORTAL, OwnedRow, Put};
use super::workload::{random_key, random_puts};
use super::world::{Question, Stop, World, brief_row, ensure, options, owned};

/// What the operations of a seed run under.
#[derive(Clone, Debug)]
pub struct Setting {
    /// The options of every process in turn; at least one.
    pub options: Vec<Options>,
    /// The budget of the block cache.
    pub cache_bytes: usize,
    /// What an operation that closes and opens the tree does.
    pub reopens: Reopens,
}

/// How a tree is closed and opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reopens {
    /// It is not.
    Never,
    /// In the same process, beside readers that are still open.
    InPlace,
    /// The process ends without warning, and another one opens the tree.
    NewProcess,
}

/// What a random run did, so that a test can tell that it did anything.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RandomRun {
    /// Operations.
    pub steps: u64,
    /// Tells these operations from others: the same under every setting.
    pub drawn: u64,
    /// Times the tree was closed and opened.
    pub reopened: u64,
    /// Ranges taken out of the tree.
    pub excised: u64,
    /// Ranges replaced by what a checkpoint holds.
    pub ingested: u64,
    /// Flushes.
    pub flushes: u64,
    /// Compactions installed.
    pub compactions: u64,
    /// Blocks pushed out of the cache.
    pub evicted: u64,
}

/// [`operations_under`] small limits, which the seed chooses too.
///
/// # Errors
/// What was wrong, in words.
pub fn random_operations(seed: u64, steps: u64) -> Result<RandomRun, String> {
    let cache_bytes = [0, 20 << 10, 4 << 20][(seed / 3 % 3) as usize];
    let options = (seed..seed + 6).map(options).collect();
    operations_under(seed, steps, &Setting { options, cache_bytes, reopens: Reopens::NewProcess })
}

/// Puts, seals, reads, walks of both ways, partial progress of background work, moved safe points, deaths of whole
/// prefixes, excisions, ingestions and reopens; every answer is compared with a map of versions.
///
/// # Errors
/// What was wrong, in words.
pub fn operations_under(seed: u64, steps: u64, setting: &Setting) -> Result<RandomRun, String> {
    let mut rng = fastrand::Rng::with_seed(seed);
    let spread = [5, 100, 2_000][rng.usize(..3)];
    let first = setting.options[0].clone();
    let world = World::new(Default::default(), seed, Faults::default(), setting.cache_bytes, first);
    let (run, kept, copy) = (RandomRun::default(), Vec::new(), None);
    let mut player = Player { world, rng, spread, setting, held: None, asked: Vec::new(), kept, copy, run };
    let done = player.play(steps);
    let RandomRun { steps, .. } = player.run;
    match done {
        Ok(()) => Ok(player.run),
        Err(Stop::Wrong(what)) => Err(format!("operation {steps}: {what}")),
        Err(Stop::Halted) => {
            Err(format!("operation {steps} waits for ever; poisoned: {:?}", player.world.engine.poisoned()))
        }
    }
}

struct Player<'a> {
    world: World,
    rng: fastrand::Rng,
    /// How many keys of a kind there are.
    spread: u32,
    setting: &'a Setting,
    /// A cursor that stays open over other operations.
    held: Option<Held>,
    /// Point reads that began, and go on later.
    asked: Vec<Question>,
    /// Cursors from before the tree was closed, in the same process.
    kept: Vec<Held>,
    /// The last checkpoint.
    copy: Option<u32>,
    run: RandomRun,
}

/// An open cursor, and what it must see.
struct Held {
    cursor: Cursor,
    at: Timestamp,
    rows: Vec<OwnedRow>,
    /// Which row it answered last; none outside.
    place: Option<usize>,
}

/// No read on a sound disk fails.
fn sound(failed: bool) -> Result<(), Stop> {
    ensure(!failed, || "a read failed".into())
}

impl Player<'_> {
    fn play(&mut self, steps: u64) -> Result<(), Stop> {
        self.world.open()?.map_err(|error| Stop::Wrong(error.to_string()))?;
        for _ in 0..steps {
            self.run.steps += 1;
            self.step()?;
            self.run.drawn = self.run.drawn.rotate_left(1) ^ self.rng.clone().u64(..);
        }
        self.world.settle()?;
        self.note();
        for mut held in std::mem::take(&mut self.kept) {
            // Once round: to the end, and to the first row again.
            for _ in 0..held.rows.len() + 2 {
                held = self.moved(held, true)?;
            }
        }
        sound(self.world.check_all()?)?;
        let tree = self.world.tree();
        let verified = self.world.wait(async move { tree.verify().await })?;
        ensure(verified.is_ok(), || format!("{verified:?}"))
    }

    fn note(&mut self) {
        let work = self.world.tree().metrics().work;
        self.run.flushes += work.flushes;
        self.run.compactions += work.compactions;
        self.run.evicted += self.world.engine.cache().metrics().evicted;
    }

    /// Any time that may be read now; `ahead` of the last version, too.
    fn time(&mut self, ahead: u64) -> Timestamp {
        let (safe, now) = (self.world.model.safe_point.0, self.world.model.now().0);
        Timestamp(self.rng.u64(safe..=now.max(safe) + ahead))
    }

    /// A key that may exist, or a neighbour of one: longer, shorter, or with a zero behind.
    fn key(&mut self) -> Vec<u8> {
        let key = random_key(&mut self.rng, self.spread);
        self.varied(key)
    }

    fn varied(&mut self, mut key: Vec<u8>) -> Vec<u8> {
        match self.rng.u8(..40) {
            0 => key.push(0),
            1 => key.push(0xff),
            2 => key.truncate(key.len() / 2),
            3 => key.extend([b'k'; 1_500]),
            _ => {}
        }
        key
    }

    fn range(&mut self) -> (Vec<u8>, Option<Vec<u8>>) {
        let from = if self.rng.u8(..4) == 0 { Vec::new() } else { self.key() };
        let to = (self.rng.u8(..4) > 0).then(|| self.key());
        (from, to)
    }

    fn step(&mut self) -> Result<(), Stop> {
        match self.rng.u8(..44) {
            0..20 => self.put()?,
            20..28 => {
                let (key, at) = (self.key(), self.time(10));
                sound(self.world.check_get(&key, at)?)?;
            }
            28..30 => self.ask_or_hear()?,
            30..33 => {
                for _ in 0..self.rng.u8(..40) {
                    self.world.step();
                }
            }
            33 | 34 => {
                self.world.seal();
                let key = self.key();
                sound(self.world.check_get(&key, Timestamp::MAX)?)?;
            }
            35 | 36 => {
                let ((from, to), at) = (self.range(), self.time(10));
                sound(self.world.check_walk(&from, to.as_deref(), at)?)?;
            }
            37 => {
                // Open readers keep what they pinned: a cursor may lie below the safe point by then.
                let at = self.time(0);
                self.world.model.safe_point = at;
                self.world.tree().set_safe_point(at);
            }
            38 if self.rng.u8(..3) == 0 => self.bury()?,
            38..41 => self.walk_on()?,
            41 | 42 => self.world.settle()?,
            _ => match self.rng.u8(..4) {
                0 => self.reopen()?,
                1 => {
                    let range = self.range();
                    self.world.excise(range);
                    self.run.excised += 1;
                }
                2 => self.copy_or_ingest()?,
                _ => {}
            },
        }
        Ok(())
    }

    fn put(&mut self) -> Result<(), Stop> {
        let puts = random_puts(&self.world, &mut self.rng, self.spread);
        let puts = puts.into_iter().map(|put| self.shaped(put)).collect();
        self.admit(puts)
    }

    /// A put with a key or a value at some limit, now and then.
    fn shaped(&mut self, (key, at, mut value): Put) -> Put {
        let key = self.varied(key);
        match self.rng.u16(..1_000) {
            0..10 => value = Some(vec![7; self.rng.usize(65_000..66_000)]),
            10 => value = Some(vec![7; 300_000]),
            11..50 => value = Some(Vec::new()),
            _ => {}
        }
        // What does not compress is stored in another way.
        if self.rng.bool()
            && let Some(value) = &mut value
        {
            self.rng.fill(value);
        }
        (key, at, value)
    }

    /// Writes as an owner does: when there is room, and with a seal when the epoch is large enough.
    fn admit(&mut self, puts: Vec<Put>) -> Result<(), Stop> {
        while !self.world.tree().room() {
            // A replay makes rows dirty too.
            self.seal_if_full();
            let moved = self.world.step();
            ensure(moved || self.world.tree().room(), || "there is never room again".into())?;
        }
        self.world.put(puts);
        self.seal_if_full();
        Ok(())
    }

    fn seal_if_full(&mut self) {
        if self.world.tree().should_seal() {
            self.world.seal();
        }
    }

    fn bury(&mut self) -> Result<(), Stop> {
        let at = self.world.model.now().plus(1);
        self.admit(Vec::new())?;
        self.world.model.deaths.insert(at);
        self.world.tree().set_drop_below(MORTAL, at);
        Ok(())
    }

    fn copy_or_ingest(&mut self) -> Result<(), Stop> {
        if let Some(number) = self.copy.filter(|_| self.rng.u8(..4) > 0) {
            let range = self.range();
            self.run.ingested += 1;
            return self.world.ingest(number, range);
        }
        // It holds the same rows under every setting.
        self.world.seal();
        self.world.settle()?;
        let number = u32::try_from(self.run.steps).expect("few steps");
        self.copy = Some(number);
        self.world.make_copy(number)
    }

    fn ask_or_hear(&mut self) -> Result<(), Stop> {
        if !self.asked.is_empty() {
            let asked = std::mem::take(&mut self.asked);
            return sound(self.world.check_answers(asked)?);
        }
        for _ in 0..self.rng.u8(1..12) {
            let (key, at) = (self.key(), self.time(0));
            self.asked.push(self.world.ask(&key, at));
        }
        Ok(())
    }

    fn reopen(&mut self) -> Result<(), Stop> {
        let seed = self.rng.u64(..);
        let (held, asked) = (self.held.take(), std::mem::take(&mut self.asked));
        if self.setting.reopens != Reopens::Never {
            self.note();
            self.run.reopened += 1;
        }
        match self.setting.reopens {
            Reopens::Never => {}
            Reopens::InPlace => self.world.close_and_open()?,
            Reopens::NewProcess => {
                let turn = usize::try_from(self.run.reopened).expect("few processes");
                let options = &self.setting.options[turn % self.setting.options.len()];
                drop((held, asked));
                self.world.restart(seed, self.setting.cache_bytes, options.clone())?;
                self.world.tree().set_safe_point(self.world.model.safe_point);
                return Ok(());
            }
        }
        self.world.tree().set_safe_point(self.world.model.safe_point);
        self.kept.extend(held);
        sound(self.world.check_answers(asked)?)
    }

    /// Moves the open cursor to and fro, or opens another one.
    fn walk_on(&mut self) -> Result<(), Stop> {
        let mut held = match self.held.take() {
            Some(held) if self.rng.u8(..10) > 0 => held,
            _ => {
                let ((from, to), at) = (self.range(), self.time(0));
                let range = KeyRange { from: &from, to: to.as_deref() };
                let cursor = self.world.tree().cursor(range, at);
                let rows = self.world.model.visible(&from, to.as_deref(), at);
                Held { cursor, at, rows, place: None }
            }
        };
        for _ in 0..self.rng.u8(..20) {
            let forward = self.rng.u8(..3) > 0;
            held = self.moved(held, forward)?;
        }
        self.held = Some(held);
        Ok(())
    }

    /// Moves a cursor by one row that is not dead, and compares it.
    fn moved(&mut self, held: Held, forward: bool) -> Result<Held, Stop> {
        let Held { mut cursor, at, rows, place } = held;
        let place = match (place, forward) {
            (None, true) => Some(0),
            (None, false) => rows.len().checked_sub(1),
            (Some(place), true) => Some(place + 1),
            (Some(place), false) => place.checked_sub(1),
        };
        let place = place.filter(|&place| place < rows.len());
        let row = loop {
            let (row, back) = self.world.wait(async move {
                let row = if forward { cursor.next().await } else { cursor.prev().await };
                (row.map(|row| row.map(owned)), cursor)
            })?;
            cursor = back;
            match row.map_err(|error| Stop::Wrong(error.to_string()))? {
                Some((key, version, _)) if self.world.model.is_dead(&key, version, at) => {}
                row => break row,
            }
        };
        let expected = place.map(|place| &rows[place]);
        ensure(row.as_ref() == expected, || {
            let (row, expected) = (row.as_ref().map(brief_row), expected.map(brief_row));
            format!("open cursor at {at}, forward {forward}: {row:?} instead of {expected:?}")
        })?;
        Ok(Held { cursor, at, rows, place })
    }
}
