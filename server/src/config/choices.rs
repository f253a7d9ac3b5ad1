//! The enums for flags that take one of a fixed set of values.

use varve_engine::backend;
use varve_engine::engines::registry;

/// `--initial-cluster-state`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum ClusterState {
    /// Form a new cluster.
    #[default]
    New,
    /// Join an existing cluster.
    Existing,
}

/// `--engine`: a storage engine of this build, with its settings.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Engine(&'static str);

impl Engine {
    /// Returns the engine with this name. The error lists the available names.
    pub fn named(text: &str) -> Result<Self, String> {
        let known = registry::named(text);
        known.map(Self).map_err(|error| error.to_string())
    }

    /// Returns the name of the engine.
    pub fn name(self) -> &'static str {
        backend::Settings::split(self.0).0
    }

    /// Returns the name of the engine, followed by its settings.
    pub(crate) fn with_settings(self) -> &'static str {
        self.0
    }
}

impl Default for Engine {
    fn default() -> Self {
        Self(registry::default_name())
    }
}

/// The disk I/O backend (`--disk`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Disk {
    /// io_uring.
    #[default]
    Uring,
    /// pwrite and fdatasync.
    Psync,
}

/// `--console`: the web console.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Console {
    /// The console shows the cluster.
    #[default]
    ReadOnly,
    /// The console can also change the cluster.
    ReadWrite,
    /// The console is not served.
    Off,
}
