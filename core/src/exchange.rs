//! Sends operations to group leaders and collects their typed replies.

pub mod depart;
pub(crate) mod execute;
pub mod flight;
pub(crate) mod forward;
pub mod message;
