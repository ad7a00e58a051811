//! The type of the large futures that other crates await.

use std::pin::Pin;

/// A future whose code is compiled once.
///
/// The body of an `async fn` is compiled again in each crate that awaits it. A function without type
/// parameters avoids that if it returns this type and is marked `#[inline(never)]`.
pub type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + 'a>>;
