//! Reads settings from environment variables. `--data-dir` is `VARVE_DATA_DIR`, or `ETCD_DATA_DIR`
//! as in etcd. If both are set, the `VARVE_` variable takes precedence.

use std::fmt::Display;

use super::error::conceal;
use super::{Called, ConfigError, etcd};

const VARVE: &str = "VARVE_";
const ETCD: &str = "ETCD_";
/// The name of the environment variable with the config file's path, without its `VARVE_` or `ETCD_` prefix.
const CONFIG_FILE: &str = "CONFIG_FILE";

/// A setting from the environment.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Variable {
    /// The name of the command-line flag that this environment variable sets.
    pub(super) flag: &'static str,
    pub(super) name: String,
    pub(super) value: String,
}

impl Variable {
    /// Returns the error for the variable's value.
    pub(super) fn invalid(&self, why: impl Display) -> ConfigError {
        let (value, why) = conceal(self.flag, &self.value, why);
        let variable = self.name.clone();
        ConfigError::Environment {
            variable,
            value,
            why,
        }
    }
}

/// Settings from the environment.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Environment {
    /// The path of the config file, from `VARVE_CONFIG_FILE` or `ETCD_CONFIG_FILE`.
    pub(super) config_file: Option<String>,
    pub(super) settings: Vec<Variable>,
    /// The names of the `VARVE_` and `ETCD_` environment variables that match no setting.
    pub(super) unknown: Vec<String>,
}

/// Returns the variable's name for a flag, without its prefix.
fn suffix(flag: &str) -> String {
    flag.to_ascii_uppercase().replace('-', "_")
}

/// Returns the variable's name for a flag, as `--help` mentions it.
pub(super) fn variable(called: Called, flag: &str) -> String {
    let prefix = if called == Called::Etcd { ETCD } else { VARVE };
    format!("{prefix}{}", suffix(flag))
}

/// Selects the settings from all variables. An empty value counts as unset, as in etcd.
pub(super) fn read(variables: impl Iterator<Item = (String, String)>) -> Environment {
    let mut environment = Environment::default();
    let mut variables: Vec<_> = variables.collect();
    variables.sort_unstable();
    for prefix in [VARVE, ETCD] {
        for (name, value) in &variables {
            let Some(key) = name.strip_prefix(prefix) else {
                continue;
            };
            if key == CONFIG_FILE {
                let file = Some(value.clone()).filter(|file| !file.is_empty());
                environment.config_file = environment.config_file.or(file);
                continue;
            }
            let flag = key.to_ascii_lowercase().replace('_', "-");
            let known = etcd::flag(&flag).filter(|_| suffix(&flag) == key);
            match known {
                None => environment.unknown.push(name.clone()),
                Some(_) if value.is_empty() => {}
                Some(flag) if environment.settings.iter().any(|one| one.flag == flag) => {}
                Some(flag) => environment.settings.push(Variable {
                    flag,
                    name: name.clone(),
                    value: value.clone(),
                }),
            }
        }
    }
    environment
}

impl Environment {
    /// Drops the `ETCD_` variables for settings that the config file contains, because container
    /// images set such variables to their default values. Returns a warning that lists the dropped
    /// variables whose values differ from the file's.
    pub(super) fn give_way_to(&mut self, file: &[(&str, String)]) -> Option<String> {
        let mut ignored = Vec::new();
        self.settings.retain(|variable| {
            let set = file.iter().rfind(|(flag, _)| *flag == variable.flag);
            let set = set.filter(|_| variable.name.starts_with(ETCD));
            if set.is_some_and(|(_, value)| *value != variable.value) {
                ignored.push(variable.name.clone());
            }
            set.is_none()
        });
        (!ignored.is_empty()).then(|| format!("the config file overrides {}", ignored.join(", ")))
    }

    /// Returns the warnings to log about the variables. `flags` are the command-line flags, which
    /// take precedence.
    pub(super) fn warnings(&self, called: Called, flags: &[(&str, String)]) -> Vec<String> {
        let unknown = self.unknown.iter();
        let unknown = unknown.map(|name| format!("unrecognized environment variable {name}"));
        let mut warnings: Vec<_> = unknown.collect();
        let mut foreign = Vec::new();
        for variable in &self.settings {
            // If a flag is repeated, its last value applies.
            let flag = flags.iter().rfind(|(flag, _)| *flag == variable.flag);
            match flag {
                Some((flag, value)) if *value != variable.value => {
                    let name = &variable.name;
                    warnings.push(format!(
                        "--{flag} overrides {name}, which has another value"
                    ));
                }
                None if called == Called::Varve && variable.name.starts_with(ETCD) => {
                    foreign.push(variable.name.as_str());
                }
                _ => {}
            }
        }
        if !foreign.is_empty() {
            warnings.push(format!("using etcd's variables: {}", foreign.join(", ")));
        }
        warnings
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn environment(variables: &[(&str, &str)]) -> Environment {
        let variables = variables.iter();
        read(variables.map(|(name, value)| ((*name).to_owned(), (*value).to_owned())))
    }

    #[test]
    fn varve_environment_variables_take_precedence_over_etcd_ones() {
        let environment = environment(&[
            ("ETCD_NAME", "n2"),
            ("VARVE_NAME", "n1"),
            ("VARVE_WAL_DIR", ""),
            ("ETCD_WAL_DIR", "/wal"),
            ("ETCD_CONFIG_FILE", "/etc/etcd.yaml"),
            ("VARVE_CONFIG_FILE", "/etc/varve.yaml"),
            ("VARVE_NO_SUCH", "1"),
            ("ETCD_wal_dir", "1"),
            ("ETCDCTL_API", "3"),
            ("HOME", "/root"),
        ]);
        let settings = environment.settings.iter();
        let settings: Vec<_> = settings.map(|one| (one.flag, one.value.as_str())).collect();
        assert_eq!(settings, [("name", "n1"), ("wal-dir", "/wal")]);
        assert_eq!(environment.config_file.as_deref(), Some("/etc/varve.yaml"));
        assert_eq!(environment.unknown, ["VARVE_NO_SUCH", "ETCD_wal_dir"]);
        let name = variable(Called::Etcd, "listen-peer-urls");
        assert_eq!(name, "ETCD_LISTEN_PEER_URLS");
    }

    #[test]
    fn an_etcd_variable_causes_a_warning_if_a_flag_overrides_it_or_varve_mode_uses_it() {
        let environment = environment(&[
            ("ETCD_NAME", "a"),
            ("ETCD_DATA_DIR", "b"),
            ("ETCD_MAX_WALS", "7"),
        ]);
        let flag = |flag, value: &str| (flag, value.to_owned());
        let flags = [flag("name", "x"), flag("name", "a"), flag("data-dir", "c")];
        let overridden = "--data-dir overrides ETCD_DATA_DIR, which has another value";
        assert_eq!(environment.warnings(Called::Etcd, &flags), [overridden]);
        let taken = "using etcd's variables: ETCD_MAX_WALS";
        assert_eq!(
            environment.warnings(Called::Varve, &flags),
            [overridden, taken]
        );
    }
}
