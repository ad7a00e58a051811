//! Tests that need the simulated disk.

mod dual_copy;
