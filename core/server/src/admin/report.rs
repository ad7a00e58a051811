//! Commands that query every core, such as INFO and PINION STAGES.
//!
//! Each core is asked through the mesh and answers in its next turn; the core of the connection puts the answers
//! together. `PINION STAGES` answers, per core, an array of `[stage, "count", n, "sum_ns", n, "p50_ns", n, "p99_ns", n,
//! "p999_ns", n, "max_ns", n]`, the nine stages in their order and then `total`, which is their exact sum. `PINION FLUSH`
//! answers when every core has been asked to flush its dirty rows; they are flushed when INFO shows none of their bytes.

use pinion_cluster::exchange::Collector as _;
use pinion_cluster::exchange::message::{self, Subject};
use pinion_command::{CommandId, Report};
use pinion_mesh::blocking_job;
use pinion_metrics::command_stats::CommandStats;
use pinion_metrics::counters::Counters;
use pinion_metrics::stages::{STAGES, Stage, StageFigures};
use pinion_metrics::stalls::{CLASSES, PHASE_COUNT};
use pinion_metrics::storage::{self, Storage};
use pinion_metrics::{Observer, TurnClock, slow};
use pinion_protocol::resp::{Encoder, Protocol, Request};
use pinion_runtime::ConnId;
use pinion_shard::{Groups, ReplicaHealth};
use pinion_state::CoreId;

use super::{Context, keyspace, sample};
use crate::admin::info::{self, Seen};
use crate::admin::memory::Memory;
use crate::admin::replicas;
use crate::admin::slowness::Slowness;
use crate::connection::gathering::{Report as Kind, Shape};
use crate::connection::report::Told;
use crate::connection::router::ReplyRouter;

/// Numbers of one stage in an answer.
const FIGURES: [&str; 6] = ["count", "sum_ns", "p50_ns", "p99_ns", "p999_ns", "max_ns"];

const fn numbers(figures: &StageFigures) -> [u64; FIGURES.len()] {
    let StageFigures { count, sum_nanos, p50_nanos, p99_nanos, p999_nanos, max_nanos } = *figures;
    [count, sum_nanos, p50_nanos, p99_nanos, p999_nanos, max_nanos]
}

fn sections_of(info: &Request<'_>) -> Vec<Vec<u8>> {
    info.args(1).map(<[u8]>::to_ascii_lowercase).collect()
}

