//! What the reply caches of a core share.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use crate::encoding::part::put_reply;
use crate::{Reply, Timestamp};

/// The bytes of a core's large replies, besides the newest one.
const LARGE_BYTES_MAX: usize = 32 << 20;
/// Above this many bytes of stored replies, groups flush again to drop those that their caches no longer have.
const STORED_BYTES_MAX: usize = 48 << 20;

/// The timestamp of a reply, and a number that makes it unique.
type Age = (Timestamp, u64);

/// The large replies of a core, and the totals of its caches.
#[derive(Default)]
pub struct ReplyPool {
    /// The bytes in all caches.
    pub(super) bytes: Cell<usize>,
    /// The bytes that the last flushes of all caches have stored.
    pub(super) stored_bytes: Cell<usize>,
    large: RefCell<BTreeMap<Age, Rc<Vec<u8>>>>,
    large_bytes: Cell<usize>,
    last_number: Cell<u64>,
}

/// A reply in the pool, until the pool needs its room. Dropping this removes it.
pub(super) struct Pooled(Rc<ReplyPool>, Age);

impl ReplyPool {
    pub(super) fn keep(self: &Rc<Self>, at: Timestamp, reply: Reply<'_>) -> Pooled {
        let (mut large, mut encoded) = (self.large.borrow_mut(), Vec::new());
        while self.large_bytes.get() > LARGE_BYTES_MAX
            && let Some((_, oldest)) = large.pop_first()
        {
            self.large_bytes.update(|bytes| bytes - oldest.len());
        }
        put_reply(reply, &mut encoded);
        self.large_bytes.update(|bytes| bytes + encoded.len());
        self.last_number.update(|number| number + 1);
        large.insert((at, self.last_number.get()), encoded.into());
        Pooled(self.clone(), (at, self.last_number.get()))
    }

    /// Whether the trees of the core hold too many stored replies in memory.
    pub const fn stores_too_much(&self) -> bool {
        self.stored_bytes.get() > STORED_BYTES_MAX
    }
}

impl Pooled {
    pub fn get(&self) -> Option<Rc<Vec<u8>>> {
        self.0.large.borrow().get(&self.1).cloned()
    }
}

impl Drop for Pooled {
    fn drop(&mut self) {
        let freed = self.0.large.borrow_mut().remove(&self.1).map_or(0, |reply| reply.len());
        self.0.large_bytes.update(|bytes| bytes - freed);
    }
}
