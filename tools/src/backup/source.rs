//! The cluster that is backed up or exported: its snapshots, and the rows in them.

use std::borrow::Cow;
use std::ops::Range;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::JoinHandle;
use std::time::Duration;

use pinion_gateway::blobs::format::{chunks, file_bytes_of, is_intact};
use pinion_lsm::Timestamp;
use pinion_protocol::resp::reply::Value;
use pinion_state::members::Level;
use pinion_state::snapshot::{Cut, Page};

use super::nodes::{Nodes, field_of};
use super::objects::{blob_of, chunk_row};
use crate::migrate::connection::{elements, error_code, strings};
use crate::migrate::progress;

/// A pin ends this long after its last renewal. That releases the snapshot of a process that was killed.
const LEASE_MS: u64 = 60_000;
const RENEWAL_INTERVAL: Duration = Duration::from_secs(10);
/// After a failure, the nodes are dialed for this long.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(30);
/// A pin comes too late if the cluster stalls for a second after the cut.
const PIN_ATTEMPTS: u32 = 5;

/// Why rows could not be read or stored.
pub(crate) enum Failure {
    /// The server cannot serve this snapshot, or these changes. It can serve all rows of a new one.
    Snapshot(String),
    /// The earlier backups are damaged, or their key is gone. A full backup needs none of them.
    Chain(String),
    Other(String),
}

impl From<String> for Failure {
    fn from(why: String) -> Self {
        Self::Other(why)
    }
}

impl From<Failure> for String {
    fn from(failure: Failure) -> Self {
        match failure {
            Failure::Chain(why) => format!("{why}. With --full, a backup needs no earlier one"),
            Failure::Snapshot(why) | Failure::Other(why) => why,
        }
    }
}

pub(crate) struct Source {
    pub nodes: Nodes,
    skips_lost_objects: bool,
}

/// A pinned snapshot. A thread renews the pin, and removes it when this is dropped.
pub(crate) struct Snapshot {
    pub cut: Cut,
    /// No row needs a higher feature level.
    pub level: Level,
    /// Where the rows of each keyspace begin.
    pub cursors: Vec<Vec<u8>>,
    renewer: Option<(mpsc::Sender<()>, JoinHandle<()>)>,
}

impl Drop for Snapshot {
    fn drop(&mut self) {
        if let Some((stop, thread)) = self.renewer.take() {
            drop(stop);
            let _ = thread.join();
        }
    }
}

/// The value of a row.
pub(crate) enum Content<'a> {
    /// `None` if it is deleted.
    Row(Option<&'a [u8]>),
    /// A chunk of an [object file](super::objects). It never changes, and is read only on demand.
    Chunk(&'a mut Source, u128, Range<u64>),
}

impl<'a> Content<'a> {
    pub fn read(self) -> Result<Option<Cow<'a, [u8]>>, String> {
        let (source, id, Range { start, end }) = match self {
            Self::Row(value) => return Ok(value.map(Cow::Borrowed)),
            Self::Chunk(source, id, bytes) => (source, id, bytes),
        };
        let name = format!("{id:032x}");
        match source.call(
            &[b"PINION", b"SNAPSHOT", b"BLOB", name.as_bytes(), &text(start), &text(end - start)],
            RECONNECT_TIMEOUT,
        )? {
            Value::Bulk(Some(bytes)) if bytes.len() as u64 == end - start && is_intact(id, start, &bytes) => {
                Ok(Some(bytes.into()))
            }
            Value::Error(why) => {
                progress(format!("the backup lacks a part of an S3 object: {why}"));
                Ok(None)
            }
            _ => Err(source.unexpected()),
        }
    }
}

fn text(number: u64) -> Vec<u8> {
    number.to_string().into_bytes()
}

impl Source {
    pub const fn new(nodes: Nodes, skips_lost_objects: bool) -> Self {
        Self { nodes, skips_lost_objects }
    }

    /// Sends a command that may be repeated, and explains a refusal.
    fn call(&mut self, command: &[&[u8]], timeout: Duration) -> Result<Value, Failure> {
        let reply = self.nodes.call(command, timeout)?;
        let (Value::Error(why), address) = (&reply, self.nodes.address()) else { return Ok(reply) };
        let refusal =
            format!("{address} refused {} {}: {why}", command[0].escape_ascii(), command[1].escape_ascii());
        Err(match error_code(&reply) {
            "NOSNAPSHOT" | "NOCHANGES" => Failure::Snapshot(refusal),
            "NOOBJECT" if self.skips_lost_objects => return Ok(reply),
            "NOOBJECT" => format!("{refusal}. If it is lost for good, pass --skip-lost-objects").into(),
            "NOPERM" => format!("{refusal}. The user needs +pinion|snapshot +acl|list +info").into(),
            "ERR" => format!("{refusal}. The server must be Pinion, and as new as this pinionctl").into(),
            _ => refusal.into(),
        })
    }

