//! Memory for the messages to clients that read, while other clients have filled the reply budget.
//!
//! A subscriber is disconnected if its message finds no room. So each core keeps a reserve beyond
//! the budget, which replies cannot use. It is an eighth of the core's reservation, and at least 1 MiB.

use pinion_io::Mono;
use pinion_runtime::ConnId;
use rustc_hash::FxHashMap;

use super::ReplyRouter;
use crate::connection::conn::UNSENT_BYTES_CROWDED;

const RESERVE_PART: usize = 8;
const RESERVE_BYTES_MIN: usize = 1 << 20;

#[derive(Default)]
pub(super) struct MessageReserve {
    held: FxHashMap<ConnId, usize>,
    /// The sum of `held`.
    bytes: usize,
    /// When `held` was last corrected for what the clients have read.
    corrected_at: Mono,
}

impl ReplyRouter {
    /// Finds room for a message in the reserve. Returns false if it is full, or the client is behind.
    #[cold]
    pub(super) fn reserve_message(&mut self, conn: ConnId, bytes: usize) -> bool {
        let (reserve, conns, now) = (&mut self.message_reserve, &self.conns, self.overflow.now);
        if std::mem::replace(&mut reserve.corrected_at, now) != now {
            reserve.held.retain(|&holder, held| {
                *held = conns.get(holder).map_or(0, |connection| connection.reply_bytes().min(*held));
                *held > 0
            });
            reserve.bytes = reserve.held.values().sum();
        }
        let keeps_up =
            conns.get(conn).is_some_and(|connection| connection.unsent_bytes <= UNSENT_BYTES_CROWDED);
        let bytes_max = RESERVE_BYTES_MIN.max(self.send_buffers.reservation().bytes() / RESERVE_PART);
        let has_room = keeps_up && reserve.bytes + bytes <= bytes_max;
        if has_room {
            *reserve.held.entry(conn).or_default() += bytes;
            reserve.bytes += bytes;
        }
        has_room
    }
}
