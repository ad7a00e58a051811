//! The routes of the keyspace, in terms of keys.
//!
//! A key belongs to the route that receives its next version. A route that holds only old versions of one key
//! has no keys, and is not listed. Ids and versions are those of the keyspace plus 1, so that 0 means none.

use super::format::{first_key_from, prefix};
use super::{Error, Kv, check_sizes};
use crate::ordered::Route;

/// Consecutive keys that are stored together.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyRoute {
    /// Its id. The left part of a split keeps it.
    pub id: u64,
    /// The inclusive lower bound.
    pub start: Vec<u8>,
    /// The exclusive upper bound. Empty for the last route.
    pub end: Vec<u8>,
    /// The Raft group that stores it, as far as this node knows.
    pub group: Option<u64>,
    /// The route that it was split from. 0 for the first route.
    pub parent: u64,
    /// A timestamp from just before that split.
    pub split_at: u64,
}

impl KeyRoute {
    fn ends_after(&self, key: &[u8]) -> bool {
        self.end.is_empty() || *key < *self.end
    }
}

impl Kv {
    fn describe(&self, route: &Route) -> KeyRoute {
        KeyRoute {
            id: route.id + 1,
            start: first_key_from(&route.start),
            end: first_key_from(&route.end),
            group: self.ordered.group_of_route(route),
            parent: if route.id == 0 { 0 } else { route.parent + 1 },
            split_at: route.split_at,
        }
    }

    /// The route of a key. The empty key has the first route.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn route(&self, key: &[u8]) -> Result<KeyRoute, Error> {
        if !key.is_empty() {
            check_sizes(key, None)?;
        }
        Ok(self.describe(&self.ordered.route(&prefix(key)).await?))
    }

    /// The version of the catalog.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn catalog_version(&self) -> Result<u64, Error> {
        Ok(self.ordered.version().await? + 1)
    }

    /// The version of the catalog, and its routes in key order.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn catalog(&self) -> Result<(u64, Vec<KeyRoute>), Error> {
        let _turn = self.scans.acquire().await;
        let (version, routes) = self.ordered.routes().await?;
        let routes = routes.iter().map(|route| self.describe(route));
        Ok((version + 1, routes.filter(|route| route.ends_after(&route.start)).collect()))
    }

    /// Splits a route before a key. Returns the new version of the catalog, and the routes on both sides of the key.
    ///
    /// # Errors
    /// [`Error::StaleCatalog`] unless the catalog has the expected version when the split begins.
    pub async fn split(
        &self,
        expected_version: u64,
        id: u64,
        key: &[u8],
    ) -> Result<(u64, [KeyRoute; 2]), Error> {
        check_sizes(key, None)?;
        let _turn = self.scans.acquire().await;
        let (version, routes) = self.ordered.routes().await?;
        if version + 1 != expected_version {
            return Err(Error::StaleCatalog(version + 1));
        }
        let route = routes.into_iter().find(|route| route.id + 1 == id).ok_or(Error::NoRoute(id))?;
        let keys = self.describe(&route);
        if *key <= *keys.start || !keys.ends_after(key) {
            return Err(Error::Invalid(format!(
                "the split key must be after the start of route {id}, and before its end"
            )));
        }
        let halves = self.ordered.split(route, &prefix(key)).await?;
        Ok((halves[0].version + 1, halves.map(|half| self.describe(&half))))
    }
}
