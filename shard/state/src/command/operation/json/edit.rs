//! Changes a document by replacing ranges of its text.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::Range;

use super::TOO_LARGE;
use super::text::{Document, Node, Type, Value, descend};
use crate::command::tx::Done;
use crate::limits::ExecLimits;

/// The changes of one command. A change inside a range that another one replaces has no effect.
pub(super) struct Edits {
    /// A range of the document, and the range of `added` that takes its place.
    changes: Vec<(Range<usize>, Range<usize>)>,
    added: Vec<u8>,
    added_bytes_max: usize,
}

impl Edits {
    pub fn of(document: Document<'_>) -> Self {
        let added_bytes_max = ExecLimits::at(if document.follows_redis { 3 } else { 2 }).document_bytes_max;
        Self { changes: Vec::new(), added: Vec::new(), added_bytes_max }
    }

    pub const fn is_empty(&self) -> bool {
        self.changes.is_empty()
    }

    /// Replaces a range by the concatenation of `parts`.
    pub fn splice(&mut self, range: Range<usize>, parts: &[&[u8]]) -> Done {
        let from = self.added.len();
        parts.iter().for_each(|part| self.added.extend_from_slice(part));
        self.changes.push((range, from..self.added.len()));
        if self.added.len() > self.added_bytes_max { Err(TOO_LARGE) } else { Ok(()) }
    }

    pub fn replace(&mut self, node: Node, value: &[u8]) -> Done {
        self.splice(node.start()..node.end(), &[value])
    }

    /// Removes adjacent elements or members.
    pub fn remove(&mut self, nodes: &[Node]) {
        if let Some((first, last)) = nodes.first().zip(nodes.last()) {
            self.changes.push((first.item_start()..last.end(), 0..0));
        }
    }

    /// Adds the concatenation of `parts` as the last items of an array or object.
    pub fn append(&mut self, container: Node, parts: &[&[u8]]) -> Done {
        let (end, is_empty) = (container.end() - 1, container.end() - container.start() == 2);
        self.splice(end..end, &[&[&b","[usize::from(is_empty)..]], parts].concat())
    }

    /// Returns the new text, and the number of changes that had an effect.
    pub fn apply(self, text: &[u8]) -> (Vec<u8>, usize) {
        self.apply_within(text, 0..text.len())
    }

    /// The same for the range of one value, which contains all changes.
    pub fn apply_within(mut self, text: &[u8], value: Range<usize>) -> (Vec<u8>, usize) {
        self.changes.sort_by_key(|(range, _)| (range.start, Reverse(range.end)));
        let (mut out, mut at, mut count) =
            (Vec::with_capacity(value.len() + self.added.len()), value.start, 0);
        let text = &text[..value.end];
        for (range, added) in self.changes {
            if range.start < at {
                continue;
            }
            out.extend_from_slice(&text[at..range.start]);
            (at, count) = (range.end, count + 1);
            // A removed item takes one comma with it.
            if added.is_empty() && !range.is_empty() {
                if text.get(at) == Some(&b',') {
                    at += 1;
                } else {
                    out.pop_if(|byte| *byte == b',');
                }
            }
            out.extend_from_slice(&self.added[added]);
        }
        out.extend_from_slice(&text[at..]);
        (out, count)
    }
}

/// The members of an object that is being changed, in their order.
pub(super) struct Members<'a, T> {
    values: Vec<(&'a [u8], Option<T>)>,
    indexes: BTreeMap<&'a [u8], usize>,
    /// Whether the last member takes the place of a removed one, as in RedisJSON.
    fills_gaps: bool,
}

impl<'a, T> Members<'a, T> {
    pub const fn new(document: Document<'_>) -> Self {
        Self { values: Vec::new(), indexes: BTreeMap::new(), fills_gaps: document.follows_redis }
    }

    pub fn get_or_add(&mut self, name: &'a [u8], value: T) -> &mut T {
        let index = *self.indexes.entry(name).or_insert(self.values.len());
        if index == self.values.len() {
            self.values.push((name, None));
        }
        self.values[index].1.get_or_insert(value)
    }

    pub fn remove(&mut self, name: &[u8]) {
        let Some(index) = self.indexes.remove(name) else { return };
        self.values[index].1 = None;
        if self.fills_gaps {
            self.values.swap_remove(index);
            self.indexes.extend(self.values.get(index).map(|(moved, _)| (*moved, index)));
        }
    }

    pub fn into_values(self) -> impl Iterator<Item = T> {
        self.values.into_iter().filter_map(|(_, value)| value)
    }
}

/// Appends the result of a merge patch, as RFC 7396 defines it.
pub(super) fn merge(target: Option<Value<'_>>, patch: Value<'_>, depth: usize, out: &mut Vec<u8>) -> Done {
    let (source, node) = patch;
    if source.type_of(node) != Type::Object {
        out.extend_from_slice(source.value(node));
        return source.charge(source.value(node).len());
    }
    // Each member has its name, its old value and its patch.
    let (mut members, depth) = (Members::new(source), descend(depth)?);
    if let Some((document, object)) =
        target.filter(|(document, node)| document.type_of(*node) == Type::Object)
    {
        for member in document.children(object) {
            let member = member?;
            members
                .get_or_add(document.name(member), (document.name(member), Some((document, member)), None));
        }
    }
    for change in source.children(node) {
        let change = change?;
        match source.name(change) {
            name if source.type_of(change) == Type::Null => members.remove(name),
            name => members.get_or_add(name, (name, None, None)).2 = Some(change),
        }
    }
    out.push(b'{');
    for (name, old, change) in members.into_values() {
        out.extend_from_slice(name);
        out.push(b':');
        match change {
            Some(change) => merge(old, (source, change), depth, out)?,
            None => {
                out.extend_from_slice(old.map_or(b"", |(document, node)| Document::value(document, node)))
            }
        }
        out.push(b',');
    }
    out.pop_if(|byte| *byte == b',');
    out.push(b'}');
    Ok(())
}
