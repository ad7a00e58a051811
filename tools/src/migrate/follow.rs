//! Copies a running Redis by acting as its replica: PSYNC, a snapshot, then a stream of writes.
//!
//! A Redis replica never expires a key itself, because a later command in the stream may extend the
//! key's life. Pinion does expire keys. So while the import is behind, it postpones near expiry
//! times by [`POSTPONE_MS`], and it restores them once it has caught up.

mod position;
mod stale;

use std::fs::File;
use std::io::{BufWriter, Write as _};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::time::Duration;

use pinion_protocol::resp::reply::Value;
use pinion_state::limits::VALUE_BYTES_MAX;
use position::{Position, PositionFile};
use stale::Stale;

use super::connection::{Connection, Endpoint, RETRIES, back_off, strings, wait_readable};
use super::import::{self, Options};
use super::keyspace::{self, Scan};
use super::write::{BATCH_BYTES, BATCH_COMMANDS, replay, transact};
use super::{
    Command, EverySecond, Key, command, deadline, destination, handover, is, now_ms, parse, progress, text,
};

/// About 1,100 years.
const POSTPONE_MS: u64 = 1 << 45;
/// An expiry time is near if it is within a day.
const NEAR_MS: u64 = 86_400_000;
/// A busy server is always a little ahead. An import has caught up if its lag is below this.
const CLOSE_BYTES: u64 = 64 << 10;
/// The length of the random mark that ends a snapshot of unknown size.
const MARK_BYTES: usize = 40;

/// The connection on which Redis sends its writes.
struct Link {
    stream: Connection,
    replication_id: String,
    /// The replication offset up to which Pinion has applied the stream.
    offset: u64,
}

impl Link {
    /// Sends PSYNC. Returns the connection and the words of the reply.
    fn request(source: &Endpoint, id: &str, offset: &str) -> Result<(Connection, Vec<String>), String> {
        let mut stream = source.connect()?;
        stream.demand(&[b"REPLCONF", b"capa", b"eof", b"capa", b"psync2"])?;
        // Valkey sends a snapshot only to a replica whose version can read it.
        stream.call(&["REPLCONF", "version", "9.0.0"])?;
        stream.push(&["PSYNC", id, offset]);
        let reply = next_line(&mut stream)?;
        match reply.strip_prefix('+') {
            Some(words) => Ok((stream, words.split(' ').map(str::to_owned).collect())),
            None => Err(format!("{} refused PSYNC: {reply}", source.address)),
        }
    }

    fn open(source: &Endpoint) -> Result<Self, String> {
        let (stream, words) = Self::request(source, "?", "-1")
            .map_err(|why| format!("{why}. If the server does not allow replicas, import an RDB file"))?;
        match &words[..] {
            [_, id, offset] if let Ok(offset) = offset.parse() => {
                Ok(Self { stream, replication_id: id.clone(), offset })
            }
            _ => Err(format!("{} answered PSYNC with {words:?}", source.address)),
        }
    }

    /// Continues the stream with this id after `offset`, on a new connection.
    fn resume(source: &Endpoint, id: &str, offset: u64) -> Result<Self, String> {
        let mut attempt = 0;
        let (stream, words) = loop {
            match Self::request(source, id, &(offset + 1).to_string()) {
                Err(_) if attempt < RETRIES => back_off(attempt),
                result => break result?,
            }
            attempt += 1;
        };
        if words[0] != "CONTINUE" && words.get(1).is_none_or(|current| current != id) {
            return Err(format!("{} has restarted or was replaced, and may have lost data", source.address));
        }
        if words[0] != "CONTINUE" {
            return Err(format!(
                "{} no longer has the writes after offset {offset}. Raise its repl-backlog-size and its \
                 client-output-buffer-limit for replicas",
                source.address
            ));
        }
        Ok(Self { stream, replication_id: words.get(1).map_or(id, String::as_str).to_owned(), offset })
    }

    fn acknowledge(&mut self) {
        self.stream.push(&[&b"REPLCONF"[..], b"ACK", &text(self.offset)]);
        // The next read notices a broken connection.
        let _ = self.stream.flush();
    }

