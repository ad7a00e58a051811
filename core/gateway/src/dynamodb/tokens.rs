//! The idempotency tokens of `TransactWriteItems`. A transaction stores its token as one of its writes.

use ring::digest::{SHA256, digest};

use super::DynamoDb;
use super::codec::VERSION;
use super::error::{Error, Kind, Result, require};
use super::layout::hash;
use crate::access::Caller;
use crate::store::{Range, RequestStep, Transaction};

const LIFETIME_MS: u64 = 10 * 60_000;
/// The keys that tokens are spread over.
const KEYS: u32 = 128;
/// Each node removes the expired tokens of one key at this interval.
const SWEEP_MS: u64 = 5_000;

pub struct Token {
    key: Vec<u8>,
    name: Vec<u8>,
    /// A hash of the request.
    fingerprint: Vec<u8>,
}

fn key(number: u32) -> Vec<u8> {
    format!("dynamodb/tokens/{number}").into_bytes()
}

/// The expiry time and the fingerprint.
fn decode(value: &[u8]) -> Result<(u64, &[u8])> {
    let parts = value.strip_prefix(&[VERSION]).and_then(<[u8]>::split_first_chunk);
    parts.map(|(time, fingerprint)| (u64::from_be_bytes(*time), fingerprint)).ok_or_else(Error::unreadable)
}

impl Token {
    /// Each user has its own tokens.
    pub fn new(caller: &Caller, token: &str, request: &[u8]) -> Result<Self> {
        require!((1..=36).contains(&token.chars().count()), "ClientRequestToken has 1 to 36 characters");
        let name = super::to_json(&[&caller.name, token]);
        let fingerprint = digest(&SHA256, request).as_ref()[..16].to_vec();
        Ok(Self { key: key(hash(&name, KEYS)), name, fingerprint })
    }

    /// Returns whether the request was applied before. If not, it stages the token.
    pub async fn claim(&self, transaction: &mut Transaction, now_ms: u64) -> Result<bool> {
        let found = transaction.get(&self.key, &self.name).await?;
        match found.as_deref().map(decode).transpose()?.filter(|&(expiry_ms, _)| now_ms < expiry_ms) {
            Some((_, fingerprint)) if fingerprint == self.fingerprint => Ok(true),
            Some(_) => Err(Kind::IdempotentParameterMismatch
                .error("The ClientRequestToken was used for a different request in the last 10 minutes")),
            None => {
                let value =
                    [&[VERSION][..], &(now_ms + LIFETIME_MS).to_be_bytes(), &self.fingerprint].concat();
                transaction.put(&self.key, &self.name, value);
                Ok(false)
            }
        }
    }
}

impl DynamoDb {
    pub(super) async fn sweep_tokens(&self) {
        for number in (0..KEYS).cycle().skip((self.node % u64::from(KEYS)) as usize) {
            self.store.sleep(SWEEP_MS).await;
            // The next round removes what a failed sweep has left.
            let _ = self.sweep(&key(number)).await;
        }
    }

    async fn sweep(&self, key: &[u8]) -> Result<()> {
        let mut range = Range::prefixed(key, b"", 500);
        loop {
            let (records, now_ms) = (self.store.read(range.clone()).await?, self.store.now_ms());
            let expired =
                records.iter().filter(|(_, value)| decode(value).is_ok_and(|(time, _)| time <= now_ms));
            // The expectation protects a token that was used again meanwhile.
            let steps = expired.flat_map(|record| {
                [
                    RequestStep::Expect(Range::one(key, &record.0), vec![record.clone()]),
                    RequestStep::delete(key, &record.0),
                ]
            });
            self.store.request(&Vec::from_iter(steps)).await?;
            let Some((last, _)) = records.last().filter(|_| range.is_cut(&records)) else { return Ok(()) };
            range.from = [&last[..], &[0]].concat();
        }
    }
}
