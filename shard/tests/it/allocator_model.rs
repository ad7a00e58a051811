//! Checks the shared timestamp allocator under every interleaving and every stale read that the
//! memory model allows.
//!
//! The allocator's source file is compiled against the atomics of `loom`, once with its fences and
//! once without.

mod sound;
mod unfenced;

macro_rules! model {
    ($allocator:path) => {{
        use $allocator as allocator;
        let grant = |n: u64| allocator::Grant {
            lease_end: pinion_io::Mono(n),
            ceiling: pinion_lsm::Timestamp(n << 32),
            time_ms_max: n,
            anchor: allocator::Anchor {
                mono: pinion_io::Mono(n),
                unix_nanos: n,
                rate: allocator::Rate::Even,
            },
        };
        let mut builder = loom::model::Builder::new();
        builder.preemption_bound = Some(3);
        builder.check(move || {
            let allocator = loom::sync::Arc::new(allocator::TimestampAllocator::new());
            allocator.publish(grant(1));
            let writer = allocator.clone();
            let publisher = loom::thread::spawn(move || writer.publish(grant(2)));
            let seen = allocator.grant();
            assert!(seen == grant(1) || seen == grant(2), "a torn grant: {seen:?}");
            publisher.join().unwrap();
            assert_eq!(allocator.grant(), grant(2));
        });
    }};
}

macro_rules! ranges {
    ($allocator:path) => {{
        use $allocator as allocator;
        loom::model(|| {
            let allocator = loom::sync::Arc::new(allocator::TimestampAllocator::new());
            allocator.publish(allocator::Grant {
                lease_end: pinion_io::Mono(u64::MAX),
                ceiling: pinion_lsm::Timestamp(100),
                time_ms_max: 0,
                anchor: allocator::Anchor {
                    mono: pinion_io::Mono(0),
                    unix_nanos: 0,
                    rate: allocator::Rate::Even,
                },
            });
            let other = allocator.clone();
            let taker = loom::thread::spawn(move || other.take(2, pinion_io::Mono(0)).unwrap().base.0);
            let mine = allocator.take(3, pinion_io::Mono(0)).unwrap().base.0;
            let theirs = taker.join().unwrap();
            assert!(mine + 3 <= theirs || theirs + 2 <= mine, "{mine} and {theirs} overlap");
        });
    }};
}

/// T4: a core sees each grant whole: never the lease of one with the ceiling of another.
#[test]
fn grants_are_seen_whole() {
    model!(sound::allocator);
}

/// The check above catches a missing fence.
#[test]
#[should_panic(expected = "a torn grant")]
fn a_missing_fence_is_caught() {
    model!(unfenced::allocator);
}

/// T13: two cores that take at the same time get different timestamps.
#[test]
fn ranges_do_not_overlap() {
    ranges!(sound::allocator);
}
