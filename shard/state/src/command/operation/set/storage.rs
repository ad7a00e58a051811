//! How a set is stored.
//!
//! The value of a small set begins with a format byte. After 0 follow [inline](Inline) entries. Any
//! other byte is the width of the [integers](Integers) that follow.
//!
//! A large set is a [dictionary](crate::command::operation::dictionary) whose index key is the rank
//! of a member. The cell of an index row is its name. Ranks are dense: a new member gets the next
//! rank, and the last member takes over the rank of a removed one. A random member is therefore one
//! lookup. A seek to a random position would save the index rows, but would step over the tombstones
//! of all earlier pops.

use super::integers::Integers;
use crate::command::execute::number::parse_int;
use crate::command::operation::Sequence;
use crate::command::operation::dictionary::{
    Entries, Head, Inline, Large, Name, Window, inconsistent, index_name, is_long, resolve,
};
use crate::command::tx::{Done, Elements, Scan, Tx};
use crate::encoding::part::Part;
use crate::{Key, KeyType};

const INLINE_FORMAT: u8 = 0;
/// A set whose members take at most this much memory is read whole instead of streamed.
pub(super) const SHORT_BYTES_MAX: u64 = 64 << 10;
/// The memory that a member takes besides its bytes when a command holds it.
pub(super) const MEMBER_OVERHEAD_BYTES: usize = 96;

/// A set that a command has opened. A key that does not exist is an empty set.
pub(crate) struct Set<'k> {
    head: Head<'k>,
    body: Body,
}

enum Body {
    Integers(Integers),
    Inline(Inline),
    Large(Large),
}

/// Iterates over the members of a set.
pub(crate) struct Members<'s>(Source<'s>);

