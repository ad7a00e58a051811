//! The byte formats of keys, rows, batch headers and replies. `FORMAT.md` specifies those that are stored.

pub(crate) mod archive;
pub(crate) mod digest;
pub(crate) mod header;
pub(crate) mod identity;
pub mod key;
pub mod part;
pub mod rdb;
pub(crate) mod row;

/// The bytes are no archive of the expected kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the archived command is malformed")]
pub struct Malformed;

pub fn take_array<const N: usize>(input: &mut &[u8]) -> Result<[u8; N], Malformed> {
    let (array, rest) = input.split_first_chunk().ok_or(Malformed)?;
    *input = rest;
    Ok(*array)
}

/// Encodes metadata that is stored and sent as JSON, such as the catalog.
pub fn to_json(value: &impl serde::Serialize) -> Vec<u8> {
    serde_json::to_vec(value).expect("it consists of numbers and text")
}
