//! The commands that change a document.
//!
//! A command changes every match of a suitable type. A JSONPath gets a reply for each match, with null for
//! an unsuitable one. A legacy path gets the reply of the last suitable match, or an error.
//! At exec level 2, a repeated match counts once, and each change sees only the old document.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use super::edit::{Edits, merge};
use super::gap::{ELEMENT_GAP_BYTES, is_gap};
use super::matches::{
    change_inner_first, change_outer_first, last_moved, nests, put_without, sorted, split_nest,
};
use super::path::Step;
use super::text::{Document, Node, Number, Type, Value, unescape, wide_integer};
use super::{
    JsonArrInsert, JsonArrPop, JsonArrTrim, JsonCalculate, JsonClear, JsonDel, JsonMSet, JsonMerge, JsonSet,
    JsonStrAppend, JsonToggle, Path, Reach, Run, Stored, follows_redis, no_match_at_level_2, no_match_of,
    store,
};
use crate::Key;
use crate::command::tx::{Class, Done, Stop, Tx};
use crate::encoding::part::Part;

const NOT_AT_ROOT: &str = "ERR new objects must be created at the root";
const OVERFLOW: &str = "ERR numeric overflow";
const NO_PARENT: &str = "ERR the path does not exist, and neither does an object to add it to";

/// Keeps the first of repeated nodes.
fn distinct(mut nodes: Vec<Node>) -> Vec<Node> {
    if !nodes.is_sorted_by(|left, right| left.start() < right.start()) {
        let mut seen = BTreeSet::new();
        nodes.retain(|node| seen.insert(node.start()));
    }
    nodes
}

impl Stored {
    /// Applies the edits, if there are any. Returns how many had an effect.
    async fn save(&self, tx: &mut Tx, key: Key<'_>, edits: Edits, event: &'static str) -> Done<usize> {
        self.close(tx).await?;
        if edits.is_empty() {
            return Ok(0);
        }
        let (text, count) = edits.apply(&self.text);
        self.replace(tx, key, &text).await?;
        tx.notify(Class::Generic, event, key);
        Ok(count)
    }
}

/// From exec level 3 on, fails if a path cannot name a new member. It `exists` if it has a match.
fn check_new_place(document: Document<'_>, path: Path<'_>, exists: bool) -> Done {
    let query = path.query()?;
    if !document.follows_redis {
        Ok(())
    } else if !query.is_singular() {
        Err(Stop::failure("Err wrong static path"))
    } else if exists || query.split_name().is_some() {
        Ok(())
    } else {
        Err(Stop::failure("ERR array index out of range"))
    }
}

/// Adds the last name of a path to the objects before it that lack it. Returns false if the path ends otherwise.
fn add_member(document: Document<'_>, path: Path<'_>, value: &[u8], edits: &mut Edits) -> Done<bool> {
    let Some((parents, name)) = path.query()?.split_name() else { return Ok(false) };
    for parent in distinct(parents.select(document, document.root())?) {
        if document.type_of(parent) == Type::Object && document.member(parent, name)?.is_none() {
            edits.append(parent, &[name, b":", value])?;
        }
    }
    Ok(true)
}

async fn create(tx: &mut Tx, key: Key<'_>, path: Path<'_>, value: &[u8], event: &'static str) -> Done {
    if !path.is_root() {
        return Err(Stop::failure(NOT_AT_ROOT));
    }
    tx.notify(Class::Generic, event, key);
    store(tx, key, None, value).await
}

