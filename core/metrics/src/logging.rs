//! The server log: lines with a level and fields, as text or JSON, on standard output or in a file.
//!
//! Any thread logs with the macros of `tracing`, and does not wait for the write. One thread writes
//! all lines.
//!
//! | rule | how |
//! |---|---|
//! | a pinned core never blocks | a lock-free queue holds [`QUEUE_LINES`] lines; further ones are dropped, and their count is logged |
//! | a burst never floods the log | a call site writes [`limit::LINES_MAX`] lines per [`limit::WINDOW_MILLIS`]; one line counts the rest |
//! | memory stays bounded | a line has at most [`line::BYTES_MAX`] bytes, message and fields together |
//! | no secrets | callers log no command arguments, keys or values; control characters are escaped |
//!
//! Events that are rare by nature (start, stop, reload, groups that refuse to serve) use the target
//! [`NODE`], which has no rate limit.

pub mod limit;
pub mod line;
mod tap;
mod write;

#[cfg(test)]
mod tests;

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::mpsc::sync_channel;
use std::time::Duration;

use tap::{Shared, Tap};
use tracing::{Level, info};
use write::{Order, Writer};

/// The target of what a node tells of itself, each thing once: it is never limited.
pub const NODE: &str = "node";

/// Lines that wait to be written, at most.
pub const QUEUE_LINES: usize = 2048;

/// The levels by their names, gravest first.
pub const LEVELS: [(&str, Level); 5] = [
    ("error", Level::ERROR),
    ("warn", Level::WARN),
    ("info", Level::INFO),
    ("debug", Level::DEBUG),
    ("trace", Level::TRACE),
];

/// The level unless it is told.
pub const LEVEL: Level = Level::INFO;

/// The level of that name.
#[must_use]
pub fn level_named(name: &str) -> Option<Level> {
    LEVELS.iter().find(|(known, _)| known.eq_ignore_ascii_case(name)).map(|(_, level)| *level)
}

/// The name of a level.
#[must_use]
pub fn name_of(level: Level) -> &'static str {
    LEVELS.iter().find(|(_, known)| *known == level).expect("every level has a name").0
}

/// How lines look.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    /// For people: time, level, message, fields.
    Text,
    /// One object a line.
    Json,
}

/// Where lines go and how.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Options {
    /// The file; `None` is standard output.
    pub file: Option<PathBuf>,
    /// How lines look.
    pub format: Format,
    /// What is less grave is not told.
    pub level: Level,
}

/// The thread that writes, as everybody else sees it.
#[derive(Clone, Debug)]
pub struct Logs {
    shared: Arc<Shared>,
    /// Whether a person who started the server in a terminal sees the lines.
    is_plain: bool,
}

impl Logs {
    /// Starts the thread that writes. Call it after signals were taken over: the thread must not get them. A file that cannot be
    /// opened holds up nobody: until it can be, lines go to standard output, and the first one says why.
    ///
    /// # Errors
    /// When there is no thread.
    pub fn start(options: &Options) -> io::Result<Self> {
        let (sender, orders) = sync_channel(QUEUE_LINES);
        let shared = Arc::new(Shared::new(sender, options.level));
        let writer = Writer::new(options, shared.clone());
        std::thread::Builder::new().name("logs".to_owned()).spawn(move || writer.run(&orders))?;
        Ok(Self { shared, is_plain: options.file.is_none() && options.format == Format::Text })
    }

    /// Makes these the logs of the whole process. The first ones stay.
    pub fn install(&self) {
        let _ = tracing::subscriber::set_global_default(self.tap());
    }

    fn tap(&self) -> Tap {
        Tap(self.shared.clone())
    }

    /// Whether lines go to a terminal as they are.
    #[must_use]
    pub const fn is_plain(&self) -> bool {
        self.is_plain
    }

    /// From now on, what is less grave than `level` is not told.
    pub fn set_level(&self, level: Level) {
        let before = self.shared.level();
        if level == before {
            return;
        }
        let tell = || info!(target: NODE, "the log level is {} from now on", name_of(level));
        let change = || {
            self.shared.set_level(level);
            tracing::callsite::rebuild_interest_cache();
        };
        // Told while it can be: the more a level tells, the greater it is.
        if level < before {
            (tell(), change())
        } else {
            (change(), tell())
        };
    }

    /// Opens the file anew, after somebody moved it away.
    pub fn reopen(&self) {
        self.shared.reopen();
    }

    /// Waits until everything told so far is written, two seconds at most: nobody may be reading.
    pub fn flush(&self) {
        let (done, written) = sync_channel(1);
        if self.shared.order(Order::Flush(done)) {
            let _ = written.recv_timeout(Duration::from_secs(2));
        }
    }
}
