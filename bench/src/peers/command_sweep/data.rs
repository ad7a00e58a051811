//! The data sets of the sweep: how each is created, and how its size is checked.

use super::shape::{Scale, Shape};
use super::template;
use crate::load::{self, mix};
use crate::peers::side::Side;

/// The elements that one command of a fill adds.
const CHUNK_ELEMENTS: usize = 2_000;
const FILL_PIPELINE: u32 = 32;
/// The size of this many keys is checked after each case.
const CHECKED_KEYS: u64 = 4;
const LIBRARY: &str = "#!lua name=sweep
    redis.register_function('increment', function(keys) return redis.call('INCR', keys[1]) end)
    redis.register_function{
        function_name = 'read', flags = {'no-writes'},
        callback = function(keys) return redis.call('GET', keys[1]) end}";

/// What each key holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Data {
    Strings,
    ExpiringStrings,
    ShortStrings,
    Counters,
    /// `sparse:KEY` is a bitmap of the same length, in which only the last bit is set.
    Bitmaps,
    Hashes,
    ExpiringHashes,
    Lists,
    Sets,
    SortedSets,
    /// Sorted sets whose scores are all 0.
    LexicalSets,
    Places,
    Sketches,
    /// All entries are pending in the consumer group `group`.
    Streams,
    Documents,
    Filters,
}

/// The templates that create one key. An empty one is omitted.
#[derive(Default)]
struct Recipe {
    first: &'static str,
    /// Adds a range of elements.
    add: &'static str,
    /// Adds a range of elements to `other:KEY`, which shares half of its elements with the key.
    add_to_other: &'static str,
    last: &'static str,
}

impl Data {
    pub const fn scale(self) -> Scale {
        match self {
            Self::Strings | Self::ExpiringStrings | Self::Bitmaps => Scale::Bytes,
            Self::ShortStrings => Scale::FewBytes,
            Self::Counters => Scale::Keys,
            _ => Scale::Elements,
        }
    }

    /// A server without this command cannot hold the data.
    pub const fn required_command(self) -> &'static str {
        match self {
            Self::ExpiringHashes => "hexpire",
            Self::Documents => "json.set",
            Self::Filters => "bf.reserve",
            _ => "set",
        }
    }

    fn recipe(self) -> Recipe {
        let once = |first| Recipe { first, ..Recipe::default() };
        let adding = |add| Recipe { add, ..Recipe::default() };
        let with_other = |add, add_to_other| Recipe { add_to_other, ..adding(add) };
        match self {
            Self::Strings | Self::ShortStrings => once("SET <key> <value>"),
            Self::ExpiringStrings => once("SET <key> <value> EX <ttl>"),
            Self::Counters => once("SET <key> 1000000000"),
            Self::Bitmaps => once("SET <key> <value> ; SETBIT sparse:<key> <last-bit> 1"),
            Self::Hashes => adding("HSET <key> <fields>"),
            Self::ExpiringHashes => {
                adding("HSET <key> <fields> ; HEXPIRE <key> <ttl> FIELDS <count> <members>")
            }
            Self::Lists => adding("RPUSH <key> <members>"),
            Self::Sets => with_other("SADD <key> <members>", "SADD other:<key> <members>"),
            Self::SortedSets => {
                with_other("ZADD <key> <scored-members>", "ZADD other:<key> <scored-members>")
            }
            Self::LexicalSets => adding("ZADD <key> <unscored-members>"),
            Self::Places => adding("GEOADD <key> <placed-members>"),
            Self::Sketches => with_other("PFADD <key> <members>", "PFADD other:<key> <members>"),
            Self::Streams => Recipe {
                last: "XGROUP CREATE <key> group 0 ; XREADGROUP GROUP group reader STREAMS <key> >",
                ..adding("<xadds>")
            },
            Self::Documents => Recipe {
                first: r#"JSON.SET <key> $ {"count":1,"flag":true,"text":"<value>","list":[]}"#,
                ..adding("JSON.ARRAPPEND <key> $.list <quoted-members>")
            },
            Self::Filters => {
                Recipe { first: "BF.RESERVE <key> 0.001 <size>", ..adding("BF.MADD <key> <members>") }
            }
        }
    }

    /// Creates the data on an empty server.
    pub fn fill(self, side: &Side, shape: Shape) -> Result<(), String> {
        if self == Self::Counters {
            side.servers[0].say(&format!("FUNCTION LOAD REPLACE {LIBRARY:?}"), &[])?;
        }
        let Recipe { first, add, add_to_other, last } = self.recipe();
        let elements = shape.elements.unwrap_or(0);
        let chunk = if self == Self::Streams { mix::COMMANDS_MAX } else { CHUNK_ELEMENTS };
        let mut steps = vec![(first, 0..1)];
        for start in (0..elements).step_by(chunk) {
            let end = elements.min(start + chunk as u64);
            steps.extend([(add, start..end), (add_to_other, start + elements / 2..end + elements / 2)]);
        }
        steps.push((last, 0..1));
        steps.into_iter().filter(|(text, _)| !text.is_empty()).try_for_each(|(text, range)| {
            let load = template::load(shape, vec![template::expand(text, shape, range, 0)]);
            let connections = shape.keys.div_ceil(FILL_PIPELINE.into()).min(load.connections.into()) as u32;
            side.load_every_key(load::Options { connections, pipeline: FILL_PIPELINE, ..load })
        })
    }

    /// Fails if one of the first keys is missing, or if its size differs from `shape` by more than a
    /// tenth and 2. That margin covers estimates, and the fields that hold counters.
    pub fn check_size(self, side: &Side, shape: Shape) -> Result<(), String> {
        let (command, path) = match self {
            Self::Strings | Self::ExpiringStrings | Self::ShortStrings | Self::Bitmaps => ("STRLEN", ""),
            Self::Counters => ("EXISTS", ""),
            Self::Hashes | Self::ExpiringHashes => ("HLEN", ""),
            Self::Lists => ("LLEN", ""),
            Self::Sets => ("SCARD", ""),
            Self::SortedSets | Self::LexicalSets | Self::Places => ("ZCARD", ""),
            Self::Sketches => ("PFCOUNT", ""),
            Self::Streams => ("XLEN", ""),
            Self::Documents => ("JSON.ARRLEN", " .list"),
            Self::Filters => ("BF.CARD", ""),
        };
        let expected = if self == Self::Counters { 1 } else { shape.elements.unwrap_or(shape.bytes) };
        for key in 0..shape.keys.min(CHECKED_KEYS) {
            let query = format!("{command} {}{path}", mix::key_name(key).escape_ascii());
            let size = side.servers[0].say(&query, &[])?.number().unwrap_or(0).unsigned_abs();
            if size == 0 || size.abs_diff(expected) > expected / 10 + 2 {
                return Err(format!("the size of the data has changed: {query} is {size}, not {expected}"));
            }
        }
        Ok(())
    }
}
