//! The commands that rules speak of: those of the [`TABLE`], then those of Redis that are not served yet.
//!
//! The number of a command here is its bit in [`Commands`](super::commands::Commands); for those of the table it is that of
//! their `Label`.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use pinion_io::collect::CollectTree as _;

use super::redis;
use crate::family::TABLE;
use crate::table::Spec;

/// The categories of Redis 7.0, in its order. [`Category::all`] has more.
pub const CATEGORIES: [&str; 21] = [
    "keyspace",
    "read",
    "write",
    "set",
    "sortedset",
    "list",
    "hash",
    "string",
    "bitmap",
    "hyperloglog",
    "geo",
    "stream",
    "pubsub",
    "admin",
    "fast",
    "slow",
    "blocking",
    "dangerous",
    "connection",
    "transaction",
    "scripting",
];
const MODULE_CATEGORIES: [&str; 2] = ["json", "bloom"];
pub(super) const CATEGORY_COUNT: usize = CATEGORIES.len() + MODULE_CATEGORIES.len();

/// A category of commands, by its place.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Category(u8);

impl Category {
    /// All of them, in their order.
    pub fn all() -> impl Iterator<Item = Self> {
        (0..CATEGORY_COUNT as u8).map(Self)
    }

    /// The category of this name, in any case.
    #[must_use]
    pub fn named(name: &[u8]) -> Option<Self> {
        Self::all().find(|category| category.name().as_bytes().eq_ignore_ascii_case(name))
    }

    /// Its name.
    #[must_use]
    pub fn name(self) -> &'static str {
        let place = usize::from(self.0);
        CATEGORIES.get(place).unwrap_or_else(|| &MODULE_CATEGORIES[place - CATEGORIES.len()])
    }

    /// Whether it is among these, which are separated by blanks and begin with an at sign.
    fn is_in(self, categories: &str) -> bool {
        categories.split_ascii_whitespace().any(|category| category.strip_prefix('@') == Some(self.name()))
    }
}

/// The served commands and subcommands of a category, in the order of the table.
pub fn served_in(category: Category) -> impl Iterator<Item = &'static Spec> {
    served().filter(move |spec| category.is_in(spec.categories))
}

fn served() -> impl Iterator<Item = &'static Spec> {
    TABLE.iter().flat_map(|spec| std::iter::once(spec).chain(spec.subcommands))
}

/// The number of a command among all that rules may speak of.
pub(super) type Bit = u16;
/// A bit for each command. There are fewer than so many.
pub(super) type Bits = [u64; 8];

/// The place of a bit: its word, and the bit there.
pub(super) const fn place(bit: Bit) -> (usize, u64) {
    (bit as usize / 64, 1 << (bit % 64))
}

/// How a key is used: what a pattern must allow.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Use {
    /// Its value, or something about it, is answered.
    pub reads: bool,
    /// It is changed, made or removed.
    pub writes: bool,
}

impl Use {
    /// From the flags of the table.
    pub fn of_flags(flags: &str) -> Self {
        let has = |flag: &str| flags.split_ascii_whitespace().any(|own| own == flag);
        Self { reads: has("access"), writes: has("insert") || has("delete") || has("update") }
    }
}

/// The commands of a category.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Members {
    /// Those that Redis has, too. Only these decide which categories describe a set of commands, so that it is described as the
    /// oracle does.
    pub counted: Bits,
    /// Those that a rule about the category concerns: all that are in it, and the subcommands of containers that are.
    pub concerned: Bits,
}

/// What rules need to know of a command.
#[derive(Debug)]
pub(super) struct Known {
    /// Its name; of a subcommand `container|name`.
    pub name: &'static str,
    /// A bit for each category that it is in.
    categories: u32,
    /// Its subcommands.
    pub contains: Vec<Bit>,
    /// Whether it is one.
    pub is_contained: bool,
    /// Whether Redis has it, too.
    of_redis: bool,
    /// Whether every connection may run it, also one that has not authenticated yet.
    pub for_all: bool,
    /// How its first key is used, and those behind it.
    pub uses: [Use; 2],
    /// Whether that depends on its options.
    pub use_varies: bool,
}

