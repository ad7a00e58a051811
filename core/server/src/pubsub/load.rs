//! The heat maps that PINION KEYVIZ collects, and its reply.
//!
//! The reply is `[reads, writes, keys]`. `reads` and `writes` have an array for each column of time,
//! the oldest first, with a count for each band of slots. `keys` has `[name, length, slot, reads,
//! writes]` for each key, the hottest first. A long name is cut. The name is null if the user may not
//! read the key. With ALL, the number of members that have not answered follows.

use pinion_command::acl::User;
use pinion_protocol::resp::Encoder;
use pinion_shard::traffic::{Counts, HeatMap, HotKey};

pub fn encode_heat_map(map: &HeatMap, missing: Option<u64>, user: Option<&User>, encoder: &mut Encoder<'_>) {
    encoder.array(3 + usize::from(missing.is_some()));
    for count in [|counts: &Counts| counts.reads, |counts: &Counts| counts.writes] {
        encoder.array(map.columns().len());
        for bands in map.columns() {
            encoder.array(bands.len());
            bands.iter().for_each(|counts| encoder.integer(count(counts).round() as i64));
        }
    }
    encoder.array(map.keys().len());
    for HotKey { name, length, slot, counts } in map.keys() {
        let whole_name = (name.len() == *length as usize).then_some(&name[..]);
        encoder.array(5);
        match user.is_some_and(|user| user.may_read_key(whole_name)) {
            true => encoder.bulk(name),
            false => encoder.null(),
        }
        let numbers =
            [(*length).into(), (*slot).into(), counts.reads.round() as i64, counts.writes.round() as i64];
        numbers.into_iter().for_each(|number| encoder.integer(number));
    }
    missing.into_iter().for_each(|count| encoder.integer(count as i64));
}
