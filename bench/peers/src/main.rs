//! The subcommands `storage`, `log` and `echo` of `pinion-bench`, on other engines.
//!
//! Each takes the same flags and prints the same figures as its counterpart. `pinion-bench peers`
//! builds this program and compares the two.
#![deny(missing_docs)]
#![expect(clippy::disallowed_methods, reason = "a measurement has its own clock, files and sockets")]

mod echo;
#[path = "../../src/kept.rs"]
mod kept;
#[expect(dead_code, reason = "`pinion-bench` uses the rest of this file")]
#[path = "../../src/machine.rs"]
mod machine;
mod raft_log;
mod storage;

use clap::Parser;

/// The result of a subcommand.
pub type Outcome<T> = Result<T, Box<dyn std::error::Error>>;

#[derive(Parser)]
#[command(about = "Run the workloads of pinion-bench on other engines")]
enum Command {
    /// Measure RocksDB or fjall with puts, reads, seeks, overwrites and deletes
    Storage(storage::Options),
    /// Measure synced appends to raft-engine
    Log(raft_log::Options),
    /// Run an echo server on tokio or glommio until it is killed
    Echo(echo::Options),
}

fn main() -> std::process::ExitCode {
    let outcome = match Command::parse() {
        Command::Storage(options) => storage::run(&options),
        Command::Log(options) => raft_log::run(&options),
        Command::Echo(options) => echo::run(&options),
    };
    match outcome {
        Ok(()) => std::process::ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("peers: {error}");
            std::process::ExitCode::FAILURE
        }
    }
}
