//! `pinionctl keyviz`: gathers the load history of all nodes, and draws it as a heat map.
#![expect(clippy::disallowed_methods, reason = "writes the file that the user names")]

mod svg;
mod terminal;
#[cfg(test)]
mod tests;

use std::fmt::Write as _;
use std::io::IsTerminal as _;
use std::path::PathBuf;

use clap::{Args, ValueEnum};
use pinion_command::Grid;
use pinion_protocol::resp::reply::Value;
use pinion_shard::traffic::BANDS;

use crate::cluster::survey::Contact;

const COLUMNS: usize = Grid::COLUMNS_MAX as usize;
const KEYS_SHOWN: usize = 10;
/// A key with a smaller share of the requests is not listed.
const KEY_SHARE_MIN: f64 = 0.001;
/// Units of time with their seconds, the largest first.
const UNITS: [(char, u64); 4] = [('d', 86_400), ('h', 3_600), ('m', 60), ('s', 1)];
const SECONDS_MAX: u64 = 30 * 86_400;

/// The node to ask, and what to draw.
#[derive(Clone, Debug, Args)]
pub struct Options {
    /// The node to ask
    #[command(flatten)]
    pub contact: Contact,
    /// How far to look back, such as 90s, 10m, 6h or 7d
    #[arg(long, default_value = "10m", value_name = "TIME", value_parser = parse_seconds)]
    pub last: u64,
    /// Which requests to draw
    #[arg(long, value_enum, default_value_t = Show::All)]
    pub show: Show,
    /// Also write the heat map to this file as SVG
    #[arg(long, value_name = "FILE")]
    pub svg: Option<PathBuf>,
}

/// Which requests are drawn.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Show {
    /// Reads and writes
    All,
    /// Only reads
    Reads,
    /// Only writes
    Writes,
}

impl Show {
    const fn count(self, reads: u64, writes: u64) -> u64 {
        match self {
            Self::All => reads + writes,
            Self::Reads => reads,
            Self::Writes => writes,
        }
    }

    const fn noun(self) -> &'static str {
        match self {
            Self::All => "requests",
            Self::Reads => "reads",
            Self::Writes => "writes",
        }
    }
}

fn parse_seconds(text: &str) -> Result<u64, String> {
    let seconds =
        |(unit, seconds): &(char, u64)| text.strip_suffix(*unit)?.parse::<u64>().ok()?.checked_mul(*seconds);
    let seconds = UNITS.iter().find_map(seconds).filter(|seconds| (1..=SECONDS_MAX).contains(seconds));
    seconds.ok_or_else(|| "give a whole number and a unit (s, m, h or d), from 1s to 30d".to_owned())
}

/// A time in the largest unit that needs no more than one decimal.
fn time_text(seconds: f64) -> String {
    let fits = |(_, size): &&(char, u64)| seconds >= *size as f64 && (seconds * 10.0) % *size as f64 == 0.0;
    let (unit, size) = UNITS.iter().find(fits).unwrap_or(&('s', 1));
    format!("{}{unit}", seconds / *size as f64)
}

