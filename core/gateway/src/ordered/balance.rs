//! Splits routes that are large or hot, and merges those that are small.
//!
//! No request counts the size of its route. A node measures a route after it has written a piece to it.
//! It also measures one route after the other, slowly, which covers what a restart has forgotten.

use std::collections::BTreeMap;

use super::routes::{HEADER, plain, stored_name, stored_range};
use super::{KEY, Ordered, Route};
use crate::codec::encode;
use crate::store::{Error, Range, Record, RequestStep, millis_of};

/// A *piece* is this many records or bytes. A route splits when it has two pieces.
pub(super) const PIECE_RECORDS: u32 = 4096;
const PIECE_BYTES: u32 = 2 << 20;
/// A route with less than this fraction of a piece is merged into the one before it.
const MERGE_DIVISOR: u32 = 4;
/// No merge undoes a split within this time.
const COOLDOWN_MS: u64 = 10 * 60_000;
/// A route is hot if one node uses it this often in one window.
const HOT_STEPS: u32 = 8192;
/// A split for load takes the median of this many names.
const SAMPLES: u32 = 16;
const TICK_MS: u64 = 200;
const WINDOW_TICKS: u64 = 10;
/// The most routes whose use is counted.
const COUNTED_MAX: usize = 1 << 15;

/// What this node has done to a route.
#[derive(Default)]
struct Counts {
    /// The bytes written since it was measured. A small record counts as its share of a piece.
    changed: usize,
    /// The steps in this window, and some of their names.
    steps: u32,
    samples: Vec<Vec<u8>>,
}

#[derive(Default)]
pub(super) struct Usage {
    counts: BTreeMap<u64, Counts>,
    /// The first names of the routes to measure. A hot route has its samples.
    due: BTreeMap<Vec<u8>, Vec<Vec<u8>>>,
}

/// The shortest name after `lower` that is not after `upper`.
fn separator(lower: &[u8], upper: &[u8]) -> Vec<u8> {
    upper[..=lower.iter().zip(upper).take_while(|(left, right)| left == right).count()].to_vec()
}

impl Ordered {
    /// Counts a step on a route, with the size of its value if it writes.
    pub(super) fn count(&self, route: &Route, name: &[u8], value_bytes: Option<usize>) {
        let Usage { counts, due } = &mut *self.usage.borrow_mut();
        if counts.len() >= COUNTED_MAX {
            counts.clear();
        }
        let (counts, share) = (counts.entry(route.id).or_default(), PIECE_BYTES / self.piece_records.get());
        counts.changed += value_bytes.map_or(0, |bytes| (name.len() + bytes).max(share as usize));
        counts.steps = counts.steps.saturating_add(1);
        // The odd interval keeps the samples out of step with a client that alternates between names.
        if counts.steps <= HOT_STEPS && counts.steps % (HOT_STEPS / SAMPLES - 3) == 0 {
            counts.samples.push(name.to_vec());
        }
        if due.len() < COUNTED_MAX && counts.steps == HOT_STEPS {
            due.insert(route.start.clone(), std::mem::take(&mut counts.samples));
        } else if due.len() < COUNTED_MAX && counts.changed >= PIECE_BYTES as usize {
            counts.changed = 0;
            due.entry(route.start.clone()).or_default();
        }
    }

    /// Splits and merges routes, for ever. It runs on every node at the same time.
    pub async fn maintain(&self) {
        let mut cursor = Vec::new();
        for tick in 1..u64::MAX {
            self.store.sleep(TICK_MS).await;
            let due = std::mem::take(&mut self.usage.borrow_mut().due);
            for (start, samples) in due {
                // The next use of the route, or the cursor, makes up for a failure.
                let _ = self.balance(&start, samples).await;
            }
            if tick % WINDOW_TICKS == 0 {
                for counts in self.usage.borrow_mut().counts.values_mut() {
                    (counts.steps, counts.samples) = (0, Vec::new());
                }
                // A large deletion leaves many small routes in a row.
                while let Ok(route) = self.route(&cursor).await {
                    cursor = route.end;
                    if self.balance(&route.start, Vec::new()).await != Ok(true) {
                        break;
                    }
                }
            }
        }
    }

    /// Splits or merges the route with a name, if that is due. Returns whether it was merged.
    async fn balance(&self, name: &[u8], samples: Vec<Vec<u8>>) -> Result<bool, Error> {
        let route = self.route(name).await?;
        if let Some(boundary) = self.boundary_for_load(&route, samples).await? {
            return self.split(route, &boundary).await.map(|_| false);
        }
        let Some(boundaries) = self.boundaries_for_size(&route, b"").await? else {
            return self.merge_if_due(&route).await;
        };
        self.split_at_all(route, &boundaries).await.map(|_| false)
    }

    async fn merge_if_due(&self, route: &Route) -> Result<bool, Error> {
        if route.id == 0 || millis_of(self.store.timestamp().await?) < millis_of(route.split_at) + COOLDOWN_MS
        {
            return Ok(false);
        }
        self.merge(route).await.map(|()| true)
    }

    async fn read_in(&self, route: &Route, range: &Range) -> Result<Vec<Record>, Error> {
        let steps = [self.expect_header(route), RequestStep::Read(stored_range(self.key_of(route), range))];
        Ok(self.store.request(&steps).await?.into_iter().flatten().map(plain).collect())
    }

