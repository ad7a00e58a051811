//! An ordered keyspace that spreads over many groups.
//!
//! The records of one key are ordered, but they share a slot. [`Ordered::store`] offers one key, [`KEY`], that
//! has no such limit. Its names are divided into *routes* of a few megabytes. Each route is an ordinary key, so
//! routes spread over the slots, and move with the ranges. Routes split and merge by their size and load.
//!
//! | Invariant | Kept by |
//! |---|---|
//! | Each route stores its bounds in a *header*, and holds exactly the records within them. | `balance` |
//! | A split or merge changes the records, the headers and the *directory* in one request. | `balance` |
//! | A request expects the header of each route that it uses, so an outdated cache only costs a retry. | `routing` |
//!
//! The alternative, ranges of groups that are bounded by names and not by slots, would split without copying.
//! But every part of the cluster that routes, locks, samples or backs up would need a second kind of range.

mod balance;
mod routes;
mod routing;
#[cfg(test)]
mod tests;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use futures_util::future::LocalBoxFuture;

use crate::pool::Pool;
use crate::store::{Error, Host, Record, RequestStep, Signals, Store, Turns};
pub use routes::Route;

/// The key that stands for the keyspace. It takes all steps but [`RequestStep::Move`]. A request that writes may read
/// only single records of it, but may expect any range. Names are one byte shorter than under other keys.
///
/// Only the stamped records of a [`RequestStep::Append`] may begin with its name, because that name chooses their route.
pub const KEY: &[u8] = b"";

/// One node's handle of an ordered keyspace.
pub struct Ordered {
    store: Store,
    name: &'static str,
    /// Routes by their first names. They may be outdated.
    cache: RefCell<BTreeMap<Vec<u8>, Rc<Route>>>,
    usage: RefCell<balance::Usage>,
    /// The records that a split leaves in a route. A route splits when it has twice as many. Tests lower it.
    pub piece_records: Cell<u32>,
}

impl Ordered {
    /// The keyspace with this name. It need not be created. Run [`Ordered::maintain`] beside it.
    #[must_use]
    pub fn new(store: Store, name: &'static str) -> Rc<Self> {
        Rc::new(Self {
            store,
            name,
            cache: RefCell::default(),
            usage: RefCell::default(),
            piece_records: Cell::new(balance::PIECE_RECORDS),
        })
    }

    /// A store in which [`KEY`] is this keyspace. One request may use it together with other keys.
    #[must_use]
    pub fn store(self: &Rc<Self>) -> Store {
        Store::new(self.clone())
    }
}

impl Host for Ordered {
    fn execute<'a>(
        &'a self,
        steps: &'a [RequestStep],
    ) -> LocalBoxFuture<'a, Result<Vec<Vec<Record>>, Error>> {
        Box::pin(self.route_and_execute(steps))
    }

    fn check_room(&self) -> Result<(), Error> {
        self.store.check_room()
    }

    fn pool(&self) -> Pool {
        self.store.pool()
    }

    fn turns(&self) -> Turns {
        self.store.turns()
    }

    fn now_ms(&self) -> u64 {
        self.store.now_ms()
    }

    fn random(&self) -> [u8; 16] {
        self.store.random()
    }

    fn sleep(&self, millis: u64) -> LocalBoxFuture<'_, ()> {
        self.store.sleep(millis)
    }

    fn signal(&self, topic: &[u8]) {
        self.store.signal(topic);
    }

    fn signals(&self) -> &Signals {
        self.store.signals()
    }
}
