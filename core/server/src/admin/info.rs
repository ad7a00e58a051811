//! The text of INFO, under the names that dashboards read.
//!
//! INFO shows a Redis field only if it is meaningful for Pinion. The caller appends the last
//! section, the key counts. `used_memory_rss` and `used_cpu_*` are at most half a second old.
//! `used_memory_peak` is the peak size of the process, including memory that was allocated ahead of
//! the data stored in it. `cmdstat` and `latency_percentiles_usec` count the whole time in the
//! server, including the wait for the log, whereas Redis counts only execution time.

use std::fmt::Write as _;
use std::path::Path;

use pinion_cluster::routing::Upstream;
use pinion_command::{MODULES, REDIS_VERSION};
use pinion_io::crypto::{KeyId, Keys};
use pinion_metrics::command_stats::CommandStats;
use pinion_metrics::counters::Counters;
use pinion_metrics::vitals::Facts;
use pinion_state::Now;
use pinion_state::members::Level;

use crate::admin::memory::Memory;
use crate::settings::Settings;

/// The sections, in the order in which they are shown, and whether they are without being asked for.
const SECTIONS: [(&str, bool); 13] = [
    ("server", true),
    ("clients", true),
    ("memory", true),
    ("persistence", true),
    ("stats", true),
    ("replication", true),
    ("cpu", true),
    ("modules", true),
    ("commandstats", false),
    ("errorstats", true),
    ("latencystats", false),
    ("cluster", true),
    ("keyspace", true),
];

/// The fields on parts of Redis that Pinion lacks, such as forks. Each has the value that Redis shows while that
/// part is unused.
const UNUSED: [(&str, &str, &str); 5] = [
    ("memory", "0", "mem_replication_backlog mem_total_replication_buffers active_defrag_running"),
    (
        "persistence",
        "0",
        "current_cow_peak current_cow_size current_cow_size_age current_fork_perc current_save_keys_processed \
         current_save_keys_total rdb_saves rdb_last_cow_size rdb_last_load_keys_expired rdb_last_load_keys_loaded \
         aof_rewrite_scheduled aof_rewrites aof_rewrites_consecutive_failures aof_last_cow_size \
         rdb_saves_consecutive_failures aof_pending_rewrite aof_delayed_fsync module_fork_in_progress module_fork_last_cow_size",
    ),
    (
        "persistence",
        "-1",
        "rdb_last_bgsave_time_sec rdb_current_bgsave_time_sec aof_last_rewrite_time_sec aof_current_rewrite_time_sec",
    ),
    ("persistence", "ok", "aof_last_bgrewrite_status"),
    (
        "stats",
        "0",
        "total_net_repl_input_bytes total_net_repl_output_bytes instantaneous_input_repl_kbps \
         instantaneous_output_repl_kbps sync_full sync_partial_ok sync_partial_err total_eviction_exceeded_time \
         current_eviction_exceeded_time migrate_cached_sockets slave_expires_tracked_keys active_defrag_hits \
         active_defrag_misses active_defrag_key_hits active_defrag_key_misses total_active_defrag_time \
         current_active_defrag_time unexpected_error_replies io_threaded_reads_processed io_threaded_writes_processed",
    ),
];

/// What was seen on all cores together.
pub struct Seen<'a> {
    /// What they counted.
    pub counters: &'a Counters,
    /// The same by command.
    pub command_stats: &'a CommandStats,
    /// Ticks of a microsecond.
    pub ticks_per_micro: u64,
    /// Stalled turns of the answering core by phase.
    pub stalls: &'a str,
}

/// Whether a section is shown when these were asked for.
fn is_shown(section: &str, default: bool, asked: &[Vec<u8>]) -> bool {
    (asked.is_empty() && default)
        || asked.iter().any(|name| match &name[..] {
            b"all" | b"everything" => true,
            b"default" => default,
            name => name == section.as_bytes(),
        })
}

/// Whether the figures of every command are needed for these sections.
#[must_use]
pub fn needs_commands(asked: &[Vec<u8>]) -> bool {
    ["commandstats", "latencystats"].iter().any(|section| is_shown(section, false, asked))
}

/// Whether these sections include the key counts.
pub(super) fn needs_keys(asked: &[Vec<u8>]) -> bool {
    is_shown("keyspace", true, asked)
}

