//! PINION LATENCY, which reports every latency measurement of every core.
//!
//! For each core, `PINION LATENCY [family …]` returns alternating names and values: `"core"`,
//! `"moment_ns"` (on the node's clock), `"requests"`, `"input_bytes"`, `"output_bytes"`,
//! `"syncing_ns"` (the age of the oldest durable operation in flight), `"series"` and `"untaken"`.
//!
//! A series is `[name, count, sum, max, [value, count, …]]`, with values in nanoseconds.
//! [`series`](pinion_metrics::series) lists the names. All figures accumulate from the start or
//! from `PINION STAGES RESET`, so the difference of two samples covers the interval between them.
//! `untaken` lists the clients that have not read for the longest time:
//! `[number, address, name, bytes, nanoseconds]`.

use pinion_io::Mono;
use pinion_metrics::Observer;
use pinion_metrics::series::{Sample, Series, Untaken};
use pinion_protocol::resp::Encoder;
use pinion_state::CoreId;

use super::Context;
use crate::connection::conn::{Connection, Conns, Phase};
use crate::connection::router::ReplyRouter;

/// Clients of a core that a sample tells of.
const UNTAKEN_MAX: usize = 8;

/// Everything that this core has measured.
pub fn sample(core: CoreId, router: &ReplyRouter, observer: &Observer, now: Mono) -> Sample {
    Sample {
        core: u64::from(core.0),
        moment_nanos: now.0,
        requests: router.counters.commands,
        input_bytes: router.counters.input_bytes,
        output_bytes: router.counters.output_bytes,
        syncing: observer.oldest_sync_ticks(),
        series: observer.series(&router.command_stats),
        untaken: untaken(&router.conns, now),
    }
}

fn untaken(conns: &Conns, now: Mono) -> Vec<Untaken> {
    let owed = |conn: &&Connection| conn.unsent_bytes > 0 && conn.phase != Phase::Closing;
    let mut clients: Vec<_> = conns.iter().filter(owed).collect();
    clients.sort_by_key(|conn| (conn.taken_at, conn.session.client.id));
    clients.truncate(UNTAKEN_MAX);
    let told = clients.into_iter().map(|conn| Untaken {
        id: conn.session.client.id,
        bytes: conn.unsent_bytes as u64,
        nanos: now.nanos_since(conn.taken_at),
        peer: conn.session.peer.to_string(),
        name: conn.session.client.name.clone(),
    });
    told.collect()
}

impl Context<'_> {
    pub fn encode_samples(&self, families: &[Vec<u8>], answers: &[Vec<u8>], encoder: &mut Encoder<'_>) {
        let per_micro = u128::from(self.clock.ticks.per_micro().max(1));
        let nanos = |ticks: u64| u64::try_from(u128::from(ticks) * 1_000 / per_micro).unwrap_or(u64::MAX);
        encoder.array(answers.len());
        for answer in answers {
            encode_sample(&Sample::read(answer), families, &nanos, encoder);
        }
    }
}

fn integer(number: u64, encoder: &mut Encoder<'_>) {
    encoder.integer(i64::try_from(number).unwrap_or(i64::MAX));
}

fn encode_sample(
    sample: &Sample,
    families: &[Vec<u8>],
    nanos: &dyn Fn(u64) -> u64,
    encoder: &mut Encoder<'_>,
) {
    let numbers = [
        ("core", sample.core),
        ("moment_ns", sample.moment_nanos),
        ("requests", sample.requests),
        ("input_bytes", sample.input_bytes),
        ("output_bytes", sample.output_bytes),
        ("syncing_ns", nanos(sample.syncing)),
    ];
    encoder.array(2 * (numbers.len() + 2));
    for (name, number) in numbers {
        encoder.bulk(name.as_bytes());
        integer(number, encoder);
    }
    let family = |series: &&Series| {
        let family = series.name.split('/').next().unwrap_or_default();
        families.is_empty() || families.iter().any(|asked| asked == family.as_bytes())
    };
    encoder.bulk(b"series");
    encoder.array(sample.series.iter().filter(family).count());
    for series in sample.series.iter().filter(family) {
        encoder.array(5);
        encoder.bulk(series.name.as_bytes());
        integer(series.count, encoder);
        integer(nanos(series.sum), encoder);
        integer(nanos(series.max), encoder);
        encoder.array(2 * series.buckets.len());
        for &(value, count) in &series.buckets {
            integer(nanos(value), encoder);
            integer(count, encoder);
        }
    }
    encoder.bulk(b"untaken");
    encoder.array(sample.untaken.len());
    for client in &sample.untaken {
        encoder.array(5);
        integer(client.id, encoder);
        encoder.bulk(client.peer.as_bytes());
        encoder.bulk(&client.name);
        integer(client.bytes, encoder);
        integer(client.nanos, encoder);
    }
}
