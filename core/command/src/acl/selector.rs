//! Commands together with the keys and channels that they may be used with.

use indexmap::IndexMap;
use pinion_io::planted;
use pinion_protocol::resp::Request;
use pinion_state::glob_matches;
use pinion_state::limits::PATTERN_BYTES_MAX;
use rustc_hash::FxBuildHasher;

use super::catalog::{self, Bit, Category, Known, Use};
use super::commands::Commands;
use super::rule::RuleError;
use crate::table::Spec;
use crate::usage::used_flags;

/// What a request may not do. The greater one says more, and is told when several selectors refuse.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Denied {
    /// To run the command.
    Command,
    /// To use the key that stands at this place among the arguments.
    Key(usize),
    /// To use the channel or the pattern at this index among the arguments.
    Channel(usize),
}

/// Patterns without duplicates, in the order in which they were added.
type Patterns<V> = IndexMap<Vec<u8>, V, FxBuildHasher>;

const fn no_patterns<V>() -> Patterns<V> {
    IndexMap::with_hasher(FxBuildHasher)
}

/// A set of allowed commands, with the keys and channels that they may use.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Selector {
    pub(super) commands: Commands,
    /// How the keys of each pattern may be used. `None`: all keys.
    keys: Option<Patterns<Use>>,
    /// `None`: all channels.
    channels: Option<Patterns<()>>,
}

impl Selector {
    /// One that allows nothing.
    #[must_use]
    pub const fn new() -> Self {
        Self { commands: Commands::NONE, keys: Some(no_patterns()), channels: Some(no_patterns()) }
    }

    /// From rules between parentheses.
    pub(super) fn parse(rules: &[u8]) -> Result<Self, RuleError> {
        let mut selector = Self::new();
        for rule in rules.split(u8::is_ascii_whitespace).filter(|rule| !rule.is_empty()) {
            selector.apply(rule)?;
        }
        Ok(selector)
    }

    /// Whether it allows everything, whatever comes later.
    #[must_use]
    pub fn is_all(&self) -> bool {
        self.commands.is_all() && self.keys.is_none() && self.channels.is_none()
    }

    /// Whether `other` is known to allow everything that this one allows. Patterns are compared as text.
    pub(super) fn is_within(&self, other: &Self) -> bool {
        fn are_within<V>(
            own: &Option<Patterns<V>>,
            other: &Option<Patterns<V>>,
            fits: fn(&V, &V) -> bool,
        ) -> bool {
            let Some(other) = other else { return true };
            let is_covered =
                |(pattern, own): (&Vec<u8>, &V)| other.get(pattern).is_some_and(|it| fits(own, it));
            own.as_ref().is_some_and(|own| own.iter().all(is_covered))
        }
        self.commands.is_within(&other.commands)
            && are_within(&self.keys, &other.keys, |own, other| {
                own.reads <= other.reads && own.writes <= other.writes
            })
            && are_within(&self.channels, &other.channels, |(), ()| true)
    }

    /// Whether it allows reading every key.
    pub(super) fn reads_all_keys(&self) -> bool {
        self.keys.as_ref().is_none_or(|patterns| patterns.get(&b"*"[..]).is_some_and(|allows| allows.reads))
    }

    /// Whether it allows reading this key.
    pub(super) fn reads_key(&self, name: &[u8]) -> bool {
        let permits = |(pattern, allows): (&Vec<u8>, &Use)| allows.reads && glob_matches(pattern, name);
        self.keys.as_ref().is_none_or(|patterns| patterns.iter().any(permits))
    }

