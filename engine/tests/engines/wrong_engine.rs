//! Each engine rejects the store of every other engine, and names that engine.

use std::path::Path;

use varve_engine::backend::{self, Options};
use varve_engine::db::{self, Kv};
use varve_engine::disk::psync::PsyncDisk;
use varve_engine::engines::registry;
use varve_testing::programs::c_engine;

/// Creates a store with each engine, and tries all others on it. `library` names an engine in C.
fn try_all_pairs(library: &str, open: impl Fn(&str, &Path) -> Result<(), String>) {
    let folder = tempfile::tempdir().unwrap();
    let text = include_str!("../../c/template.c").replace("template", library);
    let mut engines = backend::names();
    engines.push(registry::load_library(&c_engine(folder.path(), library, &text)).unwrap());
    for owner in engines.iter().filter(|name| **name != "memory") {
        let path = folder.path().join(owner);
        open(owner, &path).unwrap();
        for other in engines.iter().filter(|other| *other != owner) {
            let error = open(other, &path).unwrap_err();
            let advice = format!("the engine {owner:?}, not to {other:?}; set --engine");
            assert!(error.contains(&advice), "{error}");
        }
        open(owner, &path).unwrap();
    }
}

#[test]
fn the_store_of_another_engine_is_not_reported_as_damaged() {
    try_all_pairs("plain", |engine, path| {
        let opened = registry::open_store(engine, &PsyncDisk::new(), path, &Options::default());
        assert!(!opened.as_ref().is_err_and(|error| error.is_damage()));
        opened.map(drop).map_err(|error| error.to_string())
    });
}

#[test]
fn an_embedded_store_opens_only_with_its_engine() {
    try_all_pairs("embedded", |engine, path| {
        let options = db::Options {
            engine: engine.to_owned(),
            ..db::Options::default()
        };
        Kv::open(path, options)
            .map(drop)
            .map_err(|error| error.to_string())
    });
}
