//! `pinion-bench`: loads a server and measures.

use pinion_bench::arguments::{Arguments, Command};
use pinion_bench::text::say;
use pinion_bench::{background, cached, compare, cost, echo, explain, log, peers, storage, sweep};

fn main() -> std::process::ExitCode {
    let outcome = match Arguments::from_command_line().command {
        Command::Load(options) => options.run(),
        Command::Sweep(options) => sweep::run(&options).map(say).map_err(|e| e.to_string()),
        Command::Compare(options) => compare::run(&options).map(say).map_err(|e| e.to_string()),
        Command::Peers(options) => peers::run(&options),
        Command::Explain(options) => explain::run(&options).map(say).map_err(|e| e.to_string()),
        Command::Background(options) => background::run(&options).map(say).map_err(|e| e.to_string()),
        Command::Cost(options) => cost::run(&options).map(say).map_err(|e| e.to_string()),
        Command::Echo(options) => echo::run(&options),
        Command::Log(options) => log::run(&options),
        Command::LogRecovery(options) => log::recover(&options),
        Command::Storage(options) => storage::run(&options),
        Command::Cache(options) => cached::run(&options),
    };
    match outcome {
        Ok(()) => std::process::ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("pinion-bench: {error}");
            std::process::ExitCode::FAILURE
        }
    }
}
