//! Decides whether an idle core polls briefly before it sleeps.
//!
//! Sleeping and waking cost more than a short poll. But polling takes the CPU from the client that
//! would send the next request. So a poll yields to any thread that needs the CPU. Without that, it
//! took a quarter of a CPU that clients shared. Polling also needs credit. A sleep so short that a
//! poll would have covered it earns some. A poll that finds nothing, or loses the CPU, costs much
//! more.
//!
//! A core polls longer for its log than for messages: a synced 4 KiB write was measured at 108 us
//! with a sleeping thread, and at 79 us with a polling one. The core also polls longer right after
//! the write, for the next request of the client that it answered.
//!
//! A core that has events during a log write, or after many replies, yields once more before it
//! handles them ([`Courtesy`]). Clients that share the CPU then send all they have, so one turn and
//! one flush serve many. With 200 clients that shared two cores, this raised durable writes from
//! 60,000 to 90,000 a second.

use pinion_io::Mono;

/// How long a core that waits for messages looks, in microseconds.
const MESSAGES_MICROS: u64 = 15;
/// How long a core that waits for its disk looks, in microseconds.
const DISK_MICROS: u64 = 250;
/// How long a core looks right behind an operation of its disk, in microseconds. A client that waited for that has fallen asleep:
/// on loopback its next request comes some 25 us behind the reply, and would have to wake the core, which takes 10 more.
const SEQUEL_MICROS: u64 = 60;
/// A look that was away for more microseconds than this was interrupted by somebody who needs the CPU.
pub const INTERRUPTED_MICROS: u64 = 50;
const CREDIT_MAX: i32 = 64;
const CREDIT_MIN: i32 = -64;
/// A look that was interrupted, or found no message, costs as much as this many short sleeps earn.
const FAILURE: i32 = 32;
/// The same for one that only found nothing, before or behind the disk: some writes of every disk are late.
const MISS: i32 = 4;

/// Others may run before news are taken until so many microseconds have passed …
const COURTESY_MICROS: u64 = 200;
/// … and so many more for each client of those that are answered together. Who stops in their midst parts them, and each part needs a sync.
const COURTESY_CLIENT_MICROS: u64 = 8;
/// A core that worked for so many microseconds gives way as well: who waits for the end of its time slice waits for milliseconds.
pub const UNRESTED_MICROS: u64 = 500;
/// Who gave way and was back within so many nanoseconds was alone, or beside another server that gave way too. That is the kernel's own
/// time, up to 3.4 us for each on a virtual Xeon. A core that takes it for a client's lets its news wait for [`COURTESY_MICROS`] in every turn.
const ALONE_NANOS: u64 = 8_000;
/// Who was away for longer, in nanoseconds, gave way to somebody who computes, and not to clients; or the whole machine stood still.
const ABUSED_NANOS: u64 = 500_000;
/// So much longer for each client of those that are answered together: to read and to send again takes one 8 to 25 us.
const CLIENT_NANOS: u64 = 16_000;
/// No more of them count, or a whole time slice would be taken for theirs: that is 1.4 ms with two CPUs, and longer with more.
const CLIENTS_MAX: u64 = 50;
/// From so many sends on a turn is followed by courtesy.
const MANY_SENDS: u64 = 8;
/// Once that is forgiven. When it comes again soon, courtesy pauses for about so many turns, then twice as many and so on. A long pause
/// at once cost two cores a tenth of their durable writes, on a virtual machine that its host stops ten times a second.
const OFFENDED_TURNS_MIN: u32 = 32;
/// The longest pause.
const OFFENDED_TURNS_MAX: u32 = 1_000;
/// A core that was alone so many times in a row gives way once in so many turns: each time is a system call.
const LONELY_TURNS: u32 = 16;

/// Whether a core gives way to others before it takes its news.
#[derive(Clone, Copy, Debug, Default)]
pub struct Courtesy {
    /// Turns without courtesy that are left.
    pause: u32,
    /// The pause that the next abuse brings. Each harmless absence takes a turn off.
    grudge: u32,
    /// How often in a row nobody else ran.
    lonely: u32,
    /// Sends of the last turn.
    sends: u64,
    /// The most sends of a turn, less one for each turn that has sent since.
    clients: u64,
}

impl Courtesy {
    /// A turn has ended with so many sends.
    pub fn note_sends(&mut self, sends: u64) {
        self.sends = sends;
        if sends > 0 {
            self.clients = sends.min(CLIENTS_MAX).max(self.clients.saturating_sub(1));
        }
    }

