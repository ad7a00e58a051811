//! Test support for all crates: the simulated disk, seeds, fuzzing, and the crash-point harness of
//! the log. The server does not link this crate.
//!
//! Start with [`disk::SimDisk`] and [`seeds::Seeds`]. A simulation stays on one thread.

pub mod crash;
pub mod disk;
pub mod fuzz;
pub mod layers;
pub mod seeds;
pub mod skip;