impl JsonSet<'_> {
    /// Returns whether it has set a value.
    async fn set(self, tx: &mut Tx, event: &'static str) -> Done<bool> {
        let Self { key, path, value, adds, replaces } = self;
        let Some(stored) = Stored::open(tx, key, &[path], Reach::Place).await? else {
            return if adds { create(tx, key, path, value, event).await.map(|()| true) } else { Ok(false) };
        };
        let (document, mut edits) = (stored.document(), Edits::of(stored.document()));
        let nodes = distinct(path.select(document)?);
        if replaces {
            nodes.iter().try_for_each(|node| edits.replace(*node, value))?;
        }
        if adds && edits.is_empty() {
            check_new_place(document, path, !nodes.is_empty())?;
            if !add_member(document, path, value, &mut edits)? && nodes.is_empty() {
                return Err(no_match_at_level_2(path, ", and only a member of an object can be added"));
            }
        }
        Ok(stored.save(tx, key, edits, event).await? > 0)
    }

    /// Sets the places that the path names in `first`, which the key held before JSON.MSET began.
    async fn set_again(self, tx: &mut Tx, first: Option<&Stored>) -> Done {
        let Self { key, path, value, .. } = self;
        let first = first.ok_or_else(|| Stop::failure(NOT_AT_ROOT))?;
        let stored = Stored::require(tx, key, path, Reach::Document).await?;
        let (document, mut edits) = (stored.document(), Edits::of(stored.document()));
        let old = document.beside(&first.text);
        let (mut nodes, mut new_name) = (path.select(old.0)?, None);
        if nodes.is_empty() {
            check_new_place(document, path, false)?;
            if let Some((parent, name)) = path.query()?.split_name() {
                (nodes, new_name) = (parent.select(old.0, old.1)?, Some(name));
            }
        }
        let mut set = |(document, node): Value<'_>| {
            let Some(name) = new_name else { return Ok(value.to_vec()) };
            let mut added = Edits::of(document);
            if document.type_of(node) == Type::Object && document.member(node, name)?.is_none() {
                added.append(node, &[name, b":", value])?;
            }
            Ok(added.apply_within(document.text, node.start()..node.end()).0)
        };
        let outermost = Vec::from_iter(nests(&sorted(&nodes, |_| true)).map(|(_, nest)| nest[0]));
        if !outermost.is_empty() {
            let text = change_outer_first((old, &outermost), (document, document.root()), &mut set, 0)?;
            edits.replace(document.root(), &text)?;
        }
        stored.save(tx, key, edits, "json.mset").await.map(drop)
    }
}

impl Run for JsonSet<'_> {
    async fn run(self, tx: &mut Tx) -> Done {
        let is_set = self.set(tx, "json.set").await?;
        tx.reply(if is_set { Part::Ok } else { Part::Nil })
    }
}

/// Whether the paths name single places, none of which can lie within another. Their order then does not matter.
fn are_apart(paths: &[Path<'_>]) -> bool {
    let is_fixed = |step: &Step<'_>| !matches!(step, Step::Index(..0));
    let places =
        paths.iter().map(|path| path.query().ok()?.steps().map(|step| step.filter(is_fixed)).collect());
    let Some(mut places) = places.collect::<Option<Vec<Vec<_>>>>() else { return false };
    places.sort_unstable();
    places.array_windows().all(|[outer, next]| !next.starts_with(outer))
}

impl Run for JsonMSet<'_> {
    async fn run(self, tx: &mut Tx) -> Done {
        let items = self.items.iter();
        let sets = items.map(|(key, (path, value))| JsonSet { key, path, value, adds: true, replaces: true });
        if !follows_redis(tx) {
            for set in sets {
                if !set.set(tx, "json.set").await? {
                    return Err(Stop::failure(NO_PARENT));
                }
            }
            return tx.reply(Part::Ok);
        }
        // All paths refer to the documents before the command. That matters for a key that is named again.
        let (mut paths, mut firsts) = (BTreeMap::<_, Vec<_>>::new(), BTreeMap::new());
        for (key, (path, _)) in self.items.iter() {
            tx.pace().await?;
            paths.entry(key.bytes()).or_default().push(path);
        }
        for (key, paths) in paths {
            tx.pace().await?;
            if paths[1..].iter().any(|path| !path.is_root()) && !are_apart(&paths) {
                let first = Stored::open(tx, Key::new(key), &[Path::ROOT], Reach::Document).await?;
                tx.reserve(first.as_ref().map_or(0, |first| first.text.len()))?;
                firsts.insert(key, first);
            }
        }
        for set in sets {
            match firsts.get(set.key.bytes()).filter(|_| !set.path.is_root()) {
                Some(first) => set.set_again(tx, first.as_ref()).await?,
                None => _ = set.set(tx, "json.mset").await?,
            }
        }
        tx.reply(Part::Ok)
    }
}