    /// Whether the last turn has given many clients something to do.
    pub const fn has_answered_many(&self) -> bool {
        self.sends >= MANY_SENDS
    }

    /// For how long it gives way at most, as long as others run.
    pub const fn micros(&self) -> u64 {
        COURTESY_MICROS + self.clients * COURTESY_CLIENT_MICROS
    }

    /// Whether it does, where there is a reason to. Each call counts as a turn.
    pub const fn is_due(&mut self) -> bool {
        let is_due = self.pause == 0;
        self.pause = self.pause.saturating_sub(1);
        is_due
    }

    /// It gave way, and was back after so long. Answers whether there may be others who want to run.
    pub fn gave_way(&mut self, nanos: u64) -> bool {
        let was_alone = nanos <= ALONE_NANOS;
        self.lonely = if was_alone { self.lonely.saturating_add(1) } else { 0 };
        if nanos > ABUSED_NANOS + self.clients * CLIENT_NANOS {
            self.pause = self.grudge;
            self.grudge = (2 * self.grudge + OFFENDED_TURNS_MIN).min(OFFENDED_TURNS_MAX);
            return false;
        }
        self.grudge = self.grudge.saturating_sub(1);
        if self.lonely >= LONELY_TURNS {
            self.pause = LONELY_TURNS - 1;
        }
        !was_alone
    }
}

/// What a core waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Awaited {
    Messages,
    Disk,
    /// Messages, right behind the disk.
    Sequel,
}

/// What a look came to.
#[derive(Clone, Copy, Debug)]
pub struct Look {
    /// There is news, or the deadline has passed.
    pub found: bool,
    /// Somebody else ran on this CPU meanwhile.
    pub interrupted: bool,
}

/// The credits of one core.
#[derive(Debug)]
pub struct Spins {
    by_awaited: [Spin; 3],
    /// Until when waits are those for a [sequel](Awaited::Sequel).
    sequel_end: Mono,
}

impl Spins {
    /// Without any credit yet.
    pub fn new() -> Self {
        let by_awaited = [
            Spin::new(MESSAGES_MICROS, FAILURE),
            Spin::new(DISK_MICROS, MISS),
            Spin::new(SEQUEL_MICROS, MISS),
        ];
        Self { by_awaited, sequel_end: Mono::default() }
    }

    /// An operation of the disk has ended.
    pub fn disk_ended(&mut self, now: Mono) {
        self.sequel_end = now.plus_micros(SEQUEL_MICROS);
    }

    /// What the core waits for behind a turn that began at `begun`.
    pub fn awaited(&self, is_disk_busy: bool, begun: Mono) -> Awaited {
        match is_disk_busy {
            true => Awaited::Disk,
            false if begun < self.sequel_end => Awaited::Sequel,
            false => Awaited::Messages,
        }
    }

    pub const fn of(&mut self, awaited: Awaited) -> &mut Spin {
        &mut self.by_awaited[awaited as usize]
    }
}

/// The credit for waits of one kind.
#[derive(Clone, Copy, Debug)]
pub struct Spin {
    micros: u64,
    /// What a look costs that finds nothing.
    miss: i32,
    credit: i32,
}

impl Spin {
    const fn new(micros: u64, miss: i32) -> Self {
        Self { micros, miss, credit: 0 }
    }

    /// How long to look now, if it is worth it.
    pub fn micros(self) -> Option<u64> {
        (self.credit > 0).then_some(self.micros)
    }

    /// A look has ended.
    pub fn looked(&mut self, look: Look) {
        self.earn(match look {
            Look { interrupted: true, .. } => -FAILURE,
            Look { found: false, .. } => -self.miss,
            Look { found: true, .. } => 1,
        });
    }

    /// The core slept from `from` to `to`.
    pub fn slept(&mut self, from: Mono, to: Mono) {
        self.earn(if to < from.plus_micros(self.micros) { 1 } else { -1 });
    }

