//! Answers a tool that asks for the settings of this process, instead of starting a node.
//! [`varve_migrate::inquiry`] has the question.

use std::io;
use std::path::absolute;

use varve_migrate::inquiry::Answer;
use varve_migrate::service::Variables;
use varve_raft::layout::has_unused_restore;

use super::rehearsal;
use super::takeover::etcd_dir;
use crate::config::Config;

/// Prints the settings that `arguments` and `variables` have resulted in.
pub(crate) fn answer(
    config: &Config,
    arguments: Vec<String>,
    variables: Variables,
) -> io::Result<()> {
    let mut obstacles = None;
    if etcd_dir(config).is_in_use() {
        let runtime = tokio::runtime::Runtime::new()?;
        obstacles = Some(runtime.block_on(rehearsal::run(config, &[], &[])).problems);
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
