//! The score index of a large sorted set: a counted B+-tree whose pages are element rows.
//!
//! Pages are found by their ids, with point reads. No operation scans rows, so tombstones and old
//! versions cost nothing. A row per member in score order would write fewer bytes, but every pop
//! and every rank query would step over the tombstones of the members that have moved or left.
//!
//! | row | name | cell |
//! |---|---|---|
//! | leaf | 1, the id (6 bytes, big endian) | a [`Page`] of sort keys |
//! | branch | 1, the id | a [`Page`] with an item per child: its id, then its separator |
//! | counts of a branch | 2, the id | the number of keys under each child, in LEB128 |
//!
//! Every write changes the counts along its path, but only a split changes a branch. The counts
//! therefore have a small row of their own. Those of the root are part of the metadata row.
//!
//! | invariant | kept by |
//! |---|---|
//! | a child's keys are at least its separator, and less than the next one | `insert` |
//! | the separator of a first child is never compared | `seek` |
//! | only the root may be empty, and a root branch has at least 2 children | `remove` |
//!
//! A key holds the [name](Name) of its member. The keys of long members with one score and one prefix
//! form a *run*, whose order only the tails show. The invariants treat the keys of a run as equal, and
//! a run may span children. No search by key looks inside a run: it is searched and changed by rank.
//!
//! A page is freed when it is empty. From exec level 3 on, a sparse leaf merges with a sibling. Branches never merge.

use std::ops::Range;

use super::counts::Counts;
use super::page::{Page, is_less, items_of, put_varint, take_varint};
use super::score::SCORE_BYTES;
use crate::command::operation::dictionary::{Name, PREFIX_BYTES, inconsistent};
use crate::command::operation::varint::take_item;
use crate::command::tx::{Done, Elements, Tx};
use crate::limits::ExecLimits;

pub(super) const PAGE_ROW: u8 = 1;
pub(super) const COUNTS_ROW: u8 = 2;
const ID_BYTES: usize = 6;
/// A leaf above the first size is split unless it has few keys, and one above the second unless it has one key.
/// Every write of a member rewrites a leaf.
const LEAF_BYTES_MAX: [usize; 2] = [512, 2_048];
const CHILDREN_MAX: usize = 64;
/// A larger branch is split, unless it has fewer than 4 children.
const BRANCH_BYTES_MAX: usize = 3_072;
/// Bytes of the score and the prefix that the keys of a run share. Only such keys are longer.
const RUN_PREFIX_BYTES: usize = SCORE_BYTES + PREFIX_BYTES;

pub(super) type Id = [u8; ID_BYTES];

pub(super) struct Index {
    elements: Elements,
    root: Id,
    /// The number of ids that were assigned. Ids are not reused.
    ids: u64,
    /// The number of branches on the way to a leaf.
    height: usize,
    /// The encoded counts of the root, until the root is loaded.
    root_counts: Vec<u8>,
    /// The nodes from the root towards the last leaf that was visited. A changed node is written
    /// when it leaves the path.
    path: Vec<Node>,
    /// The rank of the first key in the leaf at the end of `path`.
    leaf_rank: u64,
}

#[derive(Default)]
struct Node {
    id: Id,
    /// The page of a branch is indexed only when it changes.
    page: Page,
    /// `None` for a leaf.
    counts: Option<Counts>,
    /// The child through which the path continues.
    child: usize,
    is_page_changed: bool,
    are_counts_changed: bool,
}

#[derive(Clone, Copy)]
enum Target<'a> {
    Rank(u64),
    Key(&'a [u8]),
}

pub(super) fn row_name(kind: u8, [a, b, c, d, e, f]: Id) -> [u8; 1 + ID_BYTES] {
    [kind, a, b, c, d, e, f]
}

fn is_in_run(key: &[u8]) -> bool {
    key.len() > RUN_PREFIX_BYTES
}

