//! etcd's flags that are not Varve settings: old names of settings, and flags that have no effect.
//!
//! The lists have the flags of etcd 3.4 to 3.7 (`server/etcdmain/config.go` and
//! `server/embed/config.go`).

use std::collections::BTreeMap;

use super::options;
use super::values::{ValueError, boolean, list};

/// Flags that etcd has renamed, as pairs of old and current name. Old names that begin with `experimental-`
/// are not listed.
const OLD_NAMES: [(&str, &str); 4] = [
    ("ca-file", "trusted-ca-file"),
    ("peer-ca-file", "peer-trusted-ca-file"),
    ("log-output", "log-outputs"),
    // This old name is a key of the config file.
    ("snapshot-catch-up-entries", "snapshot-catchup-entries"),
];
const EXPERIMENTAL: &str = "experimental-";

/// Flags that are accepted but have no effect.
struct Unused {
    why: &'static str,
    flags: &'static [&'static str],
    /// The names of ignored etcd flags that are boolean, and so can be given without a value.
    switches: &'static [&'static str],
}

macro_rules! unused {
    ($($why:literal: [$($flag:literal),*] [$($switch:literal),*];)+) => {
        const UNUSED: &[Unused] = &[$(Unused {
            why: $why,
            flags: &[$($flag),*],
            switches: &[$($switch),*],
        }),+];
    };
}

unused! {
    "log and snapshots are removed as soon as no member needs them":
        ["max-snapshots", "max-wals"] [];
    "the store is not bbolt":
        ["backend-batch-interval", "backend-batch-limit", "backend-bbolt-freelist-type"]
        ["experimental-txn-mode-write-with-shared-buffer"];
    "free space is reused and returned while the node serves":
        ["bootstrap-defrag-threshold-megabytes"] ["experimental-stop-grpc-service-on-defrag"];
    "compaction works in small steps and keeps up with the writes":
        ["compaction-batch-limit", "compaction-sleep-interval"] [];
    "--corrupt-check-time compares the members":
        ["compact-hash-check-time"] ["experimental-compact-hash-check-enabled"];
    "leases always keep their remaining time over restarts and changes of the leader":
        [] ["experimental-enable-lease-checkpoint", "experimental-enable-lease-checkpoint-persist"];
    "a member always asks the others before it stands for election":
        [] ["pre-vote"];
    "the first election does not wait longer than others":
        [] ["initial-election-tick-advance"];
    "the limits for connections between members are fixed":
        ["raft-read-timeout", "raft-write-timeout"] [];
    "clients may ping as often as they want":
        ["grpc-keepalive-min-time"] [];
    "an address can always be used again at once":
        [] ["socket-reuse-address"];
    "there are no downgrades":
        ["downgrade-check-time"] ["next-cluster-version-compatible"];
    "a node has no profiler of its own; use perf":
        [] ["enable-pprof"];
    "a node sends no traces":
        ["distributed-tracing-address", "distributed-tracing-service-name",
         "distributed-tracing-instance-id", "distributed-tracing-sampling-rate"]
        ["enable-distributed-tracing"];
    "there is no proxy mode":
        ["proxy-failure-wait", "proxy-refresh-interval", "proxy-dial-timeout",
         "proxy-write-timeout", "proxy-read-timeout"] [];
    "use --log-level":
        ["log-package-levels"] ["debug"];
    "etcd ignores it too":
        [] ["cluster-active-size", "cluster-remove-delay", "cluster-sync-interval", "config",
            "force", "max-result-buffer", "max-retry-attempts", "peer-heartbeat-interval",
            "peer-election-timeout", "retry-interval", "snapshot", "v", "vv"];
}

/// Returns the current name of a Varve or etcd flag, or `None` if there is no such flag.
pub(super) fn flag(name: &str) -> Option<&'static str> {
    known(name).or_else(|| known(name.strip_prefix(EXPERIMENTAL)?))
}

fn known(name: &str) -> Option<&'static str> {
    let old = OLD_NAMES.iter().find(|(old, _)| *old == name);
    let name = old.map_or(name, |(_, new)| new);
    all().find(|flag| *flag == name)
}

/// Returns the current names of all flags.
pub(super) fn all() -> impl Iterator<Item = &'static str> {
    let unused = UNUSED
        .iter()
        .flat_map(|row| row.flags.iter().chain(row.switches));
    let settings = options::SETTINGS.iter().map(|setting| setting.name);
    settings.chain(unused.copied())
}

/// Returns whether a flag can be given without a value.
pub(super) fn is_switch(flag: &str) -> bool {
    let mut unused = UNUSED.iter();
    options::find(flag).is_some_and(options::Setting::is_switch)
        || unused.any(|row| row.switches.contains(&flag))
}

/// Returns one line for each reason why some of the given flags have no effect.
pub(super) fn warnings(given: &[&str]) -> Vec<String> {
    let lines = UNUSED.iter().filter_map(|row| {
        let flags = row.flags.iter().chain(row.switches);
        let flags = flags.filter(|flag| given.contains(flag));
        let flags: Vec<_> = flags.map(|flag| format!("--{flag}")).collect();
        (!flags.is_empty()).then(|| format!("no effect of {}: {}", flags.join(", "), row.why))
    });
    lines.collect()
}