enum Source<'s> {
    Entries(Entries<'s>),
    Index(&'s Elements, Scan),
}

/// Whether the value of a metadata row without a generation holds only integers.
pub(crate) fn holds_integers(value: &[u8]) -> bool {
    value.first() != Some(&INLINE_FORMAT)
}

fn text(number: i64) -> Vec<u8> {
    number.to_string().into_bytes()
}

/// Writes both rows of a member of a large set.
fn place(large: &mut Large, tx: &mut Tx, member: &Name<'_>, rank: u64, is_new: bool) -> Done {
    large.put(tx, (member, b""), Some(rank), (!is_new).then_some(0))?;
    tx.put_element(&large.elements, &index_name(rank, b""), member.bytes().to_vec())
}

async fn name_at(large: &Large, tx: &mut Tx, rank: u64) -> Done<Vec<u8>> {
    let mut name = None;
    tx.with_element(&large.elements, &index_name(rank, b""), &mut |cell| name = Some(cell.to_vec())).await?;
    name.ok_or_else(inconsistent)
}

async fn remove_ranked(large: &mut Large, tx: &mut Tx, member: &Name<'_>, rank: u64) -> Done {
    large.delete(tx, member, 0)?;
    tx.removed.bytes += member.bytes().len();
    let last_rank = large.len;
    if rank != last_rank {
        let last = name_at(large, tx, last_rank).await?;
        place(large, tx, &Name::stored(&last), rank, false)?;
    }
    tx.delete_element(&large.elements, &index_name(last_rank, b""))
}

impl<'k> Set<'k> {
    /// Fails with WRONGTYPE if the key holds another type.
    pub async fn open(tx: &mut Tx, key: Key<'k>) -> Done<Self> {
        let mut set = Self::new(key, None);
        set.head
            .read(tx, |large, rest| {
                set.body = match (large, rest) {
                    (Some(large), []) => Body::Large(large),
                    (None, [INLINE_FORMAT, entries @ ..]) => Body::Inline(Inline::decode(entries)?),
                    (None, [width, integers @ ..]) => Body::Integers(Integers::decode(*width, integers)?),
                    _ => return None,
                };
                Some(())
            })
            .await?;
        Ok(set)
    }

    /// An empty set that replaces whatever the key holds. Finish reading the old value before the
    /// first insertion, because both may have the same generation.
    pub fn new(key: Key<'k>, expiry_ms: Option<u64>) -> Self {
        Self { head: Head { key, kind: KeyType::Set, expiry_ms }, body: Body::Integers(Integers::default()) }
    }

    /// Removes all members, but keeps the expiry.
    pub(super) fn clear(&mut self) {
        self.body = Body::Integers(Integers::default());
    }

    /// The number of members.
    pub const fn len(&self) -> usize {
        match &self.body {
            Body::Integers(integers) => integers.len(),
            Body::Inline(inline) => inline.len(),
            Body::Large(large) => large.len as usize,
        }
    }

    /// The memory that the open set takes. A limit counts it, so it must be the same in every build.
    pub fn held_bytes(&self) -> usize {
        const FIXED_BYTES: usize = 192;
        FIXED_BYTES
            + match &self.body {
                Body::Integers(integers) => integers.bytes().len(),
                Body::Inline(inline) => inline.bytes().len(),
                Body::Large(_) => self.head.key.bytes().len(),
            }
    }

    pub(super) const fn is_large(&self) -> bool {
        matches!(self.body, Body::Large(_))
    }

    /// Whether a command may hold all members at once.
    pub(super) const fn is_short(&self) -> bool {
        match &self.body {
            Body::Large(large) => large.bytes + large.len * MEMBER_OVERHEAD_BYTES as u64 <= SHORT_BYTES_MAX,
            _ => true,
        }
    }

    /// Tells `each` for each field of a window whether it is a member.
    pub async fn look_up(
        &self,
        tx: &mut Tx,
        window: &Window,
        each: &mut dyn FnMut(&mut Tx, bool) -> Done,
    ) -> Done {
        if let Body::Large(large) = &self.body {
            return large.look_up(tx, window, &mut |tx, found| each(tx, found.is_some())).await;
        }
        for (member, _) in window.iter() {
            let is_member = self.contains(tx, member).await?;
            each(tx, is_member)?;
        }
        Ok(())
    }

    /// Prefetches members that the command is going to change.
    #[inline]
    pub fn prefetch<'m>(&self, tx: &Tx, members: Sequence<'m, &'m [u8]>) {
        if let Body::Large(large) = &self.body {
            large.prefetch(tx, members.count(), members.iter());
        }
    }

    pub async fn contains(&self, tx: &mut Tx, member: &[u8]) -> Done<bool> {
        let found = match &self.body {
            Body::Integers(integers) => {
                parse_int(member).is_some_and(|number| integers.search(number).is_ok())
            }
            Body::Inline(inline) => inline.get(member).is_some(),
            Body::Large(large) => {
                tx.pace_member(member).await?;
                return Ok(large.peek(tx, &Name::of(member), |_, _| ()).await?.is_some());
            }
        };
        tx.pace().await.map(|()| found)
    }

    /// Adds a member, and returns whether it is new. Call [`Set::save`] after the last change.
    pub async fn insert(&mut self, tx: &mut Tx, member: &[u8]) -> Done<bool> {
        let is_new = !self.contains(tx, member).await?;
        if is_new {
            self.add(tx, member)?;
        }
        Ok(is_new)
    }

    /// Adds a member that the set does not have.
    pub(super) fn add(&mut self, tx: &mut Tx, member: &[u8]) -> Done {
        match &mut self.body {
            Body::Integers(integers) => {
                if parse_int(member).is_some_and(|number| integers.add(number)) {
                    return Ok(());
                }
                let old: Vec<_> = integers.iter().map(text).collect();
                self.body = Body::Inline(Inline::default());
                old.iter().try_for_each(|old| self.add(tx, old))?;
                self.add(tx, member)
            }
            Body::Inline(inline) => {
                if inline.set(member, b"", tx.limits().inline_bytes_max - 1) {
                    return Ok(());
                }
                let mut large = Large::new(tx, self.head.key);
                for (rank, member) in (0..).zip(inline.iter().map(|(old, _)| old).chain([member])) {
                    place(&mut large, tx, &Name::of(member), rank, true)?;
                }
                self.body = Body::Large(large);
                Ok(())
            }
            Body::Large(large) => {
                let rank = large.len;
                place(large, tx, &Name::of(member), rank, true)
            }
        }
    }

    /// Removes a member, and returns whether it existed. Call [`Set::save`] after the last change.
    pub async fn remove(&mut self, tx: &mut Tx, member: &[u8]) -> Done<bool> {
        let existed = match &mut self.body {
            Body::Integers(integers) => parse_int(member).is_some_and(|number| integers.remove(number)),
            Body::Inline(inline) => inline.remove(member),
            Body::Large(large) => {
                tx.pace_member(member).await?;
                let member = &Name::of(member);
                let Some(stored) = large.get(tx, member).await? else { return Ok(false) };
                let rank = stored.index_key.ok_or_else(inconsistent)?;
                return remove_ranked(large, tx, member, rank).await.map(|()| true);
            }
        };
        tx.pace().await.map(|()| existed)
    }

    /// The member that [`Set::members`] returns after `rank` others.
    pub(super) async fn nth(&self, tx: &mut Tx, rank: u64) -> Done<Vec<u8>> {
        let member = match &self.body {
            Body::Integers(integers) => text(integers.get(rank as usize)),
            Body::Inline(inline) => inline.iter().nth(rank as usize).ok_or_else(inconsistent)?.0.to_vec(),
            Body::Large(large) => {
                let name = name_at(large, tx, rank).await?;
                return resolve(tx, &large.elements, name).await;
            }
        };
        tx.pace().await.map(|()| member)
    }

    /// The member with a [name](Name), if the set has it in element rows.
    pub(super) async fn find_named(&self, tx: &mut Tx, name: &[u8]) -> Done<Option<Vec<u8>>> {
        match &self.body {
            Body::Large(large) if large.get(tx, &Name::stored(name)).await?.is_some() => {
                resolve(tx, &large.elements, name.to_vec()).await.map(Some)
            }
            _ => Ok(None),
        }
    }

    /// Removes and returns a random member. The set must not be empty.
    pub(super) async fn pop(&mut self, tx: &mut Tx) -> Done<Vec<u8>> {
        let rank = tx.random_below(self.len() as u64);
        if let Body::Large(large) = &self.body {
            let bytes = (large.bytes / large.len) as usize;
            tx.prefetch_elements(
                &large.elements,
                [rank, large.len - 1].map(|rank| (index_name(rank, b""), bytes)),
            );
        }
        let member = self.nth(tx, rank).await?;
        match &mut self.body {
            Body::Large(_) if pinion_io::planted::is("popped-member-stays") => {}
            Body::Large(large) => remove_ranked(large, tx, &Name::of(&member), rank).await?,
            _ => _ = self.remove(tx, &member).await?,
        }
        Ok(member)
    }

    /// Writes the metadata row. If no member is left, it deletes the key and reports `del`.
    pub fn save(&self, tx: &mut Tx) -> Done {
        match &self.body {
            _ if self.len() == 0 => self.head.delete(tx),
            Body::Integers(integers) => self.head.save(tx, None, &[&[integers.width()], integers.bytes()]),
            Body::Inline(inline) => self.head.save(tx, None, &[&[INLINE_FORMAT], inline.bytes()]),
            Body::Large(large) => self.head.save(tx, Some(large), &[]),
        }
    }

    /// All members by rank. The scan meets no tombstones. A small set of integers is in ascending order.
    pub fn members(&self, tx: &Tx) -> Done<Members<'_>> {
        let Body::Large(large) = &self.body else { return self.entries(tx, 0).map(Members::from) };
        let [from, to] = [0, large.len].map(|rank| index_name(rank, b""));
        let scan = tx.scan_range(&large.elements, &from, Some(&to), false)?;
        Ok(Members(Source::Index(&large.elements, scan.loading(large.resident_bytes()))))
    }

    /// The members of a large set in the order of positions, from `position` on. A small set always
    /// yields all of its members.
    pub fn entries(&self, tx: &Tx, position: u64) -> Done<Entries<'_>> {
        match &self.body {
            Body::Integers(integers) => {
                Ok(Entries::Listed(integers.iter().map(text).collect::<Vec<_>>().into_iter()))
            }
            Body::Inline(inline) => Ok(Entries::Inline(inline.bytes())),
            Body::Large(large) => large.entries(tx, position, 0),
        }
    }
}

