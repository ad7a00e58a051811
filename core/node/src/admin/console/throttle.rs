//! Limits the failed logins of each peer with a token bucket.
//!
//! An attempt takes its token before the password is checked, so parallel attempts gain nothing. A limit per
//! user was rejected, because anybody could then lock an administrator out.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

/// The tokens of a full bucket.
const BURST: u32 = 10;
/// A bucket regains one token in this time.
const INTERVAL: Duration = Duration::from_secs(6);
/// Further peers share one bucket.
const PEERS_MAX: usize = 1024;

/// An IPv4 address or an IPv6 /64 network. `None` is the shared bucket.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Bucket(Option<IpAddr>);

/// When each bucket is full again.
#[derive(Default)]
pub(super) struct Throttle(Mutex<BTreeMap<Bucket, Instant>>);

impl Throttle {
    /// Takes a token, or returns the time until there is one.
    pub(super) fn take(&self, peer: IpAddr, now: Instant) -> Result<Bucket, Duration> {
        let mut buckets = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        buckets.retain(|_, full_at| *full_at > now);
        let own = Bucket(Some(match peer.to_canonical() {
            IpAddr::V6(ip) => Ipv6Addr::from_bits(ip.to_bits() >> 64 << 64).into(),
            ip => ip,
        }));
        let bucket = if buckets.len() < PEERS_MAX || buckets.contains_key(&own) { own } else { Bucket(None) };
        let full_at = buckets.entry(bucket).or_insert(now);
        let wait = full_at.saturating_duration_since(now + (BURST - 1) * INTERVAL);
        if !wait.is_zero() {
            return Err(wait);
        }
        *full_at += INTERVAL;
        Ok(bucket)
    }

    /// Returns the token of a successful login. Earlier failures still count.
    pub(super) fn refund(&self, bucket: Bucket) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).entry(bucket).and_modify(|at| *at -= INTERVAL);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_peer_has_its_own_attempts_up_to_a_limit() {
        let (throttle, now) = (Throttle::default(), Instant::now());
        let attempts =
            |peer: &str, at| (0..50).filter(|_| throttle.take(peer.parse().unwrap(), at).is_ok()).count();
        for (peer, expected) in [
            ("192.0.2.1", 10),
            ("::ffff:192.0.2.1", 0),
            ("192.0.2.2", 10),
            ("2001:db8::1", 10),
            ("2001:db8::2", 0),
        ] {
            assert_eq!(attempts(peer, now), expected, "{peer}");
        }
        let later = now + 2 * INTERVAL;
        throttle.refund(throttle.take([192, 0, 2, 1].into(), later).unwrap());
        assert_eq!(attempts("192.0.2.1", later), 2);
        let admitted = (0..2_000_u32).filter(|peer| throttle.take(peer.to_be_bytes().into(), later).is_ok());
        assert_eq!(admitted.count(), PEERS_MAX - 3 + 10);
        assert_eq!(attempts("192.0.2.9", later + BURST * INTERVAL), 10);
    }
}