    /// Saves the snapshot in a file without a name, which disappears with the process.
    fn download(&mut self, dir: &Path) -> Result<File, String> {
        let failed =
            |error| format!("cannot save the snapshot in {}: {error}. Use --temp-dir", dir.display());
        let path = dir.join(format!("pinion-import-{}.rdb", std::process::id()));
        let file = File::options().read(true).write(true).create_new(true).mode(0o600).open(&path);
        let file = file.and_then(|file| std::fs::remove_file(&path).map(|()| file)).map_err(failed)?;
        let header = next_line(&mut self.stream)?;
        let mark = header.strip_prefix("$EOF:").map(str::as_bytes).filter(|mark| mark.len() == MARK_BYTES);
        let len = header.strip_prefix('$').and_then(|len| len.parse().ok()).or(mark.map(|_| usize::MAX));
        let len = len.ok_or_else(|| format!("{} sent no snapshot: {header}", self.stream.address))?;
        let (mut out, mut timer) = (BufWriter::with_capacity(BATCH_BYTES, &file), EverySecond::new());
        let (mut received, mut tail) = (0, Vec::new());
        while received < len {
            let bytes = self.stream.bytes(len - received)?;
            out.write_all(bytes).map_err(failed)?;
            received += bytes.len();
            if let Some(mark) = mark {
                tail.drain(..tail.len().saturating_sub(MARK_BYTES));
                tail.extend_from_slice(bytes);
                if let Some(start) = tail.windows(MARK_BYTES).position(|window| window == mark) {
                    self.stream.unread(tail.len() - start - MARK_BYTES);
                    received -= tail.len() - start;
                    break;
                }
            }
            if timer.is_due() {
                progress(format!("receiving the snapshot: {} MiB", received >> 20));
            }
        }
        out.flush().and_then(|()| file.set_len(received as u64)).map_err(failed)?;
        drop(out);
        Ok(file)
    }

    /// Reads the whole transactions that have arrived, up to the limits of a batch.
    fn read(&mut self, db: u32) -> Result<Batch, String> {
        let mut batch = Batch { db, ..Batch::default() };
        let (mut count, mut in_transaction) = (0, false);
        while in_transaction || (count < BATCH_COMMANDS && batch.bytes < BATCH_BYTES) {
            if !in_transaction && !self.stream.has_input()? {
                batch.is_drained = true;
                break;
            }
            let (value, bytes) = self.stream.reply_with_bytes()?;
            let offset = self.offset + batch.bytes as u64;
            batch.bytes += bytes.len();
            count += 1;
            let command = without_limit(strings(value));
            match &command.first().map(|name| name.to_ascii_uppercase()).unwrap_or_default()[..] {
                b"" | b"PING" | b"REPLCONF" => {}
                b"SELECT" => batch.db = command.get(1).and_then(|db| parse(db)).ok_or("invalid SELECT")?,
                b"MULTI" => {
                    in_transaction = true;
                    batch.groups.push(Vec::new());
                }
                b"EXEC" => in_transaction = false,
                b"PUBLISH" if let Some(token) = handover::token(&command) => {
                    batch.handover = Some(token);
                    break;
                }
                _ => match batch.groups.last_mut() {
                    Some(group) if in_transaction => group.push(Write { db: batch.db, offset, command }),
                    _ => batch.groups.push(vec![Write { db: batch.db, offset, command }]),
                },
            }
        }
        Ok(batch)
    }
}

/// The next line that is not empty. Redis sends empty lines while it prepares a snapshot.
fn next_line(stream: &mut Connection) -> Result<String, String> {
    loop {
        let line = stream.line()?;
        if !line.is_empty() {
            return Ok(String::from_utf8_lossy(&line).into_owned());
        }
    }
}

