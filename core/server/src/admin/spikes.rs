//! LATENCY: slow events on any core, and latency histograms per command.

use pinion_cluster::exchange::message::Subject;
use pinion_command::{CommandId, LatencyAsk};
use pinion_metrics::command_stats::{CommandStats, Row};
use pinion_metrics::counters::Counters;
use pinion_metrics::spikes::{self, Event, History};
use pinion_protocol::resp::{Encoder, Request};
use pinion_runtime::ConnId;

use super::Context;
use crate::connection::gathering::Report as Kind;

/// Words, each behind its length, as a question carries them.
fn write_words(words: &[Vec<u8>]) -> Vec<u8> {
    words.iter().flat_map(|word| [&(word.len() as u64).to_le_bytes()[..], word].concat()).collect()
}

fn read_words(mut bytes: &[u8]) -> Vec<Vec<u8>> {
    let mut words = Vec::new();
    while let Some((len, rest)) = bytes.split_first_chunk() {
        let (word, rest) = rest.split_at(u64::from_le_bytes(*len) as usize);
        words.push(word.to_vec());
        bytes = rest;
    }
    words
}

impl Context<'_> {
    pub fn ask_spikes(&mut self, conn: ConnId, command: CommandId, ask: LatencyAsk, request: Request<'_>) {
        let words: Vec<Vec<u8>> = request.args(2).map(<[u8]>::to_vec).collect();
        let (subject, detail) = match ask {
            LatencyAsk::Reset => (Subject::ResetSpikes, write_words(&words)),
            LatencyAsk::Histogram => (Subject::Tally, Vec::new()),
            _ => (Subject::Spikes, Vec::new()),
        };
        self.ask_cores(conn, command, Kind::Spikes(ask, words), subject, &detail);
    }

    pub fn reset_spikes(&mut self, detail: &[u8], out: &mut Vec<u8>) {
        self.observer.spikes.reset(&read_words(detail), out);
    }

    pub fn encode_spikes(
        &self,
        ask: LatencyAsk,
        words: &[Vec<u8>],
        answers: &[Vec<u8>],
        encoder: &mut Encoder<'_>,
    ) {
        match ask {
            LatencyAsk::Reset => return encoder.integer(i64::from(spikes::count_forgotten(answers))),
            LatencyAsk::Histogram => {
                return encode_histograms(words, answers, self.clock.ticks.per_micro(), encoder);
            }
            _ => {}
        }
        let mut events = spikes::merge(answers);
        let named = words.first().and_then(|name| Event::named(name));
        let history = named.and_then(|event| Some((event, events.remove(&event)?)));
        match (ask, history) {
            (LatencyAsk::Doctor, _) => {
                encoder.verbatim(spikes::doctor(&events, self.live.latency_monitor_millis).as_bytes());
            }
            (LatencyAsk::Graph, Some((event, history))) => {
                encoder.verbatim(spikes::graph(event, &history, self.clock.now.wall_ms / 1_000).as_bytes());
            }
            (LatencyAsk::Graph, None) => {
                let name = words.first().map_or(&b""[..], |name| name);
                pinion_command::CommandError::Quoting("ERR No samples available for event '", name, "'")
                    .encode(encoder);
            }
            (LatencyAsk::History, history) => {
                let samples = history.map_or_else(Default::default, |(_, history)| history.samples);
                encoder.array(samples.len());
                for (second, millis) in samples {
                    encoder.array(2);
                    encoder.integer(second as i64);
                    encoder.integer(millis as i64);
                }
            }
            _ => {
                encoder.array(events.len());
                events.iter().for_each(|(event, history)| encode_latest(*event, history, encoder));
            }
        }
    }
}

fn encode_latest(event: Event, history: &History, encoder: &mut Encoder<'_>) {
    let (second, millis) = history.samples.back().copied().unwrap_or_default();
    encoder.array(4);
    encoder.bulk(event.name().as_bytes());
    encoder.integer(second as i64);
    encoder.integer(millis as i64);
    encoder.integer(history.longest as i64);
}

/// LATENCY HISTOGRAM of these commands and their subcommands, or of all.
fn encode_histograms(
    words: &[Vec<u8>],
    answers: &[Vec<u8>],
    ticks_per_micro: u64,
    encoder: &mut Encoder<'_>,
) {
    let mut command_stats = CommandStats::default();
    answers.iter().for_each(|answer| command_stats.add(&answer[Counters::COUNT * 8..]));
    let asked = |name: &str| {
        let is = |name: &str| words.iter().any(|word| word.eq_ignore_ascii_case(name.as_bytes()));
        words.is_empty() || is(name) || name.split_once('|').is_some_and(|(container, _)| is(container))
    };
    let rows: Vec<_> = command_stats
        .rows()
        .filter(|(label, row)| !row.histogram().is_empty() && asked(label.name()))
        .collect();
    encoder.map(rows.len());
    for (label, row) in rows {
        encoder.bulk(label.name().as_bytes());
        encoder.map(2);
        encoder.bulk(b"calls");
        encoder.integer(row.histogram().len() as i64);
        encoder.bulk(b"histogram_usec");
        let steps = steps(row, ticks_per_micro);
        encoder.map(steps.len());
        for (micros, count) in steps {
            encoder.integer(micros as i64);
            encoder.integer(count as i64);
        }
    }
}

/// How many took no longer than each power of two, in microseconds, where that is more than for the one before. The bounds are
/// those of the oracle, whose powers are of 1,024 nanoseconds, and a little more: the width of a bucket there.
fn steps(row: &Row, ticks_per_micro: u64) -> Vec<(u64, u64)> {
    let mut steps: Vec<(u64, u64)> = Vec::new();
    let (mut bound, mut sum) = (1_032_u64, 0);
    for bucket in row.histogram().iter_recorded() {
        let nanos = bucket.value_iterated_to().saturating_mul(1_000) / ticks_per_micro.max(1);
        while nanos >= bound {
            bound = bound.saturating_mul(2);
        }
        sum += bucket.count_at_value();
        let micros = (bound - 1) / 1_000;
        match steps.last_mut().filter(|(last, _)| *last == micros) {
            Some((_, count)) => *count = sum,
            None => steps.push((micros, sum)),
        }
    }
    steps
}
