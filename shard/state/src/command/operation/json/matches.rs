//! Changes whose matches repeat or lie inside each other, from exec level 3 on.
//!
//! RedisJSON changes one match after the other, so a later change sees the result of an earlier one. [`Edits`] can
//! only replace separate ranges of the old text. The functions here compute the new text of a whole nest of matches.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use super::edit::{Edits, Members};
use super::text::{Document, Node, Type, Value, descend, unescape};
use crate::command::tx::Done;

/// A selected value. Slices of matches are in the order of the text, so a value precedes those inside it.
#[derive(Clone, Copy)]
pub(super) struct Match {
    pub node: Node,
    /// Its position among the results of the path.
    pub index: usize,
}

/// Puts the nodes that `is_wanted` accepts in the order of the text.
pub(super) fn sorted(nodes: &[Node], is_wanted: impl Fn(Node) -> bool) -> Vec<Match> {
    let all = nodes.iter().enumerate().map(|(index, &node)| Match { node, index });
    let mut matches = Vec::from_iter(all.filter(|found| is_wanted(found.node)));
    matches.sort_by_key(|found| found.node.start());
    matches
}

/// Splits off the matches that begin before the end of `node`.
fn take_within<'m>(matches: &mut &'m [Match], node: Node) -> &'m [Match] {
    let (within, rest) = matches.split_at(matches.partition_point(|found| found.node.start() < node.end()));
    *matches = rest;
    within
}

/// The outermost values, each with the matches that are at it or inside it.
pub(super) fn nests(mut matches: &[Match]) -> impl Iterator<Item = (Node, &[Match])> {
    std::iter::from_fn(move || {
        let node = matches.first()?.node;
        Some((node, take_within(&mut matches, node)))
    })
}

/// Divides a nest into the matches of its outermost value and those inside.
pub(super) fn split_nest(node: Node, matches: &[Match]) -> (&[Match], &[Match]) {
    matches.split_at(matches.partition_point(|found| found.node == node))
}

/// An element or member, with the matches that are at it or inside it.
struct Child<'m> {
    node: Node,
    index: usize,
    matches: &'m [Match],
}

/// The order in which RedisJSON changes the children of one value: names rising, and then numbers falling.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Rank {
    Name(Vec<u8>),
    Number(Reverse<u64>),
}

impl Child<'_> {
    /// Its name or its index.
    fn label(&self, document: Document<'_>) -> Vec<u8> {
        match document.name(self.node) {
            b"" => self.index.to_string().into_bytes(),
            name => unescape(name),
        }
    }

    fn rank(&self, document: Document<'_>) -> Rank {
        let label = self.label(document);
        let number = std::str::from_utf8(&label).ok().and_then(|label| label.parse().ok());
        number.map_or(Rank::Name(label), |number| Rank::Number(Reverse(number)))
    }

    fn is_match(&self) -> bool {
        self.matches.first().is_some_and(|found| found.node == self.node)
    }
}

/// All children of a value. `inner` has the matches inside that value.
fn children<'m>((document, node): Value<'_>, mut inner: &'m [Match]) -> Done<Vec<Child<'m>>> {
    let child = |(index, node): (usize, Done<Node>)| {
        node.map(|node| Child { node, index, matches: take_within(&mut inner, node) })
    };
    document.children(node).enumerate().map(child).collect()
}

/// Changes a value, and returns a result for the client.
pub(super) type Changer<'f, T> = dyn FnMut(Document<'_>, Node, &mut Edits) -> Done<T> + 'f;

