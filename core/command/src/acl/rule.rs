//! What is wrong with a rule, in the words of the oracle, and how rules are put together from arguments.

use pinion_state::limits::PATTERN_BYTES_MAX;

use crate::error::text;

/// Why a rule is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RuleError {
    /// There is no such command or category.
    #[error("Unknown command or category name in ACL")]
    Unknown,
    /// It is no rule.
    #[error("Syntax error")]
    Syntax,
    /// A pattern of keys beside all keys.
    #[error(
        "Adding a pattern after the * pattern (or the 'allkeys' flag) is not valid and does not have any effect. Try \
         'resetkeys' to start with an empty list of patterns"
    )]
    AfterAllKeys,
    /// A pattern of channels beside all channels.
    #[error(
        "Adding a pattern after the * pattern (or the 'allchannels' flag) is not valid and does not have any effect. Try \
         'resetchannels' to start with an empty list of channels"
    )]
    AfterAllChannels,
    /// The user has no such password.
    #[error("The password you are trying to remove from the user does not exist")]
    NoSuchPassword,
    /// It is no hash.
    #[error(
        "The password hash must be exactly 64 characters and contain only lowercase hexadecimal characters"
    )]
    Hash,
    /// A first argument of a subcommand.
    #[error("Allowing first-arg of a subcommand is not supported")]
    FirstArgument,
    /// A pattern beyond the limit.
    #[error("The pattern is longer than {PATTERN_BYTES_MAX} bytes")]
    PatternTooLong,
}

/// Why the rules of a user are refused, all of them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RulesError {
    /// A parenthesis is not closed; the argument that opens it.
    Open(Vec<u8>),
    /// This rule makes no sense.
    Rule(Vec<u8>, RuleError),
}

impl RulesError {
    /// The error as ACL SETUSER answers it.
    #[must_use]
    pub fn text(&self) -> Vec<u8> {
        match self {
            Self::Open(argument) => {
                [b"ERR Unmatched parenthesis in acl selector starting at '", text(argument), b"'."].concat()
            }
            Self::Rule(rule, error) => {
                [b"ERR Error in ACL SETUSER modifier '", text(rule), b"': ", error.to_string().as_bytes()]
                    .concat()
            }
        }
    }
}

/// Puts selectors together that were given as several arguments: `(+get` and `~a)`.
///
/// # Errors
/// When a parenthesis is not closed.
pub(super) fn joined<'a>(arguments: impl IntoIterator<Item = &'a [u8]>) -> Result<Vec<Vec<u8>>, RulesError> {
    let mut rules = Vec::new();
    // The argument that opens a selector, and the selector so far.
    let mut open: Option<(&[u8], Vec<u8>)> = None;
    for argument in arguments {
        if open.is_none() && argument.starts_with(b"(") && !argument.ends_with(b")") {
            open = Some((argument, argument.to_vec()));
        } else if let Some((_, selector)) = &mut open {
            selector.push(b' ');
            selector.extend_from_slice(argument);
            if argument.ends_with(b")") {
                rules.extend(open.take().map(|(_, selector)| selector));
            }
        } else {
            rules.push(argument.to_vec());
        }
    }
    match open {
        Some((argument, _)) => Err(RulesError::Open(argument.to_vec())),
        None => Ok(rules),
    }
}
