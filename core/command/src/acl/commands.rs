//! A set of commands, as rules make it and as it is described.

use std::collections::BTreeMap;

use indexmap::IndexMap;
use rustc_hash::FxBuildHasher;

use super::catalog::{self, Bit, Bits, Category, place};

/// The last bit is no command: it tells that commands are allowed that nobody knows yet.
const FUTURE: Bit = (size_of::<Bits>() * 8 - 1) as Bit;

/// Which commands may be run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Commands {
    bits: Bits,
    /// Commands that may be run with certain first arguments only: each in lowercase, and as it was given.
    first_arguments: BTreeMap<Bit, IndexMap<Vec<u8>, Vec<u8>, FxBuildHasher>>,
}

impl Commands {
    /// None.
    pub const NONE: Self = Self { bits: [0; 8], first_arguments: BTreeMap::new() };
    /// All, those of later versions included.
    pub const ALL: Self = Self { bits: [u64::MAX; 8], first_arguments: BTreeMap::new() };

    /// Whether nothing is left out.
    pub fn is_all(&self) -> bool {
        self.bits == Self::ALL.bits
    }

    #[inline]
    pub const fn has(&self, bit: Bit) -> bool {
        let (word, mask) = place(bit);
        self.bits[word] & mask != 0
    }

    /// Whether a command may be run that has this first argument.
    #[inline]
    pub fn permits(&self, bit: Bit, first_argument: Option<&[u8]>) -> bool {
        self.has(bit)
            || first_argument.is_some_and(|given| {
                self.first_arguments_of(bit).any(|allowed| allowed.eq_ignore_ascii_case(given))
            })
    }

    /// Whether `other` permits everything that this set permits.
    pub fn is_within(&self, other: &Self) -> bool {
        self.bits.iter().zip(other.bits).all(|(own, others)| own & !others == 0)
            && self
                .first_arguments
                .iter()
                .all(|(&bit, allowed)| allowed.keys().all(|it| other.permits(bit, Some(it))))
    }

    fn first_arguments_of(&self, bit: Bit) -> impl Iterator<Item = &Vec<u8>> {
        self.first_arguments.get(&bit).into_iter().flat_map(IndexMap::values)
    }

    const fn put(&mut self, bit: Bit, allowed: bool) {
        let (word, mask) = place(bit);
        if allowed {
            self.bits[word] |= mask;
        } else {
            self.bits[word] &= !mask;
        }
    }

    /// Allows or forbids a command with all its subcommands.
    pub fn set(&mut self, bit: Bit, allowed: bool) {
        self.put(bit, allowed);
        self.first_arguments.remove(&bit);
        for &contained in &catalog::all()[usize::from(bit)].contains {
            self.put(contained, allowed);
        }
    }

    /// Allows or forbids every command of a category.
    pub fn set_category(&mut self, category: Category, allowed: bool) {
        let concerned = &catalog::members_of(category).concerned;
        for (word, mask) in self.bits.iter_mut().zip(concerned) {
            *word = if allowed { *word | mask } else { *word & !mask };
        }
        self.first_arguments.retain(|of, _| {
            let (word, mask) = place(*of);
            concerned[word] & mask == 0
        });
    }

    /// Allows a command with this first argument.
    pub fn allow_with(&mut self, bit: Bit, first_argument: &[u8]) {
        let known = self.first_arguments.entry(bit).or_default();
        known.entry(first_argument.to_ascii_lowercase()).or_insert_with(|| first_argument.to_vec());
    }

    /// Commands of a category that are in the set, and those that are not.
    fn count(&self, category: Category) -> (u32, u32) {
        let counted = &catalog::members_of(category).counted;
        self.bits.iter().zip(counted).fold((0, 0), |(on, off), (own, mask)| {
            (on + (own & mask).count_ones(), off + (!own & mask).count_ones())
        })
    }

    /// Rules that make this set, as the oracle finds them: everything or nothing, then the categories that fit best, one after
    /// another, then single commands.
    pub fn describe(&self, out: &mut Vec<u8>) {
        // Who may run everything but a few commands shall be able to run later ones, too.
        let (add, mut described) = if self.has(FUTURE) { (false, Self::ALL) } else { (true, Self::NONE) };
        out.extend_from_slice(if add { b"-@all" } else { b"+@all" });
        let mut left = self.clone();
        let mut categories: Vec<Category> = Category::all().collect();
        while let Some(at) = left.best_fit(&categories, add) {
            let category = categories.remove(at);
            out.extend_from_slice(if add { b" +@" } else { b" -@" });
            out.extend_from_slice(category.name().as_bytes());
            described.set_category(category, add);
            left.set_category(category, !add);
        }
        for (bit, known) in (0..).zip(catalog::all()).filter(|(_, known)| !known.is_contained) {
            self.describe_one(bit, &mut described, out);
            known.contains.iter().for_each(|&contained| self.describe_one(contained, &mut described, out));
        }
        debug_assert_eq!(described.bits, self.bits);
    }

    /// The category that has more in common with the set than not, of these the one with the fewest differences, of these the
    /// one with the most in common.
    fn best_fit(&self, categories: &[Category], add: bool) -> Option<usize> {
        let mut best: Option<(usize, u32, u32)> = None;
        for (at, &category) in categories.iter().enumerate() {
            let (on, off) = self.count(category);
            let (same, different) = if add { (on, off) } else { (off, on) };
            let better =
                best.is_none_or(|(_, least, most)| different < least || different == least && same > most);
            if same > different && better {
                best = Some((at, different, same));
            }
        }
        best.map(|(at, ..)| at)
    }

    fn describe_one(&self, bit: Bit, described: &mut Self, out: &mut Vec<u8>) {
        let (name, allowed) = (catalog::all()[usize::from(bit)].name.as_bytes(), self.has(bit));
        if allowed != described.has(bit) {
            out.extend_from_slice(if allowed { b" +" } else { b" -" });
            out.extend_from_slice(name);
            described.set(bit, allowed);
        }
        if !allowed {
            for argument in self.first_arguments_of(bit) {
                out.extend_from_slice(&[b" +", name, b"|", argument].concat());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn there_is_a_bit_for_every_command() {
        assert!(catalog::all().len() < usize::from(FUTURE));
    }

    /// Whatever was allowed and forbidden, its description makes the same set.
    #[test]
    fn a_description_makes_the_same_set() {
        let mut rng = fastrand::Rng::with_seed(17);
        for _ in 0..300 {
            let mut commands = if rng.bool() { Commands::ALL } else { Commands::NONE };
            for _ in 0..rng.usize(..12) {
                if rng.u8(..3) == 0 {
                    let category = Category::all().nth(rng.usize(..catalog::CATEGORIES.len()));
                    commands.set_category(category.expect("there are so many"), rng.bool());
                } else {
                    commands.set(rng.u16(..catalog::all().len() as Bit), rng.bool());
                }
            }
            let mut text = Vec::new();
            commands.describe(&mut text);
            let mut again = super::super::Selector::new();
            for rule in text.split(|byte| *byte == b' ') {
                again.apply(rule).expect("a description is made of rules");
            }
            assert_eq!(again.commands, commands, "{}", text.escape_ascii());
        }
    }
}