    /// Follows one rule.
    ///
    /// # Errors
    /// When it is none; nothing is changed then.
    pub fn apply(&mut self, rule: &[u8]) -> Result<(), RuleError> {
        match &rule.to_ascii_lowercase()[..] {
            b"allkeys" | b"~*" => self.keys = None,
            b"resetkeys" => self.keys = Some(no_patterns()),
            b"allchannels" | b"&*" => self.channels = None,
            b"resetchannels" => self.channels = Some(no_patterns()),
            b"allcommands" | b"+@all" => self.commands = Commands::ALL,
            b"nocommands" | b"-@all" => self.commands = Commands::NONE,
            _ => match rule {
                [b'~' | b'%', ..] => self.allow_keys(rule)?,
                [b'&', pattern @ ..] => self.allow_channels(pattern)?,
                [sign @ (b'+' | b'-'), b'@', category @ ..] => {
                    let category = Category::named(category).ok_or(RuleError::Unknown)?;
                    self.commands.set_category(category, *sign == b'+');
                }
                [b'+', name @ ..] => self.allow_command(name)?,
                [b'-', name @ ..] => {
                    self.commands.set(catalog::find(name).ok_or(RuleError::Unknown)?, false);
                }
                _ => return Err(RuleError::Syntax),
            },
        }
        Ok(())
    }

    fn allow_keys(&mut self, rule: &[u8]) -> Result<(), RuleError> {
        let patterns = self.keys.as_mut().ok_or(RuleError::AfterAllKeys)?;
        let (allows, pattern) = match rule {
            [b'%', rest @ ..] => permission(rest)?,
            rest => (Use { reads: true, writes: true }, &rest[1..]),
        };
        check_pattern(pattern)?;
        let known = patterns.entry(pattern.to_vec()).or_default();
        known.reads |= allows.reads;
        known.writes |= allows.writes;
        Ok(())
    }

    fn allow_channels(&mut self, pattern: &[u8]) -> Result<(), RuleError> {
        let patterns = self.channels.as_mut().ok_or(RuleError::AfterAllChannels)?;
        check_pattern(pattern)?;
        patterns.insert(pattern.to_vec(), ());
        Ok(())
    }

    /// `get`, `config|get`, or with a first argument `select|0`.
    fn allow_command(&mut self, name: &[u8]) -> Result<(), RuleError> {
        let Some(bar) = memchr::memrchr(b'|', name) else {
            self.commands.set(catalog::find(name).ok_or(RuleError::Unknown)?, true);
            return Ok(());
        };
        let (container, argument) = (&name[..bar], &name[bar + 1..]);
        let bit = catalog::find(container).ok_or(RuleError::Unknown)?;
        let known = &catalog::all()[usize::from(bit)];
        if known.is_contained {
            return Err(RuleError::FirstArgument);
        }
        if argument.is_empty() || has_blanks(argument) {
            return Err(RuleError::Syntax);
        }
        if known.contains.is_empty() {
            self.commands.allow_with(bit, argument);
        } else {
            self.commands.set(catalog::find(name).ok_or(RuleError::Unknown)?, true);
        }
        Ok(())
    }

    /// Whether a request may be carried out, all of it.
    pub(super) fn check(&self, bit: Bit, spec: &Spec, request: &Request<'_>) -> Result<(), Denied> {
        let known = &catalog::all()[usize::from(bit)];
        if !known.for_all && !self.commands.permits(bit, request.get(1)) {
            return Err(Denied::Command);
        }
        if spec.group == "pubsub" {
            return self.check_channels(spec, request);
        }
        let Some(patterns) = &self.keys else { return Ok(()) };
        let looked_at = if planted::is("only-the-first-key-checked") { 1 } else { usize::MAX };
        let fixed = spec.keys.iter().flat_map(|keys| keys.indices(request.len())).enumerate();
        let fixed = fixed.map(|(number, place)| (place, use_of(known, spec, request, number)));
        let movable = spec.movable.iter().flat_map(|movable| (movable.find)(request));
        for (place, used) in
            fixed.chain(movable.map(|(at, flags)| (at, Use::of_flags(flags)))).take(looked_at)
        {
            let permits = |(pattern, allows): (&Vec<u8>, &Use)| {
                (allows.reads || !used.reads)
                    && (allows.writes || !used.writes)
                    && glob_matches(pattern, request.arg(place))
            };
            if !patterns.iter().any(permits) {
                return Err(Denied::Key(place));
            }
        }
        Ok(())
    }

