//! Private source files of the product, and the names that they need to compile here.
#![expect(dead_code, reason = "the models use only the transitions in these files")]

#[path = "../../../shard/state/src/replicated/records.rs"]
pub mod records;
#[path = "../../../shard/src/group/state.rs"]
pub mod replica_state;
#[path = "../../../shard/state/src/replicated/rounds.rs"]
pub mod rounds;

use std::hash::{Hash, Hasher};

use pinion_io::Mono;
use pinion_wal::LogIndex;

impl Hash for records::Records {
    /// The id of an attempt determines the rest of its record.
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        (self.forgotten.0, self.open.len()).hash(hasher);
        self.open
            .iter()
            .for_each(|(id, record_state)| (id, std::mem::discriminant(record_state)).hash(hasher));
    }
}

impl Hash for replica_state::Rows {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        hasher.write_u8(*self as u8);
    }
}

pub mod encoding {
    use crate::Malformed;

    pub fn take_array<const BYTES: usize>(input: &mut &[u8]) -> Result<[u8; BYTES], Malformed> {
        input.split_off(..BYTES).and_then(|bytes| bytes.try_into().ok()).ok_or(Malformed)
    }
}

fn put_count(out: &mut Vec<u8>, count: usize) {
    out.extend((count as u32).to_le_bytes());
}

/// `replica_state` adds methods to this type. They are compiled but never called.
struct Group {
    id: crate::GroupId,
    state: replica_state::ReplicaState,
    node: Box<dyn Surroundings>,
    machine: Box<dyn Surroundings>,
    outside: Option<()>,
    own_entry: Option<LogIndex>,
    is_set_up: bool,
}

/// What those methods call, on the group or on its fields.
trait Surroundings {
    fn applied(&self) -> pinion_wal::Entry;
    fn follows(&self) -> bool;
    fn has_joined(&self) -> bool;
    fn hears_leader(&self) -> bool;
    fn may_read(&self, now: Mono) -> bool;
    fn takes_proposals(&self) -> bool;
}

impl std::ops::Deref for Group {
    type Target = dyn Surroundings;

    fn deref(&self) -> &Self::Target {
        &*self.node
    }
}
