//! Builds the hello that opens a link, and answers the hello of a remote requester.

use pinion_protocol::handshake::{Change, Handshake};
use pinion_runtime::Outbox;
use pinion_state::members::Level;
use serde_json::{Value, json};

use super::starts::Start;
use super::{Kind, Links, News, answers_there, packet};

/// The JSON fields of a hello or a welcome beside those of the handshake. Older releases ignore the
/// ones they lack.
#[derive(Debug, Default)]
pub(super) struct Extras {
    /// In a hello: the sender's start. In a welcome: the last start that the sender has seen of the receiver.
    pub start: Option<Start>,
    /// In a welcome: the durable blocks in each log that the receiver has reported since that start.
    pub progress: Vec<u64>,
    /// In a hello: the member that the sender has last reached at the dialed address.
    pub expected: Option<u64>,
}

impl Extras {
    pub fn read(handshake: &[u8]) -> Self {
        let handshake: Value = serde_json::from_slice(handshake).unwrap_or_default();
        let progress = handshake["progress"].as_array().into_iter().flatten().map_while(Value::as_u64);
        Self {
            start: handshake["start"][0].as_u64().zip(handshake["start"][1].as_u64()),
            progress: progress.collect(),
            expected: handshake["expected"].as_u64(),
        }
    }

    /// Adds these fields to an encoded handshake.
    fn add_to(self, mut handshake: Vec<u8>) -> Vec<u8> {
        let progress = Some(self.progress).filter(|logs| !logs.is_empty());
        let fields =
            [("start", json!(self.start)), ("progress", json!(progress)), ("expected", json!(self.expected))];
        for (name, value) in fields.into_iter().filter(|(_, value)| !value.is_null()) {
            handshake.splice(1..1, format!(r#""{name}":{value},"#).into_bytes());
        }
        handshake
    }
}

impl Links {
    /// The body of the first packet on the link to the peer in a place.
    pub(super) fn hello(&self, place: usize) -> Vec<u8> {
        let (start, expected) = (self.starts.current(), self.member_expected_at(place));
        Extras { start, expected, ..Extras::default() }
            .add_to(self.handshake(Some(self.peers[place].address.clone())))
    }

    /// Answers the hello of the remote requester at an index. An error closes its connection.
    pub(super) fn greet(
        &mut self,
        place: usize,
        hello: &[u8],
        outbox: &mut Outbox,
        news: &mut Vec<News>,
    ) -> Result<(), String> {
        let (handshake, extras, welcome) =
            (Handshake::read(hello)?, Extras::read(hello), self.handshake(None));
        if let Some(expected) = extras.expected {
            self.hear_claim(&handshake, expected, self.remote_requesters[place].stream.heard_at);
        }
        let (own, remote_requester) = (&self.own, &mut self.remote_requesters[place]);
        let misnamed = own
            .other_name(&handshake)
            .filter(|_| matches!(handshake.change, Some(Change::Join(_) | Change::JoinAsReader)));
        if let Some(change) =
            handshake.change.filter(|_| misnamed.is_none() && own.protocol_with(&handshake).is_some())
        {
            news.push(News::Change(remote_requester.name, handshake.node, Level(handshake.level), change));
            return Ok(());
        }
        let objection = own.objection(&handshake);
        // A node that is bootstrapping only asks who this one is, but it must understand the answer.
        let is_judged = handshake.cluster.is_some() || own.protocol_with(&handshake).is_none();
        let mut refusal = misnamed.or(objection.filter(|_| is_judged));
        if handshake.dialed.as_ref().is_some_and(|dialed| *dialed != own.endpoint())
            && handshake.node == own.node
        {
            refusal = Some("that address leads to this node itself".to_owned());
        } else if refusal.is_none() && handshake.cluster.is_some() {
            // Also if it is refused below: this node then dials it, and so tells it the right endpoint.
            news.push(News::Met([vec![handshake.endpoint()], handshake.known_endpoints()].concat()));
            refusal =
                handshake.dialed.as_ref().filter(|it| **it != own.endpoint()).map(|_| answers_there(own));
        }
        if let Some(objection) = refusal {
            packet::put(&mut remote_requester.stream.out, Kind::Refusal, |out| {
                out.extend(objection.as_bytes())
            });
            remote_requester.stream.flush(outbox);
            return Err(objection);
        }
        // Nodes compare the factor of the first start. A tool, which has no id, needs the one in force.
        let welcome = match self.changed_factor.filter(|_| handshake.node == 0) {
            None => welcome,
            replication_factor => Handshake { replication_factor, ..Handshake::read(&welcome)? }.to_bytes(),
        };
        let welcome = self.starts.seen(handshake.node).add_to(welcome);
        packet::put(&mut remote_requester.stream.out, Kind::Welcome, |out| out.extend(welcome));
        if handshake.cluster.is_none() {
            remote_requester.stream.flush(outbox);
            return Err(String::new());
        }
        let from = (handshake.node, handshake.core);
        (remote_requester.from, remote_requester.start) =
            (Some(from), extras.start.map(|start| (handshake.node, start)));
        remote_requester.announce(self.announced);
        // The other core has given up the connection that it had before.
        for (at, other) in self.remote_requesters.iter_mut().enumerate() {
            other.stream.is_over |= at != place && other.from == Some(from);
        }
        Ok(())
    }
}
