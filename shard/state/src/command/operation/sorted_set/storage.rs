//! How a sorted set is stored.
//!
//! A small set is one [`Page`] of sort keys in its metadata row. A set that outgrows the inline
//! limit has two parts:
//!
//! - a large [`dictionary`], which maps each member to the score's part of its sort key;
//! - an [`Index`] of the sort keys, whose header follows the totals in the metadata row.

use std::ops::Range;

use super::changes::Changes;
use super::index::Index;
use super::page::Page;
use super::score::{SCORE_BYTES, sort_key, split_sort_key};
use crate::command::operation::dictionary::{
    self, Entries, Head, Name, PREFIX_BYTES, Window, inconsistent, is_long, resolve,
};
use crate::command::tx::{Class, Done, Need, Sorter, Stop, Tx};
use crate::{Key, KeyType, ReplyError};

/// What an entry of a map in memory costs besides its key.
const ENTRY_OVERHEAD_BYTES: usize = 64;
/// A removal of fewer members never rebuilds the rest of the set.
const REBUILD_REMOVED_MIN: u64 = 256;
/// A job removes members in place only if it expects their tombstones to fit in this many bytes.
const REMOVED_BYTES_MAX: u64 = 32 << 20;

/// Takes the score of a member, or `None` if it is absent. It must not read or write rows.
pub(crate) type Scores<'a> = &'a mut dyn FnMut(&mut Tx, Option<f64>) -> Done;

/// A sorted set that a command has opened. A key that does not exist is an empty set.
///
/// Call [`SortedSet::save`] after the last change. Until then, only `len` and `score` reflect the
/// changes, and the methods that use ranks must not be called.
pub(crate) struct SortedSet<'k> {
    head: Head<'k>,
    body: Body,
}

enum Body {
    Inline(Page),
    Large(Box<Large>),
}

struct Large {
    members: dictionary::Large,
    index: Index,
    changes: Changes,
    /// The long member that [`SortedSet::at`] has returned last.
    long_member: Vec<u8>,
}

/// The memory that a command holds besides its reply and its writes.
#[derive(Default)]
pub(crate) struct Held(usize);

impl Held {
    /// Accounts for an entry of `bytes`. A command may hold as much as it may write.
    pub fn add(&mut self, tx: &mut Tx, bytes: usize) -> Done {
        self.grow(tx, Self::entry_bytes(bytes))
    }

    /// The memory that an entry of `bytes` takes.
    pub(super) const fn entry_bytes(bytes: usize) -> usize {
        bytes + ENTRY_OVERHEAD_BYTES
    }

    pub(super) const fn bytes(&self) -> usize {
        self.0
    }

    pub(super) fn grow(&mut self, tx: &mut Tx, bytes: usize) -> Done {
        self.0 += bytes;
        if self.0 > tx.limits().written_bytes_max {
            return Err(Stop::Limit(ReplyError::TransactionTooLarge));
        }
        tx.reserve(bytes)
    }

    /// Undoes a [`Held::add`].
    pub const fn remove(&mut self, bytes: usize) {
        self.0 -= bytes + ENTRY_OVERHEAD_BYTES;
    }
}

/// The score at the start of a sort key.
pub(super) fn score_of(key: &[u8]) -> Done<f64> {
    Ok(split_sort_key(key).ok_or_else(inconsistent)?.0)
}

impl<'k> SortedSet<'k> {
    /// An empty set. Saving it replaces whatever the key holds, and removes its expiry.
    pub fn new(key: Key<'k>) -> Self {
        Self {
            head: Head { key, kind: KeyType::SortedSet, expiry_ms: None },
            body: Body::Inline(Page::default()),
        }
    }

    /// Fails with WRONGTYPE if the key holds another type.
    pub async fn open(tx: &mut Tx, key: Key<'k>) -> Done<Self> {
        let mut set = Self::new(key);
        set.head
            .read(tx, |members, rest| {
                set.body = match members {
                    None => Body::Inline(Page::decode(rest, SCORE_BYTES)?),
                    Some(members) => {
                        Body::Large(Large::new(Index::open(members.elements.clone(), rest)?, members))
                    }
                };
                Some(())
            })
            .await?;
        Ok(set)
    }

