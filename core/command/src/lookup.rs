//! Finds a command by its name, without allocation.
//!
//! The first bytes and the length of a name are folded into one integer, which is looked up in an
//! open-addressed table that is built at compile time.

use super::table::{COUNT, Spec, TABLE};

/// The bytes of a name that its folded form holds.
const FOLDED_BYTES: usize = 15;
/// The length of the longest possible name.
const NAME_BYTES_MAX: usize = 31;
/// Places of the hash table. It is at most a quarter full, so probe sequences are short.
const PLACES: usize = 2048;
const FREE: u16 = u16::MAX;
const _: () = assert!(4 * COUNT <= PLACES);

/// A command: its row in the [`TABLE`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct CommandId(u16);

impl CommandId {
    /// The command of this name, in small letters, if there is one; for constants.
    pub const fn named(name: &str) -> Option<CommandId> {
        let folded = fold_const(name.as_bytes());
        let mut id = 0;
        while id < COUNT {
            if NAMES[id] == folded && TABLE[id].name.eq_ignore_ascii_case(name) {
                return Some(CommandId(id as u16));
            }
            id += 1;
        }
        None
    }

    /// Its row.
    #[inline]
    pub fn spec(self) -> &'static Spec {
        &TABLE[self.0 as usize]
    }

    /// Whether other names fold to the same integer: its name is long, or has more than letters.
    #[inline]
    fn is_ambiguous(self) -> bool {
        static SIGNED: [bool; COUNT] = {
            let (mut signed, mut id) = ([false; COUNT], 0);
            while id < COUNT {
                let (name, mut at) = (TABLE[id].name.as_bytes(), 0);
                signed[id] = name.len() > FOLDED_BYTES;
                while at < name.len() {
                    signed[id] |= is_sign(name[at]);
                    at += 1;
                }
                id += 1;
            }
            signed
        };
        SIGNED[self.0 as usize]
    }

    /// Its place in the table.
    pub fn index(self) -> usize {
        self.0 as usize
    }

    /// Whether this is its name, in small letters.
    pub fn is(self, name: &str) -> bool {
        self.spec().name == name
    }

    /// Whether its typed reply Ok is shown as 1, and Nil as 0.
    #[inline]
    pub fn answers_one_or_zero(self) -> bool {
        const SETNX: CommandId = CommandId::named("setnx").expect("it is in the table");
        self == SETNX
    }
}

/// The command of this name, in small or capital letters.
#[inline(always)]
pub fn lookup(name: &[u8]) -> Option<CommandId> {
    let folded = fold(name)?;
    let mut place = place(folded);
    while INDEX[place] != FREE {
        let id = CommandId(INDEX[place]);
        if NAMES[id.index()] == folded
            && (!id.is_ambiguous() || id.spec().name.as_bytes().eq_ignore_ascii_case(name))
        {
            return Some(id);
        }
        place = (place + 1) % PLACES;
    }
    None
}

/// Folds a name into an integer, ignoring the case of letters.
#[inline]
fn fold(name: &[u8]) -> Option<u128> {
    (name.len() <= NAME_BYTES_MAX).then(|| folded(packed(&name[..name.len().min(FOLDED_BYTES)]), name.len()))
}

/// The bytes as a little-endian integer. Loads that overlap: a copy of any length would be a call.
#[inline]
fn packed(name: &[u8]) -> u128 {
    let len = name.len();
    match len {
        0 => 0,
        1..=3 => {
            let (middle, last) = (len / 2, len - 1);
            let [first, second, third] = [name[0], name[middle], name[last]].map(u32::from);
            (first | second << (8 * middle) | third << (8 * last)).into()
        }
        4..=7 => {
            let (low, high) = (name.first_chunk::<4>(), name.last_chunk::<4>());
            let [low, high] =
                [low, high].map(|four| u64::from(u32::from_le_bytes(*four.expect("four bytes"))));
            (low | high << (8 * (len - 4))).into()
        }
        _ => {
            let (low, high) = (name.first_chunk::<8>(), name.last_chunk::<8>());
            let [low, high] =
                [low, high].map(|eight| u128::from(u64::from_le_bytes(*eight.expect("eight bytes"))));
            low | high << (8 * (len - 8))
        }
    }
}

const fn folded(packed: u128, len: usize) -> u128 {
    const SMALL: u128 = u128::from_le_bytes([0x20; FOLDED_BYTES + 1]);
    (packed | SMALL) ^ (len as u128) << 120
}

