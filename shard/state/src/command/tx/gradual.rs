//! Frees large collections in a task.
//!
//! A command at its memory limit holds millions of allocations. Freeing them at once takes over a
//! second, which is longer than the election timeout.

use std::ops::{Deref, DerefMut};

use pinion_io::task::{Class, Spawner};

use super::Tx;

/// This many items are freed without a chance to yield.
pub(super) const STEP_ITEMS: usize = 1024;

/// Drops the items at once if they are few, and otherwise in a paced task.
pub(super) fn release(spawner: &Spawner, mut items: impl ExactSizeIterator + 'static) {
    if items.len() <= STEP_ITEMS {
        return;
    }
    let pacer = spawner.clone();
    // No command has a more urgent class, so commands cannot allocate while this task starves.
    spawner.spawn(Class::Client, async move {
        while items.nth(STEP_ITEMS - 1).is_some() {
            // glibc merges all freed small blocks at the next large allocation. Keep that backlog short.
            drop(std::hint::black_box(Vec::<u8>::with_capacity(4096)));
            pacer.pace().await;
        }
    });
}

/// A collection or iterator that [`release`] can take.
pub(crate) trait Items: IntoIterator<IntoIter: ExactSizeIterator + 'static> + Default {}

impl<T: IntoIterator<IntoIter: ExactSizeIterator + 'static> + Default> Items for T {}

/// A collection that may grow very large. Dropping it does not stall the core.
pub(crate) struct Gradual<T: Items> {
    items: T,
    spawner: Spawner,
}

impl Tx {
    /// Creates an empty collection that is freed gradually.
    pub fn gradual<T: Items>(&self) -> Gradual<T> {
        Gradual { items: T::default(), spawner: self.context.spawner.clone() }
    }
}

impl<T: Items<IntoIter: Default>> Gradual<T> {
    /// Moves the items to an iterator, which also frees its rest gradually.
    pub fn into_items(mut self) -> Gradual<T::IntoIter> {
        Gradual { items: std::mem::take(&mut self.items).into_iter(), spawner: self.spawner.clone() }
    }
}

impl<T: Items + Iterator> Iterator for Gradual<T> {
    type Item = <T as Iterator>::Item;

    fn next(&mut self) -> Option<Self::Item> {
        self.items.next()
    }
}

impl<T: Items> Deref for Gradual<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.items
    }
}

impl<T: Items> DerefMut for Gradual<T> {
    fn deref_mut(&mut self) -> &mut T {
        &mut self.items
    }
}

impl<T: Items> Drop for Gradual<T> {
    fn drop(&mut self) {
        release(&self.spawner, std::mem::take(&mut self.items).into_iter());
    }
}
