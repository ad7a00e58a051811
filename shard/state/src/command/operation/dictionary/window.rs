//! A batch of fields in one buffer, and their lookup in a large dictionary.
//!
//! The entry row of a field has the same name in all dictionaries. So a field that comes from a scan is looked up
//! without hashing it again.

use super::{ENTRY_ROW, Large, Name, POSITION_BYTES, is_long, position_of, split_cell};
use crate::command::tx::{Done, Tx};

const FRONT_BYTES: usize = 1 + POSITION_BYTES;
/// A window is full when it has this many bytes. Each field counts as [`FIELD_BYTES`] more.
const BYTES_MAX: usize = 128 << 10;
const FIELD_BYTES: usize = 256;

/// Takes the index key and the value of a field, or `None` if it is absent. It must not read or write rows.
pub(crate) type Found<'a> = &'a mut dyn FnMut(&mut Tx, Option<(Option<u64>, &[u8])>) -> Done;

/// Fields and their values.
#[derive(Default)]
pub(crate) struct Window {
    bytes: Vec<u8>,
    /// Where the front of an entry row's name begins, where the value begins, and where it ends.
    items: Vec<[usize; 3]>,
}

impl Window {
    pub const fn len(&self) -> usize {
        self.items.len()
    }

    pub const fn is_empty(&self) -> bool {
        self.items.is_empty()
    }

    pub const fn is_full(&self) -> bool {
        self.bytes.len() + self.items.len() * FIELD_BYTES >= BYTES_MAX
    }

    pub fn clear(&mut self) {
        self.bytes.clear();
        self.items.clear();
    }

    /// Adds a field. Its `position` is computed unless it is given. That of a long field is never used.
    #[inline]
    pub fn push(&mut self, position: Option<u64>, field: &[u8], value: &[u8]) {
        if self.bytes.capacity() == 0 {
            (self.bytes, self.items) = (Vec::with_capacity(2 << 10), Vec::with_capacity(32));
        }
        let position = position.unwrap_or_else(|| if is_long(field) { 0 } else { position_of(field) });
        let (start, [_, _, a, b, c, d, e, f]) = (self.bytes.len(), position.to_be_bytes());
        self.bytes.extend_from_slice(&[ENTRY_ROW, a, b, c, d, e, f]);
        self.bytes.extend_from_slice(field);
        let middle = self.bytes.len();
        if !value.is_empty() {
            self.bytes.extend_from_slice(value);
        }
        self.items.push([start, middle, self.bytes.len()]);
    }

    /// Replaces its content by the next of these fields. Returns false if there is none.
    pub fn refill<'f>(&mut self, fields: &mut impl Iterator<Item = &'f [u8]>) -> bool {
        self.clear();
        while !self.is_full()
            && let Some(field) = fields.next()
        {
            self.push(None, field, b"");
        }
        !self.is_empty()
    }

    /// The fields and their values.
    pub fn iter(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        self.items
            .iter()
            .map(|&[start, middle, end]| (&self.bytes[start + FRONT_BYTES..middle], &self.bytes[middle..end]))
    }

    /// Keeps the fields for which `keeps` has true.
    pub fn retain(&mut self, keeps: impl IntoIterator<Item = bool>) {
        let mut keeps = keeps.into_iter();
        self.items.retain(|_| keeps.next() == Some(true));
    }
}

impl Large {
    /// Passes each field of a window to `each`, in order. It counts the same work as single lookups.
    pub async fn look_up(&self, tx: &mut Tx, window: &Window, each: Found<'_>) -> Done {
        let name = |&[start, middle, _]: &[usize; 3]| &window.bytes[start..middle];
        let is_long = |item: &[usize; 3]| is_long(&name(item)[FRONT_BYTES..]);
        for run in window.items.chunk_by(|a, b| !is_long(a) && !is_long(b)) {
            if is_long(&run[0]) {
                let field = &name(&run[0])[FRONT_BYTES..];
                tx.pace_member(field).await?;
                let stored = Box::pin(self.get(tx, &Name::of(field))).await?;
                each(tx, stored.as_ref().map(|stored| (stored.index_key, &stored.value[..])))?;
            } else {
                let mut each = |tx: &mut Tx, cell: Option<&[u8]>| each(tx, cell.map(split_cell).transpose()?);
                tx.with_elements(&self.elements, run.iter().map(name), &mut each).await?;
            }
        }
        Ok(())
    }

    /// The same for any number of fields.
    pub async fn look_up_all<'f>(
        &self,
        tx: &mut Tx,
        mut fields: impl Iterator<Item = &'f [u8]>,
        each: Found<'_>,
    ) -> Done {
        let mut window = Window::default();
        while window.refill(&mut fields) {
            self.look_up(tx, &window, each).await?;
        }
        Ok(())
    }
}
