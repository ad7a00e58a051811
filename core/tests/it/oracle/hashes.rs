//! Checks the hash commands whose single replies may differ between servers: HSCAN and HRANDFIELD.

use std::collections::BTreeSet;

use super::wire::{Peer, Value};

type Pairs = Vec<(Value, Value)>;

fn ask(peer: &mut dyn Peer, name: &str, key: &[u8], arguments: &str) -> Value {
    let words = [name.as_bytes(), key].into_iter().chain(arguments.split_whitespace().map(str::as_bytes));
    peer.ask(&words.map(Vec::from).collect::<Vec<_>>())
}

/// The fields and values in a reply of either protocol version.
fn pairs(reply: Value) -> Pairs {
    let (Value::Array(items) | Value::Map(items)) = reply else { panic!("no array: {reply:?}") };
    let flat =
        items.into_iter().flat_map(|item| if let Value::Array(pair) = item { pair } else { vec![item] });
    flat.collect::<Vec<_>>().chunks(2).map(|pair| (pair[0].clone(), pair[1].clone())).collect()
}

fn scan(peer: &mut dyn Peer, key: &[u8], options: &str) -> BTreeSet<(Value, Value)> {
    let (mut found, mut cursor) = (BTreeSet::new(), "0".to_owned());
    loop {
        let page = ask(peer, "hscan", key, &format!("{cursor} {options}"));
        let Value::Array(parts) = &page else { panic!("no page: {page:?}") };
        found.extend(pairs(parts[1].clone()));
        cursor = String::from_utf8(parts[0].clone().into_bytes()).expect("a cursor is a number");
        if cursor == "0" {
            return found;
        }
    }
}

/// Whole scans of the hash must be equal, and samples must consist of its fields.
pub(super) fn compare(pair: &mut [&mut dyn Peer; 2], key: &[u8]) -> Result<(), String> {
    let differs = |what: &str| Err(format!("{what} of the hash '{}' is wrong", key.escape_ascii()));
    let all: BTreeSet<_> = pairs(ask(pair[0], "hgetall", key, "")).into_iter().collect();
    let [left, right] = pair.each_mut().map(|peer| scan(&mut **peer, key, "match *[1af] count 20"));
    if left != right {
        return differs("a scan with a pattern");
    }
    for peer in pair {
        if scan(&mut **peer, key, "count 3") != all {
            return differs("a scan");
        }
        for count in [3_i64, 100, -20] {
            let drawn = pairs(ask(&mut **peer, "hrandfield", key, &format!("{count} withvalues")));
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