    fn earn(&mut self, credit: i32) {
        self.credit = (self.credit + credit).clamp(CREDIT_MIN, CREDIT_MAX);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FOUND: Look = Look { found: true, interrupted: false };
    const NOTHING: Look = Look { found: false, interrupted: false };

    #[test]
    fn courtesy_ends_when_it_is_abused() {
        let mut courtesy = Courtesy::default();
        assert!(courtesy.is_due());
        assert!(courtesy.gave_way(20_000), "a client has run, and others may want to");
        assert!(!courtesy.gave_way(300), "nobody else was there");
        assert!(courtesy.is_due());
        let mut pause_after = |harmless: u32| {
            (0..harmless).for_each(|_| assert!(courtesy.gave_way(20_000)));
            assert!(!courtesy.gave_way(3_000_000));
            (0..).take_while(|_| !courtesy.is_due()).count()
        };
        assert_eq!([100; 4].map(&mut pause_after), [0; 4], "a stall now and then is nobody's fault");
        assert_eq!([0; 6].map(&mut pause_after), [32, 96, 224, 480, 992, 1_000]);
        assert_eq!([10, 1_000].map(&mut pause_after), [990, 0]);
    }

    #[test]
    fn many_clients_may_take_longer_than_one_and_never_a_time_slice() {
        let mut courtesy = Courtesy::default();
        let mut bears = |turns: &[u64], micros: u64| {
            turns.iter().for_each(|&sends| courtesy.note_sends(sends));
            courtesy.gave_way(micros * 1_000)
        };
        assert!(!bears(&[1], 900));
        assert!(bears(&[50, 0, 2], 900));
        assert!(!bears(&[1_000], 1_400));
        assert!(!bears(&[1; 50], 900), "they have left");
    }

    #[test]
    fn courtesy_lasts_longer_behind_many_replies_within_a_bound() {
        let mut courtesy = Courtesy::default();
        let micros = [0, 25, 0, 1_000].map(|sends| {
            courtesy.note_sends(sends);
            courtesy.micros()
        });
        assert_eq!(micros, [200, 400, 400, 600]);
    }

    #[test]
    fn a_slow_kernel_is_not_taken_for_a_client() {
        let mut slow = Courtesy::default();
        assert_eq!(
            [2_000, 1_400, 3_400, 12_000].map(|nanos| slow.gave_way(nanos)),
            [false, false, false, true]
        );
        assert!(!slow.gave_way(6_800), "nor is a server that gives way in turn");
    }

    #[test]
    fn a_core_that_is_alone_seldom_gives_way_until_somebody_comes() {
        let mut courtesy = Courtesy::default();
        let mut given = |nanos| {
            let turn = |_: &u32| courtesy.is_due().then(|| courtesy.gave_way(nanos)).is_some();
            (0..10 * LONELY_TURNS).filter(turn).count() as u32
        };
        given(300);
        assert_eq!(given(300), 10);
        assert!(given(20_000) > 9 * LONELY_TURNS);
    }

    #[test]
    fn looking_starts_after_short_sleeps_and_ends_when_it_finds_nothing() {
        let mut spin = *Spins::new().of(Awaited::Messages);
        assert_eq!(spin.micros(), None);
        for _ in 0..CREDIT_MAX {
            spin.slept(Mono(0), Mono(MESSAGES_MICROS * 1_000 - 1));
        }
        assert_eq!(spin.micros(), Some(MESSAGES_MICROS));
        spin.looked(NOTHING);
        spin.looked(NOTHING);
        assert_eq!(spin.micros(), None);
        for _ in 0..1000 {
            spin.slept(Mono(0), Mono(MESSAGES_MICROS * 10_000));
        }
        for _ in 0..CREDIT_MAX {
            spin.slept(Mono(0), Mono(1));
        }
        assert_eq!(spin.micros(), None, "long sleeps are outweighed one by one");
    }

    #[test]
    fn a_disk_that_is_late_now_and_then_keeps_its_credit_and_a_shared_cpu_does_not() {
        let stays_awake = |tenth: Look| {
            let mut spin = *Spins::new().of(Awaited::Disk);
            (1..=1_000).for_each(|number| spin.looked(if number % 10 == 0 { tenth } else { FOUND }));
            spin.micros().is_some()
        };
        assert!(stays_awake(NOTHING));
        assert!(!stays_awake(Look { interrupted: true, ..NOTHING }));
        assert!(!stays_awake(Look { interrupted: true, ..FOUND }));
    }

    #[test]
    fn a_sequel_is_awaited_right_behind_the_disk_only() {
        let (mut spins, ended) = (Spins::new(), Mono(1_000_000));
        assert_eq!(spins.awaited(false, Mono(0)), Awaited::Messages);
        spins.disk_ended(ended);
        assert_eq!(spins.awaited(true, ended), Awaited::Disk);
        assert_eq!(spins.awaited(false, ended), Awaited::Sequel);
        assert_eq!(spins.awaited(false, ended.plus_micros(SEQUEL_MICROS)), Awaited::Messages);
    }
}