/// Redis replicates an approximate trim as an exact one, and leaves its LIMIT in. Only a replica accepts that.
fn without_limit(mut words: Command) -> Command {
    if words.first().is_some_and(|name| is(name, "XADD") || is(name, "XTRIM")) {
        // The options end before the first field.
        let mut at = 2;
        while let Some(option) = words.get(at) {
            if is(option, "LIMIT") && at + 1 < words.len() {
                words.drain(at..at + 2);
            } else if is(option, "MAXLEN") || is(option, "MINID") {
                match words.get(at + 1).map(Vec::as_slice) {
                    Some(b"~") => break,
                    operator => at += 2 + usize::from(operator == Some(b"=")),
                }
            } else if is(option, "NOMKSTREAM") || is(option, "KEEPREF") {
                at += 1;
            } else {
                break;
            }
        }
    }
    words
}

/// A command of the replication stream.
struct Write {
    db: u32,
    /// The replication offset before it.
    offset: u64,
    command: Command,
}

/// A part of the replication stream.
#[derive(Default)]
struct Batch {
    /// Transactions and single commands.
    groups: Vec<Vec<Write>>,
    /// The selected database at its end.
    db: u32,
    bytes: usize,
    /// The token of a handover that the proxy requests after this batch.
    handover: Option<String>,
    /// Whether no more input was waiting.
    is_drained: bool,
}

impl Batch {
    /// Replays the writes, except those of stale keys. The keys of a write that Pinion refuses become stale, and so
    /// do those of all later ones, which may depend on it.
    fn apply(
        &mut self,
        stale: &mut Stale,
        is_resuming: bool,
        old: &mut Monitor<'_>,
        target: &mut Connection,
    ) -> Result<(), String> {
        for group in &mut self.groups {
            for write in std::mem::take(group) {
                if is_resuming && is(&write.command[0], "SWAPDB") {
                    return Err("an import cannot resume across a SWAPDB".to_owned());
                }
                let is_doubtful =
                    is_resuming || write.command.iter().any(|word| word.len() > VALUE_BYTES_MAX);
                if !is_doubtful && stale.is_empty() || stale.admits(&write, is_doubtful, old.connection()?)? {
                    stale.add_if_inexact(&write);
                    group.push(write);
                }
            }
        }
        self.groups.retain(|group| !group.is_empty());
        let groups = self.groups.iter().map(|group| group.iter().map(|it| (it.db, &it.command)).collect());
        let replies = replay(target, &groups.collect::<Vec<_>>())?;
        let outcomes = replies.iter().zip(self.groups.iter().flatten());
        let mut rest = outcomes.skip_while(|(reply, _)| !matches!(reply, Value::Error(_)));
        rest.try_for_each(|(reply, write)| {
            let (has_no_keys, name) =
                (stale.admits(write, true, old.connection()?)?, write.command[0].escape_ascii());
            match reply {
                // A repeated FUNCTION LOAD fails.
                Value::Error(why) if has_no_keys && !is_resuming => {
                    Err(format!("Pinion refused {name}: {why}"))
                }
                _ => Ok(()),
            }
        })
    }
}

/// An ordinary connection to the old server.
struct Monitor<'a> {
    source: &'a Endpoint,
    connection: Option<Connection>,
}

impl Monitor<'_> {
    fn connection(&mut self) -> Result<&mut Connection, String> {
        let connection = self.connection.take().map_or_else(|| self.source.connect(), Ok)?;
        Ok(self.connection.insert(connection))
    }

    /// Its replication offset. After a failure, the next call connects again.
    fn offset(&mut self) -> Option<u64> {
        let offset = self.connection().and_then(|old| old.info("replication", "master_repl_offset"));
        offset.inspect_err(|_| self.connection = None).ok()??.parse().ok()
    }
}

/// Postpones expiry times, and restores them.
struct Expiry {
    started_ms: u64,
    has_postponed: bool,
    /// The scans for postponed times that remain. `None` until the import has caught up.
    scans: Option<Vec<Scan>>,
}

impl Expiry {
    fn postpone(&mut self, deadline_ms: u64) -> u64 {
        if deadline_ms >= now_ms() + NEAR_MS {
            return deadline_ms;
        }
        self.has_postponed = true;
        deadline_ms.max(self.started_ms) + POSTPONE_MS
    }

