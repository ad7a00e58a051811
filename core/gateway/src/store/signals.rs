//! Wakes the requests that wait for a change.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::pin::pin;

use futures_util::future::{Either, select};
use tokio::sync::watch;

use super::Store;

/// The topics that requests of this gateway watch.
#[derive(Default)]
pub struct Signals(RefCell<BTreeMap<Vec<u8>, watch::Sender<()>>>);

impl Signals {
    /// Wakes all watches of a topic.
    pub fn deliver(&self, topic: &[u8]) {
        self.0.borrow().get(topic).inspect(|sender| sender.send_replace(()));
    }

    /// Wakes all watches, because signals may have been lost.
    pub fn deliver_all(&self) {
        self.0.borrow().values().for_each(|sender| sender.send_replace(()));
    }

    pub(super) fn watch(&self, topic: &[u8], store: Store) -> Watch {
        let receiver = self.0.borrow_mut().entry(topic.to_vec()).or_default().subscribe();
        Watch { store, topic: topic.to_vec(), receiver }
    }
}

/// Receives the signals of one topic.
pub struct Watch {
    store: Store,
    topic: Vec<u8>,
    receiver: watch::Receiver<()>,
}

impl Watch {
    /// Waits for a signal that has come after the last call, for at most some milliseconds. Returns whether one has.
    pub async fn wait(&mut self, millis: u64) -> bool {
        matches!(select(pin!(self.receiver.changed()), self.store.sleep(millis)).await, Either::Left(_))
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        let mut topics = self.store.signals().0.borrow_mut();
        if topics.get(&self.topic).is_some_and(|sender| sender.receiver_count() == 1) {
            topics.remove(&self.topic);
        }
    }
}
