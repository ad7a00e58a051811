//! Topology changes: nodes join, leave, lose their disks and are replaced, and leaderships are
//! transferred.

use pinion_io::Mono;
use pinion_shard::{Groups, ReplicaHealth};
use pinion_state::{CATALOG_GROUP, NodeId};
use pinion_testkit::disk::{Faults, Image, Pattern, SimDisk};

use super::plan::Change;
use super::{Cluster, NodeSlot};
use crate::crash::SimNode;

/// What the list of members shall have.
#[derive(Clone, Copy, Debug)]
pub(super) enum Wanted {
    Member(NodeId, Option<NodeId>),
    Gone(NodeId),
}

/// Nobody is taken out of a cluster that has no more nodes.
const MEMBERS_MIN: usize = 3;
/// Bits that flip on the disk of a node.
const FLIPS: u32 = 4;
/// For so long a damaged node runs alone, in microseconds.
const ALONE_MICROS: u64 = 200_000;

impl Cluster {
    /// Whether one more disk may be lost: all members know that the voters of every group are those of the last change. As long as one does not, it
    /// asks for the votes of those before as well.
    pub fn has_followed(&self) -> bool {
        let knows =
            |core: &Groups| core.groups_changing() == 0 && core.cluster_members().version == self.versions;
        let follows =
            |place: &NodeSlot| place.node.as_ref().is_some_and(|node| node.cores().iter().all(knows));
        self.wanted.is_none() && self.places.iter().filter(|place| place.belongs).all(follows)
    }

    /// Whether the list of members is as it shall be, and nobody is where the next one comes: then it need not wait for the groups.
    pub fn has_room(&self) -> bool {
        let free = self.places.iter().find(|place| !place.belongs);
        self.wanted.is_none() && free.is_some_and(|place| place.node.is_none() && place.image.is_none())
    }

    /// Begins a change. Answers whether it could.
    pub fn change(&mut self, change: Change) -> Result<bool, String> {
        let members: Vec<usize> = (0..self.places.len()).filter(|at| self.places[*at].belongs).collect();
        let free = (0..self.places.len()).find(|at| !self.places[*at].belongs);
        let member = |node: usize| members[node % members.len()];
        match (change, free) {
            // With fewer a lost disk is a lost majority.
            (_, Some(at)) if members.len() < MEMBERS_MIN => self.join(at)?,
            (Change::Replace(node), _) => self.replace(member(node))?,
            (Change::Damage(node), _) => {
                self.damage(member(node))?;
                self.replace(member(node))?;
            }
            (Change::Join, Some(at)) => self.join(at)?,
            (Change::Leave(node), _) if members.len() > MEMBERS_MIN => self.dismiss(member(node)),
            (Change::HandOver(group) | Change::Leave(group), _) => {
                return Ok(self.hand_over(group).is_some());
            }
            (Change::Move(number), _) => {
                return Ok(self.move_replica(number) || self.hand_over(number).is_some());
            }
            (Change::Join, None) => return Ok(self.hand_over(0).is_some()),
        }
        Ok(true)
    }

    /// A node ends, its disk with it, and a new one is started in its place.
    pub fn replace(&mut self, at: usize) -> Result<(), String> {
        let gone = self.places[at].options.node;
        self.vacate(at);
        self.welcome(at, Some(gone))
    }

    /// One more node is started.
    pub fn join(&mut self, at: usize) -> Result<(), String> {
        self.vacate(at);
        self.welcome(at, None)
    }

    /// Ends whoever was here, for ever. The next one has a number that leads here as well.
    fn vacate(&mut self, at: usize) {
        self.crash(at, Pattern::Nothing);
        let (count, place) = (self.places.len() as u64, &mut self.places[at]);
        if place.image.take().is_some() {
            place.options.node.0 += count;
        }
        (place.paused, place.halt) = (Mono(0), None);
    }

    fn welcome(&mut self, at: usize, replaces: Option<NodeId>) -> Result<(), String> {
        self.places[at].belongs = true;
        self.wanted = Some(Wanted::Member(self.places[at].options.node, replaces));
        self.versions += 1;
        self.start(at)
    }

    /// A node is taken out, though nothing is wrong with it. It runs on, and nobody needs it.
    pub fn dismiss(&mut self, at: usize) {
        self.places[at].belongs = false;
        self.wanted = Some(Wanted::Gone(self.places[at].options.node));
        self.versions += 1;
    }

    /// The leadership of a data group is handed over to whoever keeps up. Answers by whom, if that has begun.
    pub fn hand_over(&mut self, number: usize) -> Option<usize> {
        let group = self.groups[number % self.groups.len()];
        let leader = self.leader_of(group)?;
        let place = &mut self.places[leader];
        place.due = self.now;
        place.node.as_mut()?.hand_over(group).then_some(leader)
    }

    /// A replica of a data group is moved. Answers whether that has begun.
    pub fn move_replica(&mut self, number: usize) -> bool {
        let group = self.groups[number % self.groups.len()];
        let Some(leader) = self.leader_of(group) else { return false };
        let place = &mut self.places[leader];
        place.due = self.now;
        place.node.as_mut().is_some_and(|node| node.move_any(group, number))
    }

    /// Bits flip on the disk of a node while it is down. What it says of itself when it is started alone is right, or it refuses.
    fn damage(&mut self, at: usize) -> Result<(), String> {
        self.crash(at, Pattern::Everything);
        let place = &mut self.places[at];
        let mut image = place.image.clone().expect("it ran until now");
        (0..FLIPS).for_each(|_| flip(&mut image, &mut self.rng));
        let sim = SimDisk::from_image(image, self.rng.u64(..), Faults::default());
        let Ok(mut node) = SimNode::start(sim, place.options.clone()) else {
            self.refused += 1;
            return Ok(());
        };
        node.pass(ALONE_MICROS);
        let is_damaged = |core: &Groups| {
            core.ids().any(|group| core.replica_health(group) != Some(&ReplicaHealth::Healthy))
        };
        self.refused += u64::from(node.cores().iter().any(is_damaged));
        for &group in &self.groups {
            let Some((index, digest)) = node.state_of(group) else { continue };
            if self.judge.digest(group, index).is_some_and(|seen| seen != digest) {
                return Err(format!(
                    "damaged node {at} tells other rows after entry {index} of group {group}"
                ));
            }
        }
        Ok(())
    }

    /// Asks the catalog for what is wanted, until it is so.
    pub fn ask_for_change(&mut self) {
        let Some(change) = self.wanted else { return };
        let Some(leader) = self.leader_of(CATALOG_GROUP) else { return };
        let place = &mut self.places[leader];
        let Some(node) = place.node.as_mut().filter(|_| place.paused <= self.now) else { return };
        let members = node.cores()[0].cluster_members().clone();
        // Whoever is asked may have lost the catalog meanwhile.
        let (is_so, _) = match change {
            Wanted::Member(joins, replaces) => (members.has(joins), node.admit(joins, replaces)),
            Wanted::Gone(leaves) => (!members.has(leaves), node.dismiss(leaves)),
        };
        if is_so {
            self.wanted = None;
        }
    }
}

fn flip(image: &mut Image, rng: &mut fastrand::Rng) {
    let files: Vec<(String, u64)> = image.paths().into_iter().filter(|(_, bytes)| *bytes > 0).collect();
    let (path, bytes) = &files[rng.usize(..files.len())];
    image.flip(path, rng.u64(..*bytes), rng.u8(..8));
}
