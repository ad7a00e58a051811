//! Limits a core to one long job at a time, so that the memory and CPU costs of such jobs do not
//! multiply. Large writes take turns apart from other jobs, because a read may wait for its client.

use std::cell::Cell;
use std::rc::Rc;

use super::{Signal, Spawner};

/// Tasks of a core that may wait for their turn at long work.
pub const ALONE_WAITING_MAX: usize = 16;

/// Who is at it, and who waits.
#[derive(Default)]
pub(super) struct Alone {
    busy: Cell<bool>,
    waiting: Cell<usize>,
    left: Signal,
}

/// The right to do long work; dropped when it is done.
pub struct Turn(Rc<Alone>);

impl Alone {
    fn try_begin(self: &Rc<Self>) -> Option<Turn> {
        (!self.busy.replace(true)).then(|| Turn(self.clone()))
    }

    async fn wait_until_free(&self) {
        while self.busy.get() {
            self.left.wait().await;
        }
    }
}

impl Spawner {
    /// Waits until no other task of this core does long work. `None`, at once, when [`ALONE_WAITING_MAX`] wait for it already:
    /// refuse then.
    pub async fn alone(&self) -> Option<Turn> {
        let alone = &self.shared.alone;
        if alone.busy.get() {
            if alone.waiting.get() == ALONE_WAITING_MAX {
                return None;
            }
            alone.waiting.set(alone.waiting.get() + 1);
            alone.wait_until_free().await;
            alone.waiting.set(alone.waiting.get() - 1);
        }
        alone.try_begin()
    }

    /// The turn for a large write, unless another task of this core has it.
    #[must_use]
    pub fn try_write_alone(&self) -> Option<Turn> {
        self.shared.writing_alone.try_begin()
    }

    /// Waits until no task has that turn.
    pub async fn end_of_large_write(&self) {
        self.shared.writing_alone.wait_until_free().await;
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        self.0.busy.set(false);
        self.0.left.notify();
    }
}
