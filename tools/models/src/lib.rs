//! Model checks of the cross-group commit, chained batches, reads without locks, prepared commands, and hand-overs.
//!
//! This crate is internal and consists of tests. `docs/internals/testing.md` says what they assume.
//!
//! | module | job |
//! |---|---|
//! | `check` | explores a protocol with `stateright`, on one thread |
//! | `product` | compiles private source files of the product into this crate |
//! | `commit`, `chain`, `peek`, `prepared`, `hand_over` | the models, each with its properties and broken variants in `checks` |
#![cfg(test)]

mod chain;
mod check;
mod commit;
mod hand_over;
mod peek;
mod prepared;
mod product;
mod set;

// The files in `product` import these from the root of their crate.
use pinion_state::{Malformed, operation};
use pinion_wal::GroupId;
use product::encoding;
