//! Combines the replies to the shares of a [divided command](crate::turn).
//!
//! A round executes all shares of a command or none. In the second case the whole command [runs again](super::displaced).

use pinion_runtime::ConnId;
use pinion_state::operation::OperationBuf;
use pinion_state::part::{Part, put_reply};
use pinion_state::{Keyspace, Reply, ReplyError};

use super::{ReplyRouter, Waiter};

/// The replies so far.
pub(crate) enum Combined {
    /// MSET.
    AllOk,
    /// DEL.
    Sum(i64),
    /// A MULTI block. Each reply is encoded, and kept with the number of its share.
    Array { encoded: Vec<u8>, ends: Vec<(u32, u32)> },
}

/// A command whose shares are in a window or in a round.
pub(crate) struct Divided {
    pub conn: ConnId,
    /// The recipient of the combined reply.
    pub waiter: Waiter,
    pub operation: OperationBuf,
    pub missing: usize,
    pub combined: Combined,
    /// Why the result of a share is not known.
    pub failure: Option<ReplyError>,
}

impl ReplyRouter {
    /// Counts a share. Returns its command if it was the last one, and otherwise releases its flight.
    fn count_share(&mut self, whole: u32, flight: u32) -> Option<Divided> {
        self.divided[whole as usize].missing -= 1;
        if self.divided[whole as usize].missing > 0 {
            self.flights.release(flight);
            return None;
        }
        Some(self.divided.remove(whole as usize))
    }

    pub(super) fn take_share(&mut self, (whole, share): (u32, u32), flight: u32, reply: Reply<'_>) {
        let Divided { combined, failure, .. } = &mut self.divided[whole as usize];
        match (combined, reply) {
            (Combined::Array { .. }, Reply::Error(error)) if error.is_outage() => *failure = Some(error),
            (Combined::Array { encoded, ends }, reply) => {
                put_reply(reply, encoded);
                ends.push((share, encoded.len() as u32));
            }
            (_, Reply::Error(error)) => *failure = Some(error),
            (Combined::Sum(sum), Reply::Int(count)) => *sum += count,
            _ => {}
        }
        let Some(Divided { waiter, combined, failure, .. }) = self.count_share(whole, flight) else { return };
        match (failure, combined) {
            (Some(error), _) => self.finish(waiter, flight, Reply::Error(error)),
            (None, Combined::AllOk) => self.finish(waiter, flight, Reply::Ok),
            (None, Combined::Sum(sum)) => self.finish(waiter, flight, Reply::Int(sum)),
            (None, Combined::Array { encoded, ends }) => {
                self.finish(waiter, flight, Reply::Nested(&array_in_order(&encoded, &ends)))
            }
        }
    }

    /// Takes back a share that no group has executed.
    pub(super) fn return_share(&mut self, whole: u32, flight: u32, keyspace: Keyspace) {
        if let Some(Divided { waiter, operation, .. }) = self.count_share(whole, flight) {
            self.keep_step(waiter, flight, keyspace, operation);
        }
    }
}

fn array_in_order(encoded: &[u8], ends: &[(u32, u32)]) -> Vec<u8> {
    let (mut items, mut start) = (vec![&encoded[..0]; ends.len()], 0);
    for &(share, end) in ends {
        items[share as usize] = &encoded[std::mem::replace(&mut start, end as usize)..end as usize];
    }
    let mut array = Vec::with_capacity(encoded.len() + 8);
    Part::Array(items.len() as u32).put(&mut array);
    items.into_iter().for_each(|item| array.extend_from_slice(item));
    array
}
