//! The number of keys under each child of a branch, in LEB128. They stay encoded, because most commands change only one.

use super::page::{put_varint, take_varint};

#[derive(Default)]
pub(super) struct Counts {
    bytes: Vec<u8>,
    len: usize,
}

impl FromIterator<u64> for Counts {
    fn from_iter<I: IntoIterator<Item = u64>>(all: I) -> Self {
        let mut bytes = Vec::new();
        let len = all.into_iter().map(|count| put_varint(&mut bytes, count)).count();
        Self { bytes, len }
    }
}

impl Counts {
    /// Returns `None` unless `bytes` are one or more whole numbers.
    pub fn decode(bytes: Vec<u8>) -> Option<Self> {
        let len =
            if bytes.is_ascii() { bytes.len() } else { bytes.iter().filter(|byte| byte.is_ascii()).count() };
        bytes.last()?.is_ascii().then_some(Self { bytes, len })
    }

    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    pub fn into_bytes(self) -> Vec<u8> {
        self.bytes
    }

    pub const fn len(&self) -> usize {
        self.len
    }

    pub fn iter(&self) -> impl Iterator<Item = u64> {
        let mut rest = &self.bytes[..];
        std::iter::from_fn(move || take_varint(&mut rest))
    }

    /// The counts of leaves take one byte each.
    const fn are_bytes(&self) -> bool {
        self.len == self.bytes.len()
    }

    /// The keys under the children before `child`.
    pub fn sum_before(&self, child: usize) -> u64 {
        if self.are_bytes() {
            return self.bytes[..child].iter().map(|&count| u32::from(count)).sum::<u32>().into();
        }
        self.iter().take(child).sum()
    }

    /// The child that has the key with this rank.
    pub fn child_of(&self, rank: u64) -> Option<usize> {
        let mut end = 0;
        self.iter().position(|count| {
            end += count;
            rank < end
        })
    }

    /// Adds to the count of a child.
    pub fn add(&mut self, child: usize, delta: i64) {
        let mut ends = self.bytes.iter().enumerate().filter(|(_, byte)| byte.is_ascii());
        let start = match child.checked_sub(1) {
            Some(before) if !self.are_bytes() => ends.nth(before).expect("the child has a count").0 + 1,
            _ => child,
        };
        // Mostly only the lowest 7 bits change.
        let low = i64::from(self.bytes[start] & 0x7f) + delta;
        if (0..0x80).contains(&low) {
            self.bytes[start] = self.bytes[start] & 0x80 | low as u8;
        } else {
            self.edit(|all| all[child] = all[child].wrapping_add_signed(delta));
        }
    }

    /// Lets `edit` change the decoded counts.
    pub fn edit<R>(&mut self, edit: impl FnOnce(&mut Vec<u64>) -> R) -> R {
        let mut all = Vec::from_iter(self.iter());
        let result = edit(&mut all);
        *self = all.into_iter().collect();
        result
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn edits_give_the_bytes_of_a_new_encoding() {
        let mut rng = fastrand::Rng::with_seed(1);
        for _ in 0..500 {
            let bounds = &[5, 127, 16_383][..rng.usize(1..=3)];
            let mut model = Vec::from_iter((0..rng.usize(1..9)).map(|_| *rng.choice(bounds).unwrap()));
            let mut counts = Counts::decode(Counts::from_iter(model.clone()).into_bytes()).unwrap();
            for _ in 0..4 {
                let (child, delta) = (rng.usize(..model.len()), [-1, 1][rng.usize(..2)]);
                model[child] = model[child].wrapping_add_signed(delta);
                counts.add(child, delta);
                let before = model[..child].iter().sum();
                assert_eq!(counts.bytes(), Counts::from_iter(model.clone()).bytes());
                assert_eq!((counts.sum_before(child), counts.child_of(before)), (before, Some(child)));
            }
        }
        assert!(Counts::decode(vec![1, 0x80]).is_none() && Counts::decode(Vec::new()).is_none());
    }
}
