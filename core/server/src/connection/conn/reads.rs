//! The keys of a connection's unanswered reads.
//!
//! Such a read may be sent again. A later read of the same keys must not overtake it.

use std::collections::VecDeque;

use pinion_cluster::waiter::SequenceNumber;
use pinion_state::{Key, Read};

use super::ReplyRing;

/// A request with more keys counts as touching every key.
const REQUEST_KEYS_MAX: usize = 16;
/// So does a read beyond this many keys of the connection.
const KEYS_MAX: usize = 1_024;

/// The reads of one connection whose replies have not left.
#[derive(Default)]
pub struct PendingReads {
    /// The place of each read, with a hash of each of its keys. Oldest first.
    keys: VecDeque<(SequenceNumber, u32)>,
    /// The newest read that may touch any key.
    any_key: Option<SequenceNumber>,
    /// The [disturbances](pinion_cluster::exchange::retry::Retries::disturbances) when the oldest read began.
    disturbances: u64,
}

impl PendingReads {
    /// Notes a read of the newest command in `ring`. Only the replica read modes need its keys.
    #[inline(never)]
    pub fn note(&mut self, read: Option<&Read<'_>>, ring: &ReplyRing) {
        let (place, before) = (SequenceNumber(ring.next_place().0.wrapping_sub(1)), self.keys.len());
        let Some(read) = read else { return self.any_key = Some(place) };
        let (limit, mut count) = (REQUEST_KEYS_MAX.min(KEYS_MAX - before), 0);
        read.for_each_key(|key| {
            count += 1;
            if count <= limit {
                self.keys.push_back((place, key.hash() as u32));
            }
        });
        if count == 0
            || count > limit
            || matches!(read, Read::Operation { operation } if operation.has_pattern())
        {
            self.any_key = Some(place);
        }
    }

    /// Forgets the reads whose replies have left `ring`.
    pub fn follow(&mut self, ring: &ReplyRing, disturbances: u64) {
        let oldest = SequenceNumber(ring.next_place().0.wrapping_sub(ring.len() as u32));
        while self.keys.pop_front_if(|(place, _)| place.is_before(oldest)).is_some() {}
        self.any_key.take_if(|place| place.is_before(oldest));
        if self.is_empty() {
            self.disturbances = disturbances;
        }
    }

    pub fn is_empty(&self) -> bool {
        self.keys.is_empty() && self.any_key.is_none()
    }

    /// Whether a new read could overtake one of these, because a leader has changed or a read has failed.
    pub const fn may_be_overtaken(&self, disturbances: u64) -> bool {
        self.disturbances != disturbances
    }

    /// Whether one of these may touch a key that `for_each_key` passes on.
    pub fn may_touch<'a>(&self, for_each_key: impl FnOnce(&mut dyn FnMut(Key<'a>))) -> bool {
        if self.keys.is_empty() || self.any_key.is_some() {
            return self.any_key.is_some();
        }
        let (mut touches, mut count) = (false, 0);
        for_each_key(&mut |key| {
            count += 1;
            touches = touches
                || count > REQUEST_KEYS_MAX
                || self.keys.iter().any(|(_, hash)| *hash == key.hash() as u32);
        });
        touches
    }
}
