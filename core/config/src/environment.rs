//! Settings from environment variables.
//!
//! Other programs write to the environment too. For a Service named `pinion`, Kubernetes sets
//! `PINION_SERVICE_HOST`, `PINION_PORT=tcp://10.0.0.1:6379` and more, and Docker links do the same. So an
//! unknown variable stops the server only if it was probably meant as a setting. Ignoring that one could
//! start the server without its password, or on the wrong directory.

use std::collections::BTreeMap;
use std::ffi::OsString;

use pinion_protocol::text::excerpt;

use super::table::PREFIX;
use super::{ConfigError, Given, OTHER_VARIABLES, SETTINGS, Setting, Source, file, redis};

impl Given {
    pub(super) fn add_environment(&mut self, env: &BTreeMap<String, OsString>) -> Result<(), ConfigError> {
        for (variable, value) in env {
            let Some(name) = variable.strip_prefix(PREFIX) else { continue };
            let is_link = is_service_link(variable, &value.to_string_lossy());
            let Some(setting) = SETTINGS.iter().find(|setting| setting.variable() == *variable) else {
                if !is_link && !OTHER_VARIABLES.contains(&&variable[..]) {
                    self.warnings.push(check_unknown(variable, &name.to_lowercase().replace('_', "-"))?);
                }
                continue;
            };
            if is_link {
                self.warnings.push(format!(
                    "{variable} is ignored: it holds the URL of a Kubernetes Service or Docker link, not a port"
                ));
                continue;
            }
            let source = Source::Environment(variable.clone());
            let Some(value) = value.to_str() else {
                return Err(ConfigError::Value {
                    given: source,
                    value: "(not UTF-8)".to_owned(),
                    expected: format!("{} in UTF-8", setting.expected()),
                });
            };
            self.values.insert(setting.name, (source, value.to_owned()));
        }
        Ok(())
    }
}

/// Whether the variable has one of the forms that announce a service to a container.
fn is_service_link(variable: &str, value: &str) -> bool {
    let is_url = ["tcp://", "udp://", "sctp://"].iter().any(|scheme| value.starts_with(scheme));
    let names_port = |(_, rest): (&str, &str)| rest.starts_with(|c: char| c.is_ascii_digit());
    (variable.ends_with("_PORT") && is_url)
        || variable.ends_with("_SERVICE_HOST")
        || variable.contains("_SERVICE_PORT")
        || variable.rsplit_once("_PORT_").is_some_and(names_port)
}

/// Returns the warning for an unrelated variable, or the error for a misnamed setting.
fn check_unknown(variable: &str, name: &str) -> Result<String, ConfigError> {
    if let Some(advice) = redis::counterpart(name) {
        return Err(ConfigError::Redis {
            given: Source::Environment(variable.to_owned()).to_string(),
            advice,
        });
    }
    if let Some(setting) = intended_setting(name) {
        return Err(ConfigError::UnknownVariable {
            variable: variable.to_owned(),
            nearest: setting.variable(),
        });
    }
    Ok(match redis::advice(name) {
        Some(advice) => format!("the environment variable {variable} is ignored: {advice}"),
        None => format!(
            "the environment variable {variable} is not a setting and is ignored: did you mean {}?",
            file::nearest(name, true).variable()
        ),
    })
}

