//! The leader's side of validated reads. They wait and execute like other reads, and their origin learns whether the
//! result may differ from that at an earlier moment.

use pinion_state::{Prepared, Replies, ReplyTo, Since};

use super::Group;

impl Group {
    /// The moment that a read is validated against after it has waited here.
    pub(super) fn since_after_wait(&self, read: &Prepared<'_>) -> Option<Since> {
        read.since.map(|since| match since {
            Since::NOW if self.leads_ready() => {
                Since { at: self.machine.apply.published(), time_ms: self.served_time_ms }
            }
            // What a follower has applied may not be visible at its leader yet.
            Since::NOW => Since::default(),
            since => since,
        })
    }
}

/// Validates a read that is about to execute with this expiry time.
#[inline]
pub(super) fn validate(
    (group, apply): (pinion_wal::GroupId, &pinion_state::Apply),
    read: &Prepared<'_>,
    time_ms: u64,
    to: ReplyTo,
    out: &mut dyn Replies,
) {
    if read.since.is_some_and(|since| !apply.is_unchanged(read, since, time_ms)) {
        out.read_changed(to, group, Since { at: apply.published(), time_ms });
    }
}