/// The position and the id of the child to which a key belongs, in the page of a branch.
#[inline]
pub(super) fn child_for(branch: &[u8], key: &[u8]) -> Option<(usize, Id)> {
    let mut rest = branch;
    let (mut position, mut id) = (0, take_item(&mut rest)?.first_chunk()?);
    let score = key.first_chunk().map_or(0, |&score| u64::from_be_bytes(score));
    loop {
        // The bytes after a short separator only make it seem greater. So most children need one comparison.
        while let Some(&[len @ 7..0x80, _, _, _, _, _, _, ref front @ ..]) =
            rest.first_chunk::<{ 1 + ID_BYTES + SCORE_BYTES }>()
            && u64::from_be_bytes(*front) < score
            && let Some((item, later)) = rest[1..].split_at_checked(len.into())
        {
            (position, id, rest) = (position + 1, item.first_chunk()?, later);
        }
        match take_item(&mut rest).and_then(<[u8]>::split_first_chunk) {
            Some((next, separator)) if !is_less(key, separator) => (position, id) = (position + 1, next),
            _ => return Some((position, *id)),
        }
    }
}

/// The root's id, the number of ids, the height and the root's counts.
pub(super) fn split_header(header: &[u8]) -> Option<(Id, u64, usize, &[u8])> {
    let (&root, mut rest) = header.split_first_chunk()?;
    Some((root, take_varint(&mut rest)?, take_varint(&mut rest)? as usize, rest))
}

impl Node {
    fn counts(&mut self) -> &mut Counts {
        self.counts.as_mut().expect("only leaves have no counts")
    }

    /// The number of its keys or children.
    fn len(&self) -> usize {
        self.counts.as_ref().map_or(self.page.len(), Counts::len)
    }

    fn total(&self) -> u64 {
        self.counts.as_ref().map_or(self.page.len() as u64, |counts| counts.iter().sum())
    }

    fn is_overfull(&self, leaf_members: usize) -> bool {
        let (len, bytes) = (self.len(), self.page.bytes().len());
        match self.counts {
            None => bytes > LEAF_BYTES_MAX[usize::from(len <= leaf_members)] && len > 1,
            Some(_) => len > CHILDREN_MAX || bytes > BRANCH_BYTES_MAX && len >= 4,
        }
    }

    /// Prepares a branch for a change of its children.
    fn change_children(&mut self) -> Done {
        (self.is_page_changed, self.are_counts_changed) = (true, true);
        if self.page.index(ID_BYTES) && self.page.len() == self.len() { Ok(()) } else { Err(inconsistent()) }
    }

    fn insert_child(&mut self, index: usize, child: &Self, separator: &[u8]) -> Done {
        self.change_children()?;
        self.page.insert(index, &[&child.id, separator].concat());
        self.counts().edit(|all| all.insert(index, child.total()));
        Ok(())
    }

    /// Moves the items from `index` on to a new node. Returns the node and its separator.
    fn split_off(&mut self, index: usize, id: Id) -> (Self, Vec<u8>) {
        let page = self.page.split_off(index);
        let counts =
            self.counts.as_mut().map(|counts| counts.edit(|all| all.drain(index..).collect::<Counts>()));
        let (last, first) = (self.page.item(index - 1), page.item(0));
        let separator = match counts {
            Some(_) => first[ID_BYTES..].to_vec(),
            // The shortest prefix of the first key that is greater than the key before it.
            None => first[..=last.iter().zip(first).take_while(|(a, b)| a == b).count()].to_vec(),
        };
        let are_counts_changed = counts.is_some();
        (self.is_page_changed, self.are_counts_changed) = (true, are_counts_changed);
        (Self { id, page, counts, child: 0, is_page_changed: true, are_counts_changed }, separator)
    }
}

impl Index {
    /// Creates an empty index in an empty generation.
    pub fn new(elements: Elements) -> Self {
        let root = Node { is_page_changed: true, ..Node::default() };
        Self {
            elements,
            root: root.id,
            ids: 1,
            height: 0,
            root_counts: Vec::new(),
            path: vec![root],
            leaf_rank: 0,
        }
    }