/// The setting that `name` differs from only by separators, a typing error, or the suffix `file` or
/// `path`. A short name allows fewer errors, because HOME is as close to NODE as a misspelling is.
fn intended_setting(name: &str) -> Option<&'static Setting> {
    let name = excerpt(if name == file::RENAMED.0 { file::RENAMED.1 } else { name }).replace('-', "");
    let stem = name.strip_suffix("file").or_else(|| name.strip_suffix("path"));
    let sorted = |text: &str| {
        let mut bytes = text.as_bytes().to_vec();
        bytes.sort_unstable();
        bytes
    };
    let near = SETTINGS.iter().filter_map(|setting| {
        let known = setting.name.replace('-', "");
        let edits_max = match known.len().max(name.len()) {
            6..10 if sorted(&known) != sorted(&name) => 1,
            ..6 if sorted(&known) != sorted(&name) => 0,
            // Two swapped letters count as two edits.
            _ => 2,
        };
        let edits = file::distance(&known, &name);
        (edits <= edits_max || stem == Some(&known[..])).then_some((edits, setting))
    });
    near.min_by_key(|(edits, _)| *edits).map(|(_, setting)| setting)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn collect(env: &[(&str, &str)]) -> Result<Given, ConfigError> {
        let env = env.iter().map(|&(name, value)| (name.to_owned(), value.into())).collect();
        Given::collect(&BTreeMap::new(), &env, &|_| unreachable!("no file is named"))
    }

    #[test]
    fn variables_of_kubernetes_services_set_nothing() {
        let given = collect(&[
            ("PINION_SERVICE_HOST", "10.0.0.11"),
            ("PINION_SERVICE_PORT", "6379"),
            ("PINION_SERVICE_PORT_REDIS", "6379"),
            ("PINION_PORT", "tcp://10.0.0.11:6379"),
            ("PINION_PORT_6379_TCP", "tcp://10.0.0.11:6379"),
            ("PINION_PORT_6379_TCP_PORT", "6379"),
            ("PINION_PORT_6379_TCP_ADDR", "10.0.0.11"),
            ("PINION_ADMIN_PORT", "tcp://10.0.0.12:9477"),
            ("PINION_ADMIN_SERVICE_PORT", "9477"),
            ("PINION_HEADLESS_PORT", "udp://10.0.0.13:53"),
            ("PINION_REQUIREPASS", "tcp://a-password"),
        ])
        .unwrap();
        assert_eq!(given.values.keys().collect::<Vec<_>>(), [&"requirepass"]);
        let ignored: Vec<_> = given.warnings.iter().filter_map(|line| line.split(' ').next()).collect();
        assert_eq!(ignored, ["PINION_ADMIN_PORT", "PINION_PORT"]);
    }

    #[test]
    fn misnamed_settings_are_errors() {
        for (name, hint) in [
            ("REQUIRE_PASS", "did you mean PINION_REQUIREPASS?"),
            ("REQUIREPAS", "did you mean PINION_REQUIREPASS?"),
            ("ACL_FILE", "did you mean PINION_ACLFILE?"),
            ("DATADIR", "did you mean PINION_DATA_DIR?"),
            ("data_dir", "did you mean PINION_DATA_DIR?"),
            ("PROT", "did you mean PINION_PORT?"),
            ("CONFIGS", "did you mean PINION_CONFIG?"),
            ("CONFIG_FILE", "did you mean PINION_CONFIG?"),
            ("BACKGROUND_BYTES_PER_SECOND", "did you mean PINION_DISK_BYTES_PER_SECOND?"),
            ("DIR", "use data-dir"),
            ("REPLICAOF", "nodes and node"),
        ] {
            let variable = format!("PINION_{name}");
            let Err(error) = collect(&[(&variable, "s3cret")]) else { panic!("{variable} is accepted") };
            let error = error.to_string();
            assert!(
                error.contains(&variable) && error.contains(hint) && !error.contains("s3cret"),
                "{error}"
            );
        }
    }

    #[test]
    fn unrelated_variables_cause_at_most_a_warning() {
        let names = "VERSION HOME HOST BIN MODE ROOT URL NAME IMAGE NODE_NAME LOG_DIR ADMIN_HOST REPLICA_COUNT \
                     APPENDONLY ENV_PINION_PORT USER PASSWORD";
        for variable in names.split(' ').map(|name| format!("PINION_{name}")) {
            let given = collect(&[(&variable, "s3cret")]).unwrap();
            let warnings = given.warnings.concat();
            assert_eq!(warnings.contains(&variable), !OTHER_VARIABLES.contains(&&variable[..]), "{warnings}");
            assert!(given.values.is_empty() && !warnings.contains("s3cret"));
        }
    }
}
