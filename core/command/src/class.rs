//! The classes of a command, from which a connection decides what may overlap with it.

use crate::lookup::CommandId;
use crate::table::{COUNT, Spec, TABLE};

/// A set of classes. A [`Spec`] declares those that do not follow from its flags.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Class(u16);

impl Class {
    pub const NONE: Self = Self(0);
    /// A write on a collection whose reply may hold the only copy of a value.
    pub const TAKES: Self = Self(1);
    /// The same, and its last argument may be the number of values.
    pub const POPS: Self = Self(Self::TAKES.0 | 2);
    /// A write that stores a result of any size under another key.
    pub const COPIES: Self = Self(Self::INFLATES.0 | 4);
    /// Its work is in proportion to its request. Every command with the flag `fast` has this class.
    pub const CHEAP: Self = Self(8);
    /// It may change keys. Every command with the flag `write` has this class.
    pub const WRITES: Self = Self(16);
    /// It may return a whole collection. Every read on a collection that is not cheap has this class.
    pub const READS_COLLECTION: Self = Self(32);
    /// A write on a collection that cannot exceed a size limit if its request is small, whatever the keys hold. For a
    /// pop, this holds without a count. Other writes of its pipeline need not wait for its result.
    pub const BOUNDED: Self = Self(64);
    /// A write that stores the elements of a compressed payload.
    pub const UNPACKS: Self = Self(Self::COPIES.0 | 128);
    /// A write whose result may exceed what a job can store at once.
    pub const OUTGROWS_JOBS: Self = Self(Self::COPIES.0 | 256);
    /// It sends a message.
    pub const PUBLISHES: Self = Self(512);
    /// A write that may add far more to a key than its arguments.
    pub const INFLATES: Self = Self(1024);
    /// It adds no more to its keys than its arguments, and writes at most about four times what they hold. Every
    /// command on strings, hashes, lists, sets and sorted sets has this class, unless it inflates.
    pub const PROPORTIONAL: Self = Self(2048);

    #[must_use]
    pub const fn and(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    /// Whether it includes all of `other`.
    #[inline]
    #[must_use]
    pub const fn has(self, other: Self) -> bool {
        self.0 & other.0 == other.0
    }

    /// The declared classes of a command, and those that follow from its flags.
    #[must_use]
    pub const fn of(spec: &Spec) -> Self {
        let mut class = spec.class;
        if has_word(spec.flags, "fast") {
            class = class.and(Self::CHEAP);
        }
        if has_word(spec.flags, "write") {
            class = class.and(Self::WRITES);
        }
        if has_word("generic string hash list set sorted-set geo", spec.group) && !class.has(Self::INFLATES) {
            class = class.and(Self::PROPORTIONAL);
        }
        let is_collection = has_word("hash list set sorted-set geo stream json", spec.group);
        if is_collection && has_word(spec.flags, "readonly") && !class.has(Self::CHEAP) {
            class = class.and(Self::READS_COLLECTION);
        }
        class
    }
}

const fn has_word(words: &str, word: &str) -> bool {
    let (words, word, mut start, mut end) = (words.as_bytes(), word.as_bytes(), 0, 0);
    while end <= words.len() {
        if end == words.len() || words[end] == b' ' {
            if words.split_at(end).0.split_at(start).1.eq_ignore_ascii_case(word) {
                return true;
            }
            start = end + 1;
        }
        end += 1;
    }
    false
}

impl CommandId {
    /// Whether the command has a class.
    #[inline]
    #[must_use]
    pub fn has(self, class: Class) -> bool {
        static CLASSES: [Class; COUNT] = {
            let (mut classes, mut id) = ([Class::NONE; COUNT], 0);
            while id < COUNT {
                classes[id] = Class::of(&TABLE[id]);
                id += 1;
            }
            classes
        };
        CLASSES[self.index()].has(class)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lookup;

    #[test]
    fn classes_follow_from_declarations_and_flags() {
        let has = |name: &str, class| lookup(name.as_bytes()).is_some_and(|id| id.has(class));
        assert!(has("lpop", Class::POPS.and(Class::CHEAP).and(Class::WRITES)));
        assert!(has("lmove", Class::TAKES.and(Class::CHEAP)) && !has("lmove", Class::POPS));
        assert!(has("lrange", Class::READS_COLLECTION) && !has("hget", Class::READS_COLLECTION));
        assert!(!has("ltrim", Class::CHEAP) && !has("get", Class::WRITES));
    }

    /// A new command with such a name most likely needs the class.
    #[test]
    fn pops_take_and_stores_copy() {
        for spec in &TABLE {
            assert!(!spec.name.contains("pop") || spec.class.has(Class::TAKES), "{}", spec.name);
            let is_store = spec.name.contains("store");
            assert!(!is_store || spec.class.has(Class::COPIES), "{}", spec.name);
        }
    }
}
