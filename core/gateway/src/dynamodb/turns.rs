//! Queues a node's transactions on one item, so that those of a hot item conflict only between nodes.
//!
//! Correctness does not depend on it.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Arc;

use tokio::sync::{Mutex, OwnedMutexGuard};

use super::layout::Place;

type Id = (u64, Place);

/// The items that have a transaction running or waiting.
#[derive(Default)]
pub struct Turns(RefCell<BTreeMap<Id, Arc<Mutex<()>>>>);

/// A place in the queue of an item. Dropping it lets the next transaction run.
pub struct Turn<'a> {
    turns: &'a Turns,
    id: Id,
    guard: Option<OwnedMutexGuard<()>>,
}

impl Turns {
    pub async fn wait(&self, table_id: u64, place: &Place) -> Turn<'_> {
        let mut turn = Turn { turns: self, id: (table_id, place.clone()), guard: None };
        let queue = self.0.borrow_mut().entry(turn.id.clone()).or_default().clone();
        turn.guard = Some(queue.lock_owned().await);
        turn
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        self.guard = None;
        let mut queues = self.turns.0.borrow_mut();
        if queues.get(&self.id).is_some_and(|queue| Arc::strong_count(queue) == 1) {
            queues.remove(&self.id);
        }
    }
}
