//! Compares whole sorted sets, and the commands whose single replies may differ between servers.

use std::collections::BTreeSet;

use super::wire::{Peer, Value};

/// The only key in which distances are stored. Their last bits depend on the math library.
pub(super) const DISTANCES_KEY: &[u8] = b"{a}distances";

/// A member and the bits of its score.
type Entry = (Vec<u8>, u64);

/// Redis keeps the sign of a zero score in large sets only. Pinion never keeps it.
pub(super) fn without_negative_zero(value: Value) -> Value {
    match value {
        Value::Bulk(text) if text == b"-0" => Value::Bulk(b"0".to_vec()),
        Value::Double(text) if text == "-0" => Value::Double("0".to_owned()),
        Value::Array(values) => Value::Array(values.into_iter().map(without_negative_zero).collect()),
        other => other,
    }
}

fn ask(peer: &mut dyn Peer, name: &str, key: &[u8], arguments: &str) -> Value {
    let words = [name.as_bytes(), key].into_iter().chain(arguments.split_whitespace().map(str::as_bytes));
    peer.ask(&words.map(Vec::from).collect::<Vec<_>>())
}

/// The members and scores in a reply of either protocol version.
fn entries(reply: Value) -> Vec<Entry> {
    let Value::Array(items) = reply else { panic!("no array: {reply:?}") };
    let flat =
        items.into_iter().flat_map(|item| if let Value::Array(pair) = item { pair } else { vec![item] });
    let texts =
        flat.map(|item| if let Value::Double(text) = item { text.into_bytes() } else { item.into_bytes() });
    let bits = |text: &[u8]| (String::from_utf8_lossy(text).parse::<f64>().expect("a score") + 0.0).to_bits();
    texts.collect::<Vec<_>>().chunks(2).map(|pair| (pair[0].clone(), bits(&pair[1]))).collect()
}

fn scan(peer: &mut dyn Peer, key: &[u8], options: &str) -> BTreeSet<Entry> {
    let (mut found, mut cursor) = (BTreeSet::new(), "0".to_owned());
    loop {
        let page = ask(peer, "zscan", key, &format!("{cursor} {options}"));
        let Value::Array(parts) = &page else { panic!("no page: {page:?}") };
        found.extend(entries(parts[1].clone()));
        cursor = String::from_utf8(parts[0].clone().into_bytes()).expect("a cursor is a number");
        if cursor == "0" {
            return found;
        }
    }
}

/// Both servers must have the same members and scores. Scans and samples must agree with them.
pub(super) fn compare(pair: &mut [&mut dyn Peer; 2], key: &[u8]) -> Result<(), String> {
    let differs = |what: &str| Err(format!("{what} of the sorted set '{}' is wrong", key.escape_ascii()));
    let mut ranges = pair.each_mut().map(|peer| entries(ask(&mut **peer, "zrange", key, "0 -1 withscores")));
    let slack = if key == DISTANCES_KEY { 1 << 12 } else { 0 };
    if slack > 0 {
        ranges.iter_mut().for_each(|range| range.sort());
    }
    let agrees = |(left, right): (&Entry, &Entry)| left.0 == right.0 && left.1.abs_diff(right.1) <= slack;
    if ranges[0].len() != ranges[1].len() || !ranges[0].iter().zip(&ranges[1]).all(agrees) {
        return differs("the content");
    }
    for (peer, range) in pair.iter_mut().zip(ranges) {
        let all: BTreeSet<_> = range.into_iter().collect();
        let matching = all.iter().filter(|(member, _)| member.ends_with(b"7")).cloned().collect();
        if scan(&mut **peer, key, "count 30") != all
            || scan(&mut **peer, key, "match *7 count 200") != matching
        {
            return differs("a scan");
        }
        for count in [3_i64, 100, -20] {
            let drawn = entries(ask(&mut **peer, "zrandmember", key, &format!("{count} withscores")));
            let distinct: BTreeSet<_> = drawn.iter().cloned().collect();
            let has_size = match usize::try_from(count) {
                Ok(count) => drawn.len() == count.min(all.len()) && distinct.len() == drawn.len(),
                Err(_) => drawn.len() as i64 == -count,
            };
            if !has_size || !distinct.is_subset(&all) {
                return differs(&format!("a sample of {count}"));
            }
        }
    }
    Ok(())
}
