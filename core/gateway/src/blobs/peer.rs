//! The calls between the blob stores of a cluster. A node calls itself in the same way.

use std::io::ErrorKind;
use std::ops::Range;

use bytes::Bytes;

use super::Blobs;
use super::format::{CHUNK_BYTES, is_intact, path_of};
use super::liveness::PROBE_ID;
use crate::codec::{decode, encode, stored};

/// The longest head, body or answer of a call.
pub const MESSAGE_BYTES_MAX: usize = CHUNK_BYTES as usize;
const CALL_TIMEOUT_MS: u64 = 10_000;
/// After a timeout, a node is asked last for this long, or until a call to it succeeds.
const SUSPECT_MS: u64 = 60_000;
/// The most damaged files that wait for a repair. The scrubber finds further ones again.
const DAMAGED_MAX: usize = 10_000;

/// A request to another node.
#[derive(Clone, Debug)]
pub struct Call {
    /// What to do.
    pub head: Vec<u8>,
    /// The bytes to write.
    pub body: Bytes,
}

/// What a call does with some bytes of a file.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Verb {
    Write = 0,
    WriteLast = 1,
    Read = 2,
    /// Verifies them, and that the node decides what it keeps by the same roster as the caller.
    Confirm = 3,
    /// Deletes the whole file.
    Delete = 4,
    /// Checks that the file exists. Only a node that has said that it is full is asked.
    Find = 5,
}

stored! {
    pub struct Head {
        /// The callee. Another process may have taken over its address.
        pub cluster: u128,
        pub node: u64,
        pub verb: u64,
        pub id: u128,
        pub offset: u64,
        pub len: u64,
        pub pass_version: u64,
    }
}

impl Blobs {
    /// Executes a call.
    ///
    /// # Errors
    /// Why it has failed, for people.
    pub async fn answer(&self, Call { head, body }: Call) -> Result<Bytes, String> {
        let malformed = || "the call is malformed, or from a newer version".to_owned();
        let Head { cluster, node, verb, id, offset, len, pass_version } =
            decode(&head).map_err(|_| malformed())?;
        if (Some(cluster), node) != (self.cluster.view().map(|view| view.cluster), self.options.node) {
            return Err("another node has its address, or it is still starting".to_owned());
        }
        let verbs = [Verb::Write, Verb::WriteLast, Verb::Read, Verb::Confirm, Verb::Delete, Verb::Find];
        let verb = verbs
            .into_iter()
            .find(|known| *known as u64 == verb && len <= CHUNK_BYTES)
            .ok_or_else(malformed)?;
        let done = match verb {
            Verb::Read => return self.read_file(id, offset, len).await,
            Verb::Confirm if self.pass_version.get() != Some(pass_version) => {
                return Err("it follows another roster".to_owned());
            }
            Verb::Confirm => return self.read_file(id, offset, len).await.map(|_| Bytes::new()),
            Verb::Find if self.damaged.borrow().contains(&id) => return Err("its copy is damaged".to_owned()),
            Verb::Find => self.volume.read(id, 0, 0).await.map(drop),
            Verb::Delete if id == PROBE_ID => return self.answer_probe().await,
            Verb::Delete => self.volume.delete((id, false)).await.and(self.volume.delete((id, true)).await),
            _ if body.len() as u64 != len || !is_intact(id, offset, &body) => {
                return Err("the network has damaged a chunk".to_owned());
            }
            Verb::Write | Verb::WriteLast => {
                self.volume.write(id, offset, body, verb == Verb::WriteLast).await
            }
        };
        done.map(|()| Bytes::new()).map_err(|error| error.to_string())
    }

    /// Reads and verifies frames of a local file. Damage schedules its repair.
    pub(super) async fn read_file(&self, id: u128, offset: u64, len: u64) -> Result<Bytes, String> {
        let why = match self.volume.read(id, offset, len as usize).await {
            Ok(bytes) if is_intact(id, offset, &bytes) => return Ok(bytes),
            Err(error) if error.kind() == ErrorKind::NotFound => return Err("it has no copy".to_owned()),
            Ok(_) => "a checksum does not match".to_owned(),
            Err(error) => error.to_string(),
        };
        let why = format!("cannot read the object file {} after offset {offset}: {why}", path_of((id, true)));
        let damaged = &mut *self.damaged.borrow_mut();
        if damaged.len() < DAMAGED_MAX && damaged.insert(id) {
            tracing::error!("{why}. The node copies it again if another node has it");
        }
        Err(why)
    }

    pub(super) fn suspect(&self, node: u64) {
        self.suspects.borrow_mut().insert(node, self.store.now_ms());
    }

    pub(super) fn is_suspect(&self, node: u64) -> bool {
        self.suspects
            .borrow()
            .get(&node)
            .is_some_and(|since| self.store.now_ms().abs_diff(*since) < SUSPECT_MS)
    }

    pub(super) async fn call(
        &self,
        node: u64,
        verb: Verb,
        id: u128,
        bytes: Range<u64>,
        body: Bytes,
    ) -> Result<Bytes, String> {
        let (roster, offset, len) = (self.roster(), bytes.start, bytes.end - bytes.start);
        let (cluster, pass_version) = (roster.head.view.cluster, self.pass_version.get().unwrap_or(0));
        let call = Call {
            head: encode(&Head { cluster, node, verb: verb as u64, id, offset, len, pass_version }),
            body,
        };
        let answer = async {
            if node == self.options.node {
                return self.answer(call).await;
            }
            let address = roster.addresses.get(&node).ok_or("it stores no objects. Start it with s3-port")?;
            let answer = self.cluster.call(address, call).await?;
            let is_whole = verb != Verb::Read || answer.len() as u64 == len && is_intact(id, offset, &answer);
            if is_whole { Ok(answer) } else { Err("the network has damaged a chunk".to_owned()) }
        };
        let answer = self.within(CALL_TIMEOUT_MS, answer).await.unwrap_or_else(|| {
            self.suspect(node);
            Err("it does not answer".to_owned())
        });
        // A node with slow writes can answer a probe quickly.
        if answer.is_ok() && id != PROBE_ID {
            self.suspects.borrow_mut().remove(&node);
        }
        answer.map_err(|why| format!("node {node:012x}: {why}"))
    }

    /// Writes a chunk at an offset of a node's file.
    pub(super) async fn send(
        &self,
        node: u64,
        id: u128,
        offset: u64,
        chunk: Bytes,
        is_last: bool,
    ) -> Result<(), String> {
        let verb = if is_last { Verb::WriteLast } else { Verb::Write };
        self.call(node, verb, id, offset..offset + chunk.len() as u64, chunk).await.map(drop)
    }
}
