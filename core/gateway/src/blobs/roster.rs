//! The *roster*: which nodes hold which blobs, where they listen, and how far their repairs have come.
//!
//! It is a copy of the member list in records, so that all nodes see its versions in one order.

use std::collections::BTreeMap;
use std::rc::Rc;

use super::Blobs;
use super::ranking::Ranking;
use crate::codec::{decode, encode, stored, unreadable};
use crate::store::{Error, Range, RequestStep};

pub(super) const KEY: &[u8] = b"blobs:roster";
/// The name of the [`Head`].
const HEAD: u8 = b'h';
// The id of a node follows these.
const ADDRESS: u8 = b'a';
pub(super) const MISSED: u8 = b'm';
pub(super) const PASS: u8 = b'p';
pub(super) const POLL_MS: u64 = 1000;

stored! {
    /// A voting member of the cluster.
    pub struct Member {
        /// Its id.
        pub node: u64,
        /// Its zone, or nothing.
        pub zone: String,
        /// Whether it is being decommissioned.
        pub is_leaving: bool,
    }
}

stored! {
    /// What decides the holders of a blob.
    pub struct Placement {
        /// The replication factor.
        pub copies: u64,
        /// The candidates.
        pub members: Vec<Member>,
    }
}

stored! {
    /// What a node knows of its cluster.
    pub struct View {
        /// The cluster's id. A restore and a forced recovery change it.
        pub cluster: u128,
        /// It is higher in a newer view of the same cluster.
        pub age: u64,
        /// The members.
        pub placement: Placement,
    }
}

stored! {
    pub struct Head {
        /// Rises by one with each change of the placement.
        pub version: u64,
        pub view: View,
    }
}

stored! {
    /// The result of a node's pass over all blobs.
    pub struct Pass {
        /// The version of the roster, and the node's [`MISSED`] token, when it began.
        pub version: u64,
        pub missed: u128,
        /// The blobs that the node should hold, but could not copy.
        pub missing: u64,
        /// Those that it should not hold, but could not delete yet.
        pub surplus: u64,
    }
}

/// Whether all blobs have all their copies.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Health {
    /// The placement that this refers to.
    pub placement: Placement,
    /// The members that may lack blobs which they should hold.
    pub behind: Vec<u64>,
    /// The copies that members have tried to make, without success.
    pub missing: u64,
}

#[derive(Default)]
pub(super) struct Roster {
    pub head: Head,
    pub addresses: BTreeMap<u64, String>,
    /// A random token that changes when a node has missed an upload.
    missed: BTreeMap<u64, u128>,
    passes: BTreeMap<u64, Pass>,
}

pub(super) fn name_of(kind: u8, node: u64) -> Vec<u8> {
    [&[kind][..], &node.to_be_bytes()].concat()
}

impl Roster {
    pub fn ranking(&self, id: u128) -> Ranking<'_> {
        Ranking::new(&self.head.view.placement, id)
    }

    pub fn has(&self, node: u64) -> bool {
        self.head.view.placement.members.iter().any(|member| member.node == node)
    }

    /// The result of a pass of a node that begins now, and leaves nothing to do.
    pub fn clean_pass(&self, node: u64) -> Pass {
        Pass {
            version: self.head.version,
            missed: self.missed.get(&node).copied().unwrap_or(0),
            ..Pass::default()
        }
    }

    fn health(&self) -> Health {
        let placement = self.head.view.placement.clone();
        let is_behind = |node: &u64| {
            self.passes.get(node).is_none_or(|pass| Pass { surplus: 0, ..*pass } != self.clean_pass(*node))
        };
        let behind = placement.members.iter().map(|member| member.node).filter(is_behind).collect();
        Health { placement, behind, missing: self.passes.values().map(|pass| pass.missing).sum() }
    }
}

impl Blobs {
    /// The roster as it was last read.
    pub(super) fn roster(&self) -> Rc<Roster> {
        self.roster.borrow().clone()
    }

    pub(super) async fn read_roster(&self) -> Result<Rc<Roster>, Error> {
        let mut roster = Roster::default();
        for (name, value) in
            self.store.read(Range { bytes_max: 8 << 20, ..Range::prefixed(KEY, b"", u32::MAX) }).await?
        {
            let node = name.last_chunk().map_or(0, |node| u64::from_be_bytes(*node));
            match *name.first().ok_or_else(unreadable)? {
                HEAD => roster.head = decode(&value)?,
                ADDRESS => drop(roster.addresses.insert(node, decode(&value)?)),
                MISSED => drop(roster.missed.insert(node, decode(&value)?)),
                PASS => drop(roster.passes.insert(node, decode(&value)?)),
                _ => {}
            }
        }
        // Replies can overtake each other.
        if roster.head.version >= self.roster().head.version {
            self.roster.replace(Rc::new(roster));
        }
        Ok(self.roster())
    }

    /// Reads the roster, and first brings it up to date with this node's view and address.
    pub(super) async fn update_roster(&self) -> Result<Rc<Roster>, Error> {
        let (roster, node) = (self.read_roster().await?, self.options.node);
        let (Some(view), head, mut steps) = (self.cluster.view(), &roster.head, Vec::new()) else {
            return Ok(roster);
        };
        let is_member = |node: u64| view.placement.members.iter().any(|member| member.node == node);
        if is_member(node) && roster.addresses.get(&node) != Some(&self.options.address) {
            steps.push(RequestStep::put(KEY, &name_of(ADDRESS, node), encode(&self.options.address)));
        }
        if head.version == 0 {
            steps.extend(self.sentinels().await);
        }
        let is_newer = view.age > head.view.age && view.placement != head.view.placement;
        if head.version == 0 || view.cluster != head.view.cluster || is_newer {
            let stored = Vec::from_iter((head.version > 0).then(|| (vec![HEAD], encode(head))));
            steps.push(RequestStep::Expect(Range::one(KEY, &[HEAD]), stored));
            let known = roster.addresses.keys().chain(roster.missed.keys()).chain(roster.passes.keys());
            for &gone in known.filter(|node| !is_member(**node)) {
                steps.extend(
                    [ADDRESS, MISSED, PASS].map(|kind| RequestStep::delete(KEY, &name_of(kind, gone))),
                );
            }
            steps.push(RequestStep::put(KEY, &[HEAD], encode(&Head { version: head.version + 1, view })));
        }
        if steps.is_empty() {
            return Ok(roster);
        }
        match self.store.request(&steps).await {
            Ok(_) => self.read_roster().await,
            // Another node has changed the head.
            Err(Error::Conflict) => Box::pin(self.update_roster()).await,
            Err(error) => Err(error),
        }
    }

    pub(super) async fn follow_members(&self) {
        loop {
            let roster = self.update_roster().await;
            self.is_cut_off.set(roster.is_err());
            if let Ok(roster) = roster {
                self.suspects.borrow_mut().retain(|node, _| roster.has(*node));
                self.cluster.report(roster.health());
            }
            self.store.sleep(POLL_MS).await;
        }
    }
}