    /// Opens an index from the header that [`Index::close`] wrote.
    pub fn open(elements: Elements, header: &[u8]) -> Option<Self> {
        let (root, ids, height, rest) = split_header(header)?;
        Some(Self { elements, root, ids, height, root_counts: rest.to_vec(), path: Vec::new(), leaf_rank: 0 })
    }

    /// Writes the changed pages. Returns the header: the root's id, then the number of ids, the
    /// height and the root's counts in LEB128.
    pub fn close(&mut self, tx: &mut Tx) -> Done<Vec<u8>> {
        let mut header = Vec::with_capacity(3 * CHILDREN_MAX);
        header.extend_from_slice(&self.root);
        put_varint(&mut header, self.ids);
        put_varint(&mut header, self.height as u64);
        match self.path.first_mut() {
            None => header.extend_from_slice(&self.root_counts),
            Some(root) => {
                header.extend_from_slice(root.counts.as_ref().map_or(&[], Counts::bytes));
                root.are_counts_changed = false;
            }
        }
        self.truncate_path(tx, 0).map(|()| header)
    }

    fn new_id(&mut self) -> Id {
        let [_, _, id @ ..] = self.ids.to_be_bytes();
        self.ids += 1;
        id
    }

    /// Appends a node to the path.
    async fn load(&mut self, tx: &mut Tx, id: Id) -> Done {
        let (depth, mut page, mut counts) = (self.path.len(), None, None);
        let (is_leaf, [page_row, counts_row]) =
            (depth == self.height, [PAGE_ROW, COUNTS_ROW].map(|it| row_name(it, id)));
        tx.with_element(&self.elements, &page_row, &mut |cell| {
            page = if is_leaf { Page::decode(cell, SCORE_BYTES) } else { Some(Page::unindexed(cell)) }
        })
        .await?;
        let page = page.ok_or_else(inconsistent)?;
        if !is_leaf {
            let mut decode = |cell: &[u8]| counts = Counts::decode(cell.to_vec());
            match depth {
                0 => decode(&self.root_counts),
                _ => tx.with_element(&self.elements, &counts_row, &mut decode).await?,
            }
            counts.as_ref().ok_or_else(inconsistent)?;
        }
        // A command that spills reads many leaves in order.
        if depth + 1 == self.height && tx.may_spill() {
            let leaves = items_of(page.bytes()).filter_map(<[u8]>::first_chunk);
            Box::pin(tx.fetch_elements(&self.elements, leaves.map(|&id| row_name(PAGE_ROW, id)))).await?;
        }
        self.path.push(Node {
            id,
            page,
            counts,
            child: 0,
            is_page_changed: false,
            are_counts_changed: false,
        });
        Ok(())
    }

    fn write(&self, tx: &mut Tx, node: Node) -> Done {
        if let Some(counts) = node.counts.filter(|_| node.are_counts_changed) {
            tx.put_element(&self.elements, &row_name(COUNTS_ROW, node.id), counts.into_bytes())?;
        }
        if node.is_page_changed {
            tx.put_element(&self.elements, &row_name(PAGE_ROW, node.id), node.page.into_bytes())?;
        }
        Ok(())
    }

    fn truncate_path(&mut self, tx: &mut Tx, len: usize) -> Done {
        while self.path.len() > len {
            let node = self.path.pop().expect("the path is not empty");
            self.write(tx, node)?;
        }
        Ok(())
    }