/// Renders the sections that were asked for in lower case, or else those that Redis shows by default.
/// Cluster clients may see this node as a replica of `primary`.
pub(super) fn render(
    primary: Option<&Upstream>,
    cluster: Option<(pinion_state::ClusterId, Level)>,
    seen: &Seen<'_>,
    settings: &Settings,
    now: Now,
    asked: &[Vec<u8>],
) -> String {
    let mut text = String::new();
    for (name, default) in SECTIONS {
        if !is_shown(name, default, asked) {
            continue;
        }
        if !text.is_empty() {
            text.push_str("\r\n");
        }
        let title =
            if name == "cpu" { "CPU".to_owned() } else { name[..1].to_ascii_uppercase() + &name[1..] };
        let _ = write!(text, "# {title}\r\n");
        match name {
            "commandstats" => text.push_str(&seen.command_stats.command_lines(seen.ticks_per_micro)),
            "latencystats" => text.push_str(&seen.command_stats.latency_lines(seen.ticks_per_micro)),
            "errorstats" => text.push_str(&seen.command_stats.error_lines()),
            _ => {
                let primary = primary.filter(|_| name == "replication");
                for (field, value) in primary.map_or_else(|| fields(name, seen, settings, now), replica) {
                    let _ = write!(text, "{field}:{value}\r\n");
                }
                for (_, value, fields) in UNUSED.iter().filter(|(section, ..)| *section == name) {
                    fields.split(' ').for_each(|field| _ = write!(text, "{field}:{value}\r\n"));
                }
                if let Some((id, Level(level))) = cluster.filter(|_| name == "server") {
                    let _ = write!(text, "feature_level:{level}\r\ncluster_id:{:032x}\r\n", id.0);
                }
            }
        }
    }
    text
}

fn fields(section: &str, seen: &Seen<'_>, settings: &Settings, now: Now) -> Vec<(&'static str, String)> {
    let (counters, facts) = (seen.counters, settings.vitals.facts());
    match section {
        "server" => [server(counters, settings, now), facts.map(process).unwrap_or_default()].concat(),
        "clients" => vec![
            ("connected_clients", counters.connections.to_string()),
            ("cluster_connections", "0".to_owned()),
            ("maxclients", setting(settings, "maxclients")),
            ("blocked_clients", counters.clients_blocked.to_string()),
            ("tracking_clients", counters.tracking_clients.to_string()),
            ("clients_in_timeout_table", "0".to_owned()),
            ("client_input_held_bytes", counters.input_held_bytes.to_string()),
            ("client_output_held_bytes", counters.unsent_bytes.to_string()),
        ],
        "memory" => {
            [Memory::of(counters, settings).fields(), facts.map(machine).unwrap_or_default()].concat()
        }
        "persistence" => [persistence(counters, now), encryption(&settings.keys), objects(settings)].concat(),
        "stats" => stats(seen),
        "replication" => replication(settings),
        "cpu" => cpu(counters, settings),
        "modules" => Vec::from(MODULES.map(|(name, version)| {
            ("module", format!("name={name},ver={version},api=1,filters=0,usedby=[],using=[],options=[]"))
        })),
        "cluster" => vec![
            ("cluster_enabled", u8::from(settings.cluster.is_some()).to_string()),
            ("node", format!("{:012x}", settings.node.0)),
            ("groups_changing", counters.groups_changing.to_string()),
            ("groups_asleep", counters.groups_asleep.to_string()),
            ("entries_read_back", counters.entries_read_back.to_string()),
            ("snapshots_taken", counters.snapshots_taken.to_string()),
        ],
        _ => Vec::new(),
    }
}

/// The value of a setting as CONFIG GET shows it.
fn setting(settings: &Settings, name: &str) -> String {
    settings.live.newest().shown.get(name).cloned().unwrap_or_default()
}