impl JsonMerge<'_> {
    fn merged(self, document: Document<'_>, node: Option<Node>) -> Done<Vec<u8>> {
        // RedisJSON stores a new value as it is, with its null members.
        if node.is_none() && document.follows_redis {
            return Ok(self.patch.to_vec());
        }
        let mut text = Vec::new();
        merge(node.map(|node| (document, node)), document.beside(self.patch), 0, &mut text).map(|()| text)
    }
}

impl Run for JsonMerge<'_> {
    async fn run(self, tx: &mut Tx) -> Done {
        let Self { key, path, patch } = self;
        let Some(stored) = Stored::open(tx, key, &[path], Reach::Value).await? else {
            let text = self.merged(Document::new(b"", &Cell::new(0), follows_redis(tx)), None)?;
            create(tx, key, path, &text, "json.merge").await?;
            return tx.reply(Part::Ok);
        };
        let (document, mut edits) = (stored.document(), Edits::of(stored.document()));
        let removes = !document.follows_redis && Type::of(patch) == Type::Null && !path.is_root();
        let nodes = distinct(path.select(document)?);
        if document.follows_redis {
            let mut merged = |(document, node): Value<'_>| self.merged(document, Some(node));
            for (node, nest) in nests(&sorted(&nodes, |_| true)) {
                let value = (document, node);
                edits.replace(node, &change_outer_first((value, nest), value, &mut merged, 0)?)?;
            }
        } else {
            for node in nodes {
                if removes {
                    edits.remove(&[node]);
                } else {
                    edits.replace(node, &self.merged(document, Some(node))?)?;
                }
            }
        }
        if edits.is_empty() && !removes {
            check_new_place(document, path, false)?;
            add_member(document, path, &self.merged(document, None)?, &mut edits)?;
        }
        let is_done = stored.save(tx, key, edits, "json.merge").await? > 0 || removes;
        tx.reply(if is_done { Part::Ok } else { Part::Nil })
    }
}

impl Stored {
    fn delete(&self, tx: &mut Tx, key: Key<'_>) -> Done {
        tx.removed.bytes += self.text.len();
        tx.notify(Class::Generic, if self.follows_redis { "json.del" } else { "del" }, key);
        tx.delete(key)
    }
}

impl Run for JsonDel<'_> {
    async fn run(self, tx: &mut Tx) -> Done {
        let Some(stored) = Stored::open(tx, self.key, &[self.path], Reach::Removal).await? else {
            return tx.reply(false);
        };
        if self.path.is_root() {
            stored.delete(tx, self.key)?;
            return tx.reply(true);
        }
        let (document, mut edits) = (stored.document(), Edits::of(stored.document()));
        let nodes = self.path.select(document)?;
        if !document.follows_redis || nodes.is_empty() {
            distinct(nodes).into_iter().for_each(|node| edits.remove(&[node]));
            let count = stored.save(tx, self.key, edits, "json.del").await?;
            return tx.reply(count);
        }
        let mut text = Vec::with_capacity(stored.text.len());
        let count = put_without((document, document.root()), &sorted(&nodes, |_| true), 0, &mut text)?;
        stored.close(tx).await?;
        // The key ends with the last element or member of its root.
        if matches!(&text[..], b"[]" | b"{}") {
            stored.delete(tx, self.key)?;
        } else {
            stored.replace(tx, self.key, &text).await?;
            tx.notify(Class::Generic, "json.del", self.key);
        }
        tx.reply(count)
    }
}

impl Run for JsonClear<'_> {
    async fn run(self, tx: &mut Tx) -> Done {
        let stored = Stored::require(tx, self.key, self.path, Reach::Surface).await?;
        let (document, mut edits) = (stored.document(), Edits::of(stored.document()));
        let cleared = |node| {
            let value = document.value(node);
            let empty: &[u8] = match Type::of(value) {
                Type::Array => b"[]",
                Type::Object => b"{}",
                Type::Number if !document.follows_redis || Number::parse(value).float() != 0.0 => b"0",
                _ => return None,
            };
            Some(empty).filter(|empty| *empty != value)
        };
        let (nodes, mut count) = (self.path.select(document)?, 0);
        for (node, nest) in nests(&sorted(&nodes, |node| cleared(node).is_some())) {
            edits.replace(node, cleared(node).unwrap_or_default())?;
            count += if document.follows_redis { split_nest(node, nest).0.len() } else { 1 };
        }
        stored.save(tx, self.key, edits, "json.clear").await?;
        tx.reply(count)
    }
}

