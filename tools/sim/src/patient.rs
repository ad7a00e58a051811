//! What the faults of a [`Plan`](pinion_shard_testkit::cluster::Plan) do to a cluster of whole nodes.

use std::ops::Range;

use pinion_io::Mono;
use pinion_server_testkit::Cluster;
use pinion_shard::Groups;
use pinion_shard_testkit::cluster::{Change, Fault, KEEPER, Subject, Trouble};
use pinion_state::{CLOCK_GROUP, FIRST_DATA_GROUP};
use pinion_testkit::disk::{Faults, Pattern};
use pinion_wal::GroupId;

/// A cluster, and when its faults end.
pub(super) struct Patient {
    pub cluster: Cluster,
    /// Whether operations of some disk were made to fail, or its tables damaged.
    pub has_failed: bool,
    /// The node whose tables were damaged. Nobody may have noticed yet, so no other one loses anything until it is replaced.
    pub harmed: Option<usize>,
    /// The read replica. It stays a member.
    pub reader: Option<usize>,
    /// Tables that were damaged.
    pub damaged: u64,
    /// By node: for how many milliseconds it was told to stand still, altogether.
    pub paused_ms: Vec<u64>,
    /// The cluster grows to so many nodes at most.
    places: usize,
    rng: fastrand::Rng,
    /// A node comes back on so many cores at most.
    cores_max: u16,
    /// When the network is well again.
    calm_at: Mono,
    /// By node: when it starts again if it is down, and after how many operations of its disk that start ends.
    back: Vec<Option<(Mono, Option<u64>)>>,
    /// By node: when its disk is well again.
    ill: Vec<Option<(Trouble, Mono)>>,
    /// By node: the milliseconds in which its wall clock is still to stand still.
    frozen: Vec<Range<u64>>,
}

/// How long bytes take when the network is well, in microseconds.
const DELAY_MICROS: u64 = 50;
/// Nobody is taken out of a cluster that has no more nodes.
const MEMBERS_MIN: usize = 3;

impl Patient {
    pub fn new(cluster: Cluster, places: usize, cores_max: u16, seed: u64) -> Self {
        let rng = fastrand::Rng::with_seed(seed ^ 0x7061_7469);
        Self {
            cluster,
            has_failed: false,
            harmed: None,
            reader: None,
            damaged: 0,
            paused_ms: vec![0; places],
            places,
            rng,
            cores_max,
            calm_at: Mono(u64::MAX),
            back: vec![None; places],
            ill: vec![None; places],
            frozen: vec![0..0; places],
        }
    }

    /// The state of the groups on every node.
    pub fn describe(&self) -> String {
        let node = |node: usize| {
            let Some(node) = self.cluster.node(node) else { return "down".to_owned() };
            node.machines().map(|core| core.owner().describe()).collect::<Vec<_>>().join(", ")
        };
        (0..self.cluster.count()).map(node).collect::<Vec<_>>().join("; ")
    }

    /// Ends every fault.
    pub fn heal(&mut self) {
        self.cluster.mend();
        self.end_due(Mono(u64::MAX));
    }

    /// Ends the faults that have lasted long enough, and starts nodes that have been away for long enough.
    pub fn end_due(&mut self, now: Mono) {
        if now >= self.calm_at {
            self.set_delay(DELAY_MICROS, Mono(u64::MAX));
            self.cluster.narrow(0);
        }
        for node in 0..self.cluster.count() {
            self.hold_clock(node, now);
            let has_ended = || self.cluster.node(node).is_some_and(|node| node.any_exit().is_some());
            if let Some((trouble, _)) = self.ill[node].take_if(|(_, until)| *until <= now || has_ended()) {
                // Another trouble may have come between a failure and the end of its core.
                let has_failed = trouble == Trouble::Failing || (self.has_failed && has_ended());
                self.cure(node);
                // What could not be read or written is not tried again before the next start.
                if has_failed {
                    self.crash(node, Pattern::RandomHalf, 1, None);
                }
            }
            if let Some((_, halt)) = self.back[node].take_if(|(due, _)| *due <= now) {
                if let Some(operations) = halt {
                    self.cluster.crash_starting(node, operations, Pattern::RandomHalf);
                }
                self.cluster.restart_on(node, self.rng.u16(1..=self.cores_max));
            }
        }
    }

