//! The part of the handshake that reveals an older copy of a data directory.
//!
//! A hello names the sender's start, and a welcome the last start that its sender has seen of the other node.
//! Both use the JSON field `start` beside those of the card, which older releases ignore.

use std::sync::Arc;

use pinion_shard::NodeId;
use pinion_shard::members::Register;

use super::Links;

/// The number of a start, and its random id.
pub(super) type Start = (u64, u64);

/// Adds a start to an encoded card.
pub(super) fn with_start(mut card: Vec<u8>, start: Option<Start>) -> Vec<u8> {
    if let Some((number, id)) = start {
        card.splice(1..1, format!(r#""start":[{number},{id}],"#).into_bytes());
    }
    card
}

pub(super) fn start_in(card: &[u8]) -> Option<Start> {
    let card: serde_json::Value = serde_json::from_slice(card).ok()?;
    card["start"][0].as_u64().zip(card["start"][1].as_u64())
}

/// A core's access to the starts that its node knows.
#[derive(Debug, Default)]
pub(super) struct Starts(Option<Arc<Register>>);

impl Starts {
    pub fn may_connect(&self) -> bool {
        self.0.as_ref().is_none_or(|it| it.starts.may_connect())
    }

    pub fn current(&self) -> Option<Start> {
        self.0.as_ref()?.starts.current()
    }

    pub fn seen(&self, peer: u64) -> Option<Start> {
        self.0.as_ref()?.starts.seen(NodeId(peer))
    }

    /// Call it for a guest that has sent a further packet, which shows that it has accepted its welcome.
    pub fn note(&self, (peer, start): (u64, Start)) {
        self.0.iter().for_each(|it| it.starts.note(NodeId(peer), start));
    }

    /// Fails if a welcome names a start that the node `own` lacks.
    pub fn verify(&self, own: u64, peer: u64, welcome: &[u8]) -> Result<(), String> {
        self.0
            .iter()
            .zip(start_in(welcome))
            .for_each(|(it, seen)| it.starts.verify(NodeId(own), NodeId(peer), seen));
        self.may_connect().then_some(()).ok_or_else(|| "this node is stopping".to_owned())
    }
}

impl Links {
    /// Makes the handshakes check the starts that `register` knows.
    #[doc(hidden)]
    pub fn check_starts(&mut self, register: Option<Arc<Register>>) {
        self.starts = Starts(register);
    }
}
