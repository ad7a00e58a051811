//! The middle of a large list: a B+ tree whose links count the elements below them.
//!
//! Each node is an element row, named by its id (`u64`, big endian). A leaf is a [`Chunk`]. An
//! index node is a sequence of links, each three varints: id, elements and bytes of the child.
//!
//! | invariant | reason |
//! |---|---|
//! | no node is empty, and all leaves have the same depth | a position leads to exactly one leaf |
//! | a leaf above [`LEAF_BYTES_MAX`] has one element | a large element is not copied with its neighbors |
//! | every access is a point read of a live row | tombstones cost nothing |
//!
//! The constants below decide which rows a command writes. Changing one needs a new exec level.

use pinion_lsm::Timestamp;

use super::End;
use super::chunk::{Chunk, put_varint, take_varint};
use crate::command::tx::{Done, Elements, Tx};
use crate::encoding::row::RowError;

pub(crate) const LEAF_BYTES_MAX: usize = 2048;
/// A leaf that overflows is cut into pieces of this size. Neighbors that fit in it are merged.
const PIECE_BYTES_MAX: usize = LEAF_BYTES_MAX * 2 / 3;
const LINKS_MAX: usize = 32;
/// A walk prefetches this many leaves together. That changes no result.
const PREFETCHED_LEAVES: usize = 4;

/// A reference to a node, with the totals of the leaves below it.
#[derive(Clone, Copy, Default)]
struct Link {
    id: u64,
    len: usize,
    bytes: usize,
}

/// An index node, and the child that a path continues with.
struct Level {
    id: u64,
    links: Vec<Link>,
    at: usize,
}

/// The way to a leaf. The first level is not stored: it holds only the link to the root.
pub(super) struct Path(Vec<Level>);

pub(super) struct Tree {
    rows: Elements,
    /// Its `len` is 0 if the tree is empty.
    root: Link,
    /// The number of index nodes above a leaf.
    height: u64,
    next_id: u64,
}

impl Path {
    fn parent(&mut self) -> &mut Level {
        self.0.last_mut().expect("a path has a level")
    }

    fn link(&self) -> Link {
        self.0.last().map(|level| level.links[level.at]).expect("a path has a level")
    }
}

impl Level {
    /// The position of the next child towards an end.
    fn neighbor(&self, towards: End) -> Option<usize> {
        towards.choose(self.at.checked_sub(1), Some(self.at + 1)).filter(|&at| at < self.links.len())
    }

    fn replace_child(&mut self, links: Vec<Link>) {
        self.links.splice(self.at..=self.at, links);
    }
}

fn decode_links(mut cell: &[u8]) -> Option<Vec<Link>> {
    let mut links = Vec::with_capacity(LINKS_MAX + 1);
    while !cell.is_empty() {
        let mut number = || take_varint(&mut cell);
        links.push(Link { id: number()?, len: number()? as usize, bytes: number()? as usize });
    }
    Some(links)
}

impl Tree {
    pub fn new(rows: Elements) -> Self {
        Self { rows, root: Link::default(), height: 0, next_id: 0 }
    }

    /// Restores a tree from its [header](Tree::header) and its totals.
    pub const fn open(rows: Elements, [id, height, next_id]: [u64; 3], len: usize, bytes: usize) -> Self {
        Self { rows, root: Link { id, len, bytes }, height, next_id }
    }

    /// What the metadata row stores: the id of the root, the height and the next unused id.
    pub const fn header(&self) -> [u64; 3] {
        [self.root.id, self.height, self.next_id]
    }

    pub const fn generation(&self) -> Timestamp {
        self.rows.generation()
    }

    pub const fn len(&self) -> usize {
        self.root.len
    }

    /// The bytes of all leaves.
    pub const fn size(&self) -> usize {
        self.root.bytes
    }

    async fn read_links(&self, tx: &mut Tx, link: Link) -> Done<Vec<Link>> {
        let mut links = None;
        tx.with_element(&self.rows, &link.id.to_be_bytes(), &mut |cell| links = decode_links(cell)).await?;
        let is_sound = |links: &Vec<Link>| links.iter().map(|child| child.len).sum::<usize>() == link.len;
        Ok(links.filter(is_sound).ok_or_else(|| RowError::of(b""))?)
    }

    async fn read_chunk(&self, tx: &mut Tx, link: Link) -> Done<Chunk> {
        let mut leaf = None;
        tx.with_element(&self.rows, &link.id.to_be_bytes(), &mut |cell| leaf = Chunk::decode(cell)).await?;
        Ok(leaf.filter(|leaf| leaf.len() == link.len).ok_or_else(|| RowError::of(b""))?)
    }

