//! Tools that operate, inspect and test servers. Start with [`client`] and [`process`], which
//! connect to a server and start one.
//!
//! * [`faults`]: kills, power cuts, full disks, connection storms and chaos, on real processes.
//! * [`latency`]: where requests spend their time, as the server and the client measure it.
//! * [`storage`]: the size and cost of a running server's data.
//! * [`status`]: the state that a running server reports, with a verdict.
//! * [`doctor`]: whether a machine is fit for a server.
//! * [`log`], [`table`] and [`offline`]: dumping and verifying the files of a stopped server.
//! * [`discard`]: discarding the damaged records of a stopped server.
//! * [`recover`]: forced recovery of a cluster from one stopped node.
//! * [`locks`]: the locks that transactions hold.
//! * [`keyviz`]: a heat map of the load, with the hottest keys.
//! * [`ranges`]: splitting, merging and moving ranges, and the jobs that do it.
//! * [`backup`]: online backups, continuous archiving and restores.
//! * [`migrate`]: importing from Redis, exporting, comparing two servers, and the migration proxy.
//! * [`reset_time`]: making expiry time equal to the wall clock.
//! * [`share_users`]: making the nodes of a cluster share their users.
//! * [`programs`]: completions and man pages of all programs.
//! * [`profile`]: where the CPU of a running server goes, as a flame graph.
//! * [`cluster`]: several servers that replicate their groups.
//! * [`client`] and [`process`]: the protocol and the process of a server, as seen from outside.
//!
//! The tools run outside the server's event loop, so they use clocks, threads, sockets and files
//! directly.

pub mod backup;
pub mod client;
pub mod cluster;
pub mod discard;
pub mod doctor;
pub mod faults;
pub mod key;
pub mod keyviz;
pub mod latency;
pub mod locks;
pub mod log;
pub mod login;
pub mod migrate;
pub mod offline;
pub mod process;
pub mod profile;
pub mod programs;
pub mod ranges;
pub mod recover;
pub mod reset_time;
pub mod share_users;
pub mod status;
pub mod storage;
pub mod table;