    pub const fn key(&self) -> Key<'k> {
        self.head.key
    }

    /// The number of members.
    pub const fn len(&self) -> u64 {
        match &self.body {
            Body::Inline(page) => page.len() as u64,
            Body::Large(large) => large.members.len,
        }
    }

    /// Passes the score of each field of a window to `each`.
    pub async fn look_up(&self, tx: &mut Tx, window: &Window, each: Scores<'_>) -> Done {
        if let Body::Large(large) = &self.body {
            let mut each = |tx: &mut Tx, found: Option<(_, &[u8])>| {
                each(tx, found.map(|(_, value)| score_of(value)).transpose()?)
            };
            return large.members.look_up(tx, window, &mut each).await;
        }
        for (member, _) in window.iter() {
            let score = self.score(tx, member).await?;
            each(tx, score)?;
        }
        Ok(())
    }

    /// The same for any number of members.
    pub async fn scores<'m>(
        &self,
        tx: &mut Tx,
        mut members: impl Iterator<Item = &'m [u8]>,
        each: Scores<'_>,
    ) -> Done {
        let mut window = Window::default();
        while window.refill(&mut members) {
            Box::pin(self.look_up(tx, &window, each)).await?;
        }
        Ok(())
    }

    /// Prefetches `count` members that the command is going to change.
    #[inline]
    pub fn prefetch<'m>(&self, tx: &Tx, count: u32, members: impl Iterator<Item = &'m [u8]>) {
        if let Body::Large(large) = &self.body {
            large.members.prefetch(tx, count, members);
        }
    }

    pub async fn score(&self, tx: &mut Tx, member: &[u8]) -> Done<Option<f64>> {
        match &self.body {
            Body::Inline(page) => {
                tx.pace().await?;
                page.items()
                    .find(|key| key.len() == SCORE_BYTES + member.len() && key.ends_with(member))
                    .map(score_of)
                    .transpose()
            }
            Body::Large(large) => {
                tx.pace_member(member).await?;
                large.members.peek(tx, &Name::of(member), |_, value| score_of(value)).await?.transpose()
            }
        }
    }

    /// Changes the score of a member from `old`, which must be its current one, to `new`. `None`
    /// means that the member is absent.
    pub fn change(&mut self, tx: &mut Tx, member: &[u8], old: Option<f64>, new: Option<f64>) -> Done {
        let page = match &mut self.body {
            Body::Inline(page) => page,
            Body::Large(large) => return large.change(tx, &Name::of(member), old, new),
        };
        let [old, new] = [old, new].map(|score| score.map(|score| sort_key(score, member)));
        if let Some(old) = old {
            page.remove(page.position(&old));
        }
        if let Some(new) = new {
            page.insert(page.position(&new), &new);
        }
        if page.bytes().len() > usize::from(tx.limits().inline_bytes_max) {
            let members = dictionary::Large::new(tx, self.head.key);
            let mut large = Large::new(Index::new(members.elements.clone()), members);
            for key in page.items() {
                large.change(tx, &Name::of(&key[SCORE_BYTES..]), None, Some(score_of(key)?))?;
            }
            self.body = Body::Large(large);
        }
        Ok(())
    }

    /// The number of members whose sort key is less than `key`.
    pub(super) async fn rank(&mut self, tx: &mut Tx, key: &[u8]) -> Done<u64> {
        match &mut self.body {
            Body::Inline(page) => Ok(page.position(key) as u64),
            Body::Large(large) => large.index.rank(tx, key).await,
        }
    }

    /// The score and the member with a rank below `len`. Calling it for consecutive ranks, in either
    /// direction, is the way to iterate.
    pub async fn at(&mut self, tx: &mut Tx, rank: u64) -> Done<(f64, &[u8])> {
        // A streamed reply may be suspended here for long.
        if tx.is_streamed()
            && let Body::Large(large) = &mut self.body
        {
            large.long_member = Vec::new();
        }
        tx.pace().await?;
        let Large { members, index, long_member, .. } = match &mut self.body {
            Body::Inline(page) => return split_sort_key(page.item(rank as usize)).ok_or_else(inconsistent),
            Body::Large(large) => &mut **large,
        };
        let (score, name) = split_sort_key(index.key_at(tx, rank).await?).ok_or_else(inconsistent)?;
        if !is_long(name) {
            return Ok((score, name));
        }
        *long_member = resolve(tx, &members.elements, name.to_vec()).await?;
        Ok((score, long_member))
    }

    /// Like [`SortedSet::at`], with the [name](Name) of the member.
    pub(super) async fn name_at(&mut self, tx: &mut Tx, rank: u64) -> Done<(f64, &[u8])> {
        tx.pace().await?;
        let key = match &mut self.body {
            Body::Inline(page) => page.item(rank as usize),
            Body::Large(large) => large.index.key_at(tx, rank).await?,
        };
        split_sort_key(key).ok_or_else(inconsistent)
    }

    /// Removes the members with these ranks. If few remain, they become a new generation instead.
    pub(super) async fn remove_ranks(&mut self, tx: &mut Tx, ranks: Range<u64>) -> Done {
        let (len, removed) = (self.len(), ranks.end - ranks.start);
        if tx.may_spill() {
            Box::pin(tx.admit_reads()).await?;
        }
        if tx.may_spill() && self.should_copy_rest(removed) {
            let mut old =
                std::mem::replace(self, Self { head: self.head, body: Body::Inline(Page::default()) });
            for kept in [0..ranks.start, ranks.end..len] {
                Box::pin(self.append_ranks(tx, &mut old, kept)).await?;
            }
            return Ok(());
        }
        // Removing a long member costs far less than writing it again.
        let is_heavy = matches!(&self.body, Body::Large(large) if large.members.bytes > len * (SCORE_BYTES + PREFIX_BYTES) as u64);
        let rebuilds = removed == len || !is_heavy && removed >= REBUILD_REMOVED_MIN.max(2 * (len - removed));
        // A pop needs no list of changes.
        if let Body::Large(large) = &mut self.body
            && removed == 1
            && !rebuilds
            && let Some(key) =
                large.index.loaded_key_at(ranks.start).filter(|key| !is_long(&key[SCORE_BYTES..]))
        {
            // It counts the same work as the general path, because limits decide logged results.
            for _ in 0..3 {
                tx.pace().await?;
            }
            tx.pace_member(&key[SCORE_BYTES..]).await?;
            large.members.delete_entry(tx, &Name::stored(&key[SCORE_BYTES..]), SCORE_BYTES)?;
            return large.index.remove_loaded(tx, ranks.start).await;
        }
        // A new generation may reuse the rows of the old one, so all members are read first.
        let (mut entries, mut held) = (tx.gradual::<Vec<_>>(), Held::default());
        for rank in if rebuilds { (0..ranks.start).chain(ranks.end..len) } else { ranks.chain(0..0) } {
            let (score, member) =
                if rebuilds { self.at(tx, rank).await } else { self.name_at(tx, rank).await }?;
            held.add(tx, member.len())?;
            entries.push((score, member.to_vec()));
        }
        if rebuilds {
            self.body = Body::Inline(Page::default());
        }
        for (score, member) in entries.into_items() {
            tx.pace().await?;
            tx.pace_member(&member).await?;
            match &mut self.body {
                _ if rebuilds => self.change(tx, &member, None, Some(score))?,
                Body::Inline(_) => self.change(tx, &member, Some(score), None)?,
                Body::Large(large) => large.change(tx, &Name::stored(&member), Some(score), None)?,
            }
        }
        Ok(())
    }

    /// Writes the metadata row. If no member is left, it deletes the key and reports `del`.
    pub async fn save(self, tx: &mut Tx) -> Done {
        if self.len() == 0 {
            return self.head.delete(tx);
        }
        match self.body {
            Body::Inline(page) => self.head.save(tx, None, &[page.bytes()]),
            Body::Large(mut large) => large.save(tx, &self.head).await,
        }
    }

    /// Replaces whatever a key holds by a set of distinct members, and replies with their number.
    pub async fn store(
        tx: &mut Tx,
        key: Key<'k>,
        entries: impl IntoIterator<Item = (f64, Vec<u8>)>,
        event: &'static str,
    ) -> Done {
        let mut set = Self::new(key);
        for (score, member) in entries {
            tx.pace().await?;
            tx.pace_member(&member).await?;
            set.change(tx, &member, None, Some(score))?;
        }
        set.replace_key(tx, event).await
    }

    /// Adds a member to a new set, in a command that [spills](Tx::spill). Members should come in order.
    async fn append(&mut self, tx: &mut Tx, score: f64, member: &[u8]) -> Done {
        tx.pace_member(member).await?;
        self.change(tx, member, None, Some(score))?;
        if tx.should_spill()
            && let Body::Large(large) = &mut self.body
        {
            Box::pin(large.update_index(tx)).await?;
        }
        tx.spill_if_due().await
    }

    /// The same for the members of another set that have these ranks.
    pub(super) async fn append_ranks(
        &mut self,
        tx: &mut Tx,
        source: &mut SortedSet<'_>,
        ranks: Range<u64>,
    ) -> Done {
        for rank in ranks {
            let (score, member) = source.at(tx, rank).await?;
            self.append(tx, score, member).await?;
        }
        Ok(())
    }

    /// Whether a command that spills should copy the other members instead of removing so many.
    fn should_copy_rest(&self, removed: u64) -> bool {
        let Body::Large(large) = &self.body else { return false };
        let members = &large.members;
        let name_bytes = (members.bytes / members.len).min(PREFIX_BYTES as u64);
        let tombstone_bytes = name_bytes + (2 * self.key().bytes().len() + ENTRY_OVERHEAD_BYTES) as u64;
        removed >= members.len / 2 || removed * tombstone_bytes > REMOVED_BYTES_MAX
    }

    /// Saves a new set, and replies with the number of its members.
    pub(super) async fn replace_key(self, tx: &mut Tx, event: &'static str) -> Done {
        let (len, key) = (self.len(), self.key());
        if len > 0 {
            tx.notify(Class::SortedSet, event, key);
        }
        if len > 0 || tx.find(key, Need::Head).await?.live()?.is_some() {
            self.save(tx).await?;
        }
        tx.reply(len as i64)
    }

    /// The members from `position` on, with their encoded scores. A small set yields all of them.
    pub(super) fn entries(&self, tx: &Tx, position: u64) -> Done<Entries<'_>> {
        match &self.body {
            Body::Inline(page) => Ok(Entries::Scored(page.bytes())),
            Body::Large(large) => large.members.entries(tx, position, 0),
        }
    }
}

