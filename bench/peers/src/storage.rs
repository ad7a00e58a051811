//! Runs the workloads of `pinion-bench storage` on other engines. Both programs share the workload
//! code.

mod fjall;
#[cfg(feature = "rocksdb")]
mod rocks;
#[path = "../../src/storage/work.rs"]
mod work;

use clap::{Args, ValueEnum};

use crate::Outcome;
use fjall::Fjall;
use work::Load;

/// The work and the engine, as flags.
#[derive(Clone, Debug, Args)]
pub struct Options {
    /// The engine
    #[arg(long, value_enum)]
    engine: Engine,
    #[command(flatten)]
    load: Load,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Engine {
    /// The crate `rocksdb`
    #[cfg(feature = "rocksdb")]
    Rocksdb,
    /// The tree of the crate `fjall`, without its journal
    Fjall,
}

/// Does the work and prints a line of figures for each part of it.
pub fn run(options: &Options) -> Outcome<()> {
    let Options { engine, load } = options;
    std::fs::create_dir_all(&load.dir)?;
    // Threads that are started later inherit it.
    affinity::set_thread_affinity([load.cpu]).map_err(|e| e.to_string())?;
    let mut each = |outcome: work::Outcome| println!("{outcome}");
    match engine {
        #[cfg(feature = "rocksdb")]
        Engine::Rocksdb => work::run(&mut rocks::Rocks::new(load), load, &mut each)?,
        Engine::Fjall => work::run(&mut Fjall::new(load), load, &mut each)?,
    }
    Ok(())
}
