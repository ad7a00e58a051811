//! O11: beside clients that stop reading or flood the server, other clients lose no reply and get no error.

use pinion_protocol::resp::reply::Value;
use pinion_runtime::budget::memory_budget::Budgets;

use super::order::{pipeline, replies, send};
use super::*;

const REPLY_BUDGET_BYTES: u64 = 2 << 20;
const JOBS: usize = 12;

/// One server with two cores and little memory for replies, and a client of it.
fn small_server(seed: u64) -> (Cluster, ClusterClient) {
    let mut options = NodeOptions::small(2, 4, seed);
    (options.shard, options.rows) = Default::default();
    options.world.receive_bytes_max = 1 << 30;
    let mut cluster = Cluster::standalone(options);
    assert!(cluster.run_until(MILLIS, |cluster| cluster.serves()));
    cluster.run_until(1_000, |_| false);
    let (node, budgets) = (cluster.node_mut(0).expect("it runs"), Budgets::fixed(REPLY_BUDGET_BYTES));
    (0..2).for_each(|core| node.machine_mut(core).set_reply_budgets(&budgets));
    let client = cluster.connect(0, 0);
    (cluster, client)
}

fn unread_bytes(cluster: &Cluster) -> usize {
    let cores = cluster.node(0).expect("it runs").machines();
    cores.flat_map(|core| core.conns().iter()).map(|conn| conn.reply_bytes()).sum()
}

/// Lets clients ask for a large value with a write, after their earlier replies were short. They read nothing.
fn stop_reading(cluster: &mut Cluster, count: usize, order: &str) -> Vec<ClusterClient> {
    let commands = ["GETEX absent EX 999; ".repeat(30), "GETEX page EX 999; ".repeat(20)].concat();
    let start = |at: usize| {
        let client = cluster.connect(0, at % 2);
        cluster.set_reading(client, false);
        send(cluster, client, &format!("PINION ORDER {order}; {commands}PING"));
        client
    };
    (0..count).map(start).collect()
}

/// O11: the reply to a pop holds the only copy of its element.
#[test]
fn a_worker_gets_every_job_beside_clients_that_stop_reading() {
    for (default, order) in [(430, "STRICT"), (431, "RELAXED")] {
        let (mut cluster, worker) = small_server(seed(default));
        let job = "j".repeat(50_000);
        let jobs = format!(" {job}").repeat(JOBS);
        pipeline(&mut cluster, worker, &format!("SET page {}; RPUSH jobs{jobs}", "p".repeat(200_000)));
        stop_reading(&mut cluster, 6, order);
        for number in 0..JOBS {
            cluster.cut(0, 0, 600);
            cluster.run_until(600, |_| false);
            let begun = cluster.now();
            let popped = pipeline(&mut cluster, worker, "LPOP jobs").remove(0);
            assert!(popped == Value::Bulk(Some(job.clone().into())), "{order}, job {number}: {popped:?}");
            let waited_ms = cluster.now().nanos_since(begun) / 1_000_000;
            assert!(waited_ms < 1_000, "{order}: job {number} took {waited_ms} ms");
        }
        assert!(unread_bytes(&cluster) as u64 <= 2 * REPLY_BUDGET_BYTES, "{order}");
        cluster.node(0).expect("it runs").check();
    }
}