/// Collects distinct members in any order and number, in a command that [spills](Tx::spill).
pub(crate) struct Builder<'k>(Key<'k>, Sorter<'k>);

impl<'k> Builder<'k> {
    pub fn new(tx: &Tx, key: Key<'k>) -> Self {
        Self(key, Sorter::new(tx, key))
    }

    pub async fn add(&mut self, tx: &mut Tx, score: f64, member: &[u8]) -> Done {
        self.1.push(tx, sort_key(score, member), Vec::new()).await
    }

    /// Like [`SortedSet::store`].
    pub async fn store(self, tx: &mut Tx, event: &'static str) -> Done {
        let (mut set, mut sorted) = (SortedSet::new(self.0), self.1.finish(tx, false)?);
        while let Some((key, _)) = sorted.next(tx).await? {
            set.append(tx, score_of(&key)?, &key[SCORE_BYTES..]).await?;
        }
        set.replace_key(tx, event).await
    }
}

impl Large {
    #[inline]
    fn new(index: Index, members: dictionary::Large) -> Box<Self> {
        Box::new(Self { members, index, changes: Changes::default(), long_member: Vec::new() })
    }

    async fn save(&mut self, tx: &mut Tx, head: &Head<'_>) -> Done {
        self.update_index(tx).await?;
        let header = self.index.close(tx)?;
        head.save(tx, Some(&self.members), &[&header])
    }