fn rate_text(per_second: f64) -> String {
    match per_second {
        10.0.. => pinion_bench::text::thousands(per_second),
        0.1.. | 0.0 => format!("{per_second:.1}"),
        _ => "<0.1".to_owned(),
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct HotKey {
    /// `None` if the user may not read the key.
    name: Option<Vec<u8>>,
    length: u64,
    slot: u64,
    reads: u64,
    writes: u64,
}

impl HotKey {
    fn parse(value: &Value) -> Option<Self> {
        let [Value::Bulk(name), numbers @ ..] = items(value)? else { return None };
        let [length, slot, reads, writes] = numbers_of(numbers)?.try_into().ok()?;
        Some(Self { name: name.clone(), length, slot, reads, writes })
    }

    /// The name in quotes. Control characters, invisible characters and invalid bytes are escaped.
    fn label(&self) -> String {
        let Some(name) = &self.name else { return "(hidden: this user may not read the key)".to_owned() };
        let mut label = "\"".to_owned();
        for chunk in name.utf8_chunks() {
            let _ = write!(label, "{}{}", chunk.valid().escape_debug(), chunk.invalid().escape_ascii());
        }
        label.push('"');
        if self.length > name.len() as u64 {
            let _ = write!(label, "... ({} bytes)", self.length);
        }
        label
    }
}

fn items(value: &Value) -> Option<&[Value]> {
    if let Value::Array(items) = value { Some(items) } else { None }
}

fn numbers_of(values: &[Value]) -> Option<Vec<u64>> {
    values.iter().map(Value::number).collect()
}

/// The load of all nodes.
struct Heat {
    seconds: u64,
    show: Show,
    /// Requests by column, the oldest first, and by band of slots.
    cells: Vec<[u64; BANDS]>,
    keys: Vec<HotKey>,
}

impl Heat {
    fn new(seconds: u64, show: Show) -> Self {
        Self { seconds, show, cells: vec![[0; BANDS]; COLUMNS], keys: Vec::new() }
    }

    /// Adds one node's reply to PINION KEYVIZ. `None` if it is malformed.
    fn add(&mut self, reply: &Value) -> Option<()> {
        let [reads, writes, keys] = items(reply)? else { return None };
        for ((cells, reads), writes) in self.cells.iter_mut().zip(items(reads)?).zip(items(writes)?) {
            let counts = numbers_of(items(reads)?)?.into_iter().zip(numbers_of(items(writes)?)?);
            cells
                .iter_mut()
                .zip(counts)
                .for_each(|(cell, (reads, writes))| *cell += self.show.count(reads, writes));
        }
        let known = self.keys.len();
        for key in items(keys)? {
            let key = HotKey::parse(key)?;
            let is_same =
                |own: &&mut HotKey| (own.slot, own.length, &own.name) == (key.slot, key.length, &key.name);
            match self.keys[..known].iter_mut().find(is_same) {
                Some(own) => (own.reads, own.writes) = (own.reads + key.reads, own.writes + key.writes),
                None => self.keys.push(key),
            }
        }
        Some(())
    }

    fn total(&self) -> u64 {
        self.cells.iter().flatten().sum()
    }

    /// Requests per second in a coarser grid, by row of slots and then by column.
    fn rates(&self, rows: usize, columns: usize) -> Vec<Vec<f64>> {
        let mut rates = vec![vec![0.0; columns]; rows];
        for (column, bands) in self.cells.iter().enumerate() {
            for (band, count) in bands.iter().enumerate() {
                rates[band * rows / BANDS][column * columns / COLUMNS] +=
                    (count * columns as u64) as f64 / self.seconds as f64;
            }
        }
        rates
    }

    fn title(&self) -> String {
        let total = pinion_bench::text::thousands(self.total() as f64);
        format!(
            "About {total} {} in the last {}, by slot and time",
            self.show.noun(),
            time_text(self.seconds as f64)
        )
    }

    /// The label of the time axis after some quarters of its length.
    fn time_label(&self, quarters: usize) -> String {
        match quarters {
            4 => "now".to_owned(),
            _ => format!("-{}", time_text(self.seconds as f64 * (4 - quarters) as f64 / 4.0)),
        }
    }

    /// The table of the hottest keys with its header: share, reads, writes, slot and name.
    fn key_table(&self) -> Vec<[String; 5]> {
        let count = |key: &HotKey| self.show.count(key.reads, key.writes);
        let total = self.total().max(1) as f64;
        let is_hot = |key: &&HotKey| count(key) as f64 >= total * KEY_SHARE_MIN;
        let mut keys: Vec<&HotKey> = self.keys.iter().filter(is_hot).collect();
        keys.sort_by_key(|key| std::cmp::Reverse(count(key)));
        let row = |key: &HotKey| {
            let [reads, writes] =
                [key.reads, key.writes].map(|count| pinion_bench::text::thousands(count as f64));
            let share = format!("{:.1}%", (100.0 * count(key) as f64 / total).min(100.0));
            [share, reads, writes, key.slot.to_string(), key.label()]
        };
        let header = ["share", "reads", "writes", "slot", "hottest keys"].map(str::to_owned);
        let header = (!keys.is_empty()).then_some(header);
        header.into_iter().chain(keys.into_iter().take(KEYS_SHOWN).map(row)).collect()
    }
}

/// Maps rates to the levels 1 to `levels` by their square root, so that light load stays visible.
struct Scale {
    peak: f64,
    levels: usize,
}

impl Scale {
    fn of(rates: &[Vec<f64>], levels: usize) -> Self {
        Self { peak: rates.iter().flatten().copied().fold(0.0, f64::max), levels }
    }

    /// 0 without load.
    fn level(&self, rate: f64) -> usize {
        if rate > 0.0 { ((rate / self.peak).sqrt() * self.levels as f64).ceil() as usize } else { 0 }
    }

    /// The highest rate of a level.
    fn limit(&self, level: usize) -> f64 {
        self.peak * (level as f64 / self.levels as f64).powi(2)
    }
}

/// Returns the text to print, and whether every node has answered.
///
/// # Errors
/// Why the first node cannot be asked, or the file cannot be written.
pub fn run(Options { contact, last, show, svg }: &Options) -> Result<(String, bool), String> {
    let (mut heat, mut missing) = (Heat::new(*last, *show), Vec::new());
    for member in contact.survey()?.members {
        if let Err(why) = member.silence.map_or_else(|| gather(contact, &member.address, &mut heat), Err) {
            missing.push(format!("The load of node {:012x} is missing: {why}", member.id));
        }
    }
    let has_colour = std::io::stdout().is_terminal() && std::env::var_os("NO_COLOR").is_none();
    let text = terminal::draw(&heat, has_colour) + &missing.join("\n");
    if let Some(path) = svg {
        std::fs::write(path, svg::draw(&heat, missing.len())).map_err(|error| {
            format!("cannot write {}: {error}. Give another path to --svg", path.display())
        })?;
    }
    Ok((text, missing.is_empty()))
}

fn gather(contact: &Contact, address: &str, heat: &mut Heat) -> Result<(), String> {
    let [columns, column_ms] =
        [COLUMNS as u64, heat.seconds * 1_000 / COLUMNS as u64].map(|number| number.to_string());
    let command: [&[u8]; 4] = [b"PINION", b"KEYVIZ", columns.as_bytes(), column_ms.as_bytes()];
    match contact.login.connect(address)?.call(&command).map_err(|error| format!("{address}: {error}"))? {
        Value::Error(why) if why.starts_with("ERR unknown") => {
            Err(format!("{address} keeps no history: upgrade it"))
        }
        Value::Error(why) => Err(format!("{address}: {why}")),
        reply => {
            heat.add(&reply).ok_or_else(|| format!("{address}: the reply to PINION KEYVIZ is malformed"))
        }
    }
}
