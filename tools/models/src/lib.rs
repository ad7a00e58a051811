//! Model checks of the cross-group commit, chained batches, reads without locks, prepared commands, commit epochs
//! and hand-overs.
//!
//! This crate is internal and consists of tests. `docs/internals/testing.md` says what they assume.
//!
//! | module | job |
//! |---|---|
//! | `check` | explores a protocol with `stateright`, on one thread |
//! | `history` | checks that the clients of a model see one order |
//! | `product` | compiles private source files of the product into this crate |
//! | `commit`, `chain`, `peek`, `prepared`, `epochs`, `hand_over` | the models, each with its properties and broken variants in `checks` |
#![cfg(test)]

mod chain;
mod check;
mod commit;
mod epochs;
mod hand_over;
mod history;
mod peek;
mod prepared;
mod product;
mod set;

// The files in `product` import these from the root of their crate.
use pinion_state::{Malformed, operation};
use pinion_wal::GroupId;
use product::encoding;
