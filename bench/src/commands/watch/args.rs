//! The command line of `watch`.

use std::ops::Range;
use std::time::Duration;

use clap::Parser;
use varve_harness::Result;
use varve_harness::duration::parse_duration;

use crate::drivers::system::System;
use crate::output::results::OutputArgs;
use crate::runs::cluster::SpawnArgs;
use crate::usage::{require, some, some_time, within};
use crate::workload::value::MIN_VALUE_SIZE;

/// Arguments of `watch`.
#[derive(Debug, Clone, Parser)]
pub(crate) struct WatchLoadArgs {
    /// The systems: varve, varve-etcd or etcd, or NAME=PATH of its program.
    #[arg(default_value = "varve", value_name = "SYSTEM")]
    pub(crate) systems: Vec<System>,
    /// Nodes of each cluster.
    #[arg(long, default_value_t = 1, value_parser = some::<usize>)]
    pub(crate) nodes: usize,
    /// Watchers. Each watches one key.
    #[arg(long, default_value_t = 10_000)]
    pub(crate) watchers: usize,
    /// Connections that the watchers share evenly.
    #[arg(long, default_value_t = 100, value_parser = some::<usize>)]
    pub(crate) conns: usize,
    /// Keys that the watchers share evenly. With one key every put goes to all watchers.
    #[arg(long, default_value_t = 1, value_parser = some::<usize>)]
    pub(crate) keys: usize,
    /// Bytes of each value.
    #[arg(long, default_value_t = 256)]
    pub(crate) value_size: usize,
    /// Puts a second. Latency counts from the time a put was due.
    #[arg(long, default_value_t = 10.0, value_parser = within(1e-3, 1e6))]
    pub(crate) rate: f64,
    /// Repeat the measurement, multiplying the put rate by this factor each time, until events are a second
    /// late or arrive more slowly than they are written.
    #[arg(long, value_name = "FACTOR", value_parser = within(1.01, 100.0))]
    pub(crate) sweep: Option<f64>,
    /// How long to send puts at each rate: 10s, 1m30s, 500ms, or seconds.
    #[arg(long, default_value = "10s", value_parser = some_time)]
    pub(crate) duration: Duration,
    /// How long to wait for a further event after the last put, before the rest count as missing.
    #[arg(long, default_value = "10s", value_parser = parse_duration)]
    pub(crate) patience: Duration,
    #[command(flatten)]
    pub(crate) spawn: SpawnArgs,
    #[command(flatten)]
    pub(crate) output: OutputArgs,
}

impl WatchLoadArgs {
    /// Rejects invalid flag values.
    pub(super) fn check(&self) -> Result<()> {
        for System { target, .. } in &self.systems {
            let rule = format!("name varve, varve-etcd or etcd, not {}", target.name());
            require(target.speaks_etcd(), &rule)?;
        }
        let watchers = self.watchers;
        let conns = self.conns;
        let keys = self.keys;
        let rule = format!(
            "--watchers {watchers} is less than --conns {conns} or --keys {keys}: some would have no watcher"
        );
        require(conns.max(keys) <= watchers, &rule)?;
        // Limit the watchers, because watchers and keys are numbered with a `u32`.
        let rule = "--watchers must be at most 100000000";
        require(watchers <= 100_000_000, rule)?;
        let rule = format!("--value-size must be at least {MIN_VALUE_SIZE}");
        require(self.value_size >= MIN_VALUE_SIZE, &rule)
    }

    /// Returns the watchers of a connection.
    pub(super) fn watchers_of(&self, conn: usize) -> Range<usize> {
        let first = |conn| conn * self.watchers / self.conns;
        first(conn)..first(conn + 1)
    }
}
