//! Replies and errors that several stream commands share.

use std::io::Write;

use super::Id;
use super::group::Group;
use super::storage::{Entries, Entry, Stream};
use crate::Key;
use crate::command::tx::{Done, Header, Stop, Tx};
use crate::encoding::part::Part;

/// A counter as a reply. Redis lets counters that a client has set wrap around.
pub(super) const fn number(count: u64) -> Part<'static> {
    Part::Int(count.cast_signed())
}

pub(super) fn reply_id(tx: &mut Tx, id: Id) -> Done {
    let mut text = std::io::Cursor::new([0; 41]);
    for part in [itoa::Buffer::new().format(id.ms), "-", itoa::Buffer::new().format(id.sequence)] {
        text.write_all(part.as_bytes()).expect("two numbers and a hyphen fit");
    }
    tx.reply(Part::Bulk(&text.get_ref()[..text.position() as usize]))
}

/// Replies with the id and the fields of an entry.
pub(super) async fn reply_entry(tx: &mut Tx, stream: &Stream<'_>, entry: Entry) -> Done {
    let fields = stream.fields(tx, entry).await?;
    tx.reply(Part::Array(2))?;
    reply_id(tx, entry.id)?;
    tx.reply(Part::Array(fields.count()))?;
    for (index, field) in fields.iter().enumerate() {
        if index % 64 == 63 {
            tx.pace_within_element().await?;
        }
        tx.reply(Part::Bulk(field))?;
    }
    Ok(())
}

/// Replies with an array of at most `count` entries.
pub(super) async fn reply_entries(
    tx: &mut Tx,
    stream: &mut Stream<'_>,
    mut entries: Entries,
    count: u64,
) -> Done {
    let header = if tx.is_streamed() {
        let (mut ahead, mut len) = (entries.clone(), 0);
        while (len as u64) < count && ahead.next(tx, stream).await?.is_some() {
            len += 1;
        }
        tx.reply_counted_header(Part::Array, len)?
    } else {
        tx.reply_header(Part::Array)?
    };
    let mut len = 0;
    while (len as u64) < count
        && let Some(entry) = entries.next(tx, stream).await?
    {
        reply_entry(tx, stream, entry).await?;
        len += 1;
    }
    tx.set_count(header, len);
    Ok(())
}

/// The reply of XREAD and XREADGROUP: a map of the streams that have something to return.
#[derive(Default)]
pub(super) struct StreamsReply {
    header: Option<Header>,
    len: usize,
}

impl StreamsReply {
    /// Adds a key. The caller then replies with its entries.
    pub fn add(&mut self, tx: &mut Tx, key: Key<'_>) -> Done {
        if self.header.is_none() {
            self.header = Some(tx.reply_header(Part::Entries)?);
        }
        self.len += 1;
        tx.reply(Part::Entry)?;
        tx.reply(Part::Bulk(key.bytes()))
    }

    /// Returns false if no key was added. Nothing has been replied then.
    pub fn finish(self, tx: &mut Tx) -> bool {
        self.header.map(|header| tx.set_count(header, self.len)).is_some()
    }
}

/// Fails with an error that the parser has found.
pub(super) fn check(error: Option<&[u8]>) -> Done {
    error.map_or(Ok(()), |text| Err(Stop::failure(text)))
}

/// Like Redis, an error quotes a name only up to its first zero byte.
fn quoted(name: &[u8]) -> &[u8] {
    name.split(|byte| *byte == 0).next().unwrap_or_default()
}

/// Opens a group of a stream that exists.
pub(super) async fn existing_group(tx: &mut Tx, stream: &Stream<'_>, name: &[u8]) -> Done<Group> {
    stream.group(tx, name).await?.ok_or_else(|| {
        let (name, key) = (quoted(name), quoted(stream.key.bytes()));
        Stop::failure([b"NOGROUP No such consumer group '", name, b"' for key name '", key, b"'"].concat())
    })
}

/// Opens a stream and one of its groups. `suffix` ends the error if one of them does not exist.
pub(super) async fn stream_and_group<'k>(
    tx: &mut Tx,
    key: Key<'k>,
    name: &[u8],
    suffix: &str,
) -> Done<(Stream<'k>, Group)> {
    if let Some(stream) = Stream::open(tx, key).await?
        && let Some(group) = stream.group(tx, name).await?
    {
        return Ok((stream, group));
    }
    let (name, key, suffix) = (quoted(name), quoted(key.bytes()), suffix.as_bytes());
    Err(Stop::failure([b"NOGROUP No such key '", key, b"' or consumer group '", name, b"'", suffix].concat()))
}
