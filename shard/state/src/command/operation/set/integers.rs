//! The encoding of a small set of integers inside its metadata row.
//!
//! The integers are in ascending order and little endian. All have the same width: 2, 4 or 8 bytes.

/// The most members of a set in this encoding. It is the default of Redis's `set-max-intset-entries`.
pub(super) const INTEGERS_MAX: usize = 512;

pub(super) struct Integers {
    width: usize,
    bytes: Vec<u8>,
}

impl Default for Integers {
    fn default() -> Self {
        Self { width: 2, bytes: Vec::new() }
    }
}

impl Integers {
    /// Returns `None` if `bytes` are not whole integers of a valid width.
    pub fn decode(width: u8, bytes: &[u8]) -> Option<Self> {
        let width = usize::from(width);
        (matches!(width, 2 | 4 | 8) && bytes.len().is_multiple_of(width))
            .then(|| Self { width, bytes: bytes.to_vec() })
    }

    pub const fn width(&self) -> u8 {
        self.width as u8
    }

    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    pub const fn len(&self) -> usize {
        self.bytes.len() / self.width
    }

    pub fn get(&self, rank: usize) -> i64 {
        let mut word = [0; 8];
        word[8 - self.width..].copy_from_slice(&self.bytes[rank * self.width..][..self.width]);
        i64::from_le_bytes(word) >> (64 - 8 * self.width)
    }

    pub fn iter(&self) -> impl Iterator<Item = i64> {
        (0..self.len()).map(|rank| self.get(rank))
    }

    /// Returns the rank of `number`, or as an error the rank at which it belongs.
    pub fn search(&self, number: i64) -> Result<usize, usize> {
        let (mut low, mut high) = (0, self.len());
        while low < high {
            let middle = low.midpoint(high);
            match self.get(middle).cmp(&number) {
                std::cmp::Ordering::Less => low = middle + 1,
                std::cmp::Ordering::Equal => return Ok(middle),
                std::cmp::Ordering::Greater => high = middle,
            }
        }
        Err(low)
    }

    /// Adds a number that is not a member. Returns false and changes nothing if the set is full.
    pub fn add(&mut self, number: i64) -> bool {
        if self.len() >= INTEGERS_MAX {
            return false;
        }
        let width = match (i16::try_from(number), i32::try_from(number)) {
            (Ok(_), _) => 2,
            (_, Ok(_)) => 4,
            _ => 8,
        };
        if width > self.width {
            let bytes = self.iter().flat_map(|old| old.to_le_bytes().into_iter().take(width)).collect();
            *self = Self { width, bytes };
        }
        let at = self.search(number).unwrap_or_else(|rank| rank) * self.width;
        self.bytes.splice(at..at, number.to_le_bytes().into_iter().take(self.width));
        true
    }

    /// Returns whether the number was a member.
    pub fn remove(&mut self, number: i64) -> bool {
        let Ok(rank) = self.search(number) else { return false };
        self.bytes.drain(rank * self.width..(rank + 1) * self.width);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Tables contain these bytes, so they must never change.
    #[test]
    fn stored_integers_keep_their_encoding() {
        let mut integers = Integers::default();
        assert!(integers.add(258) && integers.add(-2));
        assert_eq!((integers.width(), integers.bytes()), (2, &[254, 255, 2, 1][..]));
        assert!(integers.add(32_768) && integers.remove(258));
        assert_eq!((integers.width(), integers.bytes()), (4, &[254, 255, 255, 255, 0, 128, 0, 0][..]));
        assert!(integers.add(i64::MIN));
        assert_eq!(integers.iter().collect::<Vec<_>>(), [i64::MIN, -2, 32_768]);
        assert!(Integers::decode(4, &[0; 6]).is_none() && Integers::decode(3, &[0; 6]).is_none());
    }
}