    /// Makes the path end at the leaf to which `target` belongs.
    async fn seek(&mut self, tx: &mut Tx, target: Target<'_>) -> Done {
        let (mut id, mut rank) = (self.root, 0);
        for depth in 0..=self.height {
            if self.path.get(depth).is_none_or(|node| node.id != id) {
                self.truncate_path(tx, depth)?;
                self.load(tx, id).await?;
            }
            let Node { page, counts: Some(counts), child, .. } = &mut self.path[depth] else { break };
            let found = match target {
                Target::Key(key) => {
                    child_for(page.bytes(), key).filter(|(position, _)| *position < counts.len())
                }
                Target::Rank(wanted) => counts.child_of(wanted - rank).and_then(|position| {
                    Some((position, *items_of(page.bytes()).nth(position)?.first_chunk()?))
                }),
            };
            (*child, id) = found.ok_or_else(inconsistent)?;
            rank += counts.sum_before(*child);
        }
        self.leaf_rank = rank;
        Ok(())
    }

    /// The number of members before `key`, which holds a whole member and not its name.
    pub async fn rank(&mut self, tx: &mut Tx, key: &[u8]) -> Done<u64> {
        if is_in_run(key) {
            let (prefix, tail) = key.split_at(RUN_PREFIX_BYTES);
            return Box::pin(async {
                let run = self.seek_run(tx, prefix).await?;
                self.search_run(tx, run, tail).await
            })
            .await;
        }
        self.seek(tx, Target::Key(key)).await?;
        Ok(self.rank_in_leaf(key))
    }

    fn rank_in_leaf(&self, key: &[u8]) -> u64 {
        self.leaf_rank + self.path[self.height].page.position(key) as u64
    }

    /// The ranks of a run. The path then ends at the leaf to which a new first key of the run belongs.
    async fn seek_run(&mut self, tx: &mut Tx, prefix: &[u8]) -> Done<Range<u64>> {
        // Every key of the run has a 0 after the prefix.
        let [first, after] = [0, 1].map(|byte| [prefix, &[byte]].concat());
        self.seek(tx, Target::Key(&after)).await?;
        let end = self.rank_in_leaf(&after);
        self.seek(tx, Target::Key(prefix)).await?;
        Ok(self.rank_in_leaf(&first)..end)
    }

    /// The rank at which the member with this tail is, or belongs, in its run.
    async fn search_run(&mut self, tx: &mut Tx, mut run: Range<u64>, tail: &[u8]) -> Done<u64> {
        let elements = self.elements.clone();
        while !run.is_empty() {
            let middle = run.start.midpoint(run.end);
            let name = Name::stored(&self.key_at(tx, middle).await?[SCORE_BYTES..]);
            let is_before = name.read_tail(tx, &elements).await?[..] < *tail;
            run = if is_before { middle + 1..run.end } else { run.start..middle };
        }
        Ok(run.start)
    }

    /// Makes the path end at the leaf where the key of a long member is, or belongs if it `is_new`.
    /// Returns its index there.
    async fn seek_in_run(&mut self, tx: &mut Tx, key: &[u8], is_new: bool) -> Done<usize> {
        let prefix = &key[..RUN_PREFIX_BYTES];
        let run = self.seek_run(tx, prefix).await?;
        let mut rank = run.start;
        if run.end - run.start > u64::from(!is_new) {
            let tail = Name::stored(&key[SCORE_BYTES..]).read_tail(tx, &self.elements).await?;
            rank = self.search_run(tx, run.clone(), &tail).await?;
        }
        let target = match is_new {
            false => Target::Rank(rank),
            true if rank > run.start => Target::Rank(rank - 1),
            true => Target::Key(prefix),
        };
        self.seek(tx, target).await.map(|()| (rank - self.leaf_rank) as usize)
    }

    /// Like [`Index::seek_in_run`], for any key.
    async fn seek_key(&mut self, tx: &mut Tx, key: &[u8], is_new: bool) -> Done<usize> {
        if is_in_run(key) {
            return Box::pin(self.seek_in_run(tx, key, is_new)).await;
        }
        // The changes of a command come in order, so most belong to the leaf of the previous one.
        if let Some(Node { page, .. }) = self.path.get(self.height).filter(|leaf| leaf.page.len() > 0)
            && !is_less(key, page.item(0))
        {
            if !is_less(page.item(page.len() - 1), key) {
                return Ok(page.position(key));
            } else if self.is_at_last_leaf() {
                return Ok(page.len());
            }
        }
        self.seek(tx, Target::Key(key)).await.map(|()| self.path[self.height].page.position(key))
    }

