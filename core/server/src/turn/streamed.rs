//! Sends the requests for the chunks of streamed replies.

use pinion_state::Read;
use pinion_state::operation::Encode;
use pinion_wal::GroupId;

use super::Core;

impl Core {
    #[cold]
    pub(super) fn request_chunks(&mut self) {
        let Self { exchange, cluster, connections, clock, .. } = self;
        let (requests, broken) = connections.router.take_chunk_requests(clock.now.mono);
        broken.into_iter().for_each(|conn| connections.cut(conn));
        for request in requests {
            let (group, message) = (GroupId(request.message.group as u32), request.message.encode());
            let read = Read::Operation { operation: message.as_operation() };
            exchange.read_over_link(
                cluster,
                (request.link, group),
                &read,
                request.waiter,
                &mut connections.router.flights,
            );
        }
    }
}
