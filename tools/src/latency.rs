//! Shows where requests spend their time: as a live view, a table, JSON, or HDR logs with a report.
//! It also lists the slowest requests, and measures what a client sees beyond the server's stages.
//!
//! All but the last use what the server measures anyway (`PINION LATENCY`). The tool takes 2
//! samples, and its output is a pure function of them ([`interval`]).

pub mod hlog;
pub mod interval;
mod live;
pub mod measure;
pub mod plot;
pub mod record;
pub mod report;
pub mod sample;
pub mod slowest;
pub mod text;
pub mod view;

#[cfg(test)]
mod tests;

use std::io::IsTerminal;
use std::time::Duration;

use clap::{Args, Subcommand};

use crate::client::Client;
use crate::login::Login;
use interval::Interval;
use sample::Sample;

/// What else to do with what the server measures.
#[derive(Clone, Debug, Subcommand)]
pub enum Command {
    /// Record latency for a while, as one HDR log per core and an HTML report
    Record(record::Options),
}

/// What to show of whom, as flags.
#[derive(Clone, Debug, Args)]
pub struct Options {
    /// What else to do
    #[command(subcommand)]
    pub command: Option<Command>,
    /// Address of the server, or unix:PATH for a Unix socket
    #[arg(long, default_value = "127.0.0.1:6379", global = true, help_heading = "Connection")]
    pub address: String,
    /// Sampling interval in seconds
    #[arg(long, default_value_t = 1.0, value_name = "SECONDS", global = true)]
    pub interval: f64,
    /// Print one table and exit. This is the default when the output is not a terminal
    #[arg(long)]
    pub once: bool,
    /// Print one JSON object and exit
    #[arg(long)]
    pub json: bool,
    /// With --once or --json, report everything since the server started instead of one interval
    #[arg(long)]
    pub since_start: bool,
    /// Send this many writes, one at a time, and break down their latency, including time outside the server
    #[arg(long, value_name = "N", conflicts_with_all = ["once", "json", "since_start", "slowest"])]
    pub requests: Option<u32>,
    /// Show the N slowest requests (10 if N is omitted) with their stages
    #[arg(long, value_name = "N", num_args = 0..=1, default_missing_value = "10")]
    #[arg(conflicts_with_all = ["once", "json", "since_start"])]
    pub slowest: Option<u32>,
    /// Who to log in as
    #[command(flatten)]
    pub login: Login,
}

/// Answers what is to be printed, after the live view nothing.
///
/// # Errors
/// A sentence that says what the server did not do.
pub fn run(options: &Options) -> Result<String, String> {
    if !(0.05..=3_600.0).contains(&options.interval) {
        return Err(format!("--interval {}: expected 0.05 to 3600 seconds", options.interval));
    }
    let mut client = options.login.connect(&options.address)?;
    let every = Duration::from_secs_f64(options.interval);
    if let Some(Command::Record(record)) = &options.command {
        return record::run(record, &options.address, every, &mut || Sample::take(&mut client));
    }
    if let Some(count) = options.slowest {
        return slowest::run(&mut client, count);
    }
    if let Some(requests) = options.requests {
        return measure::run(&mut client, requests);
    }
    let once = options.once || options.json || options.since_start || !std::io::stdout().is_terminal();
    if !once {
        let mut look = || Sample::take(&mut client);
        live::run(&options.address, every, &mut look)?;
        return Ok(String::new());
    }
    let interval = if options.since_start {
        let uptime = uptime_seconds(&mut client)?;
        Interval::since_start(&Sample::take(&mut client)?, uptime)
    } else {
        let before = Sample::take(&mut client)?;
        live::pause(every);
        Interval::between(&before, &Sample::take(&mut client)?)
    };
    Ok(if options.json { text::json(&interval) } else { text::table(&interval) })
}

fn uptime_seconds(client: &mut Client) -> Result<f64, String> {
    let reply = client.call(&[b"INFO", b"server"]).map_err(|e| e.to_string())?;
    let text = reply.text().unwrap_or_default();
    let seconds = text.lines().find_map(|line| line.strip_prefix("uptime_in_seconds:")?.trim().parse().ok());
    seconds.ok_or_else(|| format!("INFO was answered with {reply:?}"))
}
