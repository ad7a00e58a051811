//! PINION KEYVIZ: the load that this node or all nodes served, by time and slot, with the hottest keys.

use pinion_cluster::exchange::message::Subject;
use pinion_command::{CommandId, Grid};
use pinion_protocol::resp::Encoder;
use pinion_runtime::ConnId;
use pinion_shard::traffic::HeatMap;

use super::Context;
use crate::connection::gathering::Report as Kind;
use crate::pubsub::load::encode_heat_map;

impl Context<'_> {
    pub(super) fn ask_heat_map(&mut self, conn: ConnId, command: CommandId, grid: Grid) {
        let detail = [grid.column_ms, grid.columns].map(u32::to_le_bytes);
        self.ask_cores(conn, command, Kind::HeatMap(grid), Subject::HeatMap, detail.as_flattened());
    }

    pub(super) fn ask_heat_maps_of_all(&mut self, conn: ConnId, grid: Grid) {
        let nodes = self.owner.cluster_members().all().count() as u64;
        self.bus().ask_load(conn, grid, nodes);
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
        let user = self.connections.router.conns.get(conn).map(|conn| &**conn.session.client.identity.user());
        encode_heat_map(&map, None, user, encoder);
    }
}
