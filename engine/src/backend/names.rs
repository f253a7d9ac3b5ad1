//! The names that `--engine` takes.

use std::sync::{PoisonError, RwLock};

pub(crate) const BTREE: &str = "btree";
pub(crate) const MEMORY: &str = "memory";
#[cfg(feature = "lmdb")]
pub(crate) const LMDB: &str = "lmdb";
#[cfg(feature = "redb")]
pub(crate) const REDB: &str = "redb";
#[cfg(feature = "fjall")]
pub(crate) const FJALL: &str = "fjall";
#[cfg(feature = "sqlite")]
pub(crate) const SQLITE: &str = "sqlite";

/// The names of the storage engines built into this crate.
const BUILT_IN: &[&str] = &[
    BTREE,
    MEMORY,
    #[cfg(feature = "lmdb")]
    LMDB,
    #[cfg(feature = "redb")]
    REDB,
    #[cfg(feature = "fjall")]
    FJALL,
    #[cfg(feature = "sqlite")]
    SQLITE,
];

/// The names of the storage engines registered at run time, the newest first.
static REGISTERED: RwLock<Vec<&str>> = RwLock::new(Vec::new());

/// Returns whether an engine from another crate may register under this name.
pub(crate) fn is_available(name: &str) -> bool {
    name.len() <= 16 && !BUILT_IN.contains(&name)
}

/// Makes `name` the first of [`names`].
pub(crate) fn add(name: &'static str) {
    let mut names = REGISTERED.write().unwrap_or_else(PoisonError::into_inner);
    names.retain(|known| *known != name);
    names.insert(0, name);
}

/// Returns the names of all engines, the default first.
pub fn names() -> Vec<&'static str> {
    let registered = REGISTERED.read().unwrap_or_else(PoisonError::into_inner);
    registered.iter().chain(BUILT_IN).copied().collect()
}

/// Returns the end of the error for the unknown engine `name`, which names its feature if it has one.
pub(super) fn feature_hint(name: &str) -> String {
    match name {
        "lmdb" | "redb" | "fjall" | "sqlite" => {
            format!("; for this one, build with the feature `{name}`")
        }
        _ => String::new(),
    }
}
