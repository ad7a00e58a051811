//! The settings that CONFIG SET or a reload can change at run time, and the values that CONFIG GET
//! shows for all settings.
//!
//! All cores share one [`Live`] through `pinion_mesh::publish`. A change creates a new one. If any
//! part of a change is refused, nothing changes.

use std::collections::BTreeMap;

use pinion_command::ReadMode;
use pinion_metrics::logging;

use super::values::{parse_bool, parse_choice, parse_count, parse_memory, parse_micros};
use super::{
    ACL_LOG_MAX, ClientRules, DISK_BYTES_PER_SECOND, EventClasses, NOTIFY_KEYSPACE_EVENTS, Notifications,
    REQUEST_TIMEOUT_MS, REQUEST_TIMEOUT_MS_MAX, SETTINGS, SLOWLOG_ABOVE_MICROS, SLOWLOG_MAX, Setting,
    TlsRules,
};

/// The current values of the settings that can change at run time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Live {
    /// Whether durations of requests are recorded; if not, they are only counted.
    pub latency_tracking: bool,
    /// Whether the kernel reports when the input of clients arrived.
    pub socket_timestamps: bool,
    /// Whether the pipelines of connections that have chosen no mode keep their whole order.
    pub is_order_strict: bool,
    /// Whether this node leads nothing that another one can lead.
    pub is_drained: bool,
    /// Whether it hands leaderships over so that they are spread.
    pub spreads_leaderships: bool,
    /// What is less grave is not logged.
    pub log_level: tracing::Level,
    /// Requests that take so many microseconds stand in the slow log; negative: none.
    pub slowlog_above_micros: i64,
    /// Entries of the slow log, at most.
    pub slowlog_max: usize,
    /// Entries of the log of what users were refused, at most.
    pub acl_log_max: usize,
    /// Bytes of memory above which commands that add to it are refused; 0: none.
    pub maxmemory: u64,
    /// See `pinion_lsm::Options::disk_bytes_per_second`.
    pub disk_bytes_per_second: u64,
    /// Bytes of tables that all cores together read again in a second, to find damage; 0: none.
    pub scrub_bytes_per_second: u64,
    /// What holds for client connections.
    pub clients: ClientRules,
    /// What takes so many milliseconds is kept for LATENCY; 0: nothing is.
    pub latency_monitor_millis: u64,
    /// How long the server retries a request before it fails, in milliseconds.
    pub request_timeout_ms: u64,
    /// The read mode of connections that have chosen none.
    pub reads: ReadMode,
    /// The keyspace events that are published.
    pub notifications: Notifications,
    /// What clients that speak TLS are shown and asked for.
    pub tls: TlsRules,
    /// Every setting by its name, secrets left out, and those of Redis that its tools ask for.
    pub shown: BTreeMap<String, String>,
    /// The name that Sentinel clients ask for.
    pub sentinel_name: String,
}

impl Default for Live {
    fn default() -> Self {
        Self {
            latency_tracking: true,
            socket_timestamps: false,
            is_order_strict: true,
            is_drained: false,
            spreads_leaderships: true,
            log_level: logging::LEVEL,
            slowlog_above_micros: SLOWLOG_ABOVE_MICROS,
            slowlog_max: SLOWLOG_MAX,
            acl_log_max: ACL_LOG_MAX,
            maxmemory: 0,
            disk_bytes_per_second: DISK_BYTES_PER_SECOND,
            scrub_bytes_per_second: 0,
            clients: ClientRules::default(),
            latency_monitor_millis: 0,
            request_timeout_ms: REQUEST_TIMEOUT_MS,
            reads: ReadMode::Leader,
            notifications: Notifications::default(),
            tls: TlsRules::default(),
            shown: BTreeMap::new(),
            sentinel_name: crate::SENTINEL_NAME.to_owned(),
        }
    }
}

/// Why a change is refused. The setting is shown as it was asked for.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LiveError {
    /// There is no such setting.
    #[error("Unknown option or number of arguments for CONFIG SET - '{name}'{advice}", name = .0, advice = advice_on(.0))]
    Unknown(String),
    /// It is named twice.
    #[error("CONFIG SET failed (possibly related to argument '{0}') - duplicate parameter")]
    Twice(String),
    /// It cannot change while the server runs.
    #[error("CONFIG SET failed (possibly related to argument '{0}') - can't set immutable config")]
    Immutable(String),
    /// The value makes no sense.
    #[error("CONFIG SET failed (possibly related to argument '{name}') - {expected}")]
    Value {
        /// The setting.
        name: String,
        /// What is expected instead.
        expected: String,
    },
}

/// The names that may change, in words for people.
#[must_use]
pub fn reloadable() -> Vec<&'static str> {
    SETTINGS.iter().filter(|setting| setting.reloads).map(|setting| setting.name).collect()
}

/// What is expected of yes and no, as the oracle says it.
const YES_OR_NO: &str = "argument must be 'yes' or 'no'";

pub(super) fn between(text: &str, min: i64, max: i64) -> String {
    match text.parse::<i64>() {
        Ok(_) => format!("argument must be between {min} and {max} inclusive"),
        Err(_) => "argument couldn't be parsed into an integer".to_owned(),
    }
}