/// A command that changes each match of one type.
struct Change<'a> {
    key: Key<'a>,
    path: Path<'a>,
    of: Type,
    event: &'static str,
    reach: Reach,
    /// Whether it moves the elements of arrays, which decides the match that counts as the last.
    moves: bool,
}

impl Change<'_> {
    /// Returns a result for each match of a JSONPath, or the one result of a legacy path.
    async fn apply<T>(
        &self,
        tx: &mut Tx,
        mut change: impl FnMut(Document<'_>, Node, &mut Edits) -> Done<T>,
    ) -> Done<Vec<Option<T>>> {
        let stored = Stored::require(tx, self.key, self.path, self.reach).await?;
        let (document, mut edits, mut results) =
            (stored.document(), Edits::of(stored.document()), Vec::new());
        if document.follows_redis {
            let nodes = self.path.select(document)?;
            let matches = sorted(&nodes, |node| document.type_of(node) == self.of);
            results.resize_with(nodes.len(), || None);
            let edits = change_inner_first(document, &matches, &mut change, &mut results, 0)?;
            // RESP3 shows all results of a calculation, so the client's core chooses among them.
            if self.path.is_legacy && self.of != Type::Number {
                let last = match self.moves {
                    true => last_moved(document, &matches)?,
                    false => matches.iter().copied().max_by_key(|found| found.index),
                };
                results = vec![results.swap_remove(last.ok_or_else(|| no_match_of(self.of))?.index)];
            }
            return stored.save(tx, self.key, edits, self.event).await.map(|_| results);
        }
        for node in distinct(self.path.select(document)?) {
            document.charge(node.end() - node.start())?;
            results.push(
                (document.type_of(node) == self.of)
                    .then(|| change(document, node, &mut edits))
                    .transpose()?,
            );
        }
        if self.path.is_legacy {
            let missing = || {
                no_match_at_level_2(self.path, &format!(" or has no value of the type {}", self.of.name()))
            };
            results = vec![Some(results.into_iter().flatten().next_back().ok_or_else(missing)?)];
        }
        stored.save(tx, self.key, edits, self.event).await.map(|_| results)
    }

    async fn reply<T>(&self, tx: &mut Tx, results: &[Option<T>], part: fn(&T) -> Part<'_>) -> Done {
        if !self.path.is_legacy {
            tx.reply(Part::array(results.len()))?;
        }
        for result in results {
            tx.pace().await?;
            tx.reply(result.as_ref().map_or(Part::Nil, part))?;
        }
        Ok(())
    }

    /// Runs a change whose result is a length.
    async fn resize(
        self,
        tx: &mut Tx,
        change: impl FnMut(Document<'_>, Node, &mut Edits) -> Done<usize>,
    ) -> Done {
        let lengths = self.apply(tx, change).await?;
        self.reply(tx, &lengths, |len| (*len).into()).await
    }
}

/// Recognizes the arrays whose elements are all signed, or all unsigned, integers of 64 bits. RedisJSON calculates
/// with integers above 2^63 only there.
#[derive(Default)]
struct IntegerArrays {
    /// The run of integers that was checked last, so that its other elements cost nothing.
    run: Range<usize>,
    is_array: bool,
    /// Whether a run has ended at a gap, so that the answer needs all of the document.
    has_met_gap: bool,
}

impl IntegerArrays {
    fn contains(&mut self, document: Document<'_>, node: Node) -> Done<bool> {
        if node == document.root() {
            return Ok(false);
        }
        if !self.run.contains(&node.start()) {
            let (before, after) = document.text.split_at(node.start());
            let is_part = |byte: &&u8| matches!(byte, b'0'..=b'9' | b'-' | b',');
            let start = before.len() - before.iter().rev().take_while(is_part).count();
            let end = before.len() + after.iter().take_while(is_part).count();
            document.charge(end - start)?;
            let is_after_gap = start.checked_sub(ELEMENT_GAP_BYTES).is_some_and(|at| is_gap(&before[at..]));
            if is_after_gap || is_gap(&document.text[end..]) {
                self.has_met_gap = true;
                return Err(Stop::failure(OVERFLOW));
            }
            let mut numbers = document.text[start..end].split(|byte| *byte == b',').map(wide_integer);
            self.is_array = before[..start].ends_with(b"[")
                && document.text[end..].starts_with(b"]")
                && (numbers.clone().all(|number| number.is_some_and(|number| number >= 0))
                    || numbers.all(|number| number.is_some_and(|number| number <= i64::MAX.into())));
            self.run = start..end;
        }
        Ok(self.is_array)
    }
}

impl JsonCalculate<'_> {
    /// The exact result, if it involves an integer above 2^63 and the number is in an array of integers.
    fn wide_result(&self, (document, node): Value<'_>, arrays: &mut IntegerArrays) -> Done<Option<String>> {
        let Some((old, operand)) = wide_integer(document.value(node)).zip(wide_integer(self.operand)) else {
            return Ok(None);
        };
        let result = if self.multiplies { old.checked_mul(operand) } else { old.checked_add(operand) };
        let is_narrow = result.is_some_and(|result| result.max(old).max(operand) <= i64::MAX.into());
        if !document.follows_redis || is_narrow || !arrays.contains(document, node)? {
            return Ok(None);
        }
        let text =
            result.map(|result| result.to_string()).filter(|text| wide_integer(text.as_bytes()).is_some());
        text.map(Some).ok_or_else(|| Stop::failure(OVERFLOW))
    }

    fn result(&self, old: Number, operand: Number) -> Done<Number> {
        if let (Number::Integer(old), Number::Integer(operand)) = (old, operand) {
            let result = if self.multiplies { old.checked_mul(operand) } else { old.checked_add(operand) };
            return result.map(Number::Integer).ok_or_else(|| Stop::failure(OVERFLOW));
        }
        let result =
            if self.multiplies { old.float() * operand.float() } else { old.float() + operand.float() };
        if result.is_finite() {
            Ok(Number::Float(result))
        } else {
            Err(Stop::failure("ERR result is not a number"))
        }
    }
}

