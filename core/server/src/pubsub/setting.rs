//! Spreads `notify-keyspace-events` through the cluster.
//!
//! Each change gets a version, and the highest version wins. A core sends the value on each link
//! when the link comes up and when the version changes. So a node that restarts learns the value
//! before the votes arrive that could make it a leader.

use pinion_config::{EventClasses, Live, Notifications};
use pinion_protocol::bus::Packet;

use super::Context;

impl Context<'_> {
    /// Gives a version to a value that was changed on this node.
    #[cold]
    pub(super) fn stamp_setting(&mut self) {
        let (wall_ms, node) = (self.clock.now.wall_ms, self.bus.node.0);
        self.change_setting(|old| {
            let version = (wall_ms.max(old.version.0.saturating_add(1)), node);
            old.is_new.then_some(Notifications { version, is_new: false, ..old })
        });
    }

    /// Takes the value of another node if it is newer.
    pub(super) fn adopt_setting(&mut self, classes: u16, version: (u64, u64)) {
        self.change_setting(|old| {
            // A local change that has no version yet stays, and gets a higher one.
            let classes = if old.is_new { old.classes } else { EventClasses(classes) };
            (version > old.version).then_some(Notifications { classes, version, ..old })
        });
    }

    fn change_setting(&mut self, change: impl FnOnce(Notifications) -> Option<Notifications>) {
        let changed = |live: &Live| change(live.notifications).map(|new| live.notifying(new)).ok_or(());
        // An error means that the value stays.
        _ = self.live.published().update(changed);
        self.bus.setting = self.live.published().newest().notifications;
    }

    /// Sends the value on the links that lack it.
    pub(super) fn send_setting(&mut self) {
        let seen = self.live.notifications;
        if seen.version > self.bus.setting.version {
            self.bus.setting = seen;
        }
        let Notifications { classes, version, is_new } = self.bus.setting;
        if std::mem::replace(&mut self.bus.informed_version, version) != version {
            self.bus.peers.informed.clear();
        }
        if version != (0, 0) && !is_new && self.bus.peers.informed.len() < self.bus.peers.up.len() {
            let (peers, (time_ms, node)) = (&mut self.bus.peers, version);
            let uninformed = &peers.up - &std::mem::replace(&mut peers.informed, peers.up.clone());
            self.send_control(&uninformed, Packet::Setting { classes: classes.0, time_ms, node });
        }
    }
}
