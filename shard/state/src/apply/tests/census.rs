//! The census against a model, under random writes to several databases.

use std::collections::BTreeMap;

use pinion_lsm::Timestamp;
use pinion_testkit::seeds;
use pinion_wal::Term;

use super::replica::{Replica, committed};
use crate::census::{Expired, Point};
use crate::members::Level;
use crate::{
    ALL_DATABASES, BatchBuilder, Command, Configuration, Expire, Key, Keyspace, List, OwnedReply, Read,
    ReplicaId, Reply, SetWhen,
};

const DATABASES: [u8; 3] = [0, 1, 254];

struct World {
    replica: Replica,
    /// The expiry of each stored key.
    keys: BTreeMap<(u8, Vec<u8>), u64>,
    at: u64,
    time_ms: u64,
    rng: fastrand::Rng,
}

impl World {
    fn new(seed: u64) -> Self {
        let mut replica = Replica::open(4);
        let mut configuration = Configuration::founded(&[ReplicaId(0x1_0001)]);
        configuration.members.level = Level::RELEASE_0_2;
        replica
            .apply
            .submit_configuration(replica.next_index(), Term(1), configuration)
            .expect("it is the next");
        replica.settle();
        replica.apply.census().borrow_mut().set_bytes_max(0);
        Self { replica, keys: BTreeMap::new(), at: 1, time_ms: 1_000, rng: fastrand::Rng::with_seed(seed) }
    }