impl Known {
    fn new(name: &'static str, categories: &str) -> Self {
        let bits = Category::all().filter(|category| category.is_in(categories));
        Self {
            name,
            categories: bits.fold(0, |bits, category| bits | 1 << category.0),
            contains: Vec::new(),
            is_contained: name.contains('|'),
            of_redis: false,
            for_all: false,
            uses: [Use::default(); 2],
            use_varies: false,
        }
    }

    fn served(spec: &'static Spec) -> Self {
        let first = spec.keys.map_or("", |keys| keys.flags);
        Self {
            for_all: spec.has_flag("no_auth"),
            uses: [first, spec.second_key.unwrap_or(first)].map(Use::of_flags),
            use_varies: first.contains("variable_flags"),
            ..Self::new(spec.name, spec.categories)
        }
    }

    fn is_in(&self, category: Category) -> bool {
        self.categories & 1 << category.0 != 0
    }
}

struct Catalog {
    known: Vec<Known>,
    by_name: BTreeMap<&'static str, Bit>,
    members: [Members; CATEGORY_COUNT],
}

static CATALOG: LazyLock<Catalog> = LazyLock::new(|| {
    let mut known: Vec<Known> = served().map(Known::served).collect();
    let mut by_name: BTreeMap<&str, Bit> = (0..).zip(&known).map(|(bit, one)| (one.name, bit)).collect_tree();
    for (categories, names) in redis::COMMANDS {
        for name in *names {
            let bit = *by_name.entry(name).or_insert_with(|| {
                known.push(Known::new(name, categories));
                (known.len() - 1) as Bit
            });
            known[usize::from(bit)].of_redis = true;
        }
    }
    for bit in 0..known.len() {
        if let Some((container, _)) = known[bit].name.split_once('|') {
            known[usize::from(by_name[container])].contains.push(bit as Bit);
        }
    }
    let members = std::array::from_fn(|at| members(&known, Category(at as u8)));
    Catalog { known, by_name, members }
});

fn members(known: &[Known], category: Category) -> Members {
    let mut members = Members::default();
    for (bit, one) in (0..).zip(known).filter(|(_, one)| one.is_in(category)) {
        let (word, mask) = place(bit);
        members.counted[word] |= if one.of_redis { mask } else { 0 };
        for &concerned in one.contains.iter().chain([&bit]) {
            let (word, mask) = place(concerned);
            members.concerned[word] |= mask;
        }
    }
    members
}

/// The commands of a category.
pub(super) fn members_of(category: Category) -> &'static Members {
    &CATALOG.members[usize::from(category.0)]
}

/// All of them, by their bits.
pub(super) fn all() -> &'static [Known] {
    &CATALOG.known
}

/// The command of this name, in any case: `get`, `config|set`.
pub(super) fn find(name: &[u8]) -> Option<Bit> {
    let name = str::from_utf8(name).ok()?.to_ascii_lowercase();
    CATALOG.by_name.get(&name[..]).copied()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Label;

    /// What is judged is the command that is counted, and has the categories that Redis gives it.
    #[test]
    fn bits_are_those_of_labels_and_categories_those_of_redis() {
        for (place, spec) in served().enumerate() {
            assert_eq!(Label::from_code(place as u64).name(), spec.name);
            assert_eq!(find(spec.name.to_ascii_uppercase().as_bytes()), Some(place as Bit));
            let of_redis = redis::COMMANDS.iter().find(|(_, names)| names.contains(&spec.name));
            if let Some((categories, _)) = of_redis {
                let known = Known::new("", categories);
                assert_eq!(all()[place].categories, known.categories, "{}", spec.name);
            }
        }
        assert_eq!(find(b"nonsense"), None);
        assert!(all()[usize::from(find(b"config").expect("it is there"))].contains.len() >= 5);
        assert!(find(b"zadd").is_some(), "a command that comes later");
    }
}
