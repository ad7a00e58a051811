//! A set of nodes, groups, jobs or writers that fits into one byte of a state.

use std::fmt;

/// A set of numbers below 8.
#[derive(Clone, Copy, Default, PartialEq, Eq, Hash)]
pub struct Set(u8);

impl Set {
    pub const EMPTY: Self = Self(0);

    pub fn of(members: impl IntoIterator<Item = usize>) -> Self {
        members.into_iter().fold(Self::EMPTY, Self::with)
    }

    pub const fn with(self, member: usize) -> Self {
        Self(self.0 | 1 << member)
    }

    pub const fn without(self, member: usize) -> Self {
        Self(self.0 & !(1 << member))
    }

    pub const fn and(self, other: Self) -> Self {
        Self(self.0 & other.0)
    }

    pub const fn or(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    pub const fn has(self, member: usize) -> bool {
        self.0 >> member & 1 == 1
    }

    pub const fn has_all(self, other: Self) -> bool {
        self.0 & other.0 == other.0
    }

    pub const fn has_majority_of(self, voters: Self) -> bool {
        self.and(voters).len() > voters.len() / 2
    }

    pub const fn len(self) -> u32 {
        self.0.count_ones()
    }

    pub const fn is_empty(self) -> bool {
        self.0 == 0
    }

    pub fn iter(mut self) -> impl Iterator<Item = usize> {
        std::iter::from_fn(move || {
            let first = (!self.is_empty()).then_some(self.0.trailing_zeros() as usize)?;
            self = self.without(first);
            Some(first)
        })
    }

    pub fn filter(self, keeps: impl Fn(usize) -> bool) -> Self {
        Self::of(self.iter().filter(|member| keeps(*member)))
    }

    pub fn subsets(self) -> impl Iterator<Item = Self> {
        (0..=self.0).map(Self).filter(move |subset| self.has_all(*subset))
    }
}

impl fmt::Debug for Set {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_set().entries(self.iter()).finish()
    }
}
