//! The former path of the [Linux host](super::linux), from when io_uring was its only back end.

pub use super::linux::{Host as Uring, HostOptions as UringOptions, *};
