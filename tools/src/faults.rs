//! Fault tests on real server processes.
//!
//! | module | job |
//! |---|---|
//! | [`torture`] | kills a server under load or fills its disk, and checks every acknowledged write |
//! | [`power_cut`] | the same, on a file system that drops what was not synced |
//! | [`storm`] | measures well-behaved clients beside thousands of others |
//! | [`chaos`] | injects faults into a cluster, and checks the histories of its clients |
//! | [`site`], [`network`] | the nodes of such a cluster, and the links between them |
//! | [`injector`], `reshape`, [`workloads`] | its faults, range changes and clients |

pub mod chaos;
pub mod injector;
pub mod network;
pub mod power_cut;
pub(crate) mod reshape;
pub mod site;
pub mod storm;
pub mod torture;
pub mod workloads;