    /// Reads the leaf at the end of a path.
    pub async fn leaf(&self, tx: &mut Tx, path: &Path) -> Done<Chunk> {
        self.read_chunk(tx, path.link()).await
    }

    /// Prefetches the leaf at the end of a path and some after it, for `count` elements. Returns the number of leaves.
    pub fn prefetch(&self, tx: &Tx, path: &Path, from: End, mut count: usize) -> usize {
        let Level { links, at, .. } = path.0.last().expect("a path has a level");
        let nth = |step: usize| links.get(from.choose(Some(at + step), at.checked_sub(step))?);
        let is_wanted = |link: &&Link| {
            let left = count.saturating_sub(link.len);
            std::mem::replace(&mut count, left) > 0
        };
        let leaves = (0..PREFETCHED_LEAVES).map_while(nth).take_while(is_wanted).count().max(1);
        tx.prefetch_elements(
            &self.rows,
            (0..leaves).map_while(nth).map(|link| (link.id.to_be_bytes(), link.bytes)),
        );
        leaves
    }

    /// Finds the element that has `distance` elements between it and one end. Returns the path to its
    /// leaf, and its distance from the same end of the leaf.
    pub async fn seek(&self, tx: &mut Tx, from: End, distance: usize) -> Done<(Path, usize)> {
        assert!(distance < self.len(), "the element is in the tree");
        let mut path = Path(vec![Level { id: 0, links: vec![self.root], at: 0 }]);
        let distance = self.descend(tx, &mut path, from, distance).await?;
        Ok((path, distance))
    }

    async fn descend(&self, tx: &mut Tx, path: &mut Path, from: End, mut distance: usize) -> Done<usize> {
        while path.0.len() as u64 <= self.height {
            let link = path.link();
            let links = self.read_links(tx, link).await?;
            let mut at = from.choose(0, links.len() - 1);
            while distance >= links[at].len {
                distance -= links[at].len;
                at = if from == End::Left { at + 1 } else { at - 1 };
            }
            path.0.push(Level { id: link.id, links, at });
        }
        Ok(distance)
    }

    /// Moves a path to the next leaf away from one end. Returns false after the last leaf.
    pub async fn advance(&self, tx: &mut Tx, path: &mut Path, from: End) -> Done<bool> {
        while let Some(level) = path.0.last_mut() {
            if let Some(at) = level.neighbor(from.opposite()) {
                level.at = at;
                return self.descend(tx, path, from, 0).await.map(|_| true);
            }
            path.0.pop();
        }
        Ok(false)
    }

    /// Adds elements at one end.
    pub async fn push(&mut self, tx: &mut Tx, end: End, mut chunk: Chunk) -> Done {
        if self.len() == 0 {
            let links = self.put_leaves(tx, None, chunk)?;
            return self.set_root(tx, links);
        }
        let (mut path, _) = self.seek(tx, end, 0).await?;
        let last = path.link();
        let links = if last.bytes + chunk.size() <= LEAF_BYTES_MAX {
            chunk.join(end.opposite(), self.read_chunk(tx, last).await?);
            self.put_leaves(tx, Some(last.id), chunk)?
        } else {
            let mut links = self.put_leaves(tx, None, chunk)?;
            links.insert(end.choose(links.len(), 0), last);
            links
        };
        path.parent().replace_child(links);
        self.put_path(tx, path, Some(end)).await
    }

    /// Removes elements from the leaf at one end: `count` of them if it has as many, and more as long
    /// as all of them fit in `bytes_max`.
    pub async fn pop(&mut self, tx: &mut Tx, end: End, count: usize, bytes_max: usize) -> Done<Chunk> {
        let (mut path, _) = self.seek(tx, end, 0).await?;
        let mut leaf = self.leaf(tx, &path).await?;
        let popped = leaf.split_off(end, count.max(leaf.count_within(end, bytes_max)));
        let links = self.put_leaves(tx, Some(path.link().id), leaf)?;
        path.parent().replace_child(links);
        self.put_path(tx, path, None).await.map(|()| popped)
    }

    /// Deletes the leaves that lie within `count` elements of one end, without reading them. Returns
    /// how many elements they had.
    pub async fn discard_leaves(&mut self, tx: &mut Tx, end: End, count: usize) -> Done<usize> {
        let mut left = count;
        while left > 0 && self.len() > 0 {
            let (mut path, _) = self.seek(tx, end, 0).await?;
            if path.link().len > left {
                break;
            }
            let links = &mut path.parent().links;
            while let Some(&link) = end.choose(links.first(), links.last()).filter(|link| link.len <= left) {
                links.remove(end.choose(0, links.len() - 1));
                left -= link.len;
                tx.pace().await?;
                self.delete(tx, link.id)?;
            }
            self.put_path(tx, path, None).await?;
        }
        Ok(count - left)
    }

