//! A page: a list of byte strings in one row. Each item is its length (LEB128), then its bytes.

use crate::operation::varint::{copy_with_room, insert_item};
pub(super) use crate::operation::varint::{put_varint, take_varint};

#[inline]
fn take_item<'a>(bytes: &mut &'a [u8]) -> Option<&'a [u8]> {
    let len = usize::try_from(take_varint(bytes)?).ok()?;
    bytes.split_off(..len)
}

/// Compares sort keys or their prefixes. The scores mostly decide.
#[inline(always)]
pub(super) fn is_less(a: &[u8], b: &[u8]) -> bool {
    match (a.first_chunk(), b.first_chunk()) {
        (Some(&a), Some(&b)) if a != b => u64::from_be_bytes(a) < u64::from_be_bytes(b),
        (Some(&a), None) if let (Some(&first), Some(&last)) = (b.first_chunk(), b.last_chunk()) => {
            let [first, last] = [first, last].map(|word| u64::from(u32::from_be_bytes(word)));
            u64::from_be_bytes(a) < first << 32 | last << (64 - 8 * b.len())
        }
        (Some(a), None) => a.iter().zip(b).find(|(a, b)| a != b).is_some_and(|(a, b)| a < b),
        _ => a < b,
    }
}

#[derive(Default)]
pub(super) struct Page {
    bytes: Vec<u8>,
    /// The offset of each item.
    starts: Vec<usize>,
}

impl Page {
    /// Returns `None` unless `bytes` are whole items of at least `item_bytes_min` bytes.
    pub fn decode(bytes: &[u8], item_bytes_min: usize) -> Option<Self> {
        // The copy comes first, because its cache misses overlap.
        let bytes = copy_with_room(bytes);
        let (mut start, mut starts) = (0, Vec::with_capacity(64));
        while let Some(&len) = bytes.get(start) {
            starts.push(start);
            if (item_bytes_min..0x80).contains(&usize::from(len)) {
                start += 1 + usize::from(len);
            } else {
                let mut rest = &bytes[start..];
                take_item(&mut rest).filter(|item| item.len() >= item_bytes_min)?;
                start = bytes.len() - rest.len();
            }
        }
        (start == bytes.len()).then_some(Self { bytes, starts })
    }

    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    pub fn into_bytes(self) -> Vec<u8> {
        self.bytes
    }

    pub const fn len(&self) -> usize {
        self.starts.len()
    }

    #[inline(always)]
    fn item_at(&self, start: usize) -> &[u8] {
        match self.bytes[start] {
            len @ ..0x80 => &self.bytes[start + 1..start + 1 + usize::from(len)],
            _ => self.long_item_at(start),
        }
    }

    #[inline(never)]
    fn long_item_at(&self, start: usize) -> &[u8] {
        take_item(&mut &self.bytes[start..]).expect("items are checked when a page is decoded")
    }

    fn start(&self, index: usize) -> usize {
        self.starts.get(index).copied().unwrap_or(self.bytes.len())
    }

    pub fn item(&self, index: usize) -> &[u8] {
        self.item_at(self.starts[index])
    }

    pub fn items(&self) -> impl Iterator<Item = &[u8]> {
        self.starts.iter().map(|&start| self.item_at(start))
    }

    /// Counts the items from `from` on that satisfy `is_before`. They must precede the others.
    pub fn count_while(&self, from: usize, is_before: impl Fn(&[u8]) -> bool) -> usize {
        self.starts[from..].partition_point(|&start| is_before(self.item_at(start)))
    }

    /// The index at which `item` is, or belongs, in a sorted page.
    pub fn position(&self, item: &[u8]) -> usize {
        self.count_while(0, |other| is_less(other, item))
    }

    pub fn insert(&mut self, index: usize, item: &[u8]) {
        let start = self.start(index);
        let added = insert_item(&mut self.bytes, start, item);
        self.starts[index..].iter_mut().for_each(|later| *later += added);
        self.starts.insert(index, start);
    }

    pub fn remove(&mut self, index: usize) {
        let extent = self.starts.remove(index)..self.start(index);
        self.starts[index..].iter_mut().for_each(|later| *later -= extent.len());
        self.bytes.drain(extent);
    }

    /// Moves the items from `index` on to a new page.
    pub fn split_off(&mut self, index: usize) -> Self {
        let start = self.start(index);
        let starts = self.starts.drain(index..).map(|later| later - start).collect();
        Self { bytes: self.bytes.split_off(start), starts }
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn keys_and_their_prefixes_compare_as_bytes() {
        let mut rng = fastrand::Rng::with_seed(1);
        for _ in 0..100_000 {
            let [a, b] = [(); 2].map(|()| Vec::from_iter((0..rng.u8(..11)).map(|_| rng.u8(..5) / 4 * 200)));
            assert_eq!(super::is_less(&a, &b), a < b, "{a:?} {b:?}");
        }
    }
}
