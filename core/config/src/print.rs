//! Prints the effective configuration as a commented file, which a later start can read.

use std::fmt::Write as _;

use super::values::parse_bool;
use super::{Config, Given, Kind, SETTINGS, Setting, Source};

const HEAD: &str = "\
# The configuration of a Pinion server. Commented-out settings show their defaults.
# A flag overrides the environment variable, which overrides this file.
# \"Live\" settings change without a restart: use CONFIG SET, or edit this file and send SIGHUP.
";

/// Every setting with its documentation and what is in force. What was given stands as a line of its own, what was not as a
/// comment; secrets are left out. Read as a file, it gives the same configuration.
#[must_use]
pub fn print(given: &Given, config: &Config) -> String {
    let mut text = HEAD.to_owned();
    for setting in SETTINGS.iter().filter(|setting| setting.name != "config") {
        let when = if setting.is_live() { "live" } else { "changes with a restart" };
        let docs = setting.docs;
        let _ = write!(text, "\n# {docs}.\n# {}; default: {}; {when}", setting.expected(), setting.default);
        let shown = config.shown.iter().find(|(name, _)| *name == setting.name);
        let shown = shown.map(|(_, value)| &value[..]).filter(|value| !value.is_empty());
        let (source, value) = match given.values.get(setting.name) {
            Some((source, value)) => (Some(source), shown.or(Some(value))),
            None => (None, shown),
        };
        if let Some(source @ (Source::Flag(_) | Source::Environment(_))) = source {
            let _ = write!(text, "; given by {source}");
        }
        let key = setting.key();
        let _ = match (source, value) {
            (Some(_), _) if setting.kind == Kind::Secret => write!(text, "\n# {key} is set, and not shown\n"),
            (Some(_), Some(value)) => write!(text, "\n{key} = {}\n", as_toml(setting, value)),
            (None, Some(value)) => write!(text, "\n# {key} = {}\n", as_toml(setting, value)),
            (_, None) => write!(text, "\n# {key} is not set\n"),
        };
    }
    text
}

/// A value as it stands in a file: numbers, lists and truth without quotes where the text is one.
#[must_use]
pub fn as_toml(setting: &Setting, text: &str) -> String {
    let number = |text: &str| text.trim().parse::<i64>().ok().map(|number| number.to_string());
    let bare = match setting.kind {
        Kind::Count | Kind::Bytes => number(text),
        Kind::Cpus | Kind::Groups => {
            let numbers: Option<Vec<String>> = text.split(',').map(number).collect();
            numbers.map(|numbers| format!("[{}]", numbers.join(", ")))
        }
        Kind::Bool => parse_bool(text).ok().map(|yes| yes.to_string()),
        // Any kind may stand in quotes.
        _ => None,
    };
    bare.unwrap_or_else(|| toml::Value::from(text).to_string())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::Hardware;

    #[test]
    fn every_setting_is_documented_and_secrets_are_left_out() {
        let flags =
            [("port", "7000"), ("requirepass", "s3cret"), ("cores", "0-1"), ("latency-tracking", "off")];
        let flags = flags.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
        let read = |_: &std::path::Path| unreachable!("no file is named");
        let given = Given::collect(&flags, &BTreeMap::new(), &read).expect("they are settings");
        let hardware = Hardware { cpus: vec![0, 1], memory_bytes: 8 << 30 };
        let text = print(&given, &given.resolve(&hardware, &read).expect("they make sense"));
        let port = "\n# Client port. 0 picks a free port, or opens none if tls-port or unixsocket is set.\n\
                    # a whole number from 0 to 65535; default: 6379; changes with a restart; given by --port\nport = 7000\n";
        for part in [
            port,
            "\ncores = [0, 1]\n",
            "\nlatency_tracking = false\n",
            "\n# requirepass is set, and not shown\n",
            "\n# slowlog_max_len = 128\n",
            "default: 10000; live\n",
            "\n# admin_port is not set\n",
        ] {
            assert!(text.contains(part), "{part:?} is missing in:\n{text}");
        }
        assert!(!text.contains("s3cret"));
        for setting in SETTINGS.iter().filter(|setting| setting.name != "config") {
            assert!(text.contains(&format!("\n# {}.\n", setting.docs)), "{}", setting.name);
        }
    }
}