fn server(counters: &Counters, settings: &Settings, now: Now) -> Vec<(&'static str, String)> {
    let uptime_seconds = now.mono.0.saturating_sub(settings.started.0) / 1_000_000_000;
    let offset_ms =
        i128::from(counters.expiry_time_ahead_millis) - i128::from(counters.expiry_time_behind_millis);
    vec![
        ("redis_version", REDIS_VERSION.to_owned()),
        // Nobody knows them here: what redis-server says when it was built outside of its repository.
        ("redis_git_sha1", "00000000".to_owned()),
        ("redis_git_dirty", "0".to_owned()),
        ("pinion_version", env!("CARGO_PKG_VERSION").to_owned()),
        ("redis_mode", if settings.cluster.is_some() { "cluster" } else { "standalone" }.to_owned()),
        ("os", std::env::consts::OS.to_owned()),
        ("arch_bits", usize::BITS.to_string()),
        ("multiplexing_api", settings.io_backend.name().to_owned()),
        ("process_id", settings.process_id.to_string()),
        ("run_id", settings.run_id.clone()),
        ("tcp_port", settings.port.to_string()),
        ("server_time_usec", (now.wall_ms * 1_000).to_string()),
        ("expiry_time_offset_ms", offset_ms.to_string()),
        ("uptime_in_seconds", uptime_seconds.to_string()),
        ("uptime_in_days", (uptime_seconds / 86_400).to_string()),
        ("cores", settings.cores.to_string()),
        ("groups", counters.groups.to_string()),
        ("groups_damaged", counters.groups_damaged.to_string()),
        ("groups_halted", counters.groups_halted.to_string()),
        ("tables_damaged", counters.tables_damaged.to_string()),
    ]
}

fn process(facts: &Facts) -> Vec<(&'static str, String)> {
    let one_line = |path: &Path| path.to_string_lossy().replace(char::is_control, " ");
    vec![
        ("process_supervised", if facts.is_supervised { "systemd" } else { "no" }.to_owned()),
        ("executable", one_line(&facts.executable)),
        ("config_file", one_line(&facts.config_file)),
    ]
}

fn machine(facts: &Facts) -> Vec<(&'static str, String)> {
    let bytes = facts.machine_bytes;
    vec![("total_system_memory", bytes.to_string()), ("total_system_memory_human", human(bytes))]
}

fn cpu(counters: &Counters, settings: &Settings) -> Vec<(&'static str, String)> {
    let process = settings.vitals.figures();
    let seconds = |micros: u64| format!("{}.{:06}", micros / 1_000_000, micros % 1_000_000);
    vec![
        ("used_cpu_sys", seconds(process.system_micros)),
        ("used_cpu_user", seconds(process.user_micros)),
        ("used_cpu_sys_children", seconds(0)),
        ("used_cpu_user_children", seconds(0)),
        ("turns_stalled", counters.turns_stalled.to_string()),
    ]
}

/// Bytes in a second as Redis shows them.
fn kibibytes(bytes: u64) -> String {
    format!("{:.2}", bytes as f64 / 1_024.0)
}

/// Bytes as Redis shows them to people.
#[must_use]
pub fn human(bytes: u64) -> String {
    const UNITS: [&str; 5] = ["K", "M", "G", "T", "P"];
    if bytes < 1 << 10 {
        return format!("{bytes}B");
    }
    let unit = ((bytes.ilog2() / 10) as usize).min(UNITS.len());
    format!("{:.2}{}", bytes as f64 / (1u64 << (10 * unit)) as f64, UNITS[unit - 1])
}

fn persistence(counters: &Counters, now: Now) -> Vec<(&'static str, String)> {
    let written = if counters.cores_without_space == 0 { "ok" } else { "err" };
    vec![
        ("loading", "0".to_owned()),
        ("async_loading", "0".to_owned()),
        ("rdb_changes_since_last_save", "0".to_owned()),
        ("rdb_bgsave_in_progress", "0".to_owned()),
        // As LASTSAVE: whatever was answered is on the disk.
        ("rdb_last_save_time", (now.wall_ms / 1_000).to_string()),
        ("rdb_last_bgsave_status", "ok".to_owned()),
        ("aof_enabled", "1".to_owned()),
        ("aof_rewrite_in_progress", "0".to_owned()),
        ("aof_last_write_status", written.to_owned()),
        ("aof_current_size", counters.log_bytes.to_string()),
        ("log_retained_bytes", counters.log_bytes.to_string()),
        ("groups_compacting", counters.groups_compacting.to_string()),
    ]
}

/// The fields of a node that has a key file. The key `none` is plaintext.
fn encryption(keys: &Keys) -> Vec<(&'static str, String)> {
    if !keys.are_configured() {
        return Vec::new();
    }
    let name = |id: Option<KeyId>| id.map_or_else(|| "none".to_owned(), |id| id.to_string());
    let loaded: Vec<String> = keys.loaded().iter().map(KeyId::to_string).collect();
    let in_use: Vec<String> =
        keys.in_use().into_iter().map(|(id, files)| format!("{}={files}", name(id))).collect();
    vec![
        ("encryption_key", name(keys.current())),
        ("encryption_keys_loaded", loaded.join(",")),
        ("encryption_keys_in_use", in_use.join(",")),
    ]
}

