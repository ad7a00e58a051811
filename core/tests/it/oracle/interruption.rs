//! The flushes and restarts of a differential test. None of them may change any data.

use super::restore::words;
use super::wire::{Peer, Value};

/// What happens to Pinion between two pipelines. The reference server just keeps running.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Interruption {
    /// The dirty rows are written to tables.
    Flush,
    /// A flush, and then a full compaction that runs during the next commands.
    Compact,
    /// An orderly shutdown and a start.
    Stop,
    /// `kill -9` or a simulated power failure, and a start.
    Kill,
}

impl Interruption {
    /// The interruption of the round with this number.
    ///
    /// The length of the cycle shares no factor with the number of command families, so each family
    /// meets each interruption. Restarts pause for 50 rounds out of 100, because expiry time stands
    /// still for up to 3 seconds after one.
    pub(super) fn of_round(round: usize) -> Self {
        use Interruption::{Compact, Flush, Kill, Stop};
        match [Flush, Kill, Compact, Kill, Stop, Flush, Kill][round % 7] {
            Kill | Stop if round % 100 >= 50 => Flush,
            interruption => interruption,
        }
    }

    pub(super) fn restarts(self) -> bool {
        matches!(self, Self::Stop | Self::Kill)
    }
}

/// The lines of INFO or CLIENT INFO.
fn report(peer: &mut dyn Peer, command: &str) -> String {
    match peer.ask(&words(command)) {
        Value::Bulk(text) | Value::Verbatim(text) => String::from_utf8_lossy(&text).into_owned(),
        other => panic!("{command}: {other:?}"),
    }
}

fn field(report: &str, prefix: &str) -> u64 {
    let value = report.split_whitespace().find_map(|word| word.strip_prefix(prefix)?.parse().ok());
    value.unwrap_or_else(|| panic!("no {prefix} in {report}"))
}

/// The database that the connection has selected.
pub(super) fn database(peer: &mut dyn Peer) -> u64 {
    field(&report(peer, "client info"), "db=")
}

/// Carries out a flush or a compaction on Pinion.
pub(super) fn write_tables(peer: &mut dyn Peer, interruption: Interruption) {
    let ok = Value::Simple("OK".to_owned());
    // Background work can write rows during a flush, so it is requested until nothing is left.
    let is_flushed = (0..20_000).any(|_| {
        assert_eq!(peer.ask(&words("pinion flush")), ok);
        peer.pause();
        field(&report(peer, "info"), "memtable_bytes:") == 0
    });
    assert!(is_flushed, "rows stay dirty");
    if interruption == Interruption::Compact {
        assert_eq!(peer.ask(&words("pinion compact")), ok);
    }
}

/// Drops what a restart drops: the state of the connection, and users that were not saved.
pub(super) fn forget_session(peer: &mut dyn Peer) {
    peer.ask(&words("reset"));
    peer.ask(&words("client no-evict off"));
    let Value::Array(users) = peer.ask(&words("acl users")) else { panic!("no list of users") };
    for user in users.into_iter().map(Value::into_bytes).filter(|user| user != b"default") {
        peer.ask(&[words("acl deluser"), vec![user]].concat());
    }
}
