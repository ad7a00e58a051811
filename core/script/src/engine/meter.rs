//! Counts the work and the memory of one Lua state, and decides when its script pauses or ends.

use std::cell::Cell;

/// The memory of one Lua state: its values, its compiled scripts and its uncollected garbage.
pub const MEMORY_BYTES_MAX: usize = 128 << 20;
/// The steps of one run. A step is one Lua instruction, or about as much work in a library.
pub const STEPS_MAX: u64 = 250_000_000;
/// Copying or scanning this many bytes counts as one step.
pub const STEP_BYTES: usize = 16;

/// Steps between two chances to pause, while all allocations are small.
const PAUSE_STEPS_MAX: usize = 1024;
/// One instruction can copy or compare the largest string. The steps between two chances to pause
/// are limited so that together they process at most this many bytes.
const PAUSE_BYTES_MAX: usize = 256 << 20;
/// The same for comparing strings, which is much slower if they have many zero bytes.
const COMPARED_BYTES_MAX: usize = 16 << 20;
/// Instructions between two calls of the hook.
const HOOK_STEPS_MAX: usize = 128;
/// Lua cannot recover from every failed allocation, so smaller ones succeed even above the limit.
/// The script then ends at its next instruction.
const REFUSABLE_BYTES_MIN: usize = 64 << 10;
/// Growth of the heap below which no full collection is forced.
const GARBAGE_BYTES_MIN: usize = 8 << 20;

/// Why a script was ended. It cannot catch any of these.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Halt {
    /// It exceeded its steps.
    Steps,
    /// It exceeded [`MEMORY_BYTES_MAX`].
    Memory,
    /// Its reply is too long.
    Reply,
    /// It called a command that is too long.
    Request,
    /// A pattern or a MessagePack value is nested too deeply.
    Depth,
    /// Its caller dropped it.
    Cancelled,
}

#[derive(Debug, Default)]
pub(super) struct Meter {
    steps: Cell<u64>,
    steps_max: Cell<u64>,
    /// The count of steps at which the script may pause next.
    pause_at: Cell<u64>,
    used_bytes: Cell<usize>,
    /// The usage above which a full collection is forced. Lua's own collector advances by a fixed
    /// amount per allocation, so it falls behind a script that makes large strings.
    collect_at: Cell<usize>,
    /// An upper bound on the size of a live allocation.
    largest_bytes: Cell<usize>,
    /// The same for the strings that runs have made. A string is never resized.
    largest_string_bytes: Cell<usize>,
    halt: Cell<Option<Halt>>,
}

impl Meter {
    pub fn begin(&self, steps_max: u64) {
        self.steps.set(0);
        self.steps_max.set(steps_max);
        self.halt.set(None);
        self.schedule_pause();
    }

    pub fn steps(&self) -> u64 {
        self.steps.get()
    }

    pub fn halt(&self) -> Option<Halt> {
        self.halt.get()
    }

    /// Ends the script. The first reason counts.
    pub fn stop(&self, reason: Halt) {
        self.halt.set(self.halt.get().or(Some(reason)));
        self.pause_at.set(0);
    }

    /// Counts steps. Returns whether it is time for [`Meter::schedule_pause`].
    #[inline]
    pub fn count(&self, steps: usize) -> bool {
        self.steps.set(self.steps.get() + steps as u64);
        self.steps.get() >= self.pause_at.get()
    }

    /// Enforces the limit on steps, and sets the next chance to pause.
    pub fn schedule_pause(&self) {
        if self.steps.get() > self.steps_max.get() {
            self.stop(Halt::Steps);
        }
        if self.halt().is_none() {
            self.pause_at.set(self.steps.get() + self.pause_steps() as u64);
        }
    }

    #[inline]
    fn pause_steps(&self) -> usize {
        if !self.has_large_values() && self.largest_string_bytes.get() <= COMPARED_BYTES_MAX / PAUSE_STEPS_MAX
        {
            return PAUSE_STEPS_MAX;
        }
        let comparisons = COMPARED_BYTES_MAX / self.largest_string_bytes.get().max(1);
        (PAUSE_BYTES_MAX / self.largest_bytes.get().max(1)).min(comparisons).clamp(1, PAUSE_STEPS_MAX)
    }

    /// Whether a single instruction may take long.
    pub fn has_large_values(&self) -> bool {
        self.largest_bytes.get() > PAUSE_BYTES_MAX / PAUSE_STEPS_MAX
    }

    /// Whether a string makes the hook run more often than usual.
    pub fn has_long_strings(&self) -> bool {
        self.largest_string_bytes.get() > COMPARED_BYTES_MAX / HOOK_STEPS_MAX
    }

    /// Notes that the values of all earlier runs have been freed.
    pub fn forget_strings(&self) {
        self.largest_string_bytes.set(0);
    }

    /// The number of instructions after which the hook must run.
    pub fn hook_steps(&self) -> i32 {
        if self.halt().is_some() { 1 } else { self.pause_steps().min(HOOK_STEPS_MAX) as i32 }
    }

    pub fn used_bytes(&self) -> usize {
        self.used_bytes.get()
    }

    pub fn release(&self, bytes: usize) {
        self.used_bytes.set(self.used_bytes.get() - bytes);
    }

    pub fn hold(&self, bytes: usize) -> Held<'_> {
        self.used_bytes.set(self.used_bytes.get() + bytes);
        Held { meter: self, bytes }
    }

    /// Accounts for an allocation that grows from `old` to `new` bytes.
    #[inline]
    pub fn grow(&self, old: usize, new: usize, may_refuse: bool) -> Growth {
        let used = self.used_bytes.get() + (new - old);
        if used > MEMORY_BYTES_MAX {
            self.stop(Halt::Memory);
            if may_refuse && new >= REFUSABLE_BYTES_MIN {
                return Growth::Refused;
            }
        }
        self.used_bytes.set(used);
        self.count((new - old) / (4 * STEP_BYTES));
        self.largest_bytes.set(self.largest_bytes.get().max(new));
        if old == 0 {
            self.largest_string_bytes.set(self.largest_string_bytes.get().max(new));
        }
        if new >= REFUSABLE_BYTES_MIN || used > MEMORY_BYTES_MAX { Growth::Urgent } else { Growth::Granted }
    }

    pub fn needs_collection(&self) -> bool {
        self.used_bytes.get() > self.collect_at.get().max(GARBAGE_BYTES_MIN)
    }

    /// Notes that a full collection has ended.
    pub fn collected(&self) {
        let live = self.used_bytes.get();
        let growth = live.min(MEMORY_BYTES_MAX.saturating_sub(live) / 2);
        self.collect_at.set(live + growth.max(GARBAGE_BYTES_MIN));
        self.largest_bytes.set(self.largest_bytes.get().min(live));
        self.largest_string_bytes.set(self.largest_string_bytes.get().min(live));
    }
}

/// Memory outside the Lua heap that counts as used.
pub struct Held<'a> {
    meter: &'a Meter,
    bytes: usize,
}

impl Drop for Held<'_> {
    fn drop(&mut self) {
        self.meter.release(self.bytes);
    }
}

/// The verdict on an allocation.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Growth {
    Granted,
    /// Granted, but the hook must run at the next instruction.
    Urgent,
    Refused,
}