/// What Pinion has in place of a setting of Redis, as the end of an error.
fn advice_on(name: &str) -> String {
    let advice = super::redis::advice(&name.to_ascii_lowercase());
    advice.map_or_else(String::new, |advice| format!(": {}", advice.trim_start_matches("remove it. ")))
}

impl Live {
    /// What is in force after all of these changes: names in any case, and values as in a file.
    ///
    /// # Errors
    /// When one of them is refused; none is in force then.
    pub fn with<'a>(&self, changes: impl IntoIterator<Item = (&'a str, &'a str)>) -> Result<Self, LiveError> {
        let (mut changed, mut seen) = (self.clone(), Vec::new());
        for (asked, value) in changes {
            let name = asked.to_ascii_lowercase();
            if !self.shown.contains_key(&name) {
                return Err(LiveError::Unknown(asked.to_owned()));
            }
            if seen.contains(&name) {
                return Err(LiveError::Twice(asked.to_owned()));
            }
            changed.change(&name, value).map_err(|refused| match refused {
                None => LiveError::Immutable(asked.to_owned()),
                Some(expected) => LiveError::Value { name: asked.to_owned(), expected },
            })?;
            seen.push(name);
        }
        Ok(changed)
    }

    /// The same settings with another value of `notify-keyspace-events`.
    #[must_use]
    pub fn notifying(&self, notifications: Notifications) -> Self {
        let mut changed = Self { notifications, ..self.clone() };
        changed.shown.insert(NOTIFY_KEYSPACE_EVENTS.to_owned(), notifications.classes.to_string());
        changed
    }

    /// Changes one setting. Refuses with what is expected, or with nothing when it cannot change.
    fn change(&mut self, name: &str, value: &str) -> Result<(), Option<String>> {
        // Tools set what is in force already.
        if self.shown.get(name).is_some_and(|shown| shown == value) {
            return Ok(());
        }
        let switch = |setting: &mut bool| {
            *setting = parse_bool(value).map_err(|_| YES_OR_NO.to_owned())?;
            Ok::<_, String>(if *setting { "yes" } else { "no" }.to_owned())
        };
        let shown = match name {
            "latency-tracking" => switch(&mut self.latency_tracking)?,
            "socket-timestamps" => switch(&mut self.socket_timestamps)?,
            "strict-order" => switch(&mut self.is_order_strict)?,
            "drained" => switch(&mut self.is_drained)?,
            "spread-leaderships" => switch(&mut self.spreads_leaderships)?,
            "log-level" => {
                let setting = Setting::named(name).expect("it stands in the table");
                let word = parse_choice(value, setting).and_then(logging::level_named);
                self.log_level = word.ok_or_else(|| format!("argument must be {}", setting.expected()))?;
                logging::name_of(self.log_level).to_owned()
            }
            "latency-monitor-threshold" => {
                let millis = parse_count(value, 0, i64::MAX as u64);
                self.latency_monitor_millis = millis.map_err(|_| between(value, 0, i64::MAX))?;
                self.latency_monitor_millis.to_string()
            }
            "request-timeout" => {
                let millis = parse_count(value, 1, REQUEST_TIMEOUT_MS_MAX as u64);
                self.request_timeout_ms = millis.map_err(|_| between(value, 1, REQUEST_TIMEOUT_MS_MAX))?;
                self.request_timeout_ms.to_string()
            }
            "reads" => {
                let mode = ReadMode::parse(value);
                self.reads = mode.ok_or_else(|| format!("argument must be {}", ReadMode::EXPECTED))?;
                self.reads.to_string()
            }
            NOTIFY_KEYSPACE_EVENTS => {
                let classes = EventClasses::parse(value)?;
                self.notifications = Notifications { classes, is_new: true, ..self.notifications };
                classes.to_string()
            }
            "slowlog-log-slower-than" => {
                self.slowlog_above_micros = parse_micros(value).map_err(|_| between(value, -1, i64::MAX))?;
                self.slowlog_above_micros.to_string()
            }
            "slowlog-max-len" => {
                let max = pinion_metrics::slow::LOG_MAX as u64;
                let entries = parse_count(value, 0, max).map_err(|_| between(value, 0, max as i64))?;
                self.slowlog_max = usize::try_from(entries).expect("small");
                entries.to_string()
            }
            "acllog-max-len" => {
                let max = pinion_command::acl::LOG_MAX as u64;
                let entries = parse_count(value, 0, max).map_err(|_| between(value, 0, max as i64))?;
                self.acl_log_max = usize::try_from(entries).expect("small");
                entries.to_string()
            }
            "maxmemory" => {
                self.maxmemory =
                    parse_memory(value).map_err(|_| "argument must be a memory value".to_owned())?;
                self.maxmemory.to_string()
            }
            "disk-bytes-per-second" => {
                self.disk_bytes_per_second =
                    parse_memory(value).map_err(|_| "argument must be a memory value".to_owned())?;
                self.disk_bytes_per_second.to_string()
            }
            "scrub-bytes-per-second" => {
                self.scrub_bytes_per_second =
                    parse_memory(value).map_err(|_| "argument must be a memory value".to_owned())?;
                self.scrub_bytes_per_second.to_string()
            }
            _ => {
                let changed = self.clients.change(name, value).or_else(|| self.tls.change(name, value));
                changed.ok_or(None)??
            }
        };
        debug_assert!(SETTINGS.iter().any(|setting: &Setting| setting.name == name && setting.reloads));
        self.shown.insert(name.to_owned(), shown);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn live() -> Live {
        let shown = [
            ("latency-monitor-threshold", "0"),
            ("latency-tracking", "yes"),
            ("socket-timestamps", "no"),
            ("request-timeout", "10000"),
            ("reads", "leader"),
            ("notify-keyspace-events", ""),
            ("tracking-table-max-keys", "1000000"),
            ("drained", "no"),
            ("strict-order", "yes"),
            ("spread-leaderships", "yes"),
            ("log-level", "info"),
            ("slowlog-log-slower-than", "10000"),
            ("slowlog-max-len", "128"),
            ("acllog-max-len", "128"),
            ("maxmemory", "0"),
            ("disk-bytes-per-second", "0"),
            ("scrub-bytes-per-second", "0"),
            ("maxclients", "10000"),
            ("timeout", "0"),
            ("tcp-keepalive", "300"),
            ("client-output-buffer-limit", "normal 0 0 0 slave 1 1 1 pubsub 1 1 1"),
            ("tls-cert-file", ""),
            ("tls-key-file", ""),
            ("tls-ca-cert-file", ""),
            ("nodes-tls-ca-cert-file", ""),
            ("nodes-tls-cert-file", ""),
            ("nodes-tls-key-file", ""),
            ("tls-auth-clients", "yes"),
            ("port", "6379"),
            ("save", ""),
        ];
        let shown = shown.map(|(name, value)| (name.to_owned(), value.to_owned()));
        Live { shown: shown.into(), ..Live::default() }
    }

    #[test]
    fn changes_are_in_force_together_or_not_at_all() {
        let old = live();
        let new = old.with([("LATENCY-tracking", "no"), ("slowlog-max-len", "7"), ("port", "6379")]);
        let new = new.expect("they make sense");
        assert_eq!((new.latency_tracking, new.slowlog_max), (false, 7));
        assert_eq!((&new.shown["latency-tracking"][..], &new.shown["slowlog-max-len"][..]), ("no", "7"));
        let cases = [
            (("nothing", "1"), "Unknown option or number of arguments for CONFIG SET - 'nothing'"),
            (("LUA-TIME-LIMIT", "1"), "'LUA-TIME-LIMIT': A script blocks no other client"),
            (("port", "1"), "(possibly related to argument 'port') - can't set immutable config"),
            (("save", "900 1"), "can't set immutable config"),
            (("latency-tracking", "maybe"), "argument must be 'yes' or 'no'"),
            (("log-level", "loud"), "argument must be one of error, warn, info, debug, trace"),
            (("slowlog-log-slower-than", "x"), "argument couldn't be parsed into an integer"),
            (("slowlog-log-slower-than", "-2"), "argument must be between -1 and"),
            (("maxmemory", "-1"), "argument must be a memory value"),
            (("slowlog-max-len", "4097"), "argument must be between 0 and 4096 inclusive"),
        ];
        for (pair, expected) in cases {
            let first = if pair.0 == "save" { ("port", "6379") } else { ("save", "") };
            let error = old.with([first, pair]).expect_err(pair.0);
            assert!(error.to_string().contains(expected), "{error}");
        }
        let error = old.with([("slowlog-max-len", "8"), ("slowlog-MAX-len", "9")]).expect_err("twice");
        assert!(error.to_string().contains("'slowlog-MAX-len') - duplicate parameter"), "{error}");
    }

    #[test]
    fn every_setting_that_is_said_to_reload_does() {
        let other = |name: &str| match name {
            "latency-tracking" | "spread-leaderships" | "strict-order" => "no",
            "drained" | "socket-timestamps" => "yes",
            "log-level" => "debug",
            "reads" => "stale 7",
            "slowlog-log-slower-than" => "-1",
            "slowlog-max-len" | "acllog-max-len" => "0",
            "maxmemory" | "disk-bytes-per-second" | "scrub-bytes-per-second" => "1048576",
            "maxclients" | "timeout" | "tcp-keepalive" | "tracking-table-max-keys" => "7",
            "notify-keyspace-events" => "gxE",
            name if name.ends_with("-file") => "/a/file.pem",
            "tls-auth-clients" => "optional",
            "client-output-buffer-limit" => "normal 7 8 9 slave 7 8 9 pubsub 7 8 9",
            "latency-monitor-threshold" | "request-timeout" => "100",
            name => panic!("{name}: this test does not know another value"),
        };
        for name in reloadable() {
            let new = live().with([(name, other(name))]).expect(name);
            assert_ne!(new, live(), "{name}");
            assert_eq!(new.shown[name], other(name));
        }
    }
}
