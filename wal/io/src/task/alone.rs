//! Limits a core to one long job at a time, so that the memory and CPU costs of such jobs do not
//! multiply.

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
pub struct Turn(Rc<super::Shared>);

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
            while alone.busy.get() {
                alone.left.wait().await;
            }
            alone.waiting.set(alone.waiting.get() - 1);
        }
        alone.busy.set(true);
        Some(Turn(self.shared.clone()))
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        self.0.alone.busy.set(false);
        self.0.alone.left.notify();
    }
}
