//! How a request uses its keys, where that depends on its options.

use pinion_protocol::resp::Request;

use super::KeyUse;
use super::table::Spec;

/// The flags of the first key of this very request: a SET reads it only with GET or a comparison, a BITFIELD may do nothing else.
pub fn used_flags(spec: &Spec, request: &Request<'_>) -> &'static str {
    if spec.name == "bitfield" {
        return if writes_bits(request) { "RW access update" } else { "RO access" };
    }
    let flags = spec.keys.map_or("", |keys| keys.flags);
    let reads =
        |option: &[u8]| option.eq_ignore_ascii_case(b"get") || super::family::comparison(option).is_some();
    if spec.name != "set" || request.len() > 3 && request.args(3).any(reads) {
        flags.strip_suffix(" variable_flags").unwrap_or(flags)
    } else {
        "OW update"
    }
}

/// All keys of a request that has the right arity.
pub fn key_uses(spec: &Spec, request: &Request<'_>) -> Vec<KeyUse> {
    let used = used_flags(spec, request);
    let fixed = spec.keys.iter().flat_map(|keys| keys.indices(request.len())).enumerate();
    let fixed = fixed.map(|(number, at)| (at, spec.second_key.filter(|_| number > 0).unwrap_or(used)));
    fixed.chain(spec.movable.iter().flat_map(|movable| (movable.find)(request))).collect()
}

/// Whether a BITFIELD has an operation that writes, or one that makes no sense.
fn writes_bits(request: &Request<'_>) -> bool {
    let mut words = request.args(2);
    while let Some(word) = words.next() {
        let is = |name: &[u8]| word.eq_ignore_ascii_case(name);
        let arguments = match word {
            _ if is(b"get") => 2,
            _ if is(b"overflow") => 1,
            _ => return true,
        };
        if words.len() < arguments {
            return true;
        }
        words.by_ref().take(arguments).for_each(|_| ());
    }
    false
}
