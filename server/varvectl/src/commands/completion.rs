//! `completion`.

use clap::{Args, CommandFactory};
use clap_complete::Shell;

use crate::called::Called;
use crate::cli::Cli;
use crate::failure::Failure;
use crate::output::to_stdout;

/// Arguments of `completion`.
#[derive(Debug, Args)]
pub(crate) struct CompletionArgs {
    /// The shell that reads the script
    shell: Shell,
}

pub(super) fn run(args: &CompletionArgs) -> Result<(), Failure> {
    let (name, mut script) = (Called::now().name(), Vec::new());
    clap_complete::generate(
        args.shell,
        &mut Cli::command().name(name),
        name,
        &mut script,
    );
    to_stdout(&script)
}
