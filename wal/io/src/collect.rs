//! Collects iterators into B-trees with less generated code than [`Iterator::collect`].

/// An alternative to [`Iterator::collect`] for B-trees.
pub trait CollectTree: Iterator + Sized {
    /// Inserts the items one by one. `collect` sorts them first, and compiles another copy of the sort for
    /// nearly every call. That pays only for large trees on hot paths.
    fn collect_tree<C: Default + Extend<Self::Item>>(self) -> C {
        let mut tree = C::default();
        tree.extend(self);
        tree
    }
}

impl<I: Iterator> CollectTree for I {}
