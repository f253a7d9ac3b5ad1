//! Warnings about flags that have no effect in combination with the rest of the command line.

use clap::ArgMatches;
use clap::parser::ValueSource;
use itertools::Itertools;
use varve_engine::engines::library;

/// Rules for warning about flags that have no effect, as (dependent flags, controlling argument, values that
/// enable the flags). For example, `--read-ratio` needs `--op mixed`.
const NEEDS: &[(&str, &str, &str)] = &[
    ("read-ratio", "op", "mixed"),
    ("range-limit", "op", "range ycsb-e mixgraph workload"),
    ("etcd etcd-arg etcd-keys", "systems", "etcd"),
    ("varve", "systems", "varve"),
    ("varve-etcd", "systems", "varve-etcd"),
    ("varve-arg engines", "systems", "varve varve-etcd"),
    ("protocol", "systems", "varve varve-etcd etcd"),
    ("leases expiring", "kind", "live"),
    ("put-rate", "kind", "live lock-queue"),
    ("clients", "kind", "lock-queue"),
    ("first most", "kind", "node-heartbeat"),
    ("clients", "jobs", "overload"),
    ("duration", "jobs", "crash overload"),
    ("repeats", "jobs", "kill pause lost-host"),
    (
        "cache-mib",
        "engines",
        "redb fjall sqlite rocksdb blobdb wiredtiger library",
    ),
];

/// Pairs of subcommands and the flags that they accept but ignore, because they share an argument struct
/// with other subcommands. Such a flag causes a warning.
const MEANINGLESS: &[(&str, &str)] = &[
    ("growth upkeep", "sweep read-ratio range-limit"),
    ("engines big phases replay", "rtt"),
    ("compare-builds", "sweep varve"),
    ("compare-builds upkeep leases", "etcd etcd-arg varve-etcd"),
];

/// Returns a warning for each flag of a command line that has no effect.
pub(crate) fn warnings(command: &str, matches: &ArgMatches) -> Vec<String> {
    let idle = find(command, matches).into_iter();
    idle.map(|(flag, why)| format!("--{flag} has no effect {why}"))
        .collect()
}

/// Returns each flag of a command line that has no effect, with the reason.
pub(crate) fn find(command: &str, matches: &ArgMatches) -> Vec<(&'static str, String)> {
    let values = |id: &str| matches.try_get_raw(id).ok().flatten();
    let is_given = |flag: &&str| {
        let id = flag.replace('-', "_");
        values(&id).is_some() && matches.value_source(&id) == Some(ValueSource::CommandLine)
    };
    let mut found = Vec::new();
    let mut warn = |flags: &'static str, why: &str| {
        // A child process has the flags of its parent, which has already printed the warnings.
        let idle = flags
            .split(' ')
            .filter(|it| is_given(it) && !is_given(&"part"));
        found.extend(idle.map(|flag| (flag, why.to_owned())));
    };
    for (flags, argument, needed) in NEEDS {
        let chosen = match *argument {
            "systems" if is_given(&"installed") => None,
            "op" if is_given(&"workload") || is_given(&"property") => None,
            "systems" => ["target", "system", "systems"].into_iter().find_map(values),
            "engines" if command == "big" => values("engine"),
            other => values(other),
        };
        let names = chosen.map(|all| all.filter_map(|it| kind_of(it.to_str()?, argument)));
        if names.is_some_and(|mut all| !all.any(|name| needed.split(' ').contains(name))) {
            warn(flags, &format!("without {}", needed.replace(' ', " or ")));
        }
    }
    for (commands, flags) in MEANINGLESS {
        if commands.split(' ').contains(command) {
            warn(flags, &format!("in `{command}`"));
        }
    }
    if command == "load" && !is_given(&"nodes") {
        let flags = "varve varve-etcd etcd varve-arg etcd-arg dir keep memory-mib profile";
        warn(flags, "on a running cluster: add --nodes");
    }
    found
}

/// Returns the value of an argument without its path, flags or settings.
fn kind_of<'v>(value: &'v str, argument: &str) -> Option<&'v str> {
    match argument {
        "engines" if library::is_path(value) => Some("library"),
        "engines" => value.trim_start_matches("varve-").split(':').next(),
        _ => value.split(['=', ' ']).next(),
    }
}
