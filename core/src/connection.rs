//! Client connections: input, the order of replies, backpressure and timeouts.

pub(crate) mod blocking;
pub mod clients;
pub mod conn;
pub mod gathering;
pub(crate) mod intake;
pub(crate) mod monitors;
pub mod portion;
pub mod router;
pub(crate) mod settle;
pub(crate) mod timeouts;
pub(crate) mod wait;