    fn adjust(&mut self, command: &mut Command) {
        let index = deadline::make_absolute(command, now_ms());
        // The condition held on Redis. Here, GT would compare with a postponed time.
        if is(&command[0], "PEXPIREAT") {
            command.truncate(3);
        }
        if let Some(index) = index
            && self.scans.is_none()
            && !["HPEXPIREAT", "HSETEX", "HGETEX"].iter().any(|name| is(&command[0], name))
            && let Some(deadline_ms) = parse(&command[index])
        {
            command[index] = text(self.postpone(deadline_ms));
        }
    }

    fn is_restored(&self) -> bool {
        self.scans.as_ref().is_some_and(Vec::is_empty)
    }

    fn start_scans(&mut self, target: &mut Connection) -> Result<(), String> {
        let databases = if self.has_postponed { keyspace::databases(target)? } else { Vec::new() };
        self.scans = Some(databases.into_iter().map(Scan::new).collect());
        Ok(())
    }

    /// Restores the keys that an applied batch may have moved to a place that was already scanned.
    fn restore_moved(&mut self, batch: &Batch, target: &mut Connection) -> Result<(), String> {
        if self.scans.as_ref().is_none_or(Vec::is_empty) {
            return Ok(());
        }
        let commands = || batch.groups.iter().flatten();
        if commands().any(|write| is(&write.command[0], "SWAPDB")) {
            return self.start_scans(target);
        }
        let moved: Vec<Key> = commands().filter_map(|write| destination(write.db, &write.command)).collect();
        self.restore(&moved, target)
    }

    /// Restores the next page of keys.
    fn restore_page(&mut self, target: &mut Connection) -> Result<(), String> {
        let Some(scans) = &mut self.scans else { return self.start_scans(target) };
        let Some(scan) = scans.last_mut() else { return Ok(()) };
        let Some(keys) = scan.next_page(target)? else {
            scans.pop();
            return Ok(());
        };
        self.restore(&keys, target)
    }

    fn restore(&self, keys: &[Key], target: &mut Connection) -> Result<(), String> {
        let reads: Vec<_> = keys.iter().map(|key| (key.db, command(&[b"PEXPIRETIME", &key.name]))).collect();
        let reads: Vec<_> = reads.iter().map(|(db, command)| (*db, command)).collect();
        let (mut writes, postponed) = (Vec::new(), self.started_ms..=now_ms() + NEAR_MS);
        for (key, reply) in keys.iter().zip(transact(target, &reads)??) {
            let deadline_ms = reply.number().and_then(|time_ms| time_ms.checked_sub(POSTPONE_MS));
            if let Some(deadline_ms) = deadline_ms.filter(|deadline_ms| postponed.contains(deadline_ms)) {
                writes.push((key.db, command(&[b"PEXPIREAT", &key.name, &text(deadline_ms)])));
            }
        }
        let writes: Vec<_> = writes.iter().map(|(db, command)| (*db, command)).collect();
        transact(target, &writes)?.map(drop)
    }
}

pub fn run(options: &Options, source: &Endpoint, target: &mut Connection) -> Result<(String, bool), String> {
    keyspace::require_distinct(&mut source.connect()?, target)?;
    let saved = PositionFile::new(&options.temp_dir, &source.address);
    let (link, db, expiry) = if options.resume {
        let Position { replication_id, offset, db, started_ms, .. } = saved.read(&target.address)?;
        let link = Link::resume(source, &replication_id, offset);
        let link = link.map_err(|why| format!("{why}. {}", import::START_AGAIN))?;
        (link, db, Expiry { started_ms, has_postponed: true, scans: None })
    } else {
        saved.remove()?;
        let (mut link, started_ms) = (Link::open(source)?, now_ms());
        let file = import::map(&link.download(&options.temp_dir)?)?;
        let mut expiry = Expiry { started_ms, has_postponed: false, scans: None };
        let mut adjust =
            |deadline_ms| if options.follow { expiry.postpone(deadline_ms) } else { deadline_ms };
        let name = format!("the snapshot of {}", source.address);
        link.acknowledge();
        let loaded = import::load(options, &name, &file, target, &mut adjust, &mut || link.acknowledge())?;
        if !options.follow || !loaded.is_complete {
            return Ok((loaded.report, loaded.is_complete));
        }
        progress(loaded.report);
        (link, loaded.stream_db, expiry)
    };
    follow(source, link, db, expiry, (&saved, options.resume), target).map_err(|why| {
        let remedy = "Remove the cause, and repeat the command with --resume. If that fails, start again";
        format!("{why}. Pinion no longer follows the old server. {remedy}. {}", import::START_AGAIN)
    })?;
    saved.remove().map(|()| ("the proxy has taken over".to_owned(), true))
}