/// O11: a turn that only answers a direct read must keep the timer of paused writes.
#[test]
fn paused_writes_go_on_after_a_direct_read() {
    let mut options = NodeOptions::small(1, 1, seed(436));
    (options.shard, options.rows) = Default::default();
    let mut cluster = Cluster::standalone(options);
    assert!(cluster.run_until(MILLIS, |cluster| cluster.serves()));
    let budgets = Budgets::fixed(REPLY_BUDGET_BYTES);
    cluster.node_mut(0).expect("it runs").machine_mut(0).set_reply_budgets(&budgets);
    let [writer, reader] = [0; 2].map(|core| cluster.connect(0, core));
    pipeline(&mut cluster, writer, &format!("SETRANGE large {} x", 2 * REPLY_BUDGET_BYTES));
    pipeline(&mut cluster, reader, "GET absent");
    // The replies take the overdraft, congest the node, and use up a step of the congestion.
    for _ in 0..3 {
        let stalled = cluster.connect(0, 0);
        cluster.set_reading(stalled, false);
        send(&mut cluster, stalled, "GETEX large EX 999");
        cluster.run_until(20, |_| false);
    }
    send(&mut cluster, writer, "SET key value");
    cluster.run_until(20, |_| false);
    assert_eq!(cluster.take_received(writer), Some(Vec::new()), "the write is not paused");
    let turns = |cluster: &Cluster| {
        cluster.node(0).expect("it runs").machines().map(|it| it.counted().turns).sum::<u64>()
    };
    for _ in 0..10 {
        pipeline(&mut cluster, reader, "GET absent");
        let before = turns(&cluster);
        cluster.run_until(10, |_| false);
        assert!(turns(&cluster) >= before + 5, "the core no longer looks for room");
    }
    assert_eq!(replies(&mut cluster, writer, 1), [Value::Simple("OK".into())]);
}

/// O11: a closing connection still holds the replies that its client has not read.
#[test]
fn a_client_that_quits_without_reading_releases_its_reply_memory() {
    let (mut cluster, worker) = small_server(seed(435));
    let job = "j".repeat(50_000);
    for key in 0..3 {
        pipeline(&mut cluster, worker, &format!("SETRANGE {key} {REPLY_BUDGET_BYTES} x"));
    }
    pipeline(&mut cluster, worker, &format!("SET job {job}"));
    for key in 0..3 {
        let client = cluster.connect(0, 0);
        cluster.set_reading(client, false);
        send(&mut cluster, client, &format!("GETDEL {key}; QUIT"));
    }
    cluster.run_until(20, |_| false);
    assert!(unread_bytes(&cluster) as u64 > REPLY_BUDGET_BYTES);
    assert!(pipeline(&mut cluster, worker, "GET job") == [Value::Bulk(Some(job.into()))]);
    cluster.run_until(1_500, |_| false);
    assert!(unread_bytes(&cluster) as u64 <= REPLY_BUDGET_BYTES);
}

/// O11
#[test]
fn a_subscriber_gets_every_message_beside_clients_that_stop_reading() {
    for bytes in [10, 50_000] {
        let (mut cluster, subscriber) = small_server(seed(433));
        let (publisher, message) = (cluster.connect(0, 1), "m".repeat(bytes));
        pipeline(&mut cluster, publisher, &format!("SET page {}", "p".repeat(16_000)));
        pipeline(&mut cluster, subscriber, "SUBSCRIBE news");
        for number in 0..10 {
            // Their short replies fill the memory to its last bytes.
            for _ in 0..20 {
                let client = cluster.connect(0, 0);
                cluster.set_reading(client, false);
                send(
                    &mut cluster,
                    client,
                    &["GET page; ".repeat(20), "ECHO x; ".repeat(600), "PING".into()].concat(),
                );
            }
            cluster.run_until(5, |_| false);
            let count = pipeline(&mut cluster, publisher, &format!("PUBLISH news {message}"));
            assert_eq!(count, [Value::Int(1)], "message {number} of {bytes} bytes");
            let received = replies(&mut cluster, subscriber, 1).remove(0);
            let expected = ["message", "news", &message].map(|word| Value::Bulk(Some(word.into())));
            assert!(received == Value::Array(expected.into()), "message {number} of {bytes} bytes");
        }
    }
}

/// O11: an error would take as much memory as these replies.
#[test]
fn short_replies_are_never_refused_beside_clients_that_stop_reading() {
    let (mut cluster, reader) = small_server(seed(437));
    pipeline(&mut cluster, reader, &format!("SET page {}", "p".repeat(16_000)));
    for _ in 0..10 {
        for _ in 0..20 {
            let client = cluster.connect(0, 0);
            cluster.set_reading(client, false);
            send(&mut cluster, client, &format!("{}PING", "GET page; GETRANGE page 0 9; ".repeat(100)));
        }
        cluster.cut(0, 0, 3);
        cluster.run_until(3, |_| false);
        let replies = pipeline(&mut cluster, reader, "PINION TOKEN; GETRANGE page 0 199");
        assert!(replies.iter().all(|reply| matches!(reply, Value::Bulk(Some(_)))), "{replies:?}");
    }
}

