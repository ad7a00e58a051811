//! The server.

use std::io::Write as _;
use std::path::Path;
use std::process::ExitCode;

use pinion_core::config::{self, ConfigError, Given};
use pinion_core::node;

/// The configuration is wrong.
const EXIT_CONFIG: u8 = 2;
/// The server could not start, or had to stop.
const EXIT_FAILED: u8 = 1;

fn main() -> ExitCode {
    let matches = config::parser().get_matches();
    let flags = config::flags(&matches);
    let read = |path: &Path| std::fs::read_to_string(path);
    // A variable whose name is not text is none of ours.
    let env =
        std::env::vars_os().filter_map(|(name, value)| Some((name.into_string().ok()?, value))).collect();
    let hardware = node::look_at_hardware();
    let collect = || Given::collect(&flags, &env, &read);
    if matches.get_flag(config::PRINT_CONFIG) {
        let printed =
            collect().and_then(|given| Ok(config::print(&given, &given.resolve(&hardware, &read)?)));
        return match printed {
            Ok(text) => {
                // Whoever reads only the first lines closes the pipe.
                let _ = std::io::stdout().write_all(text.as_bytes());
                ExitCode::SUCCESS
            }
            Err(error) => refuse(&error),
        };
    }
    let load = || collect().and_then(|given| given.resolve(&hardware, &read));
    let config = match load() {
        Ok(config) => config,
        Err(error) => return refuse(&error),
    };
    match node::run(&config, &load) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("pinion: {error}");
            ExitCode::from(if error.is_of_settings() { EXIT_CONFIG } else { EXIT_FAILED })
        }
    }
}

fn refuse(error: &ConfigError) -> ExitCode {
    eprintln!("pinion: {error}");
    ExitCode::from(EXIT_CONFIG)
}