    /// A boundary between two records with a good part of the samples on each side. One hot name has none (S8).
    async fn boundary_for_load(
        &self,
        route: &Route,
        mut samples: Vec<Vec<u8>>,
    ) -> Result<Option<Vec<u8>>, Error> {
        samples.sort();
        let Some(median) = samples.get(samples.len() / 2) else { return Ok(None) };
        let before = Range { is_reverse: true, ..Range::new(KEY, b"", Some(median), 1) };
        let lower = self.read_in(route, &before).await?;
        let upper = self.read_in(route, &Range::new(KEY, median, None, 1)).await?;
        let boundary = lower.first().zip(upper.first()).map(|(lower, upper)| separator(&lower.0, &upper.0));
        let middle = samples.len() / 4..=samples.len() * 3 / 4;
        Ok(boundary.filter(|boundary| middle.contains(&samples.partition_point(|name| name < boundary))))
    }

    /// Reads a route from a name on, and divides that part into pieces. The last piece also takes the remainder.
    /// `None` if the part is small enough for a merge.
    async fn boundaries_for_size(&self, route: &Route, from: &[u8]) -> Result<Option<Vec<Vec<u8>>>, Error> {
        // Beyond its end, the key of a route has only the tombstones of the records that splits have moved.
        let end = Some(&route.end[..]).filter(|end| !end.is_empty());
        let piece = |from: &[u8], divisor: u32| Range {
            bytes_max: PIECE_BYTES / divisor,
            ..Range::new(KEY, from, end, self.piece_records.get().div_ceil(divisor))
        };
        let (mut range, mut boundaries, mut previous) = (piece(from, 1), Vec::new(), None::<Vec<u8>>);
        loop {
            let mut records = self.read_in(route, &range).await?;
            if !range.is_cut(&records) {
                let is_small = previous.is_none() && !piece(from, MERGE_DIVISOR).is_cut(&records);
                return Ok((!is_small).then_some(boundaries));
            }
            boundaries.extend(previous.map(|lower| separator(&lower, &records[0].0)));
            let (last, _) = records.pop().expect("a piece is not empty");
            range.from = [&last, &[0][..]].concat();
            previous = Some(last);
        }
    }

    /// Splits a route at ascending boundaries, and returns what is left of it. No record moves twice.
    async fn split_at_all(&self, mut route: Route, boundaries: &[Vec<u8>]) -> Result<Route, Error> {
        for boundary in boundaries.iter().rev() {
            [route, _] = self.split_once(&route, boundary).await?;
        }
        Ok(route)
    }

    /// Splits a route before a name, and returns the routes on both sides of it. A large route is split in
    /// more places. The name must not end in a part of a [timestamp](RequestStep::Append).
    ///
    /// # Errors
    /// [`Error::Conflict`] if the route has changed, or the name is not inside it.
    pub async fn split(&self, route: Route, name: &[u8]) -> Result<[Route; 2], Error> {
        if *name <= *route.start || !route.end.is_empty() && *name >= *route.end {
            return Err(Error::Conflict);
        }
        let boundaries = self.boundaries_for_size(&route, name).await?.unwrap_or_default();
        self.split_once(&self.split_at_all(route, &boundaries).await?, name).await
    }

    async fn split_once(&self, route: &Route, name: &[u8]) -> Result<[Route; 2], Error> {
        let (split_at, version) = (self.store.timestamp().await?, self.version().await? + 1);
        let left = Route { end: name.to_vec(), version, ..route.clone() };
        let right =
            Route { id: version, start: name.to_vec(), version, parent: route.id, split_at, ..route.clone() };
        self.replace(&[route], &[&left, &right], self.moving(route, name, &right)).await?;
        Ok([left, right])
    }

    async fn merge(&self, right: &Route) -> Result<(), Error> {
        let left = self.read_route_before(Some(&right.start)).await?;
        let merged = Route { end: right.end.clone(), version: self.version().await? + 1, ..left.clone() };
        self.replace(&[&left, right], &[&merged], self.moving(right, b"", &merged)).await
    }

    /// The step that moves the records of a route from a name on. Its limits allow for writes since they were measured.
    fn moving(&self, source: &Route, from: &[u8], target: &Route) -> RequestStep {
        let range = Range { bytes_max: 4 * PIECE_BYTES, ..Range::new(KEY, from, None, 4 * PIECE_RECORDS) };
        RequestStep::Move(stored_range(self.key_of(source), &range), self.key_of(target))
    }

    /// Replaces routes by those of the next version of the directory.
    async fn replace(&self, old: &[&Route], new: &[&Route], moving: RequestStep) -> Result<(), Error> {
        let (directory, version) = (&self.directory(), new[0].version);
        let previous = Vec::from_iter((version > 1).then(|| (HEADER.to_vec(), encode(&(version - 1)))));
        let mut steps = vec![
            RequestStep::Expect(Range::one(directory, HEADER), previous),
            RequestStep::put(directory, HEADER, encode(&version)),
        ];
        for route in old {
            let (key, entry) = (self.key_of(route), stored_name(&route.start));
            steps.extend([
                self.expect_header(route),
                RequestStep::delete(&key, HEADER),
                RequestStep::delete(directory, &entry),
            ]);
        }
        for &route in new {
            let (key, entry) = (self.key_of(route), stored_name(&route.start));
            steps.extend([
                RequestStep::put(&key, HEADER, encode(route)),
                RequestStep::put(directory, &entry, encode(route)),
            ]);
        }
        steps.push(moving);
        self.store.request(&steps).await?;
        old.iter().for_each(|route| drop(self.cache.borrow_mut().remove(&route.start)));
        self.store.signal(directory);
        Ok(())
    }
}
