//! Whether a group takes the writes of pipelines without a wait at its gate.

/// Whether a group takes part in a round now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Admission {
    /// It does.
    Open,
    /// It does, except for the keys that are [claimed](crate::Groups::is_claimed).
    HasClaims,
    /// It will once memory or timestamps are available again.
    Throttled,
    Closed,
}
