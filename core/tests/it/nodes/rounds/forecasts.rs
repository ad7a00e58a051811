//! Commands that join a round because of what their keys will hold.

use super::*;

/// Runs `step` 100 times in one pipeline. Each run must give the replies `expected`.
fn runs_in_rounds(setup: &str, step: &str, expected: &[Value]) {
    let (mut cluster, client) = one_core(seed(740));
    pipeline(&mut cluster, client, setup);
    let before = jobs_and_flushes(&cluster);
    let found = pipeline(&mut cluster, client, &vec![step; 100].join("; "));
    assert!(found.chunks(expected.len()).all(|step| step == expected), "{step}: {found:?}");
    let after = jobs_and_flushes(&cluster);
    assert_eq!(after.0, before.0, "{step} ran as jobs");
    assert!(after.1 - before.1 <= 8, "{step}: {} flushes", after.1 - before.1);
}

fn simple(text: &str) -> Value {
    Value::Simple(text.into())
}

#[test]
fn writes_to_small_keys_share_a_round() {
    runs_in_rounds("RPUSH l a", "RPUSH l b; LTRIM l 0 0", &[Value::Int(2), simple("OK")]);
    runs_in_rounds("PING", "ZADD z 1 a; ZREMRANGEBYSCORE z 0 2", &[1, 1].map(Value::Int));
    runs_in_rounds("SET s v", "GETSET s v", &[text("v")]);
}

#[test]
fn blocks_within_one_group_share_a_round() {
    let results = Value::Array(vec![Value::Int(1), text("x")]);
    let expected = [simple("OK"), simple("QUEUED"), simple("QUEUED"), results];
    runs_in_rounds("PING", "MULTI; RPUSH l x; LPOP l; EXEC", &expected);
}

#[test]
fn blocking_pops_that_will_find_an_element_share_a_round() {
    let popped = Value::Array(vec![text("l"), text("x")]);
    runs_in_rounds("PING", "RPUSH l x; BLPOP l 0", &[Value::Int(1), popped]);
}

#[test]
fn reads_of_pending_writes_share_a_round() {
    runs_in_rounds("PING", "HSET h f v; HGET h f; DEL h", &[Value::Int(1), text("v"), Value::Int(1)]);
}

/// Each case with each number of steps between the first client and the second.
fn after_each_step<const N: usize>(cases: [&str; N]) -> impl Iterator<Item = (&str, u32)> {
    cases.into_iter().flat_map(|case| (1..4).map(move |steps| (case, steps)))
}

/// T15: the applied list has an element, which a write in the log is about to take.
#[test]
fn a_blocking_pop_waits_if_an_earlier_round_takes_its_element() {
    for (taker, steps) in after_each_step(["LPOP l", "DEL l", "PEXPIREAT l 1"]) {
        let (mut cluster, first) = one_core(seed(741));
        let second = cluster.connect(0, 0);
        pipeline(&mut cluster, second, "RPUSH l x");
        super::super::leadership::slow_disk(&mut cluster, 0, 20);
        send(&mut cluster, first, taker);
        (0..steps).for_each(|_| _ = cluster.step());
        send(&mut cluster, second, "BLPOP l 0; SET after 1");
        replies(&mut cluster, first, 1);
        cluster.run_until(200, |_| false);
        assert_eq!(
            pipeline(&mut cluster, first, "EXISTS after; RPUSH l y"),
            [0, 1].map(Value::Int),
            "{taker}"
        );
        assert_eq!(
            replies(&mut cluster, second, 2),
            [Value::Array(vec![text("l"), text("y")]), simple("OK")]
        );
    }
}

#[test]
fn a_blocking_pop_does_not_overtake_a_waiting_one() {
    let (mut cluster, waiting) = one_core(seed(742));
    let later = cluster.connect(0, 0);
    send(&mut cluster, waiting, "BLPOP l 0");
    cluster.run_until(50, |_| false);
    let found = pipeline(&mut cluster, later, "RPUSH l x; BLPOP l 0.05");
    assert_eq!(replies(&mut cluster, waiting, 1), [Value::Array(vec![text("l"), text("x")])]);
    assert!(!matches!(&found[1], Value::Array(popped) if !popped.is_empty()), "{found:?}");
}

/// T15: the applied string is short, and a write in the log makes it too long for a reply.
#[test]
fn no_write_follows_a_take_of_a_key_that_an_earlier_round_grows() {
    for (take, steps) in after_each_step(["GETDEL long", "MULTI; GETDEL long; EXEC"]) {
        let (mut cluster, grower) = one_core(seed(743));
        let taker = cluster.connect(0, 0);
        pipeline(&mut cluster, taker, "SET long x");
        super::super::leadership::slow_disk(&mut cluster, 0, 20);
        send(&mut cluster, grower, &format!("SETRANGE long {} x", 65 << 20));
        (0..steps).for_each(|_| _ = cluster.step());
        let found = format!("{:?}", pipeline(&mut cluster, taker, &format!("SET first 1; {take}; DEL long")));
        assert!(found.contains("TOOLONG") && found.contains("TRYAGAIN"), "{take}: {found}");
        assert_eq!(pipeline(&mut cluster, taker, "EXISTS first long"), [Value::Int(2)]);
    }
}

#[test]
#[cfg(debug_assertions)]
fn a_forecast_that_misses_earlier_rounds_is_caught() {
    for test in [
        "nodes::rounds::forecasts::a_blocking_pop_waits_if_an_earlier_round_takes_its_element",
        "nodes::rounds::forecasts::no_write_follows_a_take_of_a_key_that_an_earlier_round_grows",
    ] {
        pinion_io::planted::assert_caught("forecast-misses-earlier-rounds", &[test]);
    }
}