/// Changes each match as often as it occurs, after those inside it. Stores each result at the index of its match.
pub(super) fn change_inner_first<T>(
    document: Document<'_>,
    matches: &[Match],
    change: &mut Changer<'_, T>,
    results: &mut [Option<T>],
    depth: usize,
) -> Done<Edits> {
    let mut edits = Edits::of(document);
    for (node, nest) in nests(matches) {
        document.charge(node.end() - node.start())?;
        if let [only] = nest {
            results[only.index] = Some(change(document, node, &mut edits)?);
            continue;
        }
        let (own, inner) = split_nest(node, nest);
        let inner = change_inner_first(document, inner, change, results, descend(depth)?)?;
        let mut text = inner.apply_within(document.text, node.start()..node.end()).0;
        for found in own {
            document.charge(text.len())?;
            let ((value, root), mut step) = (document.beside(&text), Edits::of(document));
            results[found.index] = Some(change(value, root, &mut step)?);
            text = step.apply(&text).0;
        }
        if text != document.value(node) {
            edits.replace(node, &text)?;
        }
    }
    Ok(edits)
}

/// The match that RedisJSON changes last in a command that moves the elements of arrays.
pub(super) fn last_moved(document: Document<'_>, mut matches: &[Match]) -> Done<Option<Match>> {
    let mut node = document.root();
    loop {
        if let ([.., last], _) | ([], [last]) = split_nest(node, matches) {
            return Ok(Some(*last));
        }
        let holders = children((document, node), matches)?.into_iter().filter(|it| !it.matches.is_empty());
        let Some(last) = holders.max_by_key(|child| child.rank(document)) else { return Ok(None) };
        (node, matches) = (last.node, last.matches);
    }
}

/// Changes the values of `new` that have the same names and indexes as the matches in `old`, outer ones first.
/// It skips a match whose place no longer exists. Returns the text of `new` after that.
pub(super) fn change_outer_first(
    (old, matches): (Value<'_>, &[Match]),
    new: Value<'_>,
    change: &mut dyn FnMut(Value<'_>) -> Done<Vec<u8>>,
    depth: usize,
) -> Done<Vec<u8>> {
    let (own, inner) = split_nest(old.1, matches);
    let text = if own.is_empty() { new.0.value(new.1).to_vec() } else { change(new)? };
    new.0.charge(text.len())?;
    if inner.is_empty() {
        return Ok(text);
    }
    let (mut wanted, mut edits) = (BTreeMap::new(), Edits::of(new.0));
    for child in children(old, inner)?.into_iter().filter(|child| !child.matches.is_empty()) {
        wanted.insert(child.label(old.0), ((old.0, child.node), child.matches));
    }
    let (document, root) = new.0.beside(&text);
    for child in children((document, root), &[])? {
        if let Some(&old) = wanted.get(&child.label(document)) {
            let changed = change_outer_first(old, (document, child.node), change, descend(depth)?)?;
            edits.replace(child.node, &changed)?;
        }
    }
    Ok(edits.apply(&text).0)
}

/// Appends a value without the matches inside it. Returns the number of outermost values that are left out.
pub(super) fn put_without(value: Value<'_>, inner: &[Match], depth: usize, out: &mut Vec<u8>) -> Done<usize> {
    let (document, node) = value;
    let text = document.value(node);
    if inner.is_empty() {
        out.extend_from_slice(text);
        return Ok(0);
    }
    let mut kept = children(value, inner)?;
    let mut count = kept.iter().filter(|child| child.is_match()).count();
    if count > 0 && document.type_of(node) == Type::Object {
        let removed = kept.iter().filter(|child| child.is_match());
        let mut removed =
            Vec::from_iter(removed.map(|child| (child.rank(document), document.name(child.node))));
        removed.sort();
        let mut members = Members::new(document);
        for child in kept {
            members.get_or_add(document.name(child.node), child);
        }
        for (_, name) in removed {
            members.remove(name);
        }
        kept = members.into_values().collect();
    } else {
        kept.retain(|child| !child.is_match());
    }
    out.extend(text.first());
    for (position, child) in kept.iter().enumerate() {
        out.extend((position > 0).then_some(b','));
        out.extend_from_slice(&document.text[child.node.item_start()..child.node.start()]);
        count += put_without((document, child.node), child.matches, descend(depth)?, out)?;
    }
    out.extend(text.last());
    Ok(count)
}
