//! The crate from outside.

mod ahead;
mod amplification;
mod blobs;
mod cache;
mod checkpoint;
mod compaction_pool;
mod crash;
mod disk;
mod dropped;
mod encryption;
mod excise;
mod ingest;
mod memory;
mod metamorphic;
mod overwriting;
mod pace;
mod planted;
mod pool;
mod rows;
mod scrub;
mod warmth;
