//! The time that counts toward `request-timeout`.

use pinion_io::Mono;

use crate::limits::WAIT_MS_MAX;

/// Moves the start or the end of a timeout, so that an attempt from `begun` to `ended` counts for at most [`WAIT_MS_MAX`].
///
/// A group that cannot serve refuses a request within that time. A longer attempt has waited for a busy
/// or hung leader, and the request still needs its time to outlast a failover.
#[must_use]
pub fn postpone(point: Mono, begun: Mono, ended: Mono) -> Mono {
    let excess = ended.nanos_since(begun.plus_millis(WAIT_MS_MAX));
    Mono(point.0.saturating_add(excess))
}
