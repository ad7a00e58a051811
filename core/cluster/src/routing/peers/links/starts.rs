//! The messages that reveal an older copy of a data directory.
//!
//! A hello names the sender's start. A link then reports the progress of its core's log with each ping, if that has
//! changed. A welcome names the last start and the progress that its sender has seen of the other node.

use std::sync::Arc;

use pinion_protocol::handshake::PROTOCOL_OF_PROGRESS;
use pinion_shard::cluster_view::ClusterView;
use pinion_state::{CoreId, NodeId};

use super::greeting::Extras;
use super::{Kind, Links, Peer, State, packet};

/// The number of a start, and its random id.
pub(super) type Start = (u64, u64);

/// A core's access to the starts that its node knows.
#[derive(Debug, Default)]
pub(super) struct Starts(pub Option<Arc<ClusterView>>);

impl Starts {
    pub fn may_connect(&self) -> bool {
        self.0.as_ref().is_none_or(|it| it.starts.may_connect())
    }

    pub fn current(&self) -> Option<Start> {
        self.0.as_ref()?.starts.current()
    }

    /// What a welcome tells a peer about itself.
    pub fn seen(&self, peer: u64) -> Extras {
        let (start, progress) = self.0.as_ref().and_then(|it| it.starts.seen(NodeId(peer))).unzip();
        Extras { start, progress: progress.unwrap_or_default(), ..Extras::default() }
    }

    /// Call it for a remote requester that has sent a further packet, which shows that it has
    /// accepted its welcome.
    pub fn note(&self, (peer, start): (u64, Start)) {
        self.0.iter().for_each(|it| it.starts.note(NodeId(peer), start));
    }

    /// Takes the body of a progress packet from a core of a peer.
    pub fn note_progress(&self, (peer, core): (u64, u16), body: &[u8]) -> Result<(), String> {
        let (&[number, id, blocks], []) = body.as_chunks() else {
            return Err("its progress report is malformed".to_owned());
        };
        let [number, id, blocks] = [number, id, blocks].map(u64::from_le_bytes);
        self.0
            .iter()
            .for_each(|it| it.starts.note_progress(NodeId(peer), (number, id), CoreId(core), blocks));
        Ok(())
    }

    /// Adds the progress of `core` to the link to `peer`, if it has changed and the peer understands it.
    pub fn report_progress(&self, core: u16, peer: &mut Peer) {
        let Peer { state: State::Up(stream, _), handshake: Some(handshake), reported_blocks, .. } = peer
        else {
            return;
        };
        let Some((cluster_view, (number, id))) = self.0.as_ref().zip(self.current()) else { return };
        let blocks = cluster_view.starts.stable(CoreId(core));
        if handshake.protocol >= PROTOCOL_OF_PROGRESS && std::mem::replace(reported_blocks, blocks) != blocks
        {
            let body = [number, id, blocks].map(u64::to_le_bytes);
            packet::put(&mut stream.out, Kind::Progress, |out| out.extend(body.as_flattened()));
        }
    }

    /// Fails if a welcome names a start or progress that the node `own` lacks.
    pub fn verify(&self, own: u64, peer: u64, welcome: &[u8]) -> Result<(), String> {
        let Extras { start, progress, .. } = Extras::read(welcome);
        if let Some((cluster_view, start)) = self.0.as_ref().zip(start) {
            cluster_view.starts.verify(NodeId(own), NodeId(peer), start, &progress);
        }
        self.may_connect().then_some(()).ok_or_else(|| "this node is stopping".to_owned())
    }
}

impl Links {
    /// Makes the handshakes check the starts that `cluster_view` knows.
    pub fn check_starts(&mut self, cluster_view: Arc<ClusterView>) {
        self.starts = Starts(Some(cluster_view));
    }
}
