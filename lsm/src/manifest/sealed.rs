//! Encrypts the records of a manifest, which hold row keys and the owner's state.
//!
//! An encrypted record has one field, which older programs refuse. Each record gets a data key of its
//! own. Encryption lies above the checksums of the sectors, so a missing key never looks like damage.

use std::collections::BTreeMap;

use pinion_io::crypto::{FileKey, KeyId, Keys, Opener, Sealer, Unopened};

use super::State;
use super::edit::{SEALED, put_field};
use crate::error::{Flaw, OpenError};
use crate::format::{Origin, Put, Take, blob_path, corruption, table_path};
use crate::ids::TreeId;

/// The wrapping keys that the records of one manifest use, each with the key of one of those records.
#[derive(Default)]
pub(super) struct RecordKeys(pub BTreeMap<Option<KeyId>, FileKey>);

impl RecordKeys {
    /// The record to store at `offset` for an encoded edit.
    pub fn seal(&mut self, keys: &Keys, origin: Origin, offset: u64, edit: Vec<u8>) -> Vec<u8> {
        let (mut sealer, mut message, mut record) = (Sealer::new(keys), Vec::new(), Vec::new());
        self.0.insert(sealer.key().id(), sealer.key().clone());
        let Some(message) = sealer.seal(&associated(origin, offset), &edit, &mut message) else {
            return edit;
        };
        put_field(&mut record, SEALED, message);
        record
    }

    /// The encoded edit in the record at `offset` of the file `path`.
    pub fn open(
        &mut self,
        keys: &Keys,
        (path, origin): (&str, Origin),
        offset: u64,
        record: &[u8],
    ) -> Result<Vec<u8>, OpenError> {
        let [SEALED, _flags, contents @ ..] = record else {
            self.0.insert(None, keys.open_file_key(None).expect("plaintext needs no key"));
            return Ok(record.to_vec());
        };
        let mut opener = Opener::new(keys.clone());
        let opened =
            opener.open(&associated(origin, offset), Take::new(contents).string().unwrap_or_default());
        let edit = opened.map_err(|error| match error {
            Unopened::Key(error) => OpenError::Key { file: path.to_owned(), error },
            Unopened::NotAuthentic => corruption(path, offset, Flaw::Authentication, 1u64, 0u64).into(),
        })?;
        self.0.insert(opener.last_key().id(), opener.last_key().clone());
        Ok(edit)
    }
}

fn associated(origin: Origin, offset: u64) -> Vec<u8> {
    let mut bytes = b"PINM".to_vec();
    bytes.put_u32(origin.tree.0);
    bytes.put_u64(origin.number.0);
    bytes.put_u64(offset);
    bytes
}

impl State {
    /// Unwraps the data keys of its files. Those of files that edits have removed are not needed.
    pub(super) fn unlock(&mut self, keys: &Keys, tree: TreeId) -> Result<(), OpenError> {
        for (_, table) in self.tables.values_mut() {
            let key = keys.open_file_key(table.key.wrapped());
            table.key = key.map_err(|error| OpenError::Key { file: table_path(tree, table.file), error })?;
        }
        for blobs in self.blobs.values_mut() {
            let key = keys.open_file_key(blobs.key.wrapped());
            blobs.key = key.map_err(|error| OpenError::Key { file: blob_path(tree, blobs.number), error })?;
        }
        Ok(())
    }
}
