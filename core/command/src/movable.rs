//! Keys whose positions depend on other arguments, such as those of LMPOP and XREAD.

use pinion_protocol::resp::{Request, parse_i64};

/// The index of a key among the arguments, and the flags that say how the command uses it.
pub type KeyUse = (usize, &'static str);

/// The keys of a command besides its fixed [`Keys`](super::Keys).
#[derive(Clone, Copy, Debug)]
pub struct Movable {
    /// What COMMAND INFO reports.
    pub specs: &'static [KeySpec],
    /// Finds the keys of a request that has the right arity. ACLs rely on it, so it must find every
    /// key that the parser uses.
    pub find: fn(&Request<'_>) -> Vec<KeyUse>,
}

/// A key specification of COMMAND INFO.
#[derive(Clone, Copy, Debug)]
pub struct KeySpec {
    /// How the keys are used.
    pub flags: &'static str,
    /// A remark for client libraries.
    pub notes: &'static str,
    /// Where the search for keys begins.
    pub begin: Begin,
    /// Which arguments from there on are keys.
    pub extent: Extent,
}

/// Where the search for keys begins.
#[derive(Clone, Copy, Debug)]
pub enum Begin {
    /// At this argument.
    Index(i32),
    /// After this keyword, which is looked for from this argument on.
    Keyword(&'static str, i32),
    /// Only the server can tell.
    Unknown,
}

/// Which arguments are keys, counted from where the search begins.
#[derive(Clone, Copy, Debug)]
pub enum Extent {
    /// A range of arguments.
    Range {
        /// The offset of the last key. A negative one counts from the end.
        last: i32,
        /// The distance between two keys.
        step: i32,
        /// If it is above 1, only this fraction of the remaining arguments are keys.
        limit: i32,
    },
    /// The first argument is the number of keys, which follow it.
    Counted,
    /// Only the server can tell.
    Unknown,
}

impl KeySpec {
    /// Argument `index` is the number of keys, which follow it.
    #[must_use]
    pub const fn counted(index: i32, flags: &'static str) -> Self {
        Self { flags, notes: "", begin: Begin::Index(index), extent: Extent::Counted }
    }
}

/// The keys that follow their number in argument `index`. There are none if the number is invalid.
#[must_use]
pub fn counted_keys(request: &Request<'_>, index: usize, flags: &'static str) -> Vec<KeyUse> {
    let count = request.get(index).and_then(parse_i64).and_then(|count| usize::try_from(count).ok());
    let count = count.filter(|&count| count < request.len() - index).unwrap_or(0);
    (index + 1..=index + count).map(|at| (at, flags)).collect()
}
