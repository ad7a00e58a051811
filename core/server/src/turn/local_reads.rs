//! Answers MGET and EXISTS in one step, if this core leads the groups of all their keys, or else without locks.

use pinion_cluster::coordinator::Job;
use pinion_command::{Keyed, KeyedKind};
use pinion_protocol::resp::Encoder;
use pinion_runtime::ConnId;
use pinion_state::KeyType;
use pinion_state::transaction::Peekable;

use super::Core;

/// A larger read takes its usual path, which lets other clients run in between.
const KEYS_MAX: usize = 1_024;
const REPLY_BYTES_MAX: usize = 128 << 10;
/// The expected bytes of a reply per key.
const KEY_REPLY_BYTES: usize = 96;

fn is_short_read(keyed: &Keyed<'_>) -> bool {
    matches!(keyed.kind, KeyedKind::MGet | KeyedKind::Exists) && (2..=KEYS_MAX).contains(&keyed.len())
}

impl Core {
    /// The job of a command whose keys are in several groups.
    pub(super) fn job_of_keyed(&self, conn: ConnId, keyed: &Keyed<'_>) -> Job {
        if !is_short_read(keyed) {
            return self.job_of(conn, keyed.operation());
        }
        let keys = (0..keyed.len()).flat_map(|index| keyed.items(index));
        Job::of_peekable(Peekable::new(self.databases(conn).selected, keyed.kind == KeyedKind::MGet, keys))
    }

    /// Returns `None` if the command must take its usual path.
    #[inline(never)]
    pub(super) fn read_locally(&mut self, conn: ConnId, keyed: &Keyed<'_>) -> Option<()> {
        // The read takes effect now, so all earlier commands of its connection must have.
        let connection = self.connections.router.conns.get(conn).filter(|it| it.ring.is_empty())?;
        if !is_short_read(keyed) {
            return None;
        }
        let (mut keys, mut groups) = (Vec::with_capacity(keyed.len()), Vec::with_capacity(keyed.len()));
        for key in keyed.keys() {
            let route = Some(self.cluster.routes.of_key(&key)).filter(|it| it.core == self.settings.core)?;
            keys.push(key);
            groups.push(route.group);
        }
        let (mut reply, database) =
            (Vec::with_capacity(keys.len() * KEY_REPLY_BYTES), connection.session.client.database);
        let (mut encoder, local) = (Encoder::new(&mut reply, connection.protocol()), &mut self.owner);
        if keyed.kind == KeyedKind::Exists {
            let mut count = 0;
            local.read_together(&keys, &groups, database, &mut |row| {
                count += i64::from(row.is_some());
                Some(())
            })?;
            encoder.integer(count);
        } else {
            let mut room_bytes = REPLY_BYTES_MAX.min(self.connections.router.spare_bytes());
            encoder.array(keys.len());
            local.read_together(&keys, &groups, database, &mut |row| {
                match row.filter(|row| row.kind == KeyType::String) {
                    Some(row) => {
                        room_bytes = room_bytes.checked_sub(row.value.len())?;
                        encoder.bulk(row.value);
                    }
                    None => encoder.null(),
                }
                Some(())
            })?;
        }
        self.connections.router.counters.reads += 1;
        self.connections.portion().take_unpacked(keys.len() * KEY_REPLY_BYTES);
        self.connections.answer_encoded(conn, &reply);
        Some(())
    }
}