impl Context<'_> {
    /// What every core is asked for an INFO: the subject, and the groups whose keys it counts.
    fn info_question(&self, conn: ConnId, sections: &[Vec<u8>]) -> (Subject, Vec<u8>) {
        let subject = if info::needs_commands(sections) { Subject::Tally } else { Subject::Counters };
        (subject, if info::needs_keys(sections) { self.counted_groups(conn) } else { Vec::new() })
    }

    /// Begins the next INFO of each EXEC that has committed.
    fn begin_queued_infos(&mut self) {
        for exec in std::mem::take(&mut self.connections.router.feed.wanting_info) {
            let whole = self.connections.router.gatherings.get_mut(exec.gathering);
            let conn = whole.conn;
            let sections =
                sections_of(&whole.plan().and_then(|plan| plan.next_info()).expect("it wants one"));
            let (subject, scope) = self.info_question(conn, &sections);
            let gathering = self.connections.router.gather_for_exec(exec, Kind::Info(sections));
            self.ask_cores_for(gathering, subject, &scope);
        }
    }

    pub fn report(&mut self, conn: ConnId, command: CommandId, report: Report, request: Request<'_>) {
        let (kind, subject) = match report {
            Report::Stages => (Kind::Stages, Subject::Stages),
            Report::StagesReset => (Kind::Done, Subject::ResetStages),
            Report::Flush => (Kind::Done, Subject::Flush),
            Report::Compact => (Kind::Done, Subject::Compact),
            Report::Save { says } => (Kind::Said(says), Subject::Flush),
            Report::ResetStatistics => (Kind::Done, Subject::ResetStatistics),
            Report::Info => {
                let sections = sections_of(&request);
                let (subject, scope) = self.info_question(conn, &sections);
                return self.ask_cores(conn, command, Kind::Info(sections), subject, &scope);
            }
            Report::SlowlogGet { count } => (Kind::Slowness(Slowness::Log { count }), Subject::SlowLog),
            Report::SlowlogLen => (Kind::Slowness(Slowness::Len), Subject::SlowLog),
            Report::Spikes(ask) => return self.ask_spikes(conn, command, ask, request),
            Report::SlowlogReset => (Kind::Done, Subject::ResetSlowLog),
            Report::Slowest { count } => (Kind::Slowness(Slowness::Slowest { count }), Subject::Slowest),
            Report::SlowestReset => (Kind::Done, Subject::ResetSlowest),
            Report::Latency => {
                let families = request.args(2).map(<[u8]>::to_ascii_lowercase).collect();
                (Kind::Latency(families), Subject::Latency)
            }
            Report::Locks => (Kind::Clients(Told::Lines), Subject::Locks),
            Report::Plan => (Kind::Clients(Told::Lines), Subject::Plan),
            Report::HeatMap(grid) if request.len() > 4 => return self.ask_heat_maps_of_all(conn, grid),
            Report::HeatMap(grid) => return self.ask_heat_map(conn, command, grid),
            Report::Catalog => return self.tell_catalog(conn),
            Report::Job => return self.ask_for_job(conn, &request),
            Report::Storage => (Kind::Storage, Subject::Storage),
            Report::Groups { first } => {
                return self.ask_cores(
                    conn,
                    command,
                    Kind::Groups(first),
                    Subject::Groups,
                    &first.to_le_bytes(),
                );
            }
            Report::Group => {
                // Longer words mean nothing, and neither do more.
                let words: Vec<&[u8]> =
                    request.args(2).take(6).map(|word| &word[..word.len().min(32)]).collect();
                return self.ask_cores(conn, command, Kind::Group, Subject::Group, &words.join(&b' '));
            }
            Report::ResetTime => {
                return self.ask_cores(conn, command, Kind::Group, Subject::Group, replicas::RESET_TIME);
            }
            Report::MemoryStats => (Kind::MemoryStats, Subject::Counters),
            Report::MemoryDoctor => (Kind::MemoryDoctor, Subject::Counters),
        };
        self.ask_cores(conn, command, kind, subject, &[]);
    }

    /// Asks every core, this one at once, and has the reply made of their answers.
    pub fn ask_cores(
        &mut self,
        conn: ConnId,
        command: CommandId,
        kind: Kind,
        subject: Subject,
        detail: &[u8],
    ) {
        self.connections.portion().take_report();
        let gathering =
            self.connections.gather(conn, command, Shape::Cores(kind), self.settings.cores.into());
        self.ask_cores_for(gathering, subject, detail);
    }

    fn ask_cores_for(&mut self, gathering: u32, subject: Subject, detail: &[u8]) {
        let own = u32::from(self.settings.core.0);
        if !self.begin_long_answer(self.settings.core, gathering, own, subject, detail) {
            let mut answer = Vec::new();
            self.describe(subject, detail, &mut answer);
            self.connections.router.deliver_answer(gathering, own, &answer);
        }
        for core in (0..self.settings.cores).filter(|&core| core != self.settings.core.0) {
            self.state.questions.push((core, gathering, subject, detail.to_vec()));
        }
    }

    /// Has something carried out beside the cores.
    pub fn blocking_job(
        &mut self,
        conn: ConnId,
        command: CommandId,
        blocking_job: blocking_job::BlockingJob,
    ) {
        let gathering = self.connections.gather(conn, command, Shape::Cores(Kind::BlockingJob), 1);
        self.state.blocking_jobs.push((gathering, blocking_job));
    }

    /// Sends the questions of this turn.
    pub fn ask(&mut self, outbox: &mut pinion_runtime::Outbox) {
        if !self.connections.router.feed.wanting_info.is_empty() {
            self.begin_queued_infos();
        }
        for (ticket, blocking_job) in self.state.blocking_jobs.drain(..) {
            outbox.blocking_job(ticket, blocking_job);
        }
        for (core, gathering, subject, detail) in self.state.questions.drain(..) {
            let mut question = outbox.buffer();
            message::put_question(&mut question, gathering, u32::from(core), subject, &detail);
            outbox.message(pinion_state::CoreId(core), question);
        }
    }

    /// Answers the question of a sibling core.
    pub fn answer_core(
        &mut self,
        from: CoreId,
        gathering: u32,
        part: u32,
        subject: Subject,
        detail: &[u8],
        outbox: &mut pinion_runtime::Outbox,
    ) {
        if self.begin_long_answer(from, gathering, part, subject, detail) {
            return;
        }
        let mut answer = outbox.buffer();
        message::begin_answer(&mut answer, gathering, part);
        self.describe(subject, detail, &mut answer);
        outbox.message(from, answer);
    }

    /// Begins an answer that takes several turns. Returns false if the question needs no such answer.
    fn begin_long_answer(
        &mut self,
        from: CoreId,
        gathering: u32,
        part: u32,
        subject: Subject,
        detail: &[u8],
    ) -> bool {
        match subject {
            Subject::Look => self.state.looks.push((from, gathering, part)),
            Subject::Clients => self.begin_listing(from.0, gathering, part, detail),
            Subject::Counters | Subject::Tally if !detail.is_empty() => {
                let mut answer = Vec::new();
                self.describe(subject, &[], &mut answer);
                self.state.counts.push(keyspace::Question {
                    from,
                    gathering,
                    part,
                    scope: detail.to_vec(),
                    answer,
                });
            }
            _ => return false,
        }
        true
    }

    fn counters(&self) -> Counters {
        counters(&self.connections.router, self.owner, self.observer, self.clock)
    }

    /// Appends what this core knows about a subject.
    pub fn describe(&mut self, subject: Subject, detail: &[u8], out: &mut Vec<u8>) {
        match subject {
            Subject::Stages => {
                let per_micro = self.clock.ticks.per_micro();
                let figures = STAGES.iter().map(|&stage| self.observer.stages.figures(stage, per_micro));
                for figures in figures.chain([self.observer.stages.whole(per_micro)]) {
                    numbers(&figures).iter().for_each(|number| out.extend_from_slice(&number.to_le_bytes()));
                }
            }
            Subject::ResetStages => self.observer.reset_durations(&mut self.connections.router.command_stats),
            Subject::Latency => {
                sample(self.settings.core, &self.connections.router, self.observer, self.clock.now.mono)
                    .write(out)
            }
            Subject::Locks => super::locks::write(self.owner.locks(), out),
            Subject::Plan => self.describe_plan(out),
            Subject::HeatMap => self.describe_heat_map(detail, out),
            Subject::Storage => Storage::of(self.owner.engine()).write(out),
            Subject::Groups => self.describe_groups(detail, out),
            Subject::Group => self.change_group(detail, out),
            Subject::Flush => self.owner.flush(),
            Subject::Compact => self.owner.compact(),
            Subject::Reap => self.owner.set_reaping(true),
            Subject::ReapNothing => self.owner.set_reaping(false),
            Subject::Kill => self.kill_clients(detail, out),
            Subject::Unblock => self.connections.unblock_client(detail, out),
            Subject::Spikes => self.observer.spikes.write(out),
            Subject::ResetSpikes => self.reset_spikes(detail, out),
            // A list takes several turns.
            Subject::Clients => unreachable!("a list is begun elsewhere"),
            Subject::ResetStatistics => {
                self.observer.counted_before = self.counters();
                self.connections.router.command_stats.reset();
            }
            Subject::Denials => self.access.denied.write(out),
            Subject::ResetDenials => self.access.denied.reset(),
            Subject::Look => {}
            Subject::SlowLog => slow::write(self.observer.slow.log(), out),
            Subject::ResetSlowLog => self.observer.slow.reset_log(),
            Subject::Slowest => slow::write(self.observer.slow.slowest(), out),
            Subject::ResetSlowest => self.observer.slow.reset_slowest(),
            Subject::Counters | Subject::Tally => {
                self.counters().since(&self.observer.counted_before).write(out);
                self.connections.router.command_stats.write(subject == Subject::Tally, out);
            }
        }
    }

    /// Encodes the reports whose last answer came.
    pub fn finish_reports(&mut self) {
        for gathering in std::mem::take(&mut self.connections.router.reports) {
            let flight = self.connections.router.flights.start(None);
            self.connections.router.flights.hold(flight);
            let Some((kind, answers)) = self.connections.router.take_report(gathering) else {
                self.connections.router.mark(self.settings.core, flight, Stage::Apply, self.clock.counter());
                self.connections.router.finish_report(gathering, flight, None);
                continue;
            };
            let conn = self.connections.router.gatherings.get_mut(gathering).conn;
            let protocol =
                self.connections.router.conns.get(conn).map_or(Protocol::Resp2, |conn| conn.protocol());
            let mut encoded = Vec::new();
            let mut encoder = Encoder::new(&mut encoded, protocol);
            match kind {
                Kind::Done => encoder.ok(),
                Kind::Said(words) => encoder.simple(words),
                Kind::Counted(count) => encoder.integer(count as i64),
                Kind::Denials { count } => self.encode_denials(count, &answers, &mut encoder),
                // A change of shared users brings its whole reply.
                Kind::BlockingJob if answers[0][0].is_ascii_punctuation() => encoder.raw(&answers[0]),
                Kind::BlockingJob => match blocking_job::read_answer(&answers[0]) {
                    Ok(()) => encoder.ok(),
                    Err(why) => encoder.error(format!("ERR {why}").as_bytes()),
                },
                Kind::Spikes(ask, words) => self.encode_spikes(ask, &words, &answers, &mut encoder),
                Kind::Monitor => {
                    encoder.ok();
                    self.connections.begin_monitoring(conn);
                }
                Kind::Clients(told) => told.encode(&answers, &mut encoder),
                Kind::Stages => encode_stages(&answers, &mut encoder),
                Kind::HeatMap(grid) => self.encode_heat_map(grid, conn, &answers, &mut encoder),
                Kind::Storage => storage::encode(&answers, &mut encoder),
                Kind::Groups(first) => self.encode_groups(first, conn, &answers, &mut encoder),
                Kind::Group => replicas::encode_change(&answers, &mut encoder),
                Kind::MemoryStats => self.memory(&answers).stats(&mut encoder),
                Kind::MemoryDoctor => encoder.verbatim(self.memory(&answers).doctor().as_bytes()),
                Kind::Latency(families) => self.encode_samples(&families, &answers, &mut encoder),
                Kind::Slowness(kind) => self.encode_slowness(kind, &answers, &mut encoder),
                Kind::Info(sections) => encoder.verbatim(self.info(answers, &sections).as_bytes()),
            }
            self.connections.router.mark(self.settings.core, flight, Stage::Apply, self.clock.counter());
            self.connections.router.finish_report(gathering, flight, Some(&encoded));
        }
    }

    fn memory(&self, answers: &[Vec<u8>]) -> Memory {
        let mut counters = Counters::default();
        answers.iter().for_each(|answer| counters.add(&answer[..Counters::COUNT * 8]));
        Memory::of(&counters, self.settings)
    }

    fn info(&self, mut answers: Vec<Vec<u8>>, sections: &[Vec<u8>]) -> String {
        let key_counts =
            if info::needs_keys(sections) { keyspace::take_lines(&mut answers) } else { String::new() };
        let (mut counters, mut command_stats) = (Counters::default(), CommandStats::default());
        for answer in answers {
            let (numbers, commands) = answer.split_at(Counters::COUNT * 8);
            counters.add(numbers);
            command_stats.add(commands);
        }
        let phases = CLASSES[..PHASE_COUNT].iter();
        let stalls: Vec<String> = phases
            .map(|&phase| format!("{}={}", phase.name(), self.observer.stalls.of(phase).count()))
            .collect();
        let ticks_per_micro = self.clock.ticks.per_micro();
        let seen = Seen {
            counters: &counters,
            command_stats: &command_stats,
            ticks_per_micro,
            stalls: &stalls.join(","),
        };
        let primary = self.cluster.upstream();
        let cluster = Some((self.owner.layout().cluster, self.owner.cluster_view().level()));
        info::render(primary.as_ref(), cluster, &seen, self.settings, self.clock.now, sections) + &key_counts
    }
}