    fn execute(&mut self, keyspace: Keyspace, commands: &[Command<'_>]) {
        let mut builder = BatchBuilder::default().in_keyspace(keyspace);
        commands.iter().for_each(|command| _ = builder.push(command));
        let kind = builder.client_kind();
        self.replica.submit(committed(self.replica.next_index().0, self.at + 1, self.time_ms, builder, kind));
        self.at += commands.len() as u64;
    }

    fn set(&mut self, database: u8, names: &[Vec<u8>], ttl_ms: Option<u64>) {
        let expire = ttl_ms.map_or(Expire::Clear, |ttl_ms| Expire::In(ttl_ms as i64));
        let set = |name| Command::Set {
            key: Key::new(name),
            value: b"v",
            when: SetWhen::Always,
            expire,
            get: false,
        };
        self.execute(
            Keyspace::of_database(database),
            &names.iter().map(|name| set(&name[..])).collect::<Vec<_>>(),
        );
        let expiry_ms = ttl_ms.map_or(u64::MAX, |ttl_ms| self.time_ms + ttl_ms);
        self.keys.extend(names.iter().map(|name| ((database, name.clone()), expiry_ms)));
    }

    fn delete(&mut self, database: u8, names: &[Vec<u8>]) {
        let keys: Vec<&[u8]> = names.iter().map(Vec::as_slice).collect();
        self.execute(Keyspace::of_database(database), &[Command::Del { keys: List::new(&keys) }]);
        for name in names {
            // DEL leaves an expired key where it is.
            if self.keys.get(&(database, name.clone())).is_some_and(|expiry_ms| self.time_ms <= *expiry_ms) {
                self.keys.remove(&(database, name.clone()));
            }
        }
    }

    fn change(&mut self) {
        let database = DATABASES[self.rng.usize(..3)];
        let (count, tag) = ([1, 3, 900][self.rng.usize(..3)], ["", "{tag}"][self.rng.usize(..2)]);
        let names: Vec<_> =
            (0..count).map(|_| format!("{tag}{}", self.rng.u16(..3_000)).into_bytes()).collect();
        match self.rng.u8(..40) {
            0 => {
                self.execute(ALL_DATABASES, &[Command::FlushAll]);
                self.keys.clear();
            }
            1 | 2 => {
                self.execute(Keyspace::of_database(database), &[Command::FlushAll]);
                self.keys.retain(|(other, _), _| *other != database);
            }
            3..7 => self.replica.flush(),
            7..12 => self.time_ms += 40,
            12..18 => self.delete(database, &names),
            18..26 => {
                let ttl_ms = self.rng.u64(1..200);
                self.set(database, &names, Some(ttl_ms));
            }
            _ => self.set(database, &names, None),
        }
    }

    fn reopen(mut self) -> Self {
        self.replica.flush();
        let (disk, sim) = self.replica.close();
        let replica = Replica::on(disk, sim, 4, pinion_lsm::Options::default(), 1 << 20);
        replica.apply.census().borrow_mut().set_bytes_max(0);
        Self { replica, ..self }
    }

    fn live(&self, database: u8) -> u64 {
        let live = self
            .keys
            .iter()
            .filter(|((other, _), expiry_ms)| *other == database && self.time_ms <= **expiry_ms);
        live.count() as u64
    }

    fn dbsize(&mut self, database: u8) -> u64 {
        let (mut cursor, mut sum, rows) = (0, 0, [8, 500][self.rng.usize(..2)]);
        loop {
            let read = Read::DbSize { cursor, count: rows };
            let reply =
                self.replica.read_at(&read.in_database(database, &mut Vec::new()), self.at, self.time_ms);
            let OwnedReply::Plain(Reply::Page { cursor: next, count }) = reply else { panic!("{reply:?}") };
            (cursor, sum) = (next, sum + u64::from(count));
            if cursor == 0 {
                return sum;
            }
        }
    }

    fn survey(&mut self) {
        let snapshot = self.replica.apply.snapshot(Timestamp(self.at));
        self.replica
            .finish(async move { while snapshot.survey(700).await.expect("the disk is sound") > 0 {} });
    }

    /// The keys that the census finds expired. The write between two pages must not hide any.
    fn expired(&mut self) -> Vec<(u8, Vec<u8>)> {
        self.survey();
        let (mut found, time_ms) = (Vec::new(), self.time_ms);
        loop {
            let due = self.replica.apply.census().borrow_mut().take_due(time_ms, 100);
            if due.is_empty() {
                found.sort();
                found.dedup();
                return found;
            }
            let snapshot = self.replica.apply.snapshot(Timestamp(self.at));
            let name = format!("late {}", self.rng.u8(..)).into_bytes();
            if !self.keys.contains_key(&(1, name.clone())) {
                self.set(1, &[name], Some(30));
            }
            let page: Expired =
                self.replica.finish(async move { snapshot.find_expired(due, time_ms, 0, 100).await });
            found.extend(
                page.into_iter()
                    .flat_map(|(database, keys)| keys.into_iter().map(move |key| (database, key))),
            );
        }
    }

    fn blocks_read(&self) -> u64 {
        let blocks = self.replica.apply.tree().metrics().reads.data;
        blocks.hits + blocks.misses
    }
}

#[test]
fn counts_are_exact_and_every_expired_key_is_found() {
    for run in 0..3 {
        let mut world = World::new(seeds::seed(40) + run);
        for step in 0..150 {
            world.change();
            let database = DATABASES[world.rng.usize(..3)];
            match world.rng.u8(..20) {
                0 => world = world.reopen(),
                1 | 2 => {
                    let expired = world.keys.iter().filter(|(_, expiry_ms)| **expiry_ms < world.time_ms);
                    let expired: Vec<_> = expired.map(|(key, _)| key.clone()).collect();
                    assert!(world.expired() == expired, "run {run}, step {step}");
                    world.time_ms += 1;
                }
                // A count that began before a change must not be taken for a later one.
                3..6 => {
                    let (snapshot, time_ms) =
                        (world.replica.apply.snapshot(Timestamp(world.at)), world.time_ms);
                    let before = world.live(database);
                    world.change();
                    world.dbsize(database);
                    let count =
                        async move { snapshot.count(Point::range_of(database), time_ms, usize::MAX).await };
                    assert_eq!(world.replica.finish(count).expect("the disk is sound").count.keys, before);
                }
                _ => {}
            }
            assert_eq!(world.dbsize(database), world.live(database), "run {run}, step {step}");
        }
    }
}

fn names(prefix: &str, numbers: std::ops::Range<u32>) -> Vec<Vec<u8>> {
    numbers.map(|number| format!("{prefix}{number}").into_bytes()).collect()
}

/// A world with 30,000 keys in tables, and the usual limit on samples.
fn large(prefix: &str) -> World {
    let mut world = World::new(1);
    world.replica.apply.census().borrow_mut().set_bytes_max(1 << 20);
    names(prefix, 0..30_000).chunks(10_000).for_each(|names| world.set(0, names, None));
    world.replica.flush();
    world
}

#[test]
fn dbsize_reads_no_rows_while_writes_find_their_keys_in_memory() {
    let mut world = World::new(1);
    world.set(0, &names("key", 0..1_000), None);
    world.set(0, &names("key", 900..1_100), Some(50));
    world.delete(0, &names("key", 0..10));
    let known = |world: &World| world.replica.apply.key_count(0, Timestamp(world.at), world.time_ms);
    assert_eq!(known(&world), Some(1_090));
    world.time_ms += 51;
    assert_eq!((known(&world), world.dbsize(0)), (None, 890));
    world.execute(ALL_DATABASES, &[Command::FlushAll]);
    world.set(0, &names("key", 500..503), None);
    assert_eq!(known(&world), Some(3));
}

#[test]
fn dbsize_reads_only_what_has_changed() {
    let mut world = large("key");
    // The pool cannot tell whether this key exists, so the counter is lost.
    world.set(0, &names("key", 0..1), None);
    let blocks_for = |world: &mut World, expected| {
        let before = world.blocks_read();
        assert_eq!(world.dbsize(0), expected);
        world.blocks_read() - before
    };
    assert!(blocks_for(&mut world, 30_000) > 100);
    assert_eq!(blocks_for(&mut world, 30_000), 0);
    world.set(0, &names("new", 0..1), None);
    assert!((1..10).contains(&blocks_for(&mut world, 30_001)));
    world.execute(ALL_DATABASES, &[Command::FlushAll]);
    assert_eq!(blocks_for(&mut world, 0), 0);
    let (before, scan) = (
        world.blocks_read(),
        Read::Scan { cursor: 0, count: 10, pattern: b"", kind: crate::TypeFilter::Any },
    );
    assert_eq!(world.replica.read_at(&scan, world.at, 0), OwnedReply::Page(0, Vec::new()));
    assert_eq!(world.blocks_read(), before, "SCAN skips flushed tables");
}

#[test]
fn the_cost_of_expiry_follows_the_keys_that_expire() {
    for prefix in ["key", "{one slot}"] {
        let mut world = large(prefix);
        world.set(0, &names(prefix, 0..3), Some(5));
        world.time_ms += 10;
        let before = world.blocks_read();
        assert_eq!(world.expired().len(), 3);
        assert!(world.blocks_read() - before < 15, "{} blocks", world.blocks_read() - before);
    }
}

#[test]
fn estimates_are_within_a_tenth_after_any_kind_of_write() {
    for prefix in ["key", "{one slot}"] {
        let mut world = large(prefix);
        let check = |world: &World, keys: u64, expiring: u64| {
            let estimate = world.replica.apply.census().borrow().estimate(0, u64::MAX);
            assert!(estimate.keys.abs_diff(keys) < keys / 10, "{prefix}: {estimate:?}");
            assert!(estimate.expiring.abs_diff(expiring) <= expiring / 10, "{prefix}: {estimate:?}");
        };
        check(&world, 30_000, 0);
        world.set(0, &names(prefix, 0..16_000), Some(1_000));
        check(&world, 30_000, 16_000);
        world.delete(0, &names(prefix, 18_000..30_000));
        check(&world, 18_000, 16_000);
        world = world.reopen();
        world.replica.apply.census().borrow_mut().set_bytes_max(1 << 20);
        world.survey();
        check(&world, 18_000, 16_000);
    }
}

/// O1.
#[test]
fn the_sampling_rate_falls_at_the_memory_limit_and_recovers() {
    let mut world = large("key");
    let census = world.replica.apply.census().clone();
    assert!(census.borrow().held_bytes() > 100 << 10);
    census.borrow_mut().set_bytes_max(0);
    assert!(census.borrow().held_bytes() <= 2 * census.borrow().bytes_max());
    world.delete(0, &names("key", 1_000..30_000));
    world.survey();
    assert!(census.borrow().estimate(0, u64::MAX).keys.abs_diff(1_000) < 300);
    assert!(census.borrow().held_bytes() > census.borrow().bytes_max() / 8, "samples were found again");
}