/// Applies the stream until the proxy takes over.
///
/// An import that `is_resuming` replays nothing until it has caught up. Pinion may have some of those writes
/// already, and its keys may have expired in the meantime.
fn follow(
    source: &Endpoint,
    mut link: Link,
    mut db: u32,
    mut expiry: Expiry,
    (saved, mut is_resuming): (&PositionFile, bool),
    target: &mut Connection,
) -> Result<(), String> {
    let (mut old, mut stale) = (Monitor { source, connection: None }, Stale::default());
    let (mut timer, mut commands) = (EverySecond::new(), 0);
    let (address, started_ms) = (target.address.clone(), expiry.started_ms);
    let save = |link: &Link, db: u32| {
        let (target, replication_id) = (address.clone(), link.replication_id.clone());
        saved.write(&Position { target, replication_id, offset: link.offset, db, started_ms })
    };
    save(&link, db)?;
    // `current_ms` is the last time at which Pinion had all writes that had arrived.
    let (mut current_ms, mut is_announced) = (started_ms, false);
    loop {
        link.acknowledge();
        let mut batch = match link.read(db) {
            Ok(batch) => batch,
            Err(why) => {
                progress(format!("{why}. Reconnecting"));
                link = Link::resume(source, &link.replication_id, link.offset)?;
                continue;
            }
        };
        let read_ms = now_ms();
        batch.groups.iter_mut().flatten().for_each(|write| expiry.adjust(&mut write.command));
        // Redis sends nothing after a snapshot until it has been acknowledged, so an empty socket
        // does not prove that the import has caught up.
        let end = link.offset + batch.bytes as u64;
        let close = end + if batch.bytes > 0 { CLOSE_BYTES } else { 0 };
        let is_current = batch.is_drained
            && (expiry.scans.is_some() || old.offset().is_some_and(|offset| offset <= close));
        batch.apply(&mut stale, is_resuming, &mut old, target)?;
        expiry.restore_moved(&batch, target)?;
        (db, link.offset) = (batch.db, end);
        commands += batch.groups.iter().map(Vec::len).sum::<usize>();
        is_resuming &= !is_current;
        if !is_resuming && !stale.is_empty() {
            let is_behind = expiry.scans.is_none();
            let mut adjust = |deadline_ms| if is_behind { expiry.postpone(deadline_ms) } else { deadline_ms };
            stale.copy(end, [old.connection()?, target], &mut adjust, &mut || link.acknowledge())?;
        }
        if is_current {
            current_ms = read_ms;
            expiry.restore_page(target)?;
        }
        let is_restored = expiry.is_restored() && stale.is_empty();
        if let Some(token) = batch.handover.filter(|_| is_restored)
            && handover::offer(target, &token)?
        {
            return Ok(());
        }
        if timer.is_due() || (is_restored && !is_announced) {
            // This also keeps an idle connection open.
            handover::announce(target, if is_restored { handover::FOLLOWING } else { "catching-up" })?;
            is_announced |= is_restored;
            if stale.is_empty() {
                save(&link, db)?;
            }
            let state = if is_restored { "following" } else { "catching up" };
            let lag = match old.offset().map(|offset| offset.saturating_sub(link.offset)) {
                Some(0) => "0 bytes".to_owned(),
                Some(bytes) => format!("{bytes} bytes, {} ms", now_ms().saturating_sub(current_ms)),
                None => "unknown".to_owned(),
            };
            progress(format!("{state}: lag {lag}; {commands} commands applied, offset {}", link.offset));
        }
        if batch.bytes == 0 && (expiry.is_restored() || !is_current) {
            wait_readable([link.stream.socket()], Duration::from_millis(100));
        }
    }
}
