//! The metrics of the gateways.

use std::cell::RefCell;
use std::collections::BTreeMap;

use pinion_gateway::blobs::Health;
use pinion_gateway::http::Observer;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::{Registry, Unit};

type Operation = [(&'static str, &'static str); 2];

/// Clones share their values.
#[derive(Clone)]
pub(super) struct Metrics {
    responses: Family<[(&'static str, &'static str); 3], Counter>,
    durations: Family<Operation, Histogram, fn() -> Histogram>,
    nodes_behind: Gauge,
    copies_missing: Gauge,
}

impl Default for Metrics {
    fn default() -> Self {
        // From 125 microseconds to 33 seconds, which covers a long poll.
        let histogram: fn() -> Histogram = || Histogram::new(exponential_buckets(125e-6, 2.0, 19));
        Self {
            responses: Family::default(),
            durations: Family::new_with_constructor(histogram),
            nodes_behind: Gauge::default(),
            copies_missing: Gauge::default(),
        }
    }
}

impl Metrics {
    pub fn registry(&self) -> Registry {
        let mut registry = Registry::with_prefix("pinion_gateway");
        registry.register(
            "responses",
            "Responses by operation and class of their status",
            self.responses.clone(),
        );
        let help = "Time from the head of a request to its response";
        registry.register_with_unit("request_duration", help, Unit::Seconds, self.durations.clone());
        registry.register(
            "object_nodes_behind",
            "Nodes that may lack files of S3 objects",
            self.nodes_behind.clone(),
        );
        registry.register(
            "object_copies_missing",
            "Files of S3 objects that nodes could not copy",
            self.copies_missing.clone(),
        );
        registry
    }

    pub fn report(&self, health: &Health) {
        self.nodes_behind.set(health.behind.len() as i64);
        self.copies_missing.set(health.missing.cast_signed());
    }

    pub fn observer(self, gateway: &'static str) -> Observer {
        // A lookup in a family takes a lock and hashes all labels.
        let known = RefCell::new(BTreeMap::new());
        Box::new(move |operation, status, duration| {
            let class = match status {
                ..400 => "2xx",
                400..500 => "4xx",
                500.. => "5xx",
            };
            let known = &mut *known.borrow_mut();
            let (responses, durations) = known.entry((operation, status)).or_insert_with(|| {
                let [gateway, operation] = [("gateway", gateway), ("operation", operation)];
                let responses = self.responses.get_or_create_owned(&[gateway, operation, ("status", class)]);
                (responses, self.durations.get_or_create_owned(&[gateway, operation]))
            });
            responses.inc();
            durations.observe(duration.as_secs_f64());
        })
    }
}
