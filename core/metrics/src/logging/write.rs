//! The thread that writes log lines, and reports how many were dropped.

use std::fs::File;
use std::io::{self, Write as _};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, SyncSender};
use std::time::{Duration, SystemTime};

use tracing::Level;

use super::limit::KINDS_MAX;
use super::line::{BYTES_MAX, Line};
use super::tap::Shared;
use super::{Format, Options};

/// How often it looks whether something is missing, lines or the file, when nobody tells anything.
const LOOK: Duration = Duration::from_secs(1);
/// Text that is written at once, about, in bytes.
const BATCH_BYTES: usize = 64 << 10;
/// Of a line that stands for others of its kind, so many characters are shown.
const EXAMPLE_CHARS: usize = 100;

/// What the thread is asked for.
#[derive(Debug)]
pub enum Order {
    /// To write a line.
    Line(Line),
    /// To open the file anew.
    Reopen,
    /// To answer when everything before is written.
    Flush(SyncSender<()>),
}

/// Where lines go: to the file; to standard output while there is none.
struct Sink {
    path: Option<PathBuf>,
    file: Option<File>,
}

/// Formats the queued log lines and writes them to the log's destination.
pub struct Writer {
    shared: Arc<Shared>,
    format: Format,
    sink: Sink,
    text: String,
    /// Lines in `text`.
    lines: u64,
    /// Lines that could not be written, and why the last one could not.
    unwritten: Option<(u64, io::Error)>,
    /// The last line of each kind: what stands for those that are missing.
    examples: Vec<String>,
}

impl Writer {
    /// One that has written nothing yet.
    pub fn new(options: &Options, shared: Arc<Shared>) -> Self {
        Self {
            shared,
            format: options.format,
            sink: Sink { path: options.file.clone(), file: None },
            text: String::new(),
            lines: 0,
            unwritten: None,
            examples: vec![String::new(); KINDS_MAX],
        }
    }

    /// Writes for as long as the process lives.
    pub fn run(mut self, orders: &Receiver<Order>) {
        self.shared.write_here();
        if let Err(cause) = self.sink.open() {
            self.say_of_file(
                Level::ERROR,
                &format!("cannot be opened ({cause}): lines go to standard output until it can be"),
            );
        }
        loop {
            while let Ok(order) = orders.try_recv() {
                self.carry_out(order);
            }
            if self.shared.take_reopen() {
                self.carry_out(Order::Reopen);
            }
            self.tell_what_is_missing(self.shared.millis());
            self.put();
            if self.sink.is_missing() && self.sink.open().is_ok() {
                self.say_of_file(Level::INFO, "can be opened now: lines go there");
                self.put();
            }
            // Whoever left an order meanwhile has ended this already.
            std::thread::park_timeout(LOOK);
        }
    }

    fn carry_out(&mut self, order: Order) {
        match order {
            Order::Line(line) => {
                self.examples[line.kind] = line.message.chars().take(EXAMPLE_CHARS).collect();
                self.add(&line);
            }
            Order::Reopen => {
                self.put();
                if let Err(cause) = self.sink.open() {
                    self.say_of_file(
                        Level::ERROR,
                        &format!("cannot be opened again ({cause}): lines go on to where they went"),
                    );
                }
            }
            Order::Flush(done) => {
                // Whoever waits may be about to end the process: no later window will tell.
                self.tell_what_is_missing(u64::MAX);
                self.put();
                let _ = done.send(());
            }
        }
    }

    fn add(&mut self, line: &Line) {
        line.write(self.format, &mut self.text);
        self.lines += 1;
        if self.text.len() >= BATCH_BYTES {
            self.put();
        }
    }

    /// A line about the file.
    fn say_of_file(&mut self, level: Level, what: &str) {
        let path = self.sink.path.clone().unwrap_or_default();
        self.say(level, format!("the log file {what}"), "path", path.display().to_string().into());
    }

    /// A line of this thread's own.
    fn say(&mut self, level: Level, message: String, field: &'static str, value: serde_json::Value) {
        own_line(level, message, field, value).write(self.format, &mut self.text);
        self.lines += 1;
    }

    /// Everything that was told is written, or counted here.
    fn tell_what_is_missing(&mut self, millis: u64) {
        for (kind, count) in self.shared.limits.take_suppressed(millis) {
            let message = format!("{count} more lines were left out that are like: {}", self.examples[kind]);
            self.say(Level::WARN, message, "suppressed", count.into());
        }
        let lost = self.shared.take_lost();
        if lost > 0 {
            let message = format!("{lost} lines were lost: they came faster than lines can be written");
            self.say(Level::WARN, message, "lost", lost.into());
        }
    }

    /// Writes what has gathered. What cannot be written is told as soon as something can.
    fn put(&mut self) {
        let (gathered, lines) = (std::mem::take(&mut self.text), std::mem::take(&mut self.lines));
        if gathered.is_empty() {
            return;
        }
        let mut text = String::new();
        if let Some((count, cause)) = &self.unwritten {
            let message = format!("{count} lines could not be written: {cause}");
            own_line(Level::WARN, message, "unwritten", (*count).into()).write(self.format, &mut text);
        }
        text.push_str(&gathered);
        let before = self.unwritten.take().map_or(0, |(count, _)| count);
        if let Err(cause) = self.sink.write(text.as_bytes()) {
            if before == 0 {
                // Nobody may be reading there either.
                let _ = writeln!(
                    io::stderr(),
                    "pinion: the log cannot be written ({cause}): the server goes on, lines are counted and lost until it can be"
                );
            }
            self.unwritten = Some((before + lines, cause));
        }
    }
}

impl Sink {
    /// Opens what stands under the name of the file now. If nothing can be opened, all stays as it was.
    fn open(&mut self) -> io::Result<()> {
        if let Some(path) = &self.path {
            self.file = Some(std::fs::OpenOptions::new().create(true).append(true).open(path)?);
        }
        Ok(())
    }

    const fn is_missing(&self) -> bool {
        self.path.is_some() && self.file.is_none()
    }

    fn write(&mut self, text: &[u8]) -> io::Result<()> {
        match &mut self.file {
            Some(file) => file.write_all(text),
            None => {
                let mut output = io::stdout().lock();
                output.write_all(text).and_then(|()| output.flush())
            }
        }
    }
}

fn own_line(level: Level, message: String, field: &'static str, value: serde_json::Value) -> Line {
    #[expect(
        clippy::disallowed_methods,
        reason = "lines carry the time of the wall: no decision depends on them"
    )]
    let at = SystemTime::now();
    let (thread, fields) = ("logs".to_owned(), vec![(field, value)]);
    Line { at, level, thread, message, fields, kind: 0, bytes_left: BYTES_MAX }
}
