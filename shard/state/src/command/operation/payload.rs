//! DUMP, RESTORE and DEBUG OBJECT of collections. The payloads are in the [RDB format](crate::rdb).
//!
//! The client's core converts the payloads of strings, so that strings need no feature level.

mod dump;
mod restore;

pub(crate) use dump::serialize;

use crate::Key;
use crate::command::tx::{Done, Tx};

operations! {
    family 12;

    /// RESTORE. `value` is the payload between its type byte `kind` and its `version`. A `ttl_ms` of
    /// 0 means no expiry. Otherwise it is a duration, or a Unix time if it `is_absolute`.
    write 1 Restore {
        key: Key<'a>, replace: bool, ttl_ms: i64, is_absolute: bool, kind: u8, version: u64, value: &'a [u8]
    } => restore;
    /// DUMP. It replies like GET for a string or an absent key, and with an array that holds the
    /// payload for a collection.
    read 2 Dump { key: Key<'a> } => dump;
    /// DEBUG OBJECT. It replies like GET for a string or an absent key, and with an array of the
    /// encoding and the serialized length for a collection.
    read 3 Describe { key: Key<'a> } => describe;
    /// RESTORE of a JSON document, whose canonical text is `value`. With `pages`, of a Bloom filter, whose
    /// header is `value`.
    write 4 RestoreModule {
        key: Key<'a>, replace: bool, ttl_ms: i64, is_absolute: bool, value: &'a [u8], pages: Option<&'a [u8]>,
    } => restore_module;
}

// These futures are large and rare, so they are boxed.

async fn restore(tx: &mut Tx, arguments: Restore<'_>) -> Done {
    Box::pin(restore::restore(tx, arguments)).await
}

async fn restore_module(tx: &mut Tx, arguments: RestoreModule<'_>) -> Done {
    Box::pin(restore::restore_module(tx, arguments)).await
}

async fn dump(tx: &mut Tx, Dump { key }: Dump<'_>) -> Done {
    Box::pin(dump::reply(tx, key, false)).await
}

async fn describe(tx: &mut Tx, Describe { key }: Describe<'_>) -> Done {
    Box::pin(dump::reply(tx, key, true)).await
}
