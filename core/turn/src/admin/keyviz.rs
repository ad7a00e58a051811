//! PINION KEYVIZ: the load that this node served, by time and slot, with its hottest keys.
//!
//! The reply is `[reads, writes, keys]`. `reads` and `writes` have an array for each column of time,
//! the oldest first, with a count for each band of slots. `keys` has `[name, length, slot, reads,
//! writes]` for each key, the hottest first. A long name is cut. The name is null if the user may not
//! read the key.

use pinion_cluster::cluster::owner::Owner;
use pinion_cluster::exchange::message::Subject;
use pinion_command::command::{CommandId, Grid};
use pinion_command::protocol::resp::Encoder;
use pinion_host::ConnId;
use pinion_shard::traffic::{Counts, HeatMap, HotKey};

use super::Context;
use crate::connection::gathering::Report as Kind;

impl<O: Owner> Context<'_, O> {
    pub(super) fn ask_heat_map(&mut self, conn: ConnId, command: CommandId, grid: Grid) {
        let detail = [grid.column_ms, grid.columns].map(u32::to_le_bytes);
        self.ask_cores(conn, command, Kind::HeatMap(grid), Subject::HeatMap, detail.as_flattened());
    }

    pub(super) fn describe_heat_map(&self, detail: &[u8], out: &mut Vec<u8>) {
        let [column_ms, columns] = [0, 1].map(|at| u32::from_le_bytes(detail.as_chunks().0[at]));
        self.owner.heat_map(column_ms.into(), columns as usize).encode(out);
    }

    pub(super) fn encode_heat_map(
        &self,
        grid: Grid,
        conn: ConnId,
        answers: &[Vec<u8>],
        encoder: &mut Encoder<'_>,
    ) {
        let mut map = HeatMap::new(grid.column_ms.into(), grid.columns as usize);
        answers.iter().for_each(|answer| map.add_encoded(answer));
        encoder.array(3);
        for count in [|counts: &Counts| counts.reads, |counts: &Counts| counts.writes] {
            encoder.array(map.columns().len());
            for bands in map.columns() {
                encoder.array(bands.len());
                bands.iter().for_each(|counts| encoder.integer(count(counts).round() as i64));
            }
        }
        let user = self.connections.router.conns.get(conn).map(|conn| conn.session.client.identity.user());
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
    }
}
