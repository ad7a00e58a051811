//! The metrics on the health of a whole node.

use std::collections::BTreeSet;

use pinion_metrics::board::{Board, Conditions, Health};
use pinion_metrics::figures::CoreFigures;
use pinion_shard::{Condition, Outage};
use pinion_state::{FIRST_DATA_GROUP, NodeId};
use prometheus_client::encoding::text::encode_registry;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::{ConstGauge, Gauge};
use prometheus_client::registry::Registry;

fn gauge(value: u64) -> ConstGauge {
    ConstGauge::new(value.cast_signed())
}

fn family(
    label: &'static str,
    values: &[(&'static str, u64)],
) -> Family<[(&'static str, &'static str); 1], Gauge> {
    let family = Family::<_, Gauge>::default();
    for &(name, value) in values {
        family.get_or_create(&[(label, name)]).set(value.cast_signed());
    }
    family
}

/// The reachable voters that the data groups lack which a core leads.
fn missing_replicas(condition: &Condition, figures: &CoreFigures) -> usize {
    let led = figures.replicas.iter().filter(|replica| replica.leads && replica.group >= FIRST_DATA_GROUP.0);
    led.map(|leader| {
        let voters = leader.followers.iter().filter(|it| it.votes);
        let reachable = voters.filter(|it| !condition.unreachable.contains(&NodeId(it.node))).count();
        condition.wanted_voters.saturating_sub(1 + reachable)
    })
    .sum()
}

/// The metrics in the OpenMetrics text format, without its end.
#[must_use]
pub fn health_metrics(board: &Board, answers: &[Option<CoreFigures>]) -> String {
    let Conditions { cores, space, volumes, certificates, .. } = board.conditions().clone();
    let outages =
        Outage::ALL.map(|outage| (outage.name(), cores.iter().any(|it| it.outage == Some(outage)).into()));
    let stalled_ms = cores.iter().map(|core| core.disk_stalled_ms).max().unwrap_or(0);
    let mut unreachable = BTreeSet::<&NodeId>::new();
    unreachable.extend(cores.iter().flat_map(|core| &core.unreachable));
    let missing: usize =
        cores.iter().zip(answers).filter_map(|(core, it)| Some(missing_replicas(core, it.as_ref()?))).sum();

    let mut registry = Registry::with_prefix("pinion");
    registry.register(
        "ready",
        "1 if /readyz succeeds",
        gauge((board.health(answers) == Health::Good).into()),
    );
    let help =
        "1 if the node cannot serve for this cause: hung_disk, no_majority, removed or unconfirmed_users";
    registry.register("outage", help, family("cause", &outages));
    let help = "How long the oldest disk operation has been stalled";
    registry.register("disk_stalled_seconds", help, ConstGauge::new(stalled_ms as f64 / 1e3));
    let help = "Voting members to which some core has no link";
    registry.register("members_unreachable", help, gauge(unreachable.len() as u64));
    let help = "Voters that are absent or unreachable, in the data groups that this node leads";
    registry.register("replicas_missing", help, gauge(missing as u64));
    if let Some((free, size)) = space {
        registry.register("disk_free_bytes", "Available space on the file system of the data", gauge(free));
        registry.register("disk_size_bytes", "Size of the file system of the data", gauge(size));
    }
    if !volumes.is_empty() {
        let [free_bytes, size_bytes] = [(); 2].map(|()| Family::<[(&str, String); 1], Gauge>::default());
        for (path, free, size) in volumes {
            // The encoder does not escape label values.
            let label = [("path", path.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n"))];
            free_bytes.get_or_create(&label).set(free.cast_signed());
            size_bytes.get_or_create(&label).set(size.cast_signed());
        }
        registry.register(
            "volume_free_bytes",
            "Available space for a directory in table-dirs or wal-dirs",
            free_bytes,
        );
        registry.register(
            "volume_size_bytes",
            "Size of the file system of a directory in table-dirs or wal-dirs",
            size_bytes,
        );
    }
    if !certificates.is_empty() {
        let help = "When the certificate chain in use expires, since the Unix epoch";
        registry.register("certificate_expiry_timestamp_seconds", help, family("setting", &certificates));
    }
    let mut text = String::new();
    encode_registry(&mut text, &registry).expect("writing to memory does not fail");
    text
}
