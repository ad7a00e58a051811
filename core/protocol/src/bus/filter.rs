//! A summary of subscriptions, by which a publisher skips the nodes that have no receiver.
//!
//! It is a bitmap of fixed size. A channel sets one bit by its hash, and a pattern sets one by the
//! hash of its literal prefix. A filter may admit a message that has no receiver, but never rejects one
//! that has. With very many subscriptions it admits everything. Nodes must agree on these hashes.

use super::Space;

/// The bits for channels and sharded channels.
const CHANNEL_BITS: u32 = 15 * 1_024;
/// The bits for patterns. They are separate, because a message tests several of them.
const PATTERN_BITS: u32 = 1_024;
const WORDS: usize = (CHANNEL_BITS + PATTERN_BITS) as usize / 64;
/// The literal prefix of a pattern is shortened to one of these lengths.
const PREFIX_BYTES: [usize; 6] = [0, 2, 4, 8, 16, 32];

/// A position in a [`Filter`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Bit(u16);

impl Bit {
    /// The bit that a subscription sets.
    #[must_use]
    pub fn of(space: Space, name: &[u8]) -> Self {
        if space != Space::Pattern {
            return Self((crc32c::crc32c_append(space as u32, name) % CHANNEL_BITS) as u16);
        }
        let literal = name.iter().take_while(|byte| !b"*?[\\".contains(byte)).count();
        Self::of_prefix(&name[..PREFIX_BYTES.into_iter().rfind(|bytes| *bytes <= literal).unwrap_or(0)])
    }

    fn of_prefix(prefix: &[u8]) -> Self {
        Self((CHANNEL_BITS + crc32c::crc32c(prefix) % PATTERN_BITS) as u16)
    }

    /// The word of this bit, and its mask there.
    const fn place(self) -> (usize, u64) {
        (self.0 as usize / 64, 1 << (self.0 % 64))
    }
}

/// The bits of all subscriptions that could receive one message.
#[derive(Clone, Copy, Debug)]
pub struct Probe([Bit; 1 + PREFIX_BYTES.len()]);

impl Probe {
    /// That of a message to this channel.
    #[must_use]
    pub fn of(space: Space, channel: &[u8]) -> Self {
        let mut bits = [Bit::of(space, channel); 1 + PREFIX_BYTES.len()];
        if space == Space::Channel {
            let prefixes = PREFIX_BYTES.into_iter().map_while(|bytes| channel.get(..bytes));
            bits[1..].iter_mut().zip(prefixes).for_each(|(bit, prefix)| *bit = Bit::of_prefix(prefix));
        }
        Self(bits)
    }
}

/// A set of [bits](Bit). It takes 2 KiB.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Filter(Box<[u64; WORDS]>);

impl Default for Filter {
    fn default() -> Self {
        Self(Box::new([0; WORDS]))
    }
}

impl Filter {
    /// Whether no bit is set.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.iter().all(|word| *word == 0)
    }

    /// Whether a bit is set.
    #[must_use]
    pub fn has(&self, bit: Bit) -> bool {
        let (word, mask) = bit.place();
        self.0[word] & mask != 0
    }

    /// Whether a message may have a receiver.
    #[must_use]
    pub fn admits(&self, probe: &Probe) -> bool {
        probe.0.iter().any(|bit| self.has(*bit))
    }

    /// Sets a bit. Returns whether it was clear.
    pub fn insert(&mut self, bit: Bit) -> bool {
        let ((word, mask), was_set) = (bit.place(), self.has(bit));
        self.0[word] |= mask;
        !was_set
    }

    /// Sets the bits that `other` has.
    pub fn unite(&mut self, other: &Self) {
        self.0.iter_mut().zip(other.0.iter()).for_each(|(own, other)| *own |= other);
    }

    /// Clears the bits that `other` lacks.
    pub fn intersect(&mut self, other: &Self) {
        self.0.iter_mut().zip(other.0.iter()).for_each(|(own, other)| *own &= other);
    }

    /// Encodes the bits that differ from `before`, as a list of `u16` positions.
    #[must_use]
    pub fn difference(&self, before: &Self) -> Vec<u8> {
        let mut out = Vec::new();
        for (word, (own, before)) in (0u16..).zip(self.0.iter().zip(before.0.iter())) {
            let mut changed = own ^ before;
            while changed != 0 {
                out.extend((word * 64 + changed.trailing_zeros() as u16).to_le_bytes());
                changed &= changed - 1;
            }
        }
        out
    }

    /// Applies a [difference](Self::difference). Returns `None` if it is malformed.
    pub fn apply(&mut self, difference: &[u8]) -> Option<()> {
        let (positions, []) = difference.as_chunks() else { return None };
        for position in positions {
            let (word, mask) = Bit(u16::from_le_bytes(*position)).place();
            *self.0.get_mut(word)? ^= mask;
        }
        Some(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn filter_of(space: Space, name: &[u8]) -> Filter {
        let mut filter = Filter::default();
        filter.insert(Bit::of(space, name));
        filter
    }

    #[test]
    fn a_pattern_admits_every_channel_that_it_matches() {
        let (mut rng, mut matches) = (fastrand::Rng::with_seed(1), 0);
        for _ in 0..20_000 {
            let prefix = vec![b'a'; rng.usize(..36)];
            let [pattern, channel] = [&b"ab*?[]^\\"[..], b"aab*\\"].map(|bytes| {
                let rest = (0..rng.usize(..4)).map(|_| bytes[rng.usize(..bytes.len())]);
                Vec::from_iter(prefix.iter().copied().chain(rest))
            });
            if pinion_state::glob_matches(&pattern, &channel) {
                let probe = Probe::of(Space::Channel, &channel);
                assert!(filter_of(Space::Pattern, &pattern).admits(&probe), "{pattern:?} {channel:?}");
                matches += 1;
            }
        }
        assert!(matches > 1_000, "{matches}");
    }

    #[test]
    fn other_channels_and_namespaces_are_rejected() {
        let admits = |filter: &Filter| {
            [(Space::Channel, "news"), (Space::Channel, "sport"), (Space::Shard, "news")]
                .map(|(space, channel)| filter.admits(&Probe::of(space, channel.as_bytes())))
        };
        assert_eq!(admits(&filter_of(Space::Channel, b"news")), [true, false, false]);
        assert_eq!(admits(&filter_of(Space::Shard, b"news")), [false, false, true]);
        assert_eq!(admits(&filter_of(Space::Pattern, b"sp*")), [false, true, false]);
        assert_eq!(admits(&filter_of(Space::Pattern, b"*")), [true, true, false]);
    }

    #[test]
    fn differences_are_stable_and_malformed_ones_are_refused() {
        let (mut filter, next) = (filter_of(Space::Channel, b"123456789"), filter_of(Space::Pattern, b"*"));
        let difference = next.difference(&filter);
        // The first position is the check value of CRC-32C, modulo the bits for channels.
        assert_eq!(difference, [(0xe306_9283_u32 % 15_360) as u16, 15_360].map(u16::to_le_bytes).concat());
        assert_eq!((filter.apply(&difference), &filter), (Some(()), &next));
        assert_eq!([filter.apply(&[0]), filter.apply(&[0, 64])], [None; 2]);
    }
}