    /// Takes back what a frozen wall clock has gone on by.
    fn hold_clock(&mut self, node: usize, now: Mono) {
        let frozen = &mut self.frozen[node];
        let to = (now.0 / 1_000_000).min(frozen.end);
        self.cluster
            .set_clock(node, std::mem::replace(&mut frozen.start, to).cast_signed() - to.cast_signed());
    }

    fn cure(&mut self, node: usize) {
        self.ill[node] = None;
        if let Some(disk) = self.cluster.node_mut(node).and_then(|node| node.disk_mut()) {
            disk.set_faults(Faults::default());
        }
    }

    fn crash(&mut self, node: usize, pattern: Pattern, away_ms: u64, halt: Option<u64>) {
        self.cure(node);
        self.cluster.crash(node, pattern);
        self.back[node] = Some((self.cluster.now().plus_millis(away_ms), halt));
    }

    /// A node crashes, and comes back with a flipped bit in every other table.
    fn damage(&mut self, node: usize) {
        self.crash(node, Pattern::Everything, 1, None);
        (self.harmed, self.has_failed) = (Some(node), true);
        let image = self.cluster.disk_mut(node).expect("it is down").image_mut();
        for (path, bytes) in image.paths() {
            if path.ends_with(".table") && bytes > 0 && self.rng.bool() {
                // Most of a small table is padding.
                let bytes = if self.rng.bool() { bytes.min(64) } else { bytes };
                image.flip(&path, self.rng.u64(..bytes), self.rng.u8(..8));
                self.damaged += 1;
            }
        }
    }

    /// The node that a fault names.
    pub fn named(&self, number: usize) -> usize {
        let count = self.cluster.count();
        let Some(behind) = number.checked_sub(KEEPER) else { return number % count };
        let term =
            |at: &usize| self.cluster.node(*at)?.machines().find_map(|core| core.owner().leads(CLOCK_GROUP));
        ((0..count).max_by_key(term).unwrap_or(0) + behind) % count
    }

    /// A node hears nobody for so long.
    fn deafen(&mut self, node: usize, millis: u64) {
        (0..self.cluster.count()).for_each(|other| self.cluster.cut(other, node, millis));
    }

    /// Nobody hears a node for so long.
    fn mute(&mut self, node: usize, millis: u64) {
        (0..self.cluster.count()).for_each(|other| self.cluster.cut(node, other, millis));
    }

    fn set_delay(&mut self, micros_max: u64, until: Mono) {
        self.calm_at = until;
        for node in 0..self.cluster.count() {
            if let Some(node) = self.cluster.node_mut(node) {
                node.set_delay(micros_max);
            }
        }
    }

    /// The leadership of a data group is handed over to whoever keeps up. Answers by whom, if that has begun.
    pub fn hand_over(&mut self, number: usize) -> Option<usize> {
        self.with_a_group(number, Groups::hand_over)
    }

    /// Tries something with one data group after the other, on all nodes. Answers where it has worked.
    fn with_a_group(
        &mut self,
        number: usize,
        attempt: impl Fn(&mut Groups, GroupId) -> bool,
    ) -> Option<usize> {
        let count = self.cluster.count();
        for at in (number..number + count).map(|at| at % count) {
            let Some(node) = self.cluster.node_mut(at) else { continue };
            for core in 0..node.machines().count() {
                let groups = node.machine_mut(core).owner_mut();
                let data: Vec<_> = groups.ids().filter(|group| *group >= FIRST_DATA_GROUP).collect();
                let mut in_turn = (0..data.len()).map(|ahead| data[(number + ahead) % data.len()]);
                if in_turn.any(|group| attempt(groups, group)) {
                    return Some(at);
                }
            }
        }
        None
    }
}

impl Subject for Patient {
    fn now(&self) -> Mono {
        self.cluster.now()
    }

    fn places(&self) -> usize {
        self.cluster.count()
    }