impl Run for JsonCalculate<'_> {
    async fn run(self, tx: &mut Tx) -> Done {
        let mut arrays = IntegerArrays::default();
        match self.calculate(tx, Reach::Surface, &mut arrays).await {
            Err(Stop::Failure(_)) if arrays.has_met_gap => {
                self.calculate(tx, Reach::Document, &mut IntegerArrays::default()).await
            }
            done => done,
        }
    }
}

impl JsonCalculate<'_> {
    async fn calculate(self, tx: &mut Tx, reach: Reach, arrays: &mut IntegerArrays) -> Done {
        let event = if self.multiplies { "json.nummultby" } else { "json.numincrby" };
        let (change, operand) = (
            Change { key: self.key, path: self.path, of: Type::Number, event, reach, moves: false },
            Number::parse(self.operand),
        );
        let calculate = |document: Document<'_>, node, edits: &mut Edits| {
            let text = match self.wide_result((document, node), arrays)? {
                Some(text) => text,
                None => self.result(Number::parse(document.value(node)), operand)?.text(),
            };
            edits.replace(node, text.as_bytes()).map(|()| text)
        };
        let results = change.apply(tx, calculate).await?;
        let list = Vec::from_iter(results.iter().map(|text| text.as_deref().unwrap_or("null"))).join(",");
        tx.reply(Part::Bulk(if self.path.is_legacy { list } else { format!("[{list}]") }.as_bytes()))
    }
}

impl Run for JsonToggle<'_> {
    async fn run(self, tx: &mut Tx) -> Done {
        const fn text(value: bool) -> &'static [u8] {
            if value { b"true" } else { b"false" }
        }
        let change = Change {
            key: self.key,
            path: self.path,
            of: Type::Boolean,
            event: "json.toggle",
            reach: Reach::Surface,
            moves: false,
        };
        let toggle = |document: Document<'_>, node, edits: &mut Edits| {
            let value = document.value(node) != text(true);
            edits.replace(node, text(value)).map(|()| value)
        };
        let results = change.apply(tx, toggle).await?;
        let part: fn(&bool) -> Part<'_> =
            if self.path.is_legacy { |value| Part::Bulk(text(*value)) } else { |value| (*value).into() };
        change.reply(tx, &results, part).await
    }
}

