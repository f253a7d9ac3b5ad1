//! Runs the measurements of a command: its clusters, its loads and its child processes.
//!
//! The [`runner`] starts each [`cluster`], and writes the results. A [`series`] measures several loads, each
//! in a [`session`] with one cluster. The [`sides`] of a comparison take turns with their series.

pub(crate) mod child;
pub(crate) mod cluster;
pub(crate) mod flame;
mod meter;
pub(crate) mod node_settings;
pub(crate) mod runner;
pub(crate) mod series;
pub(crate) mod session;
pub(crate) mod sides;
pub(crate) mod wal_syncs;
