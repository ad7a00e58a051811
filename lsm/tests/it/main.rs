//! The crate from outside.

mod ahead;
mod amplification;
mod blobs;
mod cache;
mod checkpoint;
mod crash;
mod crew;
mod disk;
mod dropped;
mod excise;
mod ingest;
mod memory;
mod metamorphic;
mod pace;
mod planted;
mod row_cache;
mod rows;
mod scrub;
mod warmth;

/// A size or seed from the environment.
fn number(name: &str, default: u64) -> u64 {
    std::env::var(name).ok().and_then(|text| text.parse().ok()).unwrap_or(default)
}