    fn pin(&mut self, at: Timestamp, lease_ms: u64, timeout: Duration) -> Result<Value, Failure> {
        self.call(&[b"PINION", b"SNAPSHOT", b"PIN", &text(at.0), &text(lease_ms)], timeout)
    }

    /// The rules of the users on this node.
    pub fn users(&mut self) -> Result<Vec<String>, String> {
        let lines =
            strings(self.call(&[b"ACL", b"LIST"], RECONNECT_TIMEOUT)?).into_iter().map(String::from_utf8);
        lines
            .collect::<Result<_, _>>()
            .map_err(|_| "an ACL rule is not UTF-8, so no ACL file can hold it. Change that rule".to_owned())
    }

    /// A field of INFO.
    pub fn info(&mut self, section: &str, field: &str) -> Result<Option<String>, String> {
        Ok(field_of(&self.call(&[b"INFO", section.as_bytes()], RECONNECT_TIMEOUT)?, field))
    }

    /// The feature level in force. Release 0.2 does not report it.
    fn level(&mut self) -> Result<Level, String> {
        let Some(text) = self.info("server", "feature_level")? else { return Ok(Level::RELEASE_0_2) };
        let level = text.parse().ok().map(Level).filter(|level| *level <= Level::OWN);
        level.ok_or_else(|| self.unexpected())
    }

    /// Takes and pins a new snapshot.
    pub fn snapshot(&mut self) -> Result<Snapshot, String> {
        self.nodes.discover(RECONNECT_TIMEOUT)?;
        let mut attempts = 0;
        loop {
            let cut = match elements(self.call(&[b"PINION", b"SNAPSHOT", b"CUT"], RECONNECT_TIMEOUT)?)[..] {
                [Value::Int(at), Value::Int(time_ms), Value::Int(time_shift_ms)] => {
                    Cut { at: Timestamp(at.cast_unsigned()), time_ms: time_ms.cast_unsigned(), time_shift_ms }
                }
                _ => return Err(self.unexpected()),
            };
            // It also removes a pin that only some groups have accepted.
            let mut snapshot = Snapshot {
                cut,
                level: Level::OWN,
                cursors: Vec::new(),
                renewer: Some(self.start_renewer(cut.at)),
            };
            attempts += 1;
            match self.pin(cut.at, LEASE_MS, RECONNECT_TIMEOUT) {
                Err(Failure::Snapshot(_)) if attempts < PIN_ATTEMPTS => {}
                reply => {
                    snapshot.cursors = strings(reply?);
                    snapshot.level = self.level()?;
                    return if snapshot.cursors.is_empty() { Err(self.unexpected()) } else { Ok(snapshot) };
                }
            }
        }
    }

    fn start_renewer(&self, at: Timestamp) -> (mpsc::Sender<()>, JoinHandle<()>) {
        let ((stop, stopped), mut source) =
            (mpsc::channel(), Self { nodes: self.nodes.unconnected(), ..*self });
        // The reader learns of a lost pin from its next page, and a pin that stays expires.
        let thread = std::thread::spawn(move || {
            while stopped.recv_timeout(RENEWAL_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                let _ = source.pin(at, LEASE_MS, Duration::ZERO);
            }
            let _ = source.pin(at, 0, Duration::ZERO);
        });
        (stop, thread)
    }

    /// The encoded [`Page`] that begins at the row key `from`.
    pub fn page(
        &mut self,
        snapshot: &Snapshot,
        since: Option<&Snapshot>,
        from: &[u8],
    ) -> Result<Vec<u8>, Failure> {
        let (at, since) = (text(snapshot.cut.at.0), since.map(|since| text(since.cut.at.0)));
        let command = [&b"PINION"[..], b"SNAPSHOT", b"READ", &at, from].into_iter().chain(since.as_deref());
        match self.call(&Vec::from_iter(command), RECONNECT_TIMEOUT)? {
            Value::Bulk(Some(page)) => Ok(page),
            _ => Err(self.unexpected().into()),
        }
    }

    /// Passes all rows of a snapshot to `each`, in order, or only those that have changed `since` another.
    pub fn read(
        &mut self,
        snapshot: &Snapshot,
        since: Option<&Snapshot>,
        mut each: impl FnMut(&[u8], Content<'_>) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        for first in &snapshot.cursors {
            let mut cursor = Some(first.clone());
            while let Some(from) = cursor {
                let page = self.page(snapshot, since, &from)?;
                let page = Page::decode(&page).map_err(|_| self.unexpected())?;
                for (row, value) in page.rows.iter() {
                    each(row, Content::Row(value))?;
                    if let Some((id, value)) = blob_of(row).zip(value) {
                        for chunk in chunks(0..file_bytes_of(value).map_err(|_| self.unexpected())?) {
                            each(&chunk_row(row, chunk.start), Content::Chunk(self, id, chunk))?;
                        }
                    }
                }
                cursor = page.next.map(<[u8]>::to_vec);
            }
        }
        Ok(())
    }

    pub fn unexpected(&self) -> String {
        format!(
            "{} sent an unexpected reply: use the pinionctl of the server's version",
            self.nodes.address()
        )
    }
}