/// The name of etcd's feature gate that turns on the corruption check at startup. Varve maps it to its own
/// check.
const CORRUPT_CHECK: &str = "InitialCorruptCheck";
const ALL_ALPHA: &str = "AllAlpha";
/// etcd's feature gates that map to no setting. Each is either always on or has no counterpart.
const FEATURES: [&str; 9] = [
    "AllBeta",
    "CompactHashCheck",
    "FastLeaseKeepAlive",
    "LeaseCheckpoint",
    "LeaseCheckpointPersist",
    "PriorityRequest",
    "SetMemberLocalAddr",
    "StopGRPCServiceOnDefrag",
    "TxnModeWriteWithSharedBuffer",
];

/// Why a value of `--feature-gates` is invalid.
#[derive(Debug, thiserror::Error)]
pub(super) enum FeatureGateError {
    #[error(transparent)]
    List(#[from] ValueError),
    #[error("missing bool value for {gate}")]
    NoValue { gate: String },
    #[error("invalid value of {name}={value}: {why}")]
    InvalidValue {
        name: String,
        value: String,
        why: ValueError,
    },
    #[error("unrecognized feature gate: {name}")]
    Unknown { name: String },
}

/// Parses `--feature-gates`. Returns the value of `InitialCorruptCheck`, if it is set. The errors
/// are etcd's.
pub(super) fn corrupt_check_gate(text: &str) -> Result<Option<bool>, FeatureGateError> {
    let list = list(text)?;
    let mut gates = BTreeMap::new();
    for gate in &list {
        let (name, value) = gate
            .split_once('=')
            .ok_or_else(|| FeatureGateError::NoValue { gate: gate.clone() })?;
        let name = name.trim();
        let value = value.trim();
        let is_on = boolean(value).map_err(|why| FeatureGateError::InvalidValue {
            name: name.to_owned(),
            value: value.to_owned(),
            why,
        })?;
        if ![CORRUPT_CHECK, ALL_ALPHA].contains(&name) && !FEATURES.contains(&name) {
            return Err(FeatureGateError::Unknown {
                name: name.to_owned(),
            });
        }
        gates.insert(name, is_on);
    }
    Ok(gates.get(CORRUPT_CHECK).or(gates.get(ALL_ALPHA)).copied())
}

#[cfg(test)]
mod tests {
    use super::super::{Called, Config, Invocation, load_as};
    use super::*;

    fn run(line: &str) -> Result<Config, String> {
        let arguments: Vec<_> = line.split_whitespace().map(str::to_owned).collect();
        let loaded = load_as(Called::Etcd, &arguments, std::iter::empty());
        match loaded.map_err(|error| error.to_string())? {
            Invocation::Run(config) => Ok(*config),
            Invocation::Print(text) => Err(text),
        }
    }

    /// `etcd-flags.txt` has the flags of etcd 3.4.45, 3.5.33, 3.6.14 and 3.7.1.
    #[test]
    fn every_flag_of_etcd_is_known() {
        let flags = include_str!("../../testdata/etcd-flags.txt").split_whitespace();
        let unknown: Vec<_> = flags.filter(|name| flag(name).is_none()).collect();
        assert_eq!(unknown, Vec::<&str>::new());
    }

    #[test]
    fn no_flag_is_listed_twice() {
        let unused = UNUSED
            .iter()
            .flat_map(|row| row.flags.iter().chain(row.switches));
        let old = OLD_NAMES.iter().map(|(old, _)| old);
        let mut seen: Vec<_> = unused.chain(old).copied().collect();
        seen.extend(options::SETTINGS.iter().map(|setting| setting.name));
        let count = seen.len();
        seen.sort_unstable();
        seen.dedup();
        assert_eq!(seen.len(), count);
    }

    #[test]
    fn ignored_flags_are_reported_with_the_reason() {
        let line = "--max-wals 3 --pre-vote --max-snapshots=9 --enable-pprof=false --name a";
        let config = run(line).unwrap();
        assert_eq!(config.name, "a");
        assert_eq!(
            config.warnings,
            [
                "no effect of --max-snapshots, --max-wals: log and snapshots are removed as soon as \
                 no member needs them",
                "no effect of --pre-vote: a member always asks the others before it stands for \
                 election",
                "no effect of --enable-pprof: a node has no profiler of its own; use perf",
            ]
        );
        assert!(run("--proxy off").is_ok());
        assert!(
            run("--proxy on")
                .unwrap_err()
                .contains("expected one of off")
        );
    }

    #[test]
    fn an_experimental_flag_name_works_as_an_alias_without_a_warning() {
        let config = run("--experimental-snapshot-catchup-entries 7").unwrap();
        assert_eq!(config.snapshot_catchup_entries, 7);
        assert_eq!(config.warnings, Vec::<String>::new());
    }

    #[test]
    fn feature_gates_are_applied_and_invalid_ones_are_rejected() {
        for (gates, expected) in [
            ("", Ok(false)),
            ("InitialCorruptCheck=true,CompactHashCheck=false", Ok(true)),
            ("InitialCorruptCheck=false,AllAlpha=true", Ok(false)),
            ("AllAlpha=true", Ok(true)),
            ("Nonsense=true", Err("unrecognized feature gate: Nonsense")),
            (
                "LeaseCheckpoint",
                Err("missing bool value for LeaseCheckpoint"),
            ),
            (
                "LeaseCheckpoint=x",
                Err("invalid value of LeaseCheckpoint=x: "),
            ),
        ] {
            let found = run(&format!("--feature-gates={gates}"));
            match (found, expected) {
                (Ok(config), Ok(expected)) => assert_eq!(config.initial_corrupt_check, expected),
                (Err(error), Err(expected)) => assert!(error.contains(expected), "{error}"),
                (found, _) => panic!("{gates}: {found:?}"),
            }
        }
    }
}
