//! How far flushes and compactions are behind, for whoever gives them their time.

use std::rc::Rc;

/// In steps from 0, when they keep up, to [`Backlog::FULL`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Backlog(pub u8);

impl Backlog {
    /// They keep up.
    pub const NONE: Self = Self(0);
    /// There is no room for writes, or hardly any.
    pub const FULL: Self = Self(5);

    /// Of something that is behind above `from`, and has no room at `to`.
    pub(crate) fn of(used: usize, from: usize, to: usize) -> Self {
        let (room, steps) = (to.saturating_sub(from).max(1), usize::from(Self::FULL.0));
        Self((used.saturating_sub(from).min(room) * steps).div_ceil(room) as u8)
    }
}

/// Those of many trees. The largest is asked for behind every turn, so nobody walks the trees for it.
#[derive(Default)]
pub(crate) struct Backlogs([Rc<()>; Backlog::FULL.0 as usize + 1]);

impl Backlogs {
    /// It counts as long as the answer is kept.
    pub fn count(&self, backlog: Backlog) -> Rc<()> {
        self.0[usize::from(backlog.0)].clone()
    }

    pub fn largest(&self) -> Backlog {
        Backlog(self.0.iter().rposition(|step| Rc::strong_count(step) > 1).unwrap_or(0) as u8)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backlog_rises_by_steps_and_the_largest_counts() {
        assert_eq!(
            [0, 8, 9, 12, 13, 17, 18, 99].map(|runs| Backlog::of(runs, 8, 20).0),
            [0, 0, 1, 2, 3, 4, 5, 5]
        );
        assert_eq!([4, 5].map(|runs| Backlog::of(runs, 4, 4)), [Backlog::NONE, Backlog::FULL]);
        let backlogs = Backlogs::default();
        let largest_before_it_goes = |_: Rc<()>| backlogs.largest().0;
        assert_eq!(
            [4, 4, 1].map(|step| backlogs.count(Backlog(step))).map(largest_before_it_goes),
            [4, 4, 1]
        );
        assert_eq!(backlogs.largest(), Backlog::NONE);
    }
}