    async fn update_index(&mut self, tx: &mut Tx) -> Done {
        let mut removed_long_keys = Vec::new();
        while let Some((key, is_insert)) = self.changes.pop_first() {
            tx.pace().await?;
            if is_insert { self.index.insert(tx, &key).await } else { self.index.remove(tx, &key).await }?;
            if !is_insert && is_long(&key[SCORE_BYTES..]) {
                removed_long_keys.push(key);
            }
        }
        // The index compares tails, so they are deleted last. A member with a new score keeps its tail.
        for key in removed_long_keys {
            let name = Name::stored(&key[SCORE_BYTES..]);
            if self.members.get(tx, &name).await?.is_none() {
                name.delete_tail(tx, &self.members.elements)?;
            }
        }
        Ok(())
    }

    fn change(&mut self, tx: &mut Tx, member: &Name<'_>, old: Option<f64>, new: Option<f64>) -> Done {
        let [old, new] = [old, new].map(|score| score.map(|score| sort_key(score, member.bytes())));
        match &new {
            Some(key) => self.members.put(
                tx,
                (member, &key[..SCORE_BYTES]),
                None,
                old.as_ref().map(|_| SCORE_BYTES),
            )?,
            None => self.members.delete_entry(tx, member, SCORE_BYTES)?,
        }
        for (key, is_insert) in old.map(|key| (key, false)).into_iter().chain(new.map(|key| (key, true))) {
            tx.reserve(key.len() + ENTRY_OVERHEAD_BYTES)?;
            self.changes.add(tx, key, is_insert);
        }
        Ok(())
    }
}
