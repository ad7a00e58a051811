//! Masks the clock readings in the replies of stream commands, and compares whole streams.

use pinion_protocol::resp::parse_i64;

use super::compare::word;
use super::reference::Reference;
use super::wire::{Peer, Value};

/// The clocks of two servers differ by less than this many milliseconds.
const RECENT_MS: i64 = 10_000_000;
/// A duration above this, or a Unix time below it, comes from the TIME option of XCLAIM.
const DECADES_MS: i64 = 200_000_000_000;

/// Reduces an idle time to recent, days or decades.
fn mask_idle(value: &mut Value) {
    if let Value::Int(ms @ 0..) = value {
        *ms = i64::from(*ms >= RECENT_MS) + i64::from(*ms >= DECADES_MS);
    }
}

/// Keeps a Unix time only if a client has set it.
fn mask_time(value: &mut Value) {
    if let Value::Int(ms) = value {
        *ms = DECADES_MS.min(*ms);
    }
}

/// Masks the second to last value of each pending entry in a list.
fn mask_pending(list: &mut Value, mask: fn(&mut Value)) {
    let Value::Array(items) = list else { return };
    for item in items {
        if let Value::Array(values) = item
            && let [_, .., time, Value::Int(_)] = &mut values[..]
        {
            mask(time);
        }
    }
}

fn mask_info(value: &mut Value) {
    let (Value::Array(values) | Value::Map(values)) = value else { return };
    for pair in values.chunks_mut(2) {
        match pair {
            [Value::Bulk(name), value] => match &name[..] {
                b"radix-tree-keys" | b"radix-tree-nodes" => *value = Value::Null,
                b"idle" | b"inactive" => mask_idle(value),
                b"seen-time" | b"active-time" => mask_time(value),
                b"pending" => mask_pending(value, mask_time),
                b"groups" | b"consumers" => mask_info(value),
                _ => {}
            },
            items => items.iter_mut().for_each(mask_info),
        }
    }
}

/// The reply of XINFO or XPENDING without what differs between servers.
pub(super) fn masked(request: &[Vec<u8>], mut reply: Value) -> Value {
    if word(request, 0) == b"xinfo" {
        mask_info(&mut reply)
    } else {
        mask_pending(&mut reply, mask_idle)
    }
    reply
}

/// Whether the reply depends on the clock, on the wording of the help, or on the memory of Redis.
pub(super) fn is_unpredictable(request: &[Vec<u8>]) -> bool {
    let is_brief = |at| parse_i64(&word(request, at)).is_some_and(|ms| (1..RECENT_MS).contains(&ms));
    let values_of = |option: &'static str| {
        let pairs = request.windows(2).filter(move |pair| pair[0].eq_ignore_ascii_case(option.as_bytes()));
        pairs.filter_map(|pair| parse_i64(&pair[1]))
    };
    match &word(request, 0)[..] {
        b"xadd" => request.iter().any(|word| word == b"*"),
        b"xgroup" | b"xinfo" => word(request, 1) == b"help" && request.len() == 2,
        b"xpending" => word(request, 3) == b"idle" && is_brief(4),
        b"xclaim" => is_brief(4),
        b"xautoclaim" => is_brief(4) || values_of("count").any(|count| (1 << 24..1 << 59).contains(&count)),
        _ => false,
    }
}

/// Compares all entries, groups, consumers and pending entries.
pub(super) fn compare(pair: &mut [&mut dyn Peer; 2], reference: Reference, key: &[u8]) -> Result<(), String> {
    let request = [&b"xinfo"[..], b"stream", key, b"full", b"count", b"0"].map(Vec::from);
    let [left, right] = pair.each_mut().map(|peer| reference.comparable(&request, peer.ask(&request)));
    if left == right {
        Ok(())
    } else {
        Err(format!("the stream '{}': {left:?} and {right:?}", key.escape_ascii()))
    }
}
