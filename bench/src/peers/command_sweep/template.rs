//! Expands the `<placeholders>` of the sweep into templates of the load generator.
//!
//! The load generator chooses the keys and the random digits of each request. It knows nothing of
//! elements, so a load consists of many expansions, each for other elements.
//!
//! Element `i` of a collection has a fixed name, the score `i`, and the stream id `i+1-1`.

use std::fmt::Write as _;
use std::ops::Range;

use fastrand::Rng;

use super::shape::Shape;
use crate::load::{self, mix};
use crate::peers::rows::closed_loop;

/// The length of the load generator's `__random__`.
const RANDOM_BYTES: u64 = 16;

/// A closed loop of expanded templates, whose values have the length that `shape` gives.
pub fn load(shape: Shape, command: Vec<String>) -> load::Options {
    load::Options { command, value_bytes: (shape.bytes - RANDOM_BYTES) as usize, ..closed_loop(1, &[]) }
}

/// Expands `template` for the elements in `range`. `salt` determines its other choices.
pub fn expand(template: &str, shape: Shape, range: Range<u64>, salt: u64) -> String {
    let mut pieces = template.split('<');
    let mut text = pieces.next().unwrap_or_default().to_owned();
    for piece in pieces {
        let (name, rest) = piece.split_once('>').expect("a placeholder ends with `>`");
        text += &placeholder(name, shape, range.clone(), salt);
        text += rest;
    }
    text
}

fn placeholder(name: &str, shape: Shape, range: Range<u64>, salt: u64) -> String {
    let (first, last, size) = (range.start, range.end - 1, shape.elements.unwrap_or(1));
    let mut rng = Rng::with_seed(salt);
    let each = |template, separator| {
        let items: Vec<_> = range.clone().map(|i| expand(template, shape, i..i + 1, salt)).collect();
        items.join(separator)
    };
    match name {
        // The key of the operation, another key of the data set, and a key in another group for results.
        "key" => "__key__".to_owned(),
        "any-key" => "__any_key__".to_owned(),
        "out" => "out:__key__".to_owned(),
        "value" => "__random____value__".to_owned(),

        // The first and the last element of the range.
        "member" => member(first, shape),
        "last-member" => member(last, shape),
        "index" => first.to_string(),
        "last-index" => last.to_string(),
        "id" => format!("{}-1", first + 1),
        "last-id" => format!("{}-1", last + 1),
        "position" => {
            let mut rng = Rng::with_seed(first);
            format!("13.{:06} 52.{:06}", rng.u32(..1_000_000), rng.u32(..1_000_000))
        }

        // One item for each element of the range.
        "count" => (range.end - first).to_string(),
        "members" => each("<member>", " "),
        "quoted-members" => each("\"<member>\"", " "),
        "fields" => each("<member> <value>", " "),
        "scored-members" => each("<index> <member>", " "),
        "unscored-members" => each("0 <member>", " "),
        "placed-members" => each("<position> <member>", " "),
        "xadds" => each("XADD <key> <id> field <value>", mix::SEPARATOR),
        "keys" => each("<any-key>", " "),
        "pairs" => each("<any-key> <value>", " "),

        // A name that the data set lacks. `new` is the same throughout an operation, and sorts next to
        // `member`. `unique` differs each time it is sent.
        "new" => padded(format!("{first:06}+"), shape.bytes, salt),
        "unique" => padded("+".to_owned(), (shape.bytes - RANDOM_BYTES).max(8), salt) + "__random__",

        "size" => size.to_string(),
        "size-1" => (size - 1).to_string(),
        "last-bit" => (shape.bytes * 8 - 1).to_string(),
        "bit" => rng.u64(..shape.bytes * 8).to_string(),
        // A string has at least 16 more bytes from this offset on.
        "offset" => rng.u64(..=shape.bytes - RANDOM_BYTES).to_string(),
        // In seconds. Nothing expires during a sweep.
        "ttl" => rng.u64(1_000_000..2_000_000).to_string(),
        "deadline" => rng.u64(4_000_000_000..4_100_000_000).to_string(),
        _ => panic!("unknown placeholder <{name}>"),
    }
}

/// The name of an element. Names sort like their indexes.
fn member(index: u64, shape: Shape) -> String {
    padded(format!("{index:06}:"), shape.bytes, index)
}

/// Extends `text` to `bytes` with hexadecimal digits, which compress to about half.
fn padded(mut text: String, bytes: u64, seed: u64) -> String {
    let mut rng = Rng::with_seed(seed);
    while text.len() < bytes as usize {
        let _ = write!(text, "{:016x}", rng.u64(..));
    }
    text.truncate(bytes as usize);
    text
}
