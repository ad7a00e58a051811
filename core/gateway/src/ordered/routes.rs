//! The stored format of routes, their directory, and its cache.

use std::ops::Bound;
use std::rc::Rc;

use super::Ordered;
use crate::codec::{decode, encode, stored};
use crate::store::{Error, Range, Record, RequestStep, Watch};

/// The name of a route's header, and of the directory's version.
pub(super) const HEADER: &[u8] = &[0];
/// The most routes in the cache. With the longest names, one takes 24 KiB.
const CACHED_MAX: usize = 1 << 15;

stored! {
    /// Consecutive names of an ordered keyspace. Before the first split, the default route has all names.
    pub struct Route {
        /// The version of the directory that has created it. The first route has the id 0, and never ends.
        pub id: u64,
        /// Its first name.
        pub start: Vec<u8>,
        /// The name after its last one. Empty for the last route.
        pub end: Vec<u8>,
        /// The version of the directory that has last changed it.
        pub version: u64,
        /// The id of the route that it was split from.
        pub parent: u64,
        /// A timestamp from just before that split.
        pub split_at: u64,
    }
}

impl Route {
    /// Its header as it is stored.
    pub(super) fn header(&self) -> Vec<Record> {
        Vec::from_iter((self.version > 0).then(|| (HEADER.to_vec(), encode(self))))
    }

    /// Whether it has the last names before `to`. `None` is the end of the keyspace.
    pub(super) fn reaches(&self, to: Option<&[u8]>) -> bool {
        self.end.is_empty() || to.is_some_and(|to| *to <= *self.end)
    }
}

/// The stored name of a record of a route, or of an entry of the directory.
pub(super) fn stored_name(name: &[u8]) -> Vec<u8> {
    [&[1], name].concat()
}

/// Undoes [`stored_name`].
pub(super) fn plain((mut name, value): Record) -> Record {
    name.remove(0);
    (name, value)
}

/// The same names and limits under the key of a route or of the directory.
pub(super) fn stored_range(key: Vec<u8>, range: &Range) -> Range {
    // Each stored name has one more byte.
    let bytes_max = range.bytes_max.saturating_add(range.count_max.min(range.bytes_max));
    Range {
        key,
        from: stored_name(&range.from),
        to: range.to.as_deref().map(stored_name),
        bytes_max,
        ..*range
    }
}

impl Ordered {
    pub(super) fn directory(&self) -> Vec<u8> {
        format!("{}:routes", self.name).into_bytes()
    }

    pub(super) fn key_of(&self, route: &Route) -> Vec<u8> {
        [self.name, ":route:", itoa::Buffer::new().format(route.id)].concat().into_bytes()
    }

    pub(super) fn expect_header(&self, route: &Route) -> RequestStep {
        RequestStep::Expect(Range::one(&self.key_of(route), HEADER), route.header())
    }

    /// Reads the route that has the last names before `to`.
    pub(super) async fn read_route_before(&self, to: Option<&[u8]>) -> Result<Route, Error> {
        let range = Range { is_reverse: true, ..Range::new(b"", b"", to, 1) };
        let found = self.store.read(stored_range(self.directory(), &range)).await?;
        found.first().map_or(Ok(Route::default()), |(_, route)| decode(route))
    }

    /// The same, but it may be outdated.
    pub(super) async fn cached_route_before(&self, to: Option<&[u8]>) -> Result<Rc<Route>, Error> {
        let before = (Bound::Unbounded, to.map_or(Bound::Unbounded, Bound::Excluded));
        if let Some((_, route)) = self.cache.borrow().range::<[u8], _>(before).next_back()
            && route.reaches(to)
        {
            return Ok(route.clone());
        }
        let route = Rc::new(self.read_route_before(to).await?);
        let cache = &mut *self.cache.borrow_mut();
        if cache.len() >= CACHED_MAX {
            cache.clear();
        }
        // Routes that it has absorbed would hide it.
        let end = if route.end.is_empty() { Bound::Unbounded } else { Bound::Excluded(route.end.clone()) };
        cache.extract_if((Bound::Included(route.start.clone()), end), |_, _| true).for_each(drop);
        cache.insert(route.start.clone(), route.clone());
        Ok(route)
    }

    /// Reads the route that has a name.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn route(&self, name: &[u8]) -> Result<Route, Error> {
        self.read_route_before(Some(&[name, &[0]].concat())).await
    }

    /// The version of the directory. Each split and each merge adds 1.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn version(&self) -> Result<u64, Error> {
        self.store.get(&self.directory(), HEADER).await?.map_or(Ok(0), |version| decode(&version))
    }

    /// The version of the directory, and all its routes in their order.
    ///
    /// # Errors
    /// [`Error::TooLarge`] if they take more than 12 MiB.
    pub async fn routes(&self) -> Result<(u64, Vec<Route>), Error> {
        let range = Range { bytes_max: 12 << 20, ..Range::new(&self.directory(), b"", None, u32::MAX) };
        match &self.store.read(range.clone()).await?[..] {
            [] => Ok((0, vec![Route::default()])),
            found if range.is_cut(found) => Err(Error::TooLarge),
            [(_, version), routes @ ..] => Ok((
                decode(version)?,
                routes.iter().map(|(_, route)| decode(route)).collect::<Result<_, _>>()?,
            )),
        }
    }

    /// Is signalled after each split and merge.
    #[must_use]
    pub fn watch_routes(&self) -> Watch {
        self.store.watch(&self.directory())
    }

    /// The Raft group that stores a route, as far as this node knows.
    #[must_use]
    pub fn group_of_route(&self, route: &Route) -> Option<u64> {
        self.store.group_of(&self.key_of(route))
    }
}
