//! Against the oracle: redis-server 7.0.15 and we are told the same, and must answer the same.
//!
//! Without the oracle these tests print NOT RUN; where `CI` is set that is a failure.

mod clients;
mod cluster;
mod compare;
mod coverage;
mod current;
mod differential;
mod documentation;
mod events;
mod field_expiry;
mod generate;
mod hashes;
mod hyperloglogs;
mod interruption;
mod large_documents;
mod lists;
mod long_members;
mod long_strings;
mod modules;
mod patterns;
mod payloads;
mod process;
mod pubsub;
mod recorded;
mod reference;
mod restore;
mod scripts;
mod served;
mod session;
mod sets;
mod simulated;
mod sort;
mod sorted_sets;
mod streams;
mod users;
mod wire;