impl Run for JsonStrAppend<'_> {
    async fn run(self, tx: &mut Tx) -> Done {
        let (tail, added) = (self.string.get(1..).unwrap_or_default(), unescape(self.string).len());
        let append = |document: Document<'_>, node: Node, edits: &mut Edits| {
            edits
                .splice(node.end() - 1..node.end(), &[tail])
                .map(|()| unescape(document.value(node)).len() + added)
        };
        Change {
            key: self.key,
            path: self.path,
            of: Type::String,
            event: "json.strappend",
            reach: Reach::Surface,
            moves: false,
        }
        .resize(tx, append)
        .await
    }
}

/// The element with this index among the result of [`Document::elements`].
fn element_at(elements: &[(usize, Node)], index: i64) -> Option<Node> {
    elements.binary_search_by_key(&(index as usize), |(index, _)| *index).ok().map(|at| elements[at].1)
}

impl Run for JsonArrInsert<'_> {
    async fn run(self, tx: &mut Tx) -> Done {
        let values = Vec::from_iter(self.values.iter()).join(&b',');
        let insert = |document: Document<'_>, node, edits: &mut Edits| {
            let (elements, count) = document.elements(node)?;
            let len = count as i64;
            let index = self.index.map_or(len, |index| if index < 0 { index + len } else { index });
            if !(0..=len).contains(&index) {
                return Err(Stop::failure("ERR index out of bounds"));
            }
            match element_at(&elements, index) {
                Some(next) => edits.splice(next.start()..next.start(), &[&values, b","])?,
                None => edits.append(node, &[&values])?,
            }
            Ok(count + self.values.count() as usize)
        };
        let event = if self.index.is_some() { "json.arrinsert" } else { "json.arrappend" };
        Change {
            key: self.key,
            path: self.path,
            of: Type::Array,
            event,
            reach: Reach::Elements([self.index.unwrap_or(-1); 2]),
            moves: self.index.is_some(),
        }
        .resize(tx, insert)
        .await
    }
}

impl Run for JsonArrPop<'_> {
    async fn run(self, tx: &mut Tx) -> Done {
        let change = Change {
            key: self.key,
            path: self.path,
            of: Type::Array,
            event: "json.arrpop",
            reach: Reach::Element(self.index),
            moves: true,
        };
        let pop = |document: Document<'_>, node, edits: &mut Edits| {
            let (elements, len) = document.elements(node).map(|(all, len)| (all, len as i64))?;
            let index = if self.index < 0 { self.index + len } else { self.index.min(len - 1) };
            let element = element_at(&elements, index.max(0)).inspect(|element| edits.remove(&[*element]));
            Ok(element.map(|element| document.value(element).to_vec()))
        };
        let results = change.apply(tx, pop).await?;
        change.reply(tx, &results, |value| value.as_deref().into()).await
    }
}

impl Run for JsonArrTrim<'_> {
    async fn run(self, tx: &mut Tx) -> Done {
        let trim = |document: Document<'_>, node, edits: &mut Edits| {
            let (elements, len) = document.elements(node).map(|(all, len)| (all, len as i64))?;
            let absolute = |index: i64| if index < 0 { (index + len).max(0) } else { index };
            let (start, end) =
                (absolute(self.start).min(len), absolute(self.stop).saturating_add(1).min(len));
            let kept = start as usize..end.max(start) as usize;
            for removed in [0..kept.start, kept.end..usize::MAX] {
                let nodes =
                    elements.iter().filter(|(index, _)| removed.contains(index)).map(|&(_, node)| node);
                edits.remove(&Vec::from_iter(nodes));
            }
            Ok(kept.len())
        };
        Change {
            key: self.key,
            path: self.path,
            of: Type::Array,
            event: "json.arrtrim",
            reach: Reach::Elements([self.start, self.stop]),
            moves: true,
        }
        .resize(tx, trim)
        .await
    }
}
