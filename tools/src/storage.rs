//! Shows the size and cost of a running server's data by core and level, as a table with a small
//! plot or as JSON.
//!
//! The figures come from `PINION STORAGE`. The output is a pure function of them ([`text`]).

pub mod sample;
pub mod text;

#[cfg(test)]
mod tests;

use clap::Args;

use crate::login::Login;
use sample::Sample;

/// Whom to ask, as flags.
#[derive(Clone, Debug, Args)]
pub struct Options {
    /// Address of the server, or unix:PATH for a Unix socket
    #[arg(long, default_value = "127.0.0.1:6379", help_heading = "Connection")]
    pub address: String,
    /// Who to log in as
    #[command(flatten)]
    pub login: Login,
    /// Print one JSON object
    #[arg(long)]
    pub json: bool,
}

/// Asks a server; answers the text to print.
///
/// # Errors
/// A sentence that says what the server did not do.
pub fn run(options: &Options) -> Result<String, String> {
    let mut client = options.login.connect(&options.address)?;
    let reply = client.call(&[b"PINION", b"STORAGE"]).map_err(|e| format!("{}: {e}", options.address))?;
    let sample = Sample::read(&reply)?;
    Ok(if options.json { text::json(&sample) } else { text::table(&sample) })
}
