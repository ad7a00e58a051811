//! SLOWLOG and PINION SLOWEST, which report the slowest requests.
//!
//! `PINION SLOWEST [count]` answers, slowest first, an array per request: `["id", n, "time_ms", n, "core", n, "command",
//! name, "client", address, "name", name, "arguments", [argument, …], "stages_ns", [stage, n, …, "total", n],
//! "socket_ns", ["receive", n, "send", n]]`. `total` is the exact sum of the nine stages. The order of the requests
//! counts the socket waits too.

use pinion_metrics::series::SOCKET_WAITS;
use pinion_metrics::slow::{self, Record, sketch};
use pinion_metrics::stages::STAGES;
use pinion_protocol::resp::Encoder;

use super::Context;
pub use crate::connection::report::Slowness;

impl Context<'_> {
    pub fn encode_slowness(&self, kind: Slowness, answers: &[Vec<u8>], encoder: &mut Encoder<'_>) {
        let records = slow::read(answers);
        let log_max = self.live.slowlog_max;
        match kind {
            // Together the cores keep as many as one would.
            Slowness::Len => encoder.integer(records.len().min(log_max) as i64),
            Slowness::Log { count } => {
                let newest = slow::newest(records, count.min(log_max));
                encoder.array(newest.len());
                newest.iter().for_each(|record| encode_logged(record, encoder));
            }
            Slowness::Slowest { count } => {
                let slowest = slow::slowest(records, count);
                encoder.array(slowest.len());
                slowest.iter().for_each(|record| encode_whole(record, encoder));
            }
        }
    }
}

fn encode_arguments(record: &Record, encoder: &mut Encoder<'_>) {
    let arguments = sketch::show(&record.sketch);
    encoder.array(arguments.len());
    arguments.iter().for_each(|argument| encoder.bulk(argument));
}

fn encode_logged(record: &Record, encoder: &mut Encoder<'_>) {
    encoder.array(6);
    encoder.integer(record.id as i64);
    encoder.integer((record.wall_ms / 1_000) as i64);
    encoder.integer((record.whole_nanos() / 1_000) as i64);
    encode_arguments(record, encoder);
    encoder.bulk(record.peer.as_bytes());
    encoder.bulk(&record.name);
}

fn encode_whole(record: &Record, encoder: &mut Encoder<'_>) {
    encoder.array(18);
    for (name, number) in [("id", record.id), ("time_ms", record.wall_ms), ("core", u64::from(record.core))] {
        encoder.bulk(name.as_bytes());
        encoder.integer(number as i64);
    }
    let peer = &record.peer;
    let texts =
        [("command", record.label.name().as_bytes()), ("client", peer.as_bytes()), ("name", &record.name)];
    for (name, text) in texts {
        encoder.bulk(name.as_bytes());
        encoder.bulk(text);
    }
    encoder.bulk(b"arguments");
    encode_arguments(record, encoder);
    encoder.bulk(b"stages_ns");
    encoder.array(2 * (STAGES.len() + 1));
    for (stage, nanos) in STAGES.iter().zip(record.stage_nanos) {
        encoder.bulk(stage.name().as_bytes());
        encoder.integer(nanos as i64);
    }
    encoder.bulk(b"total");
    encoder.integer(record.whole_nanos() as i64);
    encoder.bulk(b"socket_ns");
    encoder.array(2 * SOCKET_WAITS.len());
    for (wait, nanos) in SOCKET_WAITS.iter().zip(record.socket_nanos) {
        encoder.bulk(wait.as_bytes());
        encoder.integer(nanos as i64);
    }
}
