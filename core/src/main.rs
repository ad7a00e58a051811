//! The server.

use std::io::Write as _;
use std::process::ExitCode;

use pinion_config::{ConfigError, Given};
use pinion_features as _;
use pinion_metrics::logging::NODE;
use pinion_runtime::text_file::read_settings;

/// The configuration is wrong.
const EXIT_CONFIG: u8 = 2;
/// The server could not start, or had to stop.
const EXIT_FAILED: u8 = 1;

#[global_allocator]
static ALLOCATOR: pinion_runtime::allocator::Allocator = pinion_runtime::allocator::Allocator;

fn main() -> ExitCode {
    let matches = match pinion_config::translate_arguments(std::env::args_os()) {
        Ok(arguments) => pinion_config::parser().get_matches_from(arguments),
        Err(error) => return refuse(&error),
    };
    let flags = pinion_config::flags(&matches);
    // A variable whose name is not text is none of ours.
    let env =
        std::env::vars_os().filter_map(|(name, value)| Some((name.into_string().ok()?, value))).collect();
    let resources = pinion_node::look_at_resources();
    let load = |warnings: &mut Vec<String>| {
        let given = Given::collect(&flags, &env, &read_settings)?;
        given.resolve_within(&resources, &read_settings, warnings).map(|config| (given, config))
    };
    let mut warnings = Vec::new();
    let config = match load(&mut warnings) {
        Ok((given, config)) if matches.get_flag(pinion_config::PRINT_CONFIG) => {
            print_warnings(&warnings);
            // Whoever reads only the first lines closes the pipe.
            let _ = std::io::stdout().write_all(pinion_config::print(&given, &config).as_bytes());
            return ExitCode::SUCCESS;
        }
        Ok((_, config)) => config,
        Err(error) => {
            print_warnings(&warnings);
            return refuse(&error);
        }
    };
    let reload = || {
        let mut current = Vec::new();
        let loaded = load(&mut current);
        for line in current.iter().filter(|line| !warnings.contains(line)) {
            tracing::warn!(target: NODE, "{line}");
        }
        loaded.map(|(_, config)| config)
    };
    match pinion_node::run(&config, &reload, &warnings) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("pinion: {error}");
            ExitCode::from(if error.is_of_settings() { EXIT_CONFIG } else { EXIT_FAILED })
        }
    }
}

/// For the cases in which the log is never opened.
fn print_warnings(warnings: &[String]) {
    for line in warnings {
        eprintln!("pinion: warning: {line}");
    }
}

fn refuse(error: &ConfigError) -> ExitCode {
    eprintln!("pinion: {error}");
    ExitCode::from(EXIT_CONFIG)
}