/// The fields of a node that stores S3 objects. They describe the whole cluster.
fn objects(settings: &Settings) -> Vec<(&'static str, String)> {
    let Some(health) = settings.objects.health() else { return Vec::new() };
    let behind = Vec::from_iter(health.behind.iter().map(|node| format!("{node:012x}")));
    let mut fields = vec![
        ("object_nodes_behind", behind.join(",")),
        ("object_copies_missing", health.missing.to_string()),
    ];
    fields.extend(settings.objects.rekeyed().map(|key| ("object_files_key", key)));
    fields
}

fn stats(seen: &Seen<'_>) -> Vec<(&'static str, String)> {
    let counters = seen.counters;
    vec![
        ("total_connections_received", counters.connections_received.to_string()),
        ("total_commands_processed", counters.commands.to_string()),
        ("instantaneous_ops_per_sec", counters.commands_per_second.to_string()),
        ("total_net_input_bytes", counters.input_bytes.to_string()),
        ("total_net_output_bytes", counters.output_bytes.to_string()),
        ("instantaneous_input_kbps", kibibytes(counters.input_bytes_per_second)),
        ("instantaneous_output_kbps", kibibytes(counters.output_bytes_per_second)),
        ("rejected_connections", counters.connections_refused.to_string()),
        ("expired_keys", counters.expired_keys.to_string()),
        ("evicted_keys", "0".to_owned()),
        ("evicted_clients", "0".to_owned()),
        ("keyspace_hits", counters.keyspace_hits.to_string()),
        ("keyspace_misses", counters.keyspace_misses.to_string()),
        ("pubsub_channels", counters.pubsub_channels.to_string()),
        ("pubsub_patterns", counters.pubsub_patterns.to_string()),
        ("pubsubshard_channels", counters.pubsub_shard_channels.to_string()),
        ("pubsub_drops", counters.pubsub_drops.to_string()),
        ("transactions", counters.transactions.to_string()),
        ("transaction_conflicts", counters.transaction_conflicts.to_string()),
        ("transaction_retries", counters.transaction_retries.to_string()),
        ("transaction_recoveries", counters.transaction_recoveries.to_string()),
        ("rounds", counters.rounds.to_string()),
        ("stepwise_writes", counters.stepwise_writes.to_string()),
        ("repeated_reads", counters.repeated_reads.to_string()),
        ("replica_reads", counters.replica_reads.to_string()),
        ("requests_retried", counters.requests_retried.to_string()),
        ("retries_given_up", counters.retries_given_up.to_string()),
        ("duplicate_writes", counters.duplicate_writes.to_string()),
        ("apply_reads_overlapped", counters.apply_reads_overlapped.to_string()),
        ("jobs_offloaded", counters.jobs_offloaded.to_string()),
        ("tracking_total_keys", counters.tracking_keys.to_string()),
        ("tracking_total_items", counters.tracking_items.to_string()),
        ("tracking_total_prefixes", counters.tracking_prefixes.to_string()),
        ("latest_fork_usec", "0".to_owned()),
        ("total_forks", "0".to_owned()),
        ("total_error_replies", counters.errors.to_string()),
        ("total_reads_processed", counters.reads.to_string()),
        ("total_writes_processed", counters.writes.to_string()),
        ("client_query_buffer_limit_disconnections", counters.inputs_refused.to_string()),
        ("client_output_buffer_limit_disconnections", counters.clients_cut.to_string()),
        ("acl_access_denied_auth", counters.denied_logins.to_string()),
        ("acl_access_denied_cmd", counters.denied_commands.to_string()),
        ("acl_access_denied_key", counters.denied_keys.to_string()),
        ("acl_access_denied_channel", counters.denied_channels.to_string()),
        ("tls_handshakes_failed", counters.handshakes_failed.to_string()),
        ("clients_timed_out", counters.clients_timed_out.to_string()),
        ("replies_refused", counters.replies_refused.to_string()),
        ("batches", counters.batches.to_string()),
        ("requests_forwarded", counters.requests_forwarded.to_string()),
        ("turns", counters.turns.to_string()),
        ("eventloop_cycles", counters.turns.to_string()),
        ("turns_stalled", counters.turns_stalled.to_string()),
        ("turns_stalled_here", seen.stalls.to_owned()),
    ]
}

