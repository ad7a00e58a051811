//! Tests that need the simulated disk.

mod twin;