/// The counters, with what is held at this moment.
pub fn counters(router: &ReplyRouter, owner: &Groups, observer: &Observer, clock: &TurnClock) -> Counters {
    let count = |has: fn(&ReplicaHealth) -> bool| {
        owner.ids().filter(|&id| owner.replica_health(id).is_some_and(has)).count() as u64
    };
    let (engine, (hits, misses)) = (owner.engine(), owner.lookups());
    let expiry_offset_ms = owner.expiry_offset_ms().unwrap_or(0);
    let [commands_per_second, input_bytes_per_second, output_bytes_per_second] =
        observer.rates(&router.counters, clock);
    Counters {
        connections: router.conns.len() as u64,
        unsent_bytes: router.unsent_bytes() as u64,
        retry_bytes: router.flights.retries.bytes() as u64,
        memtable_bytes: engine.dirty_bytes() as u64,
        cache_bytes: engine.cached_bytes() as u64,
        log_bytes: owner.log().retained_bytes(),
        proposal_bytes: owner.proposal_bytes() as u64,
        groups: owner.ids().count() as u64,
        groups_damaged: count(|health| matches!(health, ReplicaHealth::Damaged(_)))
            + owner.groups_without_rows() as u64,
        groups_halted: count(|health| matches!(health, ReplicaHealth::Halted(_))),
        groups_changing: owner.groups_changing() as u64,
        groups_compacting: owner.groups_compacting() as u64,
        groups_asleep: owner.groups_asleep() as u64,
        entries_read_back: owner.entries_read_back(),
        snapshots_taken: owner.snapshots_taken(),
        tables_damaged: owner.damaged_tables() as u64,
        cores_without_space: u64::from(owner.lacks_space()),
        expiry_time_ahead_millis: expiry_offset_ms.max(0).unsigned_abs(),
        expiry_time_behind_millis: expiry_offset_ms.min(0).unsigned_abs(),
        keyspace_hits: hits + router.counters.keyspace_hits,
        keyspace_misses: misses + router.counters.keyspace_misses,
        expired_keys: owner.expired_keys(),
        apply_reads_overlapped: owner.reads_overlapped(),
        jobs_offloaded: engine.jobs_offloaded(),
        commands_per_second,
        input_bytes_per_second,
        output_bytes_per_second,
        ..router.counters
    }
}

fn encode_stages(answers: &[Vec<u8>], encoder: &mut Encoder<'_>) {
    encoder.array(answers.len());
    for answer in answers {
        encoder.array(STAGES.len() + 1);
        let names = STAGES.iter().map(|stage| stage.name()).chain(["total"]);
        for (name, figures) in names.zip(answer.as_chunks::<{ FIGURES.len() * 8 }>().0) {
            encoder.array(1 + 2 * FIGURES.len());
            encoder.bulk(name.as_bytes());
            for (label, number) in FIGURES.iter().zip(figures.as_chunks::<8>().0) {
                encoder.bulk(label.as_bytes());
                let number = u64::from_le_bytes(*number);
                encoder.integer(i64::try_from(number).unwrap_or(i64::MAX));
            }
        }
    }
}
