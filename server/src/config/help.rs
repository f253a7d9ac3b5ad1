//! The texts of `--help` and `--version`.

use std::collections::BTreeSet;
use std::fmt::Write;

use varve_engine::backend;
use varve_protocol::EtcdVersion;

use super::options::{Group, SETTINGS};
use super::{Called, env};
use crate::VERSION;

const USAGE: &str = "\
Usage:

  {program} [flags]
    Start a Varve node. {kind}

  varve-etcd move --help
    Replace a running etcd.

  {program} import | export --help
    Convert data from etcd, or back.

  {program} gateway start --help
    Forward TCP connections to the members of a cluster.

  {program} --version
    Show the version.

  {program} -h | --help
    Show this help.

Every flag may be written -name x, --name x, -name=x or --name=x. Every flag is
also an environment variable (--data-dir is {variable}) and a key of the
config file. Flags override the environment, which overrides the config file.
Flags of etcd that are not listed here are accepted and have no effect.
";

/// Returns the text of `--help`.
pub(super) fn usage(called: Called) -> String {
    let mut text = USAGE
        .replace("{program}", called.program())
        .replace("{kind}", &Called::kind().replace(". ", ".\n    "))
        .replace("{variable}", &env::variable(called, "data-dir"));
    let data_dir = called.data_dir("${name}").display().to_string();
    for group in BTreeSet::from_iter(SETTINGS.iter().map(|setting| setting.group)) {
        // Writing to a string cannot fail.
        let _ = write!(text, "\n{group:?}:\n");
        for setting in SETTINGS.iter().filter(|setting| setting.group == group) {
            let default = match setting.name {
                "data-dir" => &data_dir,
                _ => setting.default(),
            };
            let _ = writeln!(text, "  --{} '{default}'", setting.name);
            let help = setting
                .help
                .replace("{engines}", &backend::names().join(", "));
            for line in help.lines() {
                let _ = writeln!(text, "    {line}");
            }
        }
        if group == Group::Process {
            text.push_str("  --config-file ''\n    Path to a config file (YAML or JSON).\n");
        }
    }
    text
}

/// Returns the text of `--version`. If the program is called as `etcd`, the text begins with the
/// lines that etcd prints, because other programs parse them.
pub(super) fn version(called: Called, etcd: EtcdVersion) -> String {
    let system = std::env::consts::OS;
    match called {
        Called::Varve => {
            let machine = std::env::consts::ARCH;
            let program = called.program();
            let kind = Called::kind();
            format!("{program} Version: {VERSION}\nOS/Arch: {system}/{machine}\n{kind}\n")
        }
        Called::Etcd => {
            let machine = match std::env::consts::ARCH {
                "x86_64" => "amd64",
                "aarch64" => "arm64",
                other => other,
            };
            format!(
                "etcd Version: {etcd}\nGit SHA: Not provided\nGo Version: none\n\
                 Go OS/Arch: {system}/{machine}\nVarve Version: {VERSION} ({})\n",
                Called::kind()
            )
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn help_lists_every_setting() {
        let text = usage(Called::Varve);
        for setting in SETTINGS {
            assert!(
                text.contains(&format!("\n  --{} '", setting.name)),
                "{}",
                setting.name
            );
        }
        assert!(text.lines().all(|line| line.len() <= 100));
        assert!(text.contains("'${name}.varve'") && text.contains("VARVE_DATA_DIR"));
        let text = usage(Called::Etcd);
        assert!(text.contains("'${name}.etcd'") && text.contains("ETCD_DATA_DIR"));
        assert!(text.contains("  etcd [flags]"));
    }
}
