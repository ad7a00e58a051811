//! The degree of parallelism of a group.

use crate::limits::{APPLY_PARALLELISM, APPLY_STEPS_MAX};

/// The degree of parallelism: how many commands of a group may run at the same time. With one lane,
/// a group applies with one disk read at a time and offloads nothing. No result depends on it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lanes(u32);

impl Lanes {
    /// That many lanes, from 1 to [`APPLY_STEPS_MAX`].
    #[must_use]
    pub const fn new(count: u32) -> Option<Self> {
        if count >= 1 && count as usize <= APPLY_STEPS_MAX { Some(Self(count)) } else { None }
    }

    pub(crate) const fn count(self) -> u32 {
        self.0
    }

    pub(crate) const fn is_parallel(self) -> bool {
        self.0 > 1
    }
}

impl Default for Lanes {
    fn default() -> Self {
        Self(APPLY_PARALLELISM)
    }
}