    fn suffer(&mut self, fault: Fault) -> bool {
        let count = self.cluster.count();
        let until = |millis| self.cluster.now().plus_millis(millis);
        // The next one from there on that runs.
        let running = |node: usize| {
            let node = self.named(node);
            (node..node + count).map(|node| node % count).find(|node| self.cluster.node(*node).is_some())
        };
        match fault {
            Fault::Crash { node, pattern, away_ms, halt } => {
                let Some(node) = running(node) else { return false };
                self.crash(node, pattern, away_ms, halt);
            }
            Fault::Pause { node, millis, deaf_ms } => {
                let Some(node) = running(node) else { return false };
                self.paused_ms[node] += millis;
                if let Some(deaf_ms) = deaf_ms {
                    self.deafen(node, millis + deaf_ms);
                }
                let node = self.cluster.node_mut(node).expect("it runs");
                let cores = node.machines().count();
                // All of its cores, or one.
                let paused = if millis % 2 == 0 { 0..cores } else { 0..1 };
                paused.for_each(|core| node.pause(core, millis));
            }
            Fault::CutOff { node, millis } => {
                self.deafen(self.named(node), millis);
                self.mute(self.named(node), millis);
            }
            Fault::CutOneWay { from, to, millis } => {
                let [from, to] = [from, to].map(|number| self.named(number));
                self.cluster.cut(from, if to == from { (from + 1) % count } else { to }, millis);
            }
            // Here nothing is lost within a connection: all of a node break.
            Fault::Deafen { millis } if millis % 2 == 0 => self.cluster.reset(millis as usize / 2 % count),
            Fault::Deafen { millis } => {
                let Some(leader) = self.hand_over(millis as usize) else { return false };
                self.deafen(leader, millis);
            }
            Fault::HandOverLate { group, late_ms } => {
                let Some(leader) = self.hand_over(group) else { return false };
                self.mute(leader, late_ms);
            }
            Fault::Weather { weather, millis } => {
                self.set_delay(weather.delay_micros_max, until(millis));
                // What loses packets is slow for a connection: down to 100 kB a second.
                self.cluster.narrow(u64::from(weather.lost_percent.saturating_sub(20)) * 1_000);
            }
            Fault::Disk { node, trouble, millis } => {
                let (Some(node), until) = (running(node), until(millis)) else { return false };
                self.has_failed |= trouble == Trouble::Failing;
                self.ill[node] = Some((trouble, until));
                let disk = self.cluster.node_mut(node).and_then(|node| node.disk_mut());
                disk.expect("it runs on one").set_faults(trouble.faults());
            }
            // Every other clock falls behind by standing still.
            Fault::SetClock { node, millis } if millis % 2 == -1 => {
                let now_ms = self.cluster.now().0 / 1_000_000;
                let node = self.named(node);
                self.frozen[node] = now_ms..now_ms + millis.unsigned_abs();
            }
            Fault::SetClock { node, millis } => self.cluster.set_clock(self.named(node), millis),
            Fault::Drift { node, percent } => self.cluster.drift(self.named(node), percent),
            Fault::CrashAll { .. } | Fault::Change(_) => unreachable!("these come one by one"),
        }
        true
    }

    fn is_ready_for(&self, _: Change) -> bool {
        // The scheduler may have left a range with two voters, and a lost disk would take its majority.
        let members = self.cluster.belonging().filter(|node| Some(*node) != self.reader).count();
        self.cluster.is_whole() && super::reshape::is_replicated(&self.cluster, members)
    }

    fn begin(&mut self, change: Change) -> Result<bool, String> {
        let members: Vec<usize> =
            self.cluster.belonging().filter(|node| Some(*node) != self.reader).collect();
        let member = |node: usize| members[node % members.len()];
        // With fewer a lost disk is a lost majority.
        let change = if members.len() < MEMBERS_MIN { Change::Join } else { change };
        let harmed = self.harmed.filter(|node| members.contains(node));
        let new = match change {
            Change::Leave(node) if members.len() > MEMBERS_MIN => {
                self.cluster.dismiss(member(node));
                return Ok(true);
            }
            Change::Damage(node) if harmed.is_none() => {
                self.damage(member(node));
                return Ok(true);
            }
            Change::Replace(node) | Change::Damage(node) | Change::Leave(node) => {
                let node = harmed.unwrap_or(member(node));
                self.harmed = None;
                self.cluster.replace(node);
                node
            }
            Change::Join => {
                match (self.cluster.belonging().count() < self.places).then(|| self.cluster.join()).flatten()
                {
                    Some(node) => node,
                    None => return Ok(self.hand_over(0).is_some()),
                }
            }
            Change::Move(number) => {
                let moved = self.with_a_group(number, |groups, group| groups.move_any(group, number));
                return Ok(moved.or_else(|| self.hand_over(number)).is_some());
            }
            Change::HandOver(number) => return Ok(self.hand_over(number).is_some()),
        };
        (self.back[new], self.ill[new]) = (None, None);
        Ok(true)
    }
}
