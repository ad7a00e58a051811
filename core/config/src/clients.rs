//! The limits on client connections: their number, their idle time and their unread output. All of
//! them can change while the server runs.

use std::fmt;

use super::values::{bytes, parse_count};

/// What holds for client connections.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientRules {
    /// Connections, at most.
    pub clients_max: usize,
    /// Connections that the open files of the process allow.
    pub clients_possible: usize,
    /// A client that is silent for longer is closed, in seconds; 0: none is.
    pub timeout_secs: u32,
    /// A peer that is silent for so long is asked whether it is still there, in seconds; 0: none is.
    pub keepalive_secs: u32,
    /// What clients may leave untaken.
    pub output: OutputLimits,
    /// The keys that one core remembers for client-side caching; 0: as many as its memory holds.
    pub tracked_keys_max: usize,
}

/// Connections, unless it is told.
pub const CLIENTS_MAX: usize = 10_000;
/// Connections that may be asked for.
const CLIENTS_LIMIT: usize = 1_000_000;
/// Seconds of silence after which a peer is asked, unless it is told.
const KEEPALIVE_SECS: u32 = 300;
/// Seconds that may be asked for.
const SECS_MAX: i64 = i32::MAX as i64;

impl Default for ClientRules {
    fn default() -> Self {
        Self {
            clients_max: CLIENTS_MAX,
            clients_possible: CLIENTS_LIMIT,
            timeout_secs: 0,
            keepalive_secs: KEEPALIVE_SECS,
            output: OutputLimits::default(),
            tracked_keys_max: 1_000_000,
        }
    }
}

/// Seconds from 0 to the most that redis-server takes.
fn parse_secs(text: &str) -> Result<u32, String> {
    parse_count(text, 0, SECS_MAX as u64).map(|secs| u32::try_from(secs).expect("within its range"))
}

impl ClientRules {
    /// Changes one of them while the server runs; answers how it is shown from then on. `None`: it is no setting of these.
    /// Errors are in the words of redis-server.
    pub fn change(&mut self, name: &str, value: &str) -> Option<Result<String, String>> {
        let secs = || parse_secs(value).map_err(|_| super::live::between(value, 0, SECS_MAX));
        Some(match name {
            "timeout" => secs().map(|secs| {
                self.timeout_secs = secs;
                secs.to_string()
            }),
            "tcp-keepalive" => secs().map(|secs| {
                self.keepalive_secs = secs;
                secs.to_string()
            }),
            "tracking-table-max-keys" => {
                let keys = parse_count(value, 0, i64::MAX as u64)
                    .map_err(|_| super::live::between(value, 0, i64::MAX));
                keys.map(|keys| {
                    self.tracked_keys_max = keys as usize;
                    keys.to_string()
                })
            }
            "maxclients" => self.change_clients_max(value),
            "client-output-buffer-limit" => self.output.with(value).map(|output| {
                self.output = output;
                output.to_string()
            }),
            _ => return None,
        })
    }

    fn change_clients_max(&mut self, value: &str) -> Result<String, String> {
        let asked: u32 = match value.trim().parse() {
            Ok(asked) if asked > 0 => asked,
            _ => return Err(super::live::between(value, 1, i64::from(u32::MAX))),
        };
        let (clients, possible) = (asked as usize, self.clients_possible.min(CLIENTS_LIMIT));
        if clients > possible {
            return Err(format!(
                "The operating system is not able to handle the specified number of clients, try with {possible}"
            ));
        }
        self.clients_max = clients;
        Ok(clients.to_string())
    }
}

/// What one class of clients may leave untaken; 0 is no limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OutputLimit {
    /// Who leaves so many bytes is closed at once.
    pub hard_bytes: u64,
    /// Who leaves so many for longer than `soft_secs` is closed.
    pub soft_bytes: u64,
    /// See `soft_bytes`.
    pub soft_secs: u32,
}

impl OutputLimit {
    const fn new(hard_bytes: u64, soft_bytes: u64, soft_secs: u32) -> Self {
        Self { hard_bytes, soft_bytes, soft_secs }
    }

    /// The least number of bytes for which it must be looked at; the maximum: none.
    #[must_use]
    pub fn least_bytes(&self) -> usize {
        let limits = [self.hard_bytes, self.soft_bytes].into_iter().filter(|&bytes| bytes > 0);
        limits.min().map_or(usize::MAX, |bytes| usize::try_from(bytes).unwrap_or(usize::MAX))
    }
}

