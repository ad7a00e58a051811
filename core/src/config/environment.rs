//! Settings from environment variables.
//!
//! Other programs write to the environment too. For a Service named `pinion`, Kubernetes sets
//! `PINION_SERVICE_HOST`, `PINION_PORT=tcp://10.0.0.1:6379` and more, and Docker links do the same. So a
//! variable that is not a setting never stops the server.

use std::collections::BTreeMap;
use std::ffi::OsString;

use super::table::PREFIX;
use super::{ConfigError, Given, OTHER_VARIABLES, SETTINGS, Source, file, redis};

impl Given {
    pub(super) fn add_environment(&mut self, env: &BTreeMap<String, OsString>) -> Result<(), ConfigError> {
        for (variable, value) in env {
            let Some(name) = variable.strip_prefix(PREFIX) else { continue };
            let is_link = is_service_link(variable, &value.to_string_lossy());
            let Some(setting) = SETTINGS.iter().find(|setting| setting.variable() == *variable) else {
                if !is_link && !OTHER_VARIABLES.contains(&&variable[..]) {
                    self.warnings.push(unknown(variable, &name.to_lowercase().replace('_', "-")));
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

fn unknown(variable: &str, name: &str) -> String {
    match redis::advice(name) {
        Some(advice) => format!("the environment variable {variable} is ignored: {advice}"),
        None => {
            let nearest = file::nearest(name, true).variable();
            ConfigError::UnknownVariable { variable: variable.to_owned(), nearest }.to_string()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn collect(env: &[(&str, &str)]) -> Given {
        let env = env.iter().map(|&(name, value)| (name.to_owned(), value.into())).collect();
        Given::collect(&BTreeMap::new(), &env, &|_| unreachable!("no file is named")).unwrap()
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
            ("PINION_HEADLESS_PORT", "udp://10.0.0.13:53"),
            ("PINION_REQUIREPASS", "tcp://a-password"),
        ]);
        assert_eq!(given.values.keys().collect::<Vec<_>>(), [&"requirepass"]);
        let ignored: Vec<_> = given.warnings.iter().filter_map(|line| line.split(' ').next()).collect();
        assert_eq!(ignored, ["PINION_ADMIN_PORT", "PINION_PORT"]);
    }

    #[test]
    fn unknown_variables_cause_a_warning_with_the_likely_setting() {
        for (variable, hint) in [
            ("PINION_PROT", "did you mean PINION_PORT?"),
            ("PINION_CONFIGS", "did you mean PINION_CONFIG?"),
            ("PINION_DIR", "data-dir"),
        ] {
            let given = collect(&[(variable, "s3cret")]);
            let [warning] = &given.warnings[..] else { panic!("{:?}", given.warnings) };
            assert!(warning.contains(variable) && warning.contains(hint), "{warning}");
            assert!(given.values.is_empty() && !warning.contains("s3cret"));
        }
    }
}
