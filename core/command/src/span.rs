//! The range of slots that the keys of a command or transaction span.

use crate::{Action, BitField, Restore};
use std::ops::RangeInclusive;

use pinion_state::operation::Operation;
use pinion_state::{Key, SLOT_COUNT, Slot};

/// The lowest and the highest slot of some keys.
#[derive(Clone, Copy, Debug, Default)]
pub struct Span {
    slots: Option<(Slot, Slot)>,
    /// Whether the coordinator must run the command, even if one group owns every slot.
    pub needs_session: bool,
}

impl Span {
    pub fn of_keys<'k>(keys: impl Iterator<Item = Key<'k>>) -> Self {
        let mut span = Self::default();
        keys.for_each(|key| span.add(key));
        span
    }

    pub fn of_operation(operation: Operation<'_>) -> Self {
        if let Some(slot) = operation.only_key().map(Slot::of) {
            return Self { slots: Some((slot, slot)), needs_session: false };
        }
        let mut span = Self::default();
        span.add_operation(operation);
        span
    }

    pub fn add(&mut self, key: Key<'_>) {
        let (first, last) = self.slots.unwrap_or((key.slot(), key.slot()));
        self.slots = Some((first.min(key.slot()), last.max(key.slot())));
    }

    /// Adds a command that may use any key.
    pub const fn add_all(&mut self) {
        self.slots = Some((Slot(0), Slot(SLOT_COUNT - 1)));
    }

    pub fn add_operation(&mut self, operation: Operation<'_>) {
        operation.for_each_key(|key| self.add(key));
        if operation.has_pattern() {
            self.add_all();
        }
        self.needs_session |= operation.swaps_databases();
    }

    /// Without any key, it is slot 0.
    pub fn slots(self) -> RangeInclusive<Slot> {
        let (first, last) = self.slots.unwrap_or((Slot(0), Slot(0)));
        first..=last
    }

    pub fn first(self) -> Slot {
        *self.slots().start()
    }

    /// The slot of all its keys, if they have the same one.
    pub fn only_slot(self) -> Option<Slot> {
        self.slots.filter(|(first, last)| first == last).map(|(first, _)| first)
    }
}

impl Action<'_> {
    /// The key of a command that names exactly one.
    #[inline(always)]
    pub fn only_key(&self) -> Option<Key<'_>> {
        match self {
            Self::Write(command) => command.single_key(),
            Self::Read(read) => read.single_key(),
            Self::BitField(BitField { key, .. })
            | Self::Restore(Restore { key, .. })
            | Self::Judge { key, .. } => Some(*key),
            Self::Operation(operation) | Self::Records(operation) => operation.only_key(),
            _ => None,
        }
    }

    /// Passes each key of a command on keys to `each`. Returns false for any other action.
    #[inline(always)]
    pub fn for_each_key<'s>(&'s self, mut each: impl FnMut(Key<'s>)) -> bool {
        let Some(key) = self.only_key() else { return self.for_each_of_several(&mut each) };
        each(key);
        true
    }

    #[inline(never)]
    fn for_each_of_several<'s>(&'s self, each: &mut dyn FnMut(Key<'s>)) -> bool {
        match self {
            Self::Write(command) => command.for_each_key(each),
            Self::Read(read) => read.for_each_key(each),
            Self::Keyed(keyed) => keyed.keys().for_each(each),
            Self::Operation(operation) | Self::Records(operation) => {
                operation.as_operation().for_each_key(each)
            }
            _ => return false,
        }
        true
    }

    /// The slots of a command on keys.
    #[inline]
    pub fn span(&self) -> Option<Span> {
        match self {
            Self::Operation(operation) | Self::Records(operation)
                if operation.only_key().is_none() || operation.as_operation().has_pattern() =>
            {
                Some(Span::of_operation(operation.as_operation()))
            }
            _ => {
                let mut span = Span::default();
                self.for_each_key(|key| span.add(key)).then_some(span)
            }
        }
    }
}