    /// Replaces the leaf at the end of a path.
    pub async fn replace(&mut self, tx: &mut Tx, mut path: Path, mut leaf: Chunk) -> Done {
        let (old, parent) = (path.link(), path.parent());
        // Without merging, removals could leave one element in each leaf.
        let mergeable = [End::Left, End::Right].into_iter().find_map(|side| {
            let fits = |&at: &usize| parent.links[at].bytes + leaf.size() <= PIECE_BYTES_MAX;
            Some((side, parent.neighbor(side).filter(fits)?))
        });
        if let Some((side, at)) = mergeable.filter(|_| !leaf.is_empty()) {
            let neighbor = parent.links.remove(at);
            parent.at = parent.at.min(at);
            leaf.join(side, self.read_chunk(tx, neighbor).await?);
            self.delete(tx, neighbor.id)?;
        }
        parent.replace_child(self.put_leaves(tx, Some(old.id), leaf)?);
        self.put_path(tx, path, None).await
    }

    fn delete(&self, tx: &mut Tx, id: u64) -> Done {
        tx.delete_element(&self.rows, &id.to_be_bytes())
    }

    /// Writes a node, under a new id if it has none yet.
    fn put(&mut self, tx: &mut Tx, id: Option<u64>, cell: Vec<u8>) -> Done<u64> {
        let id = id.unwrap_or_else(|| {
            self.next_id += 1;
            self.next_id - 1
        });
        tx.put_element(&self.rows, &id.to_be_bytes(), cell).map(|()| id)
    }

    /// Stores elements in as many leaves as they need. They replace the leaf `old`.
    fn put_leaves(&mut self, tx: &mut Tx, mut old: Option<u64>, mut chunk: Chunk) -> Done<Vec<Link>> {
        let (mut links, fits) = (Vec::new(), chunk.size() <= LEAF_BYTES_MAX);
        while !chunk.is_empty() {
            let len = if fits { chunk.len() } else { chunk.count_within(End::Left, PIECE_BYTES_MAX).max(1) };
            let leaf = chunk.split_off(End::Left, len);
            links.push(Link { len, bytes: leaf.size(), id: self.put(tx, old.take(), leaf.into_bytes())? });
        }
        old.map_or(Ok(()), |id| self.delete(tx, id)).map(|()| links)
    }

    fn put_index(&mut self, tx: &mut Tx, id: Option<u64>, links: &[Link]) -> Done<Link> {
        let (mut cell, mut len, mut bytes) = (Vec::with_capacity(8 * links.len()), 0, 0);
        for link in links {
            [link.id, link.len as u64, link.bytes as u64].into_iter().for_each(|n| put_varint(&mut cell, n));
            (len, bytes) = (len + link.len, bytes + link.bytes);
        }
        Ok(Link { id: self.put(tx, id, cell)?, len, bytes })
    }

    /// Writes the index nodes of a path whose last level has changed. If the list grows at one end, a
    /// split leaves the inner node full.
    async fn put_path(&mut self, tx: &mut Tx, Path(mut levels): Path, grows_at: Option<End>) -> Done {
        let mut has_trivial_root = false;
        while let [.., parent, Level { id, links, .. }] = &mut levels[..] {
            has_trivial_root = links.len() == 1;
            parent.replace_child(match links.len() {
                0 => self.delete(tx, *id).map(|()| Vec::new())?,
                1..=LINKS_MAX => vec![self.put_index(tx, Some(*id), links)?],
                count => {
                    let at = grows_at.map_or(count / 2, |end| end.choose(count - LINKS_MAX, LINKS_MAX));
                    vec![
                        self.put_index(tx, Some(*id), &links[..at])?,
                        self.put_index(tx, None, &links[at..])?,
                    ]
                }
            });
            levels.pop();
        }
        self.set_root(tx, levels.remove(0).links)?;
        while has_trivial_root && self.height > 0 {
            let [only] = self.read_links(tx, self.root).await?[..] else { break };
            self.delete(tx, self.root.id)?;
            (self.root, self.height) = (only, self.height - 1);
        }
        Ok(())
    }

    /// Makes these nodes the whole tree.
    fn set_root(&mut self, tx: &mut Tx, links: Vec<Link>) -> Done {
        (self.root, self.height) = match links[..] {
            [] => (Link::default(), 0),
            [root] => (root, self.height),
            _ => (self.put_index(tx, None, &links)?, self.height + 1),
        };
        Ok(())
    }
}