/// O1: also while the unread replies of writes exceed the budget.
#[test]
fn messages_to_many_subscribers_that_do_not_read_stay_within_the_budget() {
    for writers in [0, 3] {
        let (mut cluster, publisher) = small_server(seed(434));
        for _ in 0..1_000 {
            let subscriber = cluster.connect(0, 0);
            pipeline(&mut cluster, subscriber, "SUBSCRIBE news");
            cluster.set_reading(subscriber, false);
        }
        for key in 0..writers {
            pipeline(&mut cluster, publisher, &format!("SETRANGE {key} {REPLY_BUDGET_BYTES} x"));
        }
        for key in 0..writers {
            let writer = cluster.connect(0, 0);
            cluster.set_reading(writer, false);
            send(&mut cluster, writer, &format!("GETDEL {key}"));
        }
        cluster.run_until(20, |_| false);
        let before = unread_bytes(&cluster) as u64;
        assert!(writers == 0 || before > REPLY_BUDGET_BYTES, "{before} bytes of replies");
        pipeline(&mut cluster, publisher, &format!("PUBLISH news {}", "m".repeat(15_000)));
        let added = (unread_bytes(&cluster) as u64).saturating_sub(before);
        assert!(
            (1 << 19..=2 * REPLY_BUDGET_BYTES).contains(&added),
            "{added} bytes beside {writers} writers"
        );
    }
}

/// O1, O11: the rest of a pipeline waits while its client does not read, so the client keeps its connection.
#[test]
fn the_jobs_of_a_pipeline_wait_for_their_client() {
    let (mut cluster, writer) = small_server(seed(432));
    let (node, budgets) = (cluster.node_mut(0).expect("it runs"), Budgets::fixed(64 << 20));
    (0..2).for_each(|core| node.machine_mut(core).set_reply_budgets(&budgets));
    pipeline(&mut cluster, writer, &format!("SET page {}", "p".repeat(1 << 20)));
    let client = cluster.connect(0, 0);
    cluster.set_reading(client, false);
    send(&mut cluster, client, &["GET absent; ".repeat(10), "GET page; ".repeat(30), "PING".into()].concat());
    cluster.run_until(2_000, |_| false);
    assert!(unread_bytes(&cluster) < 8 << 20, "{} bytes are held", unread_bytes(&cluster));
    cluster.set_reading(client, true);
    let replies = super::order::replies(&mut cluster, client, 41);
    assert!(replies[10..40].iter().all(|reply| matches!(reply, Value::Bulk(Some(_)))));
}

/// O11: the cost of such a command does not show in its request, so it must not be logged far ahead.
#[test]
fn a_write_does_not_wait_for_a_long_pipeline_of_costly_commands() {
    const COMMANDS: usize = 24;
    for order in ["STRICT", "RELAXED"] {
        let (mut cluster, flooder) = small_server(seed(433));
        let document = format!(r#"{{"n":0,"text":"{}"}}"#, "x".repeat(3 << 20));
        pipeline(&mut cluster, flooder, &format!("PINION ORDER {order}; JSON.SET {{a}}doc $ {document}"));
        send(&mut cluster, flooder, &["JSON.NUMINCRBY {a}doc $..n 1"; COMMANDS].join("; "));
        // Further input makes each reply leave at once.
        cluster.run_until(1, |_| false);
        send(&mut cluster, flooder, "PING");
        let mut replies = Vec::new();
        let mut count_replies = |cluster: &mut Cluster| {
            replies.extend(cluster.take_received(flooder).expect("it runs"));
            replies.iter().filter(|&&byte| byte == b'$').count()
        };
        assert!(cluster.run_until(MILLIS, |cluster| count_replies(cluster) > 1));
        let other = cluster.connect(0, 0);
        assert_eq!(pipeline(&mut cluster, other, "SET {a}other 1"), [Value::Simple("OK".into())]);
        let done = count_replies(&mut cluster);
        assert!(done < COMMANDS / 2, "{order}: the write waited for {done} commands");
    }
}
