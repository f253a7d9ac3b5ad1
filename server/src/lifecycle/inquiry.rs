//! Answers a tool that asks for the settings of this process, instead of starting a node.
//! [`varve_migrate::inquiry`] has the question.

use std::io;
use std::path::absolute;

use varve_migrate::inquiry::Answer;
use varve_migrate::service::Variables;
use varve_raft::layout::has_unused_restore;

use super::takeover::etcd_dir;
use super::{rehearsal, trial_node};
use crate::config::Config;

/// Prints the settings that `arguments` and `variables` have resulted in. Beside a running etcd, first
/// tries to run a node, and fails if that does not work.
pub(crate) fn answer(
    config: &Config,
    arguments: Vec<String>,
    variables: Variables,
) -> io::Result<()> {
    let mut obstacles = None;
    if etcd_dir(config).is_in_use() {
        let runtime = tokio::runtime::Runtime::new()?;
        let problems = runtime.block_on(rehearsal::run(config, &[], &[])).problems;
        if problems.is_empty() {
            let tried = runtime.block_on(trial_node::run(config));
            tried.map_err(|error| io::Error::other(format!("a trial node has failed: {error}")))?;
        }
        obstacles = Some(problems);
    }
    let answer = Answer {
        arguments,
        variables,
        config_file: config.file.as_ref().map(absolute).transpose()?,
        data_dir: absolute(&config.data_dir)?,
        wal_dir: config.wal_dir.as_ref().map(absolute).transpose()?,
        engine: config.given_engine.clone(),
        has_unused_restore: has_unused_restore(&config.data_dir),
        obstacles,
    };
    answer.print()
}