const fn fold_const(name: &[u8]) -> u128 {
    assert!(name.len() <= NAME_BYTES_MAX, "a name of the table is too long");
    let mut bytes = [0; FOLDED_BYTES + 1];
    let mut at = 0;
    while at < name.len() {
        assert!(
            name[at].is_ascii_lowercase() || is_sign(name[at]),
            "a name of the table is made of small letters"
        );
        if at < FOLDED_BYTES {
            bytes[at] = name[at];
        }
        at += 1;
    }
    folded(u128::from_le_bytes(bytes), name.len())
}

/// What may stand between the letters of a name.
const fn is_sign(byte: u8) -> bool {
    matches!(byte, b'-' | b'_' | b'.')
}

const fn place(folded: u128) -> usize {
    let mixed = (folded as u64 ^ (folded >> 64) as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    (mixed >> (64 - PLACES.trailing_zeros())) as usize
}

static NAMES: [u128; COUNT] = names();

const fn names() -> [u128; COUNT] {
    let mut names = [0; COUNT];
    let mut id = 0;
    while id < COUNT {
        names[id] = fold_const(TABLE[id].name.as_bytes());
        id += 1;
    }
    names
}

static INDEX: [u16; PLACES] = index(&names());

const fn index(names: &[u128]) -> [u16; PLACES] {
    let mut index = [FREE; PLACES];
    let mut id = 0;
    while id < names.len() {
        let mut place = place(names[id]);
        while index[place] != FREE {
            place = (place + 1) % PLACES;
        }
        index[place] = id as u16;
        id += 1;
    }
    index
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overlapping_loads_lose_no_byte() {
        let bytes: Vec<u8> = (1..=FOLDED_BYTES as u8).map(|n| n.wrapping_mul(37)).collect();
        for len in 0..=FOLDED_BYTES {
            let plain = bytes[..len].iter().rev().fold(0u128, |packed, byte| packed << 8 | u128::from(*byte));
            assert_eq!(packed(&bytes[..len]), plain, "{len}");
        }
    }

    #[test]
    fn every_name_is_found_in_any_case_and_nothing_else_is() {
        for (index, spec) in TABLE.iter().enumerate() {
            let upper = spec.name.to_ascii_uppercase();
            let mixed: String = spec
                .name
                .char_indices()
                .map(|(at, c)| if at % 2 == 0 { c.to_ascii_uppercase() } else { c })
                .collect();
            for name in [spec.name, &upper, &mixed] {
                assert_eq!(lookup(name.as_bytes()).map(CommandId::index), Some(index), "{name}");
            }
            for name in spec.name.as_bytes().iter().enumerate() {
                let mut other = spec.name.as_bytes().to_vec();
                for byte in 0..=255u8 {
                    other[name.0] = byte;
                    let expected =
                        TABLE.iter().position(|row| row.name.as_bytes().eq_ignore_ascii_case(&other));
                    assert_eq!(lookup(&other).map(CommandId::index), expected, "{}", other.escape_ascii());
                }
            }
            assert_eq!(lookup(format!("{} ", spec.name).as_bytes()), None);
            assert_eq!(lookup(format!("{}\0", spec.name).as_bytes()), None);
        }
        assert_eq!(lookup(b""), None);
        assert_eq!(lookup(&[b'a'; 16]), None);
    }

    /// Twice as many names as Redis has fit, including its longest.
    #[test]
    fn the_index_holds_many_and_long_names() {
        let names: Vec<String> = (0..490)
            .map(|n: usize| format!("{}{}", "x".repeat(n / 26 + 1), (b'a' + (n % 26) as u8) as char))
            .collect();
        let folded: Vec<u128> = names.iter().map(|name| fold_const(name.as_bytes())).collect();
        let index = index(&folded);
        for (id, name) in names.iter().enumerate() {
            assert_eq!(fold(name.to_ascii_uppercase().as_bytes()), Some(folded[id]));
            let probes = index.iter().cycle().skip(place(folded[id])).take_while(|&&found| found != FREE);
            assert!(probes.take(32).any(|&found| usize::from(found) == id), "{name}");
        }
        assert_eq!(fold(b"GEORADIUSBYMEMBER_RO"), Some(fold_const(b"georadiusbymember_ro")));
    }
}
