//! The provenance that each result file records: the build and the command line.

use std::path::Path;

use clap::ArgMatches;
use serde_json::{Map, Value, json};
use varve_engine::backend;
use varve_engine::engines::registry;
use varve_harness::machine::Machine;

use crate::host::file_hash::hash_of;
use crate::usage::last_value;

/// Environment variables that affect a measurement.
pub(crate) const VARIABLES: [&str; 4] = [
    "VARVE_ENGINE",
    "ROCKSDB_LIBRARY",
    "WIREDTIGER_LIBRARY",
    "TMPDIR",
];

/// Describes the build and the command line of this process.
pub(crate) fn describe(command: &clap::Command, matches: &ArgMatches) -> Value {
    let arguments = std::env::args_os().skip(1);
    let arguments: Vec<String> = arguments.map(|it| it.to_string_lossy().into()).collect();
    let variables = VARIABLES.iter();
    let variables = variables.filter_map(|name| Some((*name, std::env::var(name).ok()?)));
    let engine = node_engine(&arguments);
    let (library, settings) = backend::Settings::split(&engine);
    let rocksdb = std::env::var("ROCKSDB_LIBRARY").unwrap_or_default();
    let files = settings
        .iter()
        .map(|(_, value)| value)
        .chain([library, &rocksdb]);
    json!({
        "engine_hashes": files.filter_map(|path| Some((path, hash_of(path)?))).collect::<Value>(),
        "arguments": arguments,
        "flags": flags(command, matches),
        "environment": variables.collect::<Value>(),
        "engine": engine,
        "commit": env!("VARVE_BUILT_COMMIT"),
        "build": env!("VARVE_BUILT_WITH"),
        "features": env!("VARVE_BUILT_FEATURES"),
    })
}

/// Returns the values of all flags under each of their names, including the defaults.
fn flags(command: &clap::Command, matches: &ArgMatches) -> Map<String, Value> {
    let mut flags = Map::new();
    for flag in command.get_arguments() {
        let id = flag.get_id().as_str();
        if let Ok(Some(values)) = matches.try_get_raw(id) {
            let values: Vec<_> = values.map(|value| value.to_string_lossy()).collect();
            let aliases = flag.get_all_aliases().into_iter().flatten();
            let names = aliases.chain([flag.get_long().unwrap_or(id)]);
            flags.extend(names.map(|name| (name.into(), values.join(",").into())));
        }
    }
    flags
}

/// Returns the engine of the nodes that this command starts.
fn node_engine(arguments: &[String]) -> String {
    let mut words = arguments.iter().map(String::as_str);
    let flags = std::iter::from_fn(|| match words.next()? {
        "--varve-arg" => Some(words.next()),
        word => Some(word.strip_prefix("--varve-arg=")),
    });
    let flags = Vec::from_iter(flags.flatten().map(str::to_owned));
    let given = last_value(&flags, "--engine").map(str::to_owned);
    let given = given.or_else(|| std::env::var("VARVE_ENGINE").ok());
    given.unwrap_or_else(|| registry::default_name().to_owned())
}

/// Returns a line for each difference in build and machine between a result and this process.
pub(crate) fn differences(result: &Value, folder: &Path) -> Vec<String> {
    let machine = Machine::describe(Some(folder));
    let here = json!({ "origin": varve_harness::machine::origin(), "machine": machine });
    let build = ["commit", "build", "features", "engine_hashes"].map(|field| ("origin", field));
    let machine = ["cpu", "cores", "memory_gib", "kernel", "file_system"];
    let fields = build.into_iter().chain(machine.map(|it| ("machine", it)));
    let differences = fields.filter_map(|(part, field)| {
        let old = &result[part][field];
        let new = &here[part][field];
        (old != new).then(|| format!("{field} was {old} and is {new}"))
    });
    differences.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(line: &str) -> Vec<String> {
        line.split(' ').map(str::to_owned).collect()
    }

    #[test]
    fn results_name_the_storage_engine_that_the_nodes_flags_select() {
        for (line, engine) in [
            ("load --varve-arg=--engine=lmdb:a=1 --nodes 1", "lmdb:a=1"),
            ("load --varve-arg --engine --varve-arg redb", "redb"),
            (
                "load --varve-arg=--engine=redb --varve-arg=--engine=lmdb",
                "lmdb",
            ),
            ("load --varve-arg=--disk=psync", "btree"),
        ] {
            assert_eq!(node_engine(&words(line)), engine);
        }
    }
}