    fn is_at_last_leaf(&self) -> bool {
        self.path[..self.height].iter().all(|branch| branch.child + 1 == branch.len())
    }

    /// The index of a rank in the leaf at the end of the path.
    fn index_in_leaf(&self, rank: u64) -> Option<usize> {
        let (leaf, index) = (self.path.get(self.height)?, rank.checked_sub(self.leaf_rank)?);
        (index < leaf.page.len() as u64).then_some(index as usize)
    }

    /// The key with a rank below the number of keys. Neighboring ranks mostly read no row.
    pub async fn key_at(&mut self, tx: &mut Tx, rank: u64) -> Done<&[u8]> {
        if self.index_in_leaf(rank).is_none() {
            self.seek(tx, Target::Rank(rank)).await?;
        }
        let index = self.index_in_leaf(rank).ok_or_else(inconsistent)?;
        Ok(self.path[self.height].page.item(index))
    }

    /// The same, if its leaf is loaded.
    pub fn loaded_key_at(&self, rank: u64) -> Option<&[u8]> {
        self.index_in_leaf(rank).map(|index| self.path[self.height].page.item(index))
    }

    /// Records that the leaf at the end of the path has gained or lost a key.
    fn count_change(&mut self, delta: i64) {
        self.path[self.height].is_page_changed = true;
        for branch in &mut self.path[..self.height] {
            let child = branch.child;
            branch.counts().add(child, delta);
            branch.are_counts_changed = true;
        }
    }

    /// Inserts a key that is not in the index.
    pub async fn insert(&mut self, tx: &mut Tx, key: &[u8]) -> Done {
        let index = self.seek_key(tx, key, true).await?;
        let leaf = &mut self.path[self.height].page;
        leaf.insert(index, key);
        // Keys that arrive in order, as in a queue, leave full pages.
        let is_last = index + 1 == leaf.len() && self.is_at_last_leaf();
        self.count_change(1);
        while let Some(mut left) = self.path.pop_if(|node| node.is_overfull(tx.limits().leaf_members)) {
            if left.counts.is_some() {
                left.change_children()?;
            }
            let index = if is_last { left.page.len() - 1 } else { left.page.len() / 2 };
            let (right, separator) = left.split_off(index, self.new_id());
            if self.path.is_empty() {
                let mut root = Node { id: self.new_id(), counts: Some(Counts::default()), ..Node::default() };
                root.insert_child(0, &left, b"")?;
                (self.root, self.height) = (root.id, self.height + 1);
                self.path.push(root);
            }
            let parent = self.path.last_mut().expect("a root was added above");
            let child = parent.child;
            parent.counts().edit(|all| all[child] = left.total());
            parent.insert_child(child + 1, &right, &separator)?;
            self.write(tx, left)?;
            self.write(tx, right)?;
        }
        Ok(())
    }

    /// Removes a key that is in the index.
    pub async fn remove(&mut self, tx: &mut Tx, key: &[u8]) -> Done {
        let index = self.seek_key(tx, key, false).await?;
        let leaf = &self.path[self.height].page;
        if index == leaf.len() || leaf.item(index) != key {
            return Err(inconsistent());
        }
        self.remove_loaded(tx, self.leaf_rank + index as u64).await
    }

