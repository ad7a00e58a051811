//! Translates steps on the keyspace into steps on its routes.

use std::collections::BTreeMap;
use std::rc::Rc;

use super::routes::{HEADER, plain, stored_name, stored_range};
use super::{KEY, Ordered, Route};
use crate::store::{Error, Range, Record, RequestStep};

/// A request gives up after its routes have changed this often.
const ATTEMPTS_MAX: u32 = 64;
/// The most routes that one step may span.
const SPAN_MAX: usize = 4096;

/// One attempt at a request.
#[derive(Default)]
struct Plan {
    steps: Vec<RequestStep>,
    /// The routes that they use, by id and version.
    routes: BTreeMap<[u64; 2], Rc<Route>>,
    /// The routes of each read of the keyspace.
    reads: Vec<Vec<Rc<Route>>>,
}

/// Whether a range goes on beyond a route.
fn continues(range: &Range, route: &Route) -> bool {
    if range.is_reverse { range.from < route.start } else { !route.reaches(range.to.as_deref()) }
}

/// The first stored records, up to the limits of a range.
fn take_within(range: &Range, stored: impl Iterator<Item = Record>) -> Vec<Record> {
    let mut bytes = 0;
    let fits = |(name, value): &Record| {
        let before = bytes;
        bytes += name.len() + value.len();
        before < range.bytes_max as usize
    };
    stored.map(plain).take(range.count_max as usize).take_while(fits).collect()
}

/// The names that a read has covered if it has returned these records.
fn covered(range: &Range, records: &[Record]) -> Range {
    match records.last().filter(|_| range.is_cut(records)) {
        Some((last, _)) if range.is_reverse => Range { from: last.clone(), ..range.clone() },
        Some((last, _)) => Range { to: Some([last, &[0][..]].concat()), ..range.clone() },
        None => range.clone(),
    }
}

impl Ordered {
    async fn cached_route(&self, name: &[u8]) -> Result<Rc<Route>, Error> {
        self.cached_route_before(Some(&[name, &[0]].concat())).await
    }

    /// The route that a range reads after `last`.
    async fn next_route(&self, range: &Range, last: Option<&Route>) -> Result<Option<Rc<Route>>, Error> {
        let is_empty = range.is_cut(&[]) || range.to.as_ref().is_some_and(|to| *to <= range.from);
        if last.map_or(is_empty, |last| !continues(range, last)) {
            Ok(None)
        } else if range.is_reverse {
            self.cached_route_before(last.map_or(range.to.as_deref(), |last| Some(&last.start)))
                .await
                .map(Some)
        } else {
            self.cached_route(last.map_or(&range.from, |last| &last.end)).await.map(Some)
        }
    }

    /// The first routes of a range.
    async fn span(&self, range: &Range, count_max: usize) -> Result<Vec<Rc<Route>>, Error> {
        let mut routes: Vec<Rc<Route>> = Vec::new();
        while routes.len() < count_max
            && let Some(route) = self.next_route(range, routes.last().map(|last| &**last)).await?
        {
            routes.push(route);
            if routes.len() > SPAN_MAX {
                return Err(Error::TooLarge);
            }
        }
        Ok(routes)
    }

    /// Makes a plan depend on a route, and returns its key.
    fn enlist(&self, plan: &mut Plan, route: &Rc<Route>) -> Vec<u8> {
        plan.routes.insert([route.id, route.version], route.clone());
        self.key_of(route)
    }

    /// The key and the stored name of a record that is written.
    async fn place(&self, plan: &mut Plan, name: &[u8], value_bytes: usize) -> Result<[Vec<u8>; 2], Error> {
        let route = self.cached_route(name).await?;
        self.count(&route, name, Some(value_bytes));
        Ok([self.enlist(plan, &route), stored_name(name)])
    }

    async fn plan_expectation(
        &self,
        plan: &mut Plan,
        range: &Range,
        mut records: &[Record],
    ) -> Result<(), Error> {
        let range = &covered(range, records);
        for route in self.span(range, usize::MAX).await? {
            let is_before_next = |(name, _): &&Record| match range.is_reverse {
                true => *name >= route.start,
                false => route.end.is_empty() || *name < route.end,
            };
            let own;
            (own, records) = records.split_at(records.iter().take_while(is_before_next).count());
            let own = Vec::from_iter(own.iter().map(|(name, value)| (stored_name(name), value.clone())));
            // The limits leave room for one more record, which would be a phantom.
            let bytes: usize = own.iter().map(|(name, value)| name.len() + value.len()).sum();
            let (count_max, bytes_max) = (own.len() as u32 + 1, bytes as u32 + 1);
            let range = Range { count_max, bytes_max, ..stored_range(self.enlist(plan, &route), range) };
            plan.steps.push(RequestStep::Expect(range, own));
        }
        if records.is_empty() { Ok(()) } else { Err(Error::Conflict) }
    }

