//! What was refused, and to whom: ACL LOG.
//!
//! Each core keeps the newest entries of its connections; for a reader those of all cores are [merged]. What happens again
//! within a minute is counted in the entry that is there.

use std::cmp::Reverse;
use std::collections::VecDeque;

use super::selector::Denied;

/// Entries of the log, at most.
pub const LOG_MAX: usize = 4_096;
/// Bytes of a key or a name that an entry keeps.
pub const OBJECT_BYTES_MAX: usize = 256;
/// What is older is not counted on.
const SAME_MILLIS: u64 = 60_000;
/// Entries that are looked at for one that is the same.
const LOOKED_AT: usize = 10;

/// Why something was refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reason {
    /// The user may not run the command.
    Command,
    /// It may not use a key of it.
    Key,
    /// It is off, is not there, or has another password.
    Auth,
    /// It may not use a channel of the command.
    Channel,
}

impl Reason {
    const ALL: [Self; 4] = [Self::Command, Self::Key, Self::Auth, Self::Channel];

    /// The name that the reference server uses.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Command => "command",
            Self::Key => "key",
            Self::Auth => "auth",
            Self::Channel => "channel",
        }
    }
}

impl From<Denied> for Reason {
    fn from(denied: Denied) -> Self {
        match denied {
            Denied::Command => Self::Command,
            Denied::Key(_) => Self::Key,
            Denied::Channel(_) => Self::Channel,
        }
    }
}

/// An entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Denial {
    /// How often it happened.
    pub count: u64,
    /// Why.
    pub reason: Reason,
    /// The command or the key.
    pub object: Vec<u8>,
    /// The user; if it was to log in, as the client named it.
    pub username: Vec<u8>,
    /// When it happened last, in milliseconds since 1970.
    pub wall_ms: u64,
    /// The client that was refused last, as CLIENT INFO shows it.
    pub client: Vec<u8>,
}

impl Denial {
    /// One that has just happened.
    #[must_use]
    pub fn new(reason: Reason, object: &[u8], username: &[u8], wall_ms: u64, client: Vec<u8>) -> Self {
        let [object, username] =
            [object, username].map(|text| text[..text.len().min(OBJECT_BYTES_MAX)].to_vec());
        Self { count: 1, reason, object, username, wall_ms, client }
    }

    fn is_like(&self, other: &Self) -> bool {
        self.reason == other.reason
            && self.wall_ms.abs_diff(other.wall_ms) <= SAME_MILLIS
            && self.object == other.object
            && self.username == other.username
    }
}

/// What a core keeps, newest first.
#[derive(Debug, Default)]
pub struct Log {
    entries: VecDeque<Denial>,
}

impl Log {
    /// Notes what happened; at most `max` entries stay.
    pub fn note(&mut self, mut denial: Denial, max: usize) {
        let known = self.entries.iter().take(LOOKED_AT).position(|entry| entry.is_like(&denial));
        if let Some(before) = known.and_then(|at| self.entries.remove(at)) {
            denial.count += before.count;
        }
        self.entries.push_front(denial);
        self.entries.truncate(max);
    }

    /// Forgets everything.
    pub fn reset(&mut self) {
        self.entries.clear();
    }

    /// Appends all entries, for a sibling core.
    pub fn write(&self, out: &mut Vec<u8>) {
        for entry in &self.entries {
            let number =
                Reason::ALL.iter().position(|reason| *reason == entry.reason).expect("it is one of them");
            for number in [entry.count, number as u64, entry.wall_ms] {
                out.extend_from_slice(&number.to_le_bytes());
            }
            for text in [&entry.object, &entry.username, &entry.client] {
                out.extend_from_slice(&(text.len() as u64).to_le_bytes());
                out.extend_from_slice(text);
            }
        }
    }
}

/// What [`Log::write`] wrote on several cores.
///
/// # Panics
/// When it did not.
#[must_use]
pub fn read_denials(answers: &[Vec<u8>]) -> Vec<Denial> {
    let mut denials = Vec::new();
    for mut rest in answers.iter().map(|answer| &answer[..]) {
        while !rest.is_empty() {
            let [count, reason, wall_ms] = [(); 3].map(|()| number(&mut rest));
            let [object, username, client] = [(); 3].map(|()| text(&mut rest));
            let reason = Reason::ALL[reason as usize];
            denials.push(Denial { count, reason, object, username, wall_ms, client });
        }
    }
    denials
}

fn number(bytes: &mut &[u8]) -> u64 {
    let (number, rest) = bytes.split_first_chunk().expect("a log of another version");
    *bytes = rest;
    u64::from_le_bytes(*number)
}

fn text(bytes: &mut &[u8]) -> Vec<u8> {
    let len = number(bytes) as usize;
    let (text, rest) = bytes.split_at(len);
    *bytes = rest;
    text.to_vec()
}

/// What one core would have kept that saw everything: newest first, at most `max`.
#[must_use]
pub fn merged(mut denials: Vec<Denial>, max: usize) -> Vec<Denial> {
    denials.sort_by_key(|denial| Reverse(denial.wall_ms));
    let mut whole: Vec<Denial> = Vec::new();
    for denial in denials {
        match whole.iter_mut().rev().take(LOOKED_AT).find(|entry| entry.is_like(&denial)) {
            Some(entry) => entry.count += denial.count,
            None => whole.push(denial),
        }
    }
    whole.truncate(max);
    whole
}

#[cfg(test)]
mod tests {
    use super::*;

    fn denial(object: &str, wall_ms: u64) -> Denial {
        Denial::new(
            Reason::Key,
            object.as_bytes(),
            b"bob",
            wall_ms,
            format!("client at {wall_ms}").into_bytes(),
        )
    }

    #[test]
    fn what_happens_again_is_counted_and_comes_first() {
        let mut log = Log::default();
        for (object, wall_ms) in [("a", 1), ("b", 2), ("a", 3), ("a", 3 + SAME_MILLIS + 1)] {
            log.note(denial(object, wall_ms), 3);
        }
        let shown: Vec<_> = log.entries.iter().map(|entry| (&entry.object[..], entry.count)).collect();
        assert_eq!(shown, [(&b"a"[..], 1), (b"a", 2), (b"b", 1)]);
        log.note(denial("c", 5), 3);
        assert_eq!(log.entries.len(), 3);
        log.note(denial("d", 5), 0);
        assert_eq!(log.entries.len(), 0);
    }

    #[test]
    fn logs_of_cores_are_one_for_a_reader() {
        let mut logs = [Log::default(), Log::default()];
        for (core, object, wall_ms) in [(0, "a", 1), (1, "a", 2), (1, "b", 3), (0, "c", 4)] {
            logs[core].note(denial(object, wall_ms), 10);
        }
        let answers = logs.map(|log| {
            let mut bytes = Vec::new();
            log.write(&mut bytes);
            bytes
        });
        let whole = merged(read_denials(&answers), 10);
        let expected = [denial("c", 4), denial("b", 3), Denial { count: 2, ..denial("a", 2) }];
        assert_eq!(whole, expected);
        assert_eq!(merged(read_denials(&answers), 1), expected[..1]);
    }

    /// Whoever may connect may name a user: what is kept of it is bounded.
    #[test]
    fn an_entry_keeps_little_of_long_names() {
        let long = vec![b'x'; 20_000];
        let denial = Denial::new(Reason::Auth, b"AUTH", &long, 0, Vec::new());
        assert_eq!(denial.username.len(), OBJECT_BYTES_MAX);
    }
}