/// The classes, by the names of redis-server. The limit for replicas is only stored.
const CLASSES: [&str; 3] = ["normal", "slave", "pubsub"];

/// What clients of each class may leave untaken.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OutputLimits([OutputLimit; CLASSES.len()]);

impl Default for OutputLimits {
    fn default() -> Self {
        Self([
            OutputLimit::new(0, 0, 0),
            OutputLimit::new(256 << 20, 64 << 20, 60),
            OutputLimit::new(32 << 20, 8 << 20, 60),
        ])
    }
}

impl OutputLimits {
    /// Of clients that neither replicate nor subscribe.
    #[must_use]
    pub const fn normal(&self) -> &OutputLimit {
        &self.0[0]
    }

    /// The limit of a client that has subscriptions, or of one that has none.
    pub const fn of(&self, is_subscriber: bool) -> &OutputLimit {
        &self.0[if is_subscriber { 2 } else { 0 }]
    }

    /// What holds when `text` is said: class, hard limit, soft limit and seconds in turn. A class that is not named stays.
    ///
    /// # Errors
    /// In the words of redis-server.
    pub fn with(&self, text: &str) -> Result<Self, String> {
        let words: Vec<&str> = text.split_whitespace().collect();
        if !words.len().is_multiple_of(4) {
            return Err("Wrong number of arguments in buffer limit configuration.".to_owned());
        }
        let mut limits = *self;
        for four in words.as_chunks::<4>().0 {
            let asked = if four[0].eq_ignore_ascii_case("replica") { "slave" } else { four[0] };
            let class = CLASSES.iter().position(|class| class.eq_ignore_ascii_case(asked));
            let class = class.ok_or("Invalid client class specified in buffer limit configuration.")?;
            let numbers = (bytes(four[1]), bytes(four[2]), four[3].parse::<i32>().ok());
            let (Some(hard), Some(soft), Some(secs @ 0..)) = numbers else {
                return Err(
                    "Error in hard, soft or soft_seconds setting in buffer limit configuration.".to_owned()
                );
            };
            limits.0[class] = OutputLimit::new(hard, soft, secs.unsigned_abs());
        }
        Ok(limits)
    }
}

impl fmt::Display for OutputLimits {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, (class, limit)) in CLASSES.iter().zip(&self.0).enumerate() {
            let blank = if index == 0 { "" } else { " " };
            write!(f, "{blank}{class} {} {} {}", limit.hard_bytes, limit.soft_bytes, limit.soft_secs)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The texts are those of redis-server 7.0.15.
    #[test]
    fn limits_are_read_and_shown_as_redis_does() {
        let limits = OutputLimits::default();
        assert_eq!(limits.to_string(), "normal 0 0 0 slave 268435456 67108864 60 pubsub 33554432 8388608 60");
        assert_eq!(limits.normal().least_bytes(), usize::MAX);
        let limits = limits.with("normal 1 1 1 replica 5 5 5 normal 1mb 512KB 60").expect("they make sense");
        assert_eq!(limits.to_string(), "normal 1048576 524288 60 slave 5 5 5 pubsub 33554432 8388608 60");
        assert_eq!(limits.normal().least_bytes(), 512 << 10);
        assert_eq!(limits.with(""), Ok(limits));
        for (text, expected) in [
            ("normal 1mb 512kb", "Wrong number of arguments"),
            ("norma 1 1 1", "Invalid client class"),
            ("normal x 1 1", "Error in hard, soft or soft_seconds"),
            ("normal 1 -1 1", "Error in hard, soft or soft_seconds"),
            ("normal 1 1 -1", "Error in hard, soft or soft_seconds"),
            ("normal 99999999999gb 1 1", "Error in hard, soft or soft_seconds"),
        ] {
            let error = limits.with(text).expect_err(text);
            assert!(error.contains(expected), "{text}: {error}");
        }
    }

    #[test]
    fn more_clients_than_files_are_refused_in_the_words_of_redis() {
        let mut rules = ClientRules { clients_possible: 500, ..ClientRules::default() };
        let mut set = |value| rules.change("maxclients", value).expect("it is one of these");
        assert_eq!(set("500"), Ok("500".to_owned()));
        let error = set("501").expect_err("one too many");
        assert!(error.ends_with("is not able to handle the specified number of clients, try with 500"));
        let error = set("0").expect_err("none");
        assert_eq!(error, "argument must be between 1 and 4294967295 inclusive");
        assert_eq!(rules.clients_max, 500);
    }
}
