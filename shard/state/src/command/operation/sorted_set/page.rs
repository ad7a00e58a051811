//! A page: a list of byte strings in one row. Each item is its length (LEB128), then its bytes.

pub(super) use crate::operation::varint::{put_varint, take_varint};

#[inline]
fn take_item<'a>(bytes: &mut &'a [u8]) -> Option<&'a [u8]> {
    let len = usize::try_from(take_varint(bytes)?).ok()?;
    bytes.split_off(..len)
}

/// Compares sort keys or their prefixes. The scores mostly decide.
#[inline]
fn is_less(a: &[u8], b: &[u8]) -> bool {
    match (a.first_chunk(), b.first_chunk()) {
        (Some(&a), Some(&b)) if a != b => u64::from_be_bytes(a) < u64::from_be_bytes(b),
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
    pub fn decode(bytes: Vec<u8>, item_bytes_min: usize) -> Option<Self> {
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

    #[inline]
    fn item_at(&self, start: usize) -> &[u8] {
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
        let (start, end) = (self.start(index), self.bytes.len());
        put_varint(&mut self.bytes, item.len() as u64);
        self.bytes.extend_from_slice(item);
        let added = self.bytes.len() - end;
        self.bytes[start..].rotate_right(added);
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