    /// Removes the key with a rank whose leaf is loaded.
    pub async fn remove_loaded(&mut self, tx: &mut Tx, rank: u64) -> Done {
        self.path[self.height].page.remove((rank - self.leaf_rank) as usize);
        self.count_change(-1);
        if let Some(sibling) = self.sibling_to_merge(tx.limits()) {
            Box::pin(self.merge_leaf(tx, sibling)).await?;
        }
        while self.path.len() > 1
            && let Some(empty) = self.path.pop_if(|node| node.len() == 0)
        {
            tx.delete_element(&self.elements, &row_name(PAGE_ROW, empty.id))?;
            self.delete_counts(tx, &empty)?;
            let parent = self.path.last_mut().expect("the root stays");
            let child = parent.child;
            parent.change_children()?;
            parent.page.remove(child);
            parent.counts().edit(|all| all.remove(child));
        }
        while self.height > 0 && self.path[0].len() == 1 {
            self.seek(tx, Target::Rank(0)).await?;
            let old_root = self.path.remove(0);
            tx.delete_element(&self.elements, &row_name(PAGE_ROW, old_root.id))?;
            self.delete_counts(tx, &self.path[0])?;
            (self.root, self.height) = (self.path[0].id, self.height - 1);
        }
        Ok(())
    }

    /// If the leaf at the end of the path is at most a third full, a sibling with which it would be three quarters full
    /// at most. The counts decide, so a queue with full pages reads no sibling.
    fn sibling_to_merge(&self, limits: &ExecLimits) -> Option<usize> {
        let [.., Node { counts: Some(counts), child, .. }, leaf] = &self.path[..] else { return None };
        let (len, bytes) = (leaf.page.len(), leaf.page.bytes().len());
        let holds = |[parts, whole]: [usize; 2], keys: usize| {
            let (keys, has_few) = (keys * whole, keys * whole <= limits.leaf_members * parts);
            keys * bytes <= LEAF_BYTES_MAX[usize::from(has_few)] * parts * len
        };
        if !limits.merges_leaves || len == 0 || !holds([1, 3], len) {
            return None;
        }
        let mut siblings = counts.iter().enumerate().take(child + 2).skip(child.saturating_sub(1));
        let fits = |(index, count): &(usize, u64)| index != child && holds([3, 4], len + *count as usize);
        siblings.find(fits).map(|(index, _)| index)
    }

    /// Merges the leaf at the end of the path with a sibling, unless that has much longer keys. The left one stays.
    async fn merge_leaf(&mut self, tx: &mut Tx, sibling: usize) -> Done {
        let parent = &self.path[self.height - 1];
        let (child, id) = (parent.child, items_of(parent.page.bytes()).nth(sibling));
        let (&id, mut other) = (id.and_then(<[u8]>::first_chunk).ok_or_else(inconsistent)?, Vec::new());
        tx.with_element(&self.elements, &row_name(PAGE_ROW, id), &mut |cell| other = cell.to_vec()).await?;
        let [.., parent, leaf] = &mut self.path[..] else { unreachable!("the leaf has a sibling") };
        let mut pair = [(leaf.id, leaf.page.bytes()), (id, &other[..])];
        pair.rotate_left(usize::from(sibling < child));
        let [(id, left), (right_id, right)] = pair;
        let page = Page::decode(&[left, right].concat(), SCORE_BYTES).filter(|_| !other.is_empty());
        let merged =
            Node { id, page: page.ok_or_else(inconsistent)?, is_page_changed: true, ..Node::default() };
        if merged.is_overfull(tx.limits().leaf_members) {
            return Ok(());
        }
        let left = child.min(sibling);
        self.leaf_rank -= if sibling < child { (merged.len() - leaf.len()) as u64 } else { 0 };
        parent.change_children()?;
        parent.page.remove(left + 1);
        parent.counts().edit(|all| _ = all.splice(left..=left + 1, [merged.total()]));
        (parent.child, *leaf) = (left, merged);
        tx.delete_element(&self.elements, &row_name(PAGE_ROW, right_id))
    }

    fn delete_counts(&self, tx: &mut Tx, node: &Node) -> Done {
        match node.counts {
            Some(_) => tx.delete_element(&self.elements, &row_name(COUNTS_ROW, node.id)),
            None => Ok(()),
        }
    }
}
