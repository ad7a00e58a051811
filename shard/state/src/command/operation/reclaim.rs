//! Deleting the element rows of a collection that no longer exists.
//!
//! A group's leader finds such rows in the background and logs this operation.

use pinion_lsm::Timestamp;

use super::Sequence;
use crate::Key;
use crate::command::tx::{Done, Need, Tx};
use crate::encoding::part::Part;

operations! {
    family 2;

    /// Deletes the named element rows, unless the key still refers to their generation.
    /// `bytes` is the size of their values.
    write 1 Reclaim { key: Key<'a>, generation: u64, bytes: u64, names: Sequence<'a, &'a [u8]> } => reclaim;
}

async fn reclaim(tx: &mut Tx, Reclaim { key, generation, bytes, names }: Reclaim<'_>) -> Done {
    let generation = Timestamp(generation);
    let found = tx.find(key, Need::Head).await?;
    if found.stored()?.is_none_or(|row| row.generation != Some(generation)) {
        let elements = tx.elements(key, generation);
        tx.removed.bytes = bytes as usize;
        for name in names.iter() {
            tx.pace().await?;
            tx.delete_element(&elements, name)?;
        }
    }
    tx.reply(Part::Ok)
}

impl super::Operation<'_> {
    /// Whether it is a [`Reclaim`].
    #[must_use]
    pub fn reclaims_rows(&self) -> bool {
        self.bytes().starts_with(&Reclaim::OPCODE)
    }
}