/// The section `replication` of a read replica. It has no offsets: Lettuce takes 0 for a replica without data.
fn replica(primary: &Upstream) -> Vec<(&'static str, String)> {
    vec![
        ("role", "slave".to_owned()),
        ("master_host", primary.host.clone()),
        ("master_port", primary.port.to_string()),
        ("master_link_status", if primary.is_reached { "up" } else { "down" }.to_owned()),
        ("slave_read_only", "1".to_owned()),
        ("connected_slaves", "0".to_owned()),
    ]
}

fn replication(settings: &Settings) -> Vec<(&'static str, String)> {
    vec![
        ("role", "master".to_owned()),
        ("connected_slaves", "0".to_owned()),
        ("master_failover_state", "no-failover".to_owned()),
        ("master_replid", settings.run_id.clone()),
        ("master_replid2", "0".repeat(40)),
        ("master_repl_offset", "0".to_owned()),
        ("second_repl_offset", "-1".to_owned()),
        ("repl_backlog_active", "0".to_owned()),
        ("repl_backlog_size", "0".to_owned()),
        ("repl_backlog_first_byte_offset", "0".to_owned()),
        ("repl_backlog_histlen", "0".to_owned()),
    ]
}

#[cfg(test)]
mod tests {
    use pinion_metrics::vitals::Figures;
    use pinion_state::{CoreId, NodeId};

    use super::*;

    fn shown(asked: &[&str]) -> String {
        let settings = Settings::new(CoreId(0), 1, NodeId(1));
        let counters = Counters { connections: 3, ..Counters::default() };
        let mut command_stats = CommandStats::default();
        command_stats.error(b"ERR no");
        let seen =
            Seen { counters: &counters, command_stats: &command_stats, ticks_per_micro: 1_000, stalls: "" };
        let asked: Vec<Vec<u8>> = asked.iter().map(|name| name.as_bytes().to_vec()).collect();
        render(None, None, &seen, &settings, Now::default(), &asked)
    }

    #[test]
    fn a_section_that_was_asked_for_is_shown_alone() {
        let clients = shown(&["clients"]);
        assert!(clients.starts_with("# Clients\r\nconnected_clients:3\r\n"), "{clients}");
        assert_eq!(clients.matches('#').count(), 1);
        assert_eq!(shown(&["errorstats"]), "# Errorstats\r\nerrorstat_ERR:count=1\r\n");
        assert_eq!(shown(&["nonsense"]), "");
    }

    #[test]
    fn figures_of_commands_are_shown_when_asked_for_or_with_all() {
        assert_eq!(shown(&[]).matches('#').count(), SECTIONS.len() - 2);
        assert_eq!(shown(&["default"]), shown(&[]));
        assert_eq!(shown(&["all"]).matches('#').count(), SECTIONS.len());
        assert_eq!(shown(&["default", "commandstats"]).matches('#').count(), SECTIONS.len() - 1);
        let asked = |name: &str| needs_commands(&[name.as_bytes().to_vec()]);
        assert!(asked("all") && asked("latencystats") && !asked("default") && !asked("server"));
    }

    #[test]
    fn rates_and_cpu_have_the_form_that_dashboards_read() {
        let settings = Settings { buffer_bytes: 0, ..Settings::new(CoreId(0), 1, NodeId(1)) };
        let (user_micros, system_micros) = (1_500_000, 20_000);
        settings.vitals.set(Figures { user_micros, system_micros, resident_bytes: 7, resident_bytes_max: 9 });
        let counters =
            Counters { commands_per_second: 5, input_bytes_per_second: 1_536, ..Counters::default() };
        let seen = Seen {
            counters: &counters,
            command_stats: &CommandStats::default(),
            ticks_per_micro: 1,
            stalls: "",
        };
        let text = render(None, None, &seen, &settings, Now::default(), &[]);
        for line in [
            "used_cpu_user:1.500000",
            "used_cpu_sys:0.020000",
            "used_memory_rss:7",
            "used_memory_peak:9",
            "instantaneous_ops_per_sec:5",
            "instantaneous_input_kbps:1.50",
            "keyspace_hits:0",
            "used_memory_peak_perc:0.00%",
            "aof_last_bgrewrite_status:ok",
            "sync_full:0",
        ] {
            assert!(text.lines().any(|found| found == line), "{line} is missing in {text}");
        }
    }

    #[test]
    fn bytes_for_people_are_those_of_redis() {
        let shown = [0, 1023, 1024, 1536, 5 << 20, 3 << 30].map(human);
        assert_eq!(shown, ["0B", "1023B", "1.00K", "1.50K", "5.00M", "3.00G"]);
    }
}