    /// `spans` says how many routes each step reads.
    async fn plan(&self, steps: &[RequestStep], spans: &[usize]) -> Result<Plan, Error> {
        let (mut plan, writes) = (Plan::default(), steps.iter().any(RequestStep::writes));
        for (step, &span) in steps.iter().zip(spans) {
            match step {
                RequestStep::Read(range) if range.key == KEY => {
                    // A request that writes cannot be repeated with more routes.
                    assert!(!writes || *range == Range::one(KEY, &range.from), "it reads a range and writes");
                    let routes = self.span(range, span).await?;
                    for route in &routes {
                        self.count(route, &range.from, None);
                        let key = self.enlist(&mut plan, route);
                        plan.steps.push(RequestStep::Read(stored_range(key, range)));
                    }
                    plan.reads.push(routes);
                }
                RequestStep::Expect(range, records) if range.key == KEY => {
                    self.plan_expectation(&mut plan, range, records).await?;
                }
                RequestStep::Write { key, name, value } if key == KEY => {
                    let [key, name] = self.place(&mut plan, name, value.as_ref().map_or(0, Vec::len)).await?;
                    plan.steps.push(RequestStep::Write { key, name, value: value.clone() });
                }
                // A boundary among the stamped records of a name lies after one that has existed, so after the new one.
                RequestStep::Append { key, name, value } if key == KEY => {
                    let [key, name] = self.place(&mut plan, name, value.len()).await?;
                    plan.steps.push(RequestStep::Append { key, name, value: value.clone() });
                }
                RequestStep::Move(range, to) if range.key == KEY || to == KEY => {
                    panic!("it moves ordered records")
                }
                other => plan.steps.push(other.clone()),
            }
        }
        plan.steps.splice(..0, plan.routes.values().map(|route| self.expect_header(route)));
        Ok(plan)
    }

    /// Removes those routes of a plan from the cache that have changed. Returns whether any has.
    async fn evict_outdated(&self, plan: &Plan) -> Result<bool, Error> {
        let reads =
            plan.routes.values().map(|route| RequestStep::Read(Range::one(&self.key_of(route), HEADER)));
        let headers = self.store.request(&Vec::from_iter(reads)).await?;
        let (cache, mut has_changed) = (&mut *self.cache.borrow_mut(), false);
        for (route, _) in
            plan.routes.values().zip(headers).filter(|(route, header)| route.header() != *header)
        {
            has_changed = true;
            if cache.get(&route.start) == Some(route) {
                cache.remove(&route.start);
            }
        }
        Ok(has_changed)
    }

    /// Estimates how many routes after `last` a read needs to reach its limits. It reads them one at a time.
    async fn probe(
        &self,
        range: &Range,
        mut last: Rc<Route>,
        mut records: Vec<Record>,
    ) -> Result<usize, Error> {
        let mut count = 0;
        while !range.is_cut(&records)
            && count <= SPAN_MAX
            && let Some(route) = self.next_route(range, Some(&last)).await?
        {
            if continues(range, &route) {
                records.extend(
                    self.store.read(stored_range(self.key_of(&route), range)).await?.into_iter().map(plain),
                );
            }
            (count, last) = (count + 1, route);
        }
        Ok(count)
    }

    /// A read begins with one route. If that has too few records, the whole request runs again with more.
    pub(super) async fn route_and_execute(&self, steps: &[RequestStep]) -> Result<Vec<Vec<Record>>, Error> {
        let mut spans = vec![1; steps.len()];
        for _ in 0..ATTEMPTS_MAX {
            let plan = self.plan(steps, &spans).await?;
            let mut found = match self.store.request(&plan.steps).await {
                Err(Error::Conflict) if self.evict_outdated(&plan).await? => {
                    spans.fill(1);
                    continue;
                }
                result => result?.into_iter(),
            };
            let (mut results, mut reads, mut is_complete) = (Vec::new(), plan.reads.into_iter(), true);
            for (step, span) in steps.iter().zip(&mut spans) {
                match step {
                    RequestStep::Read(range) if range.key == KEY => {
                        let mut routes = reads.next().expect("each read is planned");
                        let parts = Vec::from_iter(found.by_ref().take(routes.len()));
                        let records = take_within(range, parts.into_iter().flatten());
                        match routes.pop().filter(|last| continues(range, last) && !range.is_cut(&records)) {
                            Some(last) => {
                                *span += self.probe(range, last, records).await?;
                                is_complete = false;
                            }
                            None => results.push(records),
                        }
                    }
                    RequestStep::Read(_) | RequestStep::Timestamp => results.extend(found.next()),
                    _ => {}
                }
            }
            if is_complete {
                return Ok(results);
            }
        }
        Err(Error::Unavailable("the routes keep changing. Try again".to_owned()))
    }
}
