//! The [encoding](crate::codec) of stored values and receipt handles, with the errors of SQS.

use super::fault::{Fault, Result};
pub(super) use crate::codec::{Field, encode, stored};

pub fn decode<T: Field>(bytes: &[u8]) -> Result<T> {
    crate::codec::decode(bytes).map_err(|_| Fault::unreadable())
}
