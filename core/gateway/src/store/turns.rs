//! Queues the transactions of a node that would conflict, so that a hot record conflicts only between nodes.
//!
//! Correctness does not depend on it.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::sync::OwnedMutexGuard;

type Queues = BTreeMap<Vec<u8>, Arc<tokio::sync::Mutex<()>>>;

/// The names that have a transaction running or waiting. Clones share them, also across threads.
#[derive(Clone, Default)]
pub struct Turns(Arc<Mutex<Queues>>);

/// A place in the queue of a name. Dropping it lets the next transaction run.
pub struct Turn<'a> {
    turns: &'a Turns,
    name: Vec<u8>,
    guard: Option<OwnedMutexGuard<()>>,
}

impl Turns {
    fn queues(&self) -> MutexGuard<'_, Queues> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits until the earlier turns with this name have ended.
    pub async fn wait(&self, name: Vec<u8>) -> Turn<'_> {
        let mut turn = Turn { turns: self, name, guard: None };
        let queue = self.queues().entry(turn.name.clone()).or_default().clone();
        turn.guard = Some(queue.lock_owned().await);
        turn
    }

    /// Whether a new turn would have to wait.
    #[must_use]
    pub fn is_taken(&self, name: &[u8]) -> bool {
        self.queues().contains_key(name)
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        self.guard = None;
        let mut queues = self.turns.queues();
        if queues.get(&self.name).is_some_and(|queue| Arc::strong_count(queue) == 1) {
            queues.remove(&self.name);
        }
    }
}
