//! A page: a list of byte strings in one row. Each item is its length (LEB128), then its bytes.

use crate::operation::varint::{copy_with_room, insert_item, take_item};
pub(super) use crate::operation::varint::{put_varint, take_varint};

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

/// The items of an encoded page, up to the first malformed one.
#[inline]
pub(super) fn items_of(mut bytes: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || take_item(&mut bytes))
}

#[derive(Default)]
pub(super) struct Page {
    bytes: Vec<u8>,
    /// The offset of each item, once the page is indexed.
    starts: Vec<u32>,
}

impl Page {
    /// Returns `None` unless `bytes` are whole items of at least `item_bytes_min` bytes.
    pub fn decode(bytes: &[u8], item_bytes_min: usize) -> Option<Self> {
        let mut page = Self::unindexed(bytes);
        page.index(item_bytes_min).then_some(page)
    }

    /// A page that offers only its bytes until [`Page::index`] is called.
    pub fn unindexed(bytes: &[u8]) -> Self {
        Self { bytes: copy_with_room(bytes), starts: Vec::new() }
    }

    /// Finds its items. Returns false unless they are whole, and have at least `item_bytes_min` bytes.
    pub fn index(&mut self, item_bytes_min: usize) -> bool {
        if !self.starts.is_empty() {
            return true;
        }
        let (mut rest, mut starts) = (&self.bytes[..], Vec::with_capacity(64));
        while !rest.is_empty() {
            starts.push((self.bytes.len() - rest.len()) as u32);
            if take_item(&mut rest).is_none_or(|item| item.len() < item_bytes_min) {
                return false;
            }
        }
        self.starts = starts;
        true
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
    fn item_at(&self, start: u32) -> &[u8] {
        take_item(&mut &self.bytes[start as usize..]).expect("items are checked when a page is indexed")
    }

    fn start(&self, index: usize) -> usize {
        self.starts.get(index).map_or(self.bytes.len(), |&start| start as usize)
    }

    pub fn item(&self, index: usize) -> &[u8] {
        self.item_at(self.starts[index])
    }

    pub fn items(&self) -> impl Iterator<Item = &[u8]> {
        self.starts.iter().map(|&start| self.item_at(start))
    }

    /// The index at which `item` is, or belongs, in a sorted page.
    pub fn position(&self, item: &[u8]) -> usize {
        self.starts.partition_point(|&start| is_less(self.item_at(start), item))
    }

    pub fn insert(&mut self, index: usize, item: &[u8]) {
        let start = self.start(index);
        let added = insert_item(&mut self.bytes, start, item);
        self.starts[index..].iter_mut().for_each(|later| *later += added as u32);
        self.starts.insert(index, start as u32);
    }

    pub fn remove(&mut self, index: usize) {
        let extent = self.starts.remove(index) as usize..self.start(index);
        self.starts[index..].iter_mut().for_each(|later| *later -= extent.len() as u32);
        self.bytes.drain(extent);
    }

    /// Moves the items from `index` on to a new page.
    pub fn split_off(&mut self, index: usize) -> Self {
        let start = self.start(index);
        let starts = self.starts.drain(index..).map(|later| later - start as u32).collect();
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