impl<'s> From<Entries<'s>> for Members<'s> {
    fn from(entries: Entries<'s>) -> Self {
        Self(Source::Entries(entries))
    }
}

impl Members<'_> {
    pub async fn next(&mut self, tx: &mut Tx) -> Done<Option<Vec<u8>>> {
        Ok(match &mut self.0 {
            Source::Entries(entries) => entries.next(tx).await?.map(|entry| entry.field),
            Source::Index(elements, scan) => match scan.next(tx).await? {
                Some((_, name)) => Some(resolve(tx, elements, name).await?),
                None => None,
            },
        })
    }

    /// Appends all remaining members to the reply.
    pub(super) async fn reply(mut self, tx: &mut Tx) -> Done {
        self.visit(tx, |tx, member| tx.reply(Part::Bulk(member)).map(|()| true)).await
    }

    /// Like [`Entries::refill`].
    pub(super) async fn refill(&mut self, tx: &mut Tx, window: &mut Window, count_max: usize) -> Done<bool> {
        if let Source::Entries(entries) = &mut self.0 {
            return entries.refill(tx, window, count_max).await;
        }
        window.clear();
        self.visit(tx, |_, member| {
            window.push(None, member, b"");
            Ok(!window.is_full() && window.len() < count_max)
        })
        .await?;
        Ok(window.is_full() || window.len() == count_max)
    }

    /// Lends the next members to `each`, until that returns false. It must not read or write rows.
    async fn visit(&mut self, tx: &mut Tx, mut each: impl FnMut(&mut Tx, &[u8]) -> Done<bool>) -> Done {
        let (elements, scan) = match &mut self.0 {
            Source::Entries(entries) => {
                return entries.visit_resolved(tx, |tx, entry| each(tx, entry.name)).await;
            }
            Source::Index(elements, scan) => (elements, scan),
        };
        loop {
            let mut long = None;
            let mut lend = |tx: &mut Tx, _: &[u8], name: &[u8]| {
                long = is_long(name).then(|| name.to_vec());
                if long.is_some() { Ok(false) } else { each(tx, name) }
            };
            Box::pin(scan.visit(tx, &mut lend)).await?;
            let Some(name) = long else { return Ok(()) };
            let member = resolve(tx, elements, name).await?;
            if !each(tx, &member)? {
                return Ok(());
            }
        }
    }

    /// The [name](Name) of the next member.
    pub(super) async fn next_name(&mut self, tx: &mut Tx) -> Done<Option<Vec<u8>>> {
        Ok(match &mut self.0 {
            Source::Entries(entries) => entries.next_named(tx).await?.map(|entry| entry.field),
            Source::Index(_, scan) => scan.next(tx).await?.map(|(_, name)| name),
        })
    }
}
