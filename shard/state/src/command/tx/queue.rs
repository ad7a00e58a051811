//! Lets tasks take turns, in the order of their arrival.

use std::cell::Cell;
use std::rc::Rc;

use pinion_io::task::Signal;

#[derive(Default)]
struct QueueSlot {
    has_left: Cell<bool>,
    left: Signal,
}

/// Each task waits for the one before it, so a turn wakes only one.
#[derive(Default)]
pub(crate) struct Queue {
    last: Cell<Option<Rc<QueueSlot>>>,
}

impl std::fmt::Debug for Queue {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Queue").finish_non_exhaustive()
    }
}

/// Dropping it lets the next task go on.
pub(super) struct Front(Rc<QueueSlot>);

impl Queue {
    pub(super) async fn reach_front(&self) -> Front {
        let own = Front(Rc::default());
        let earlier = self.last.replace(Some(own.0.clone()));
        while let Some(earlier) = earlier.as_ref().filter(|earlier| !earlier.has_left.get()) {
            earlier.left.wait().await;
        }
        own
    }
}

impl Drop for Front {
    fn drop(&mut self) {
        self.0.has_left.set(true);
        self.0.left.notify();
    }
}
