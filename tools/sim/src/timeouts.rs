//! Raises and lowers the election timeout while faults happen, so that nodes work with different values.

use pinion_io::Mono;
use pinion_server_testkit::Cluster;
use pinion_state::catalog::Request;
use pinion_state::catalog::settings::Setting;

use super::{Counts, changes_ranges};

/// The longest pause between two requests, in milliseconds.
const PAUSE_MS_MAX: u64 = 1_000;
/// The highest value, in milliseconds. Most faults last up to as long.
const TIMEOUT_MS_MAX: u64 = 3_000;

/// Whether the election timeout of a cluster seed changes.
#[must_use]
pub fn changes_election_timeout(seed: u64) -> bool {
    changes_ranges(seed) && (seed / 7) % 5 == 4
}

pub(super) struct TimeoutChanger {
    rng: fastrand::Rng,
    next_request: Mono,
    /// The value in the newest catalog at the last request.
    seen_ms: Option<u64>,
    pub counts: Counts,
}

impl TimeoutChanger {
    pub fn new(seed: u64) -> Self {
        let rng = fastrand::Rng::with_seed(seed ^ 0x7469_6d65);
        Self { rng, next_request: Mono(0), seen_ms: None, counts: Counts::default() }
    }

    /// Asks a random node for another value, if that is due.
    pub fn step(&mut self, cluster: &mut Cluster) {
        if cluster.now() < self.next_request {
            return;
        }
        self.next_request = cluster.now().plus_millis(self.rng.u64(..PAUSE_MS_MAX));
        let setting = Setting::named("election-timeout").expect("it is a setting");
        let newest = cluster.catalog().and_then(|catalog| setting.value(&catalog.settings));
        if let Some((before, now)) = std::mem::replace(&mut self.seen_ms, newest).zip(newest) {
            let mut known =
                cluster.running_cores().filter_map(|core| setting.value(&core.catalog()?.settings));
            self.counts.add("timeouts_differed", known.any(|value| value != now).into());
            self.counts.add("timeouts_raised", (now > before).into());
            self.counts.add("timeouts_lowered", (now < before).into());
        }
        let value = (self.rng.u8(..3) > 0).then(|| self.rng.u64(setting.min..=TIMEOUT_MS_MAX));
        if let Some(node) = cluster.node_mut(self.rng.usize(..cluster.count())) {
            // A node that is starting refuses it.
            _ = node
                .machine_mut(0)
                .owner_mut()
                .request(Request::Set { name: setting.name.to_owned(), value }, "");
        }
    }
}