    /// Checks the channels of a pub/sub command. Unsubscribing needs no permission.
    fn check_channels(&self, spec: &Spec, request: &Request<'_>) -> Result<(), Denied> {
        let end = match spec.name {
            "publish" | "spublish" => 2,
            "subscribe" | "psubscribe" | "ssubscribe" => request.len(),
            _ => return Ok(()),
        };
        let denied = (1..end).find(|&at| !self.allows_channel(request.arg(at), spec.name == "psubscribe"));
        denied.map_or(Ok(()), |at| Err(Denied::Channel(at)))
    }

    /// Whether a channel matches a rule. A subscribed pattern must be equal to one.
    pub(super) fn allows_channel(&self, name: &[u8], is_pattern: bool) -> bool {
        let allows = |rule: &[u8]| if is_pattern { rule == name } else { glob_matches(rule, name) };
        self.channels.as_ref().is_none_or(|rules| rules.iter().any(|(rule, _)| allows(rule)))
    }

    /// Its keys as rules; nothing when there are none.
    pub(super) fn describe_keys(&self, out: &mut Vec<u8>) {
        let Some(patterns) = &self.keys else { return out.extend_from_slice(b"~*") };
        for (number, (pattern, allows)) in patterns.iter().enumerate() {
            if number > 0 {
                out.push(b' ');
            }
            out.extend_from_slice(match allows {
                Use { reads: true, writes: true } => b"~",
                Use { reads: true, .. } => b"%R~",
                Use { .. } => b"%W~",
            });
            out.extend_from_slice(pattern);
        }
    }

    /// Its channels, likewise.
    pub(super) fn describe_channels(&self, out: &mut Vec<u8>) {
        let Some(patterns) = &self.channels else { return out.extend_from_slice(b"&*") };
        for (number, pattern) in patterns.keys().enumerate() {
            out.extend_from_slice(if number > 0 { b" &" } else { b"&" });
            out.extend_from_slice(pattern);
        }
    }

    /// Its commands, likewise.
    pub(super) fn describe_commands(&self, out: &mut Vec<u8>) {
        self.commands.describe(out);
    }

    /// All of it as rules.
    pub(super) fn describe(&self, out: &mut Vec<u8>) {
        let start = out.len();
        self.describe_keys(out);
        if out.len() > start {
            out.push(b' ');
        }
        if self.channels.is_some() {
            out.extend_from_slice(b"resetchannels ");
        }
        let start = out.len();
        self.describe_channels(out);
        if out.len() > start {
            out.push(b' ');
        }
        self.describe_commands(out);
    }
}

impl Default for Selector {
    fn default() -> Self {
        Self::new()
    }
}

/// How the key of this number is used by a request.
#[inline]
fn use_of(known: &Known, spec: &Spec, request: &Request<'_>, number: usize) -> Use {
    match number {
        0 if known.use_varies => Use::of_flags(used_flags(spec, request)),
        0 => known.uses[0],
        _ => known.uses[1],
    }
}

/// What stands between the percent sign and the tilde, each letter once, and the pattern behind it.
fn permission(rule: &[u8]) -> Result<(Use, &[u8]), RuleError> {
    let mut allows = Use::default();
    for (at, byte) in rule.iter().enumerate() {
        match byte.to_ascii_uppercase() {
            b'R' if !allows.reads => allows.reads = true,
            b'W' if !allows.writes => allows.writes = true,
            b'~' if allows != Use::default() => return Ok((allows, &rule[at + 1..])),
            _ => return Err(RuleError::Syntax),
        }
    }
    // Without a tilde the oracle takes the letters, and the empty pattern.
    if allows == Use::default() { Err(RuleError::Syntax) } else { Ok((allows, &[])) }
}

fn check_pattern(pattern: &[u8]) -> Result<(), RuleError> {
    if has_blanks(pattern) {
        return Err(RuleError::Syntax);
    }
    if pattern.len() > PATTERN_BYTES_MAX { Err(RuleError::PatternTooLong) } else { Ok(()) }
}

/// Whether there are blanks or zeros, which neither names nor patterns may have: they stand in lines.
#[must_use]
pub fn has_blanks(text: &[u8]) -> bool {
    text.iter().any(|byte| matches!(byte, b' ' | b'\t'..=b'\r' | 0))
}
