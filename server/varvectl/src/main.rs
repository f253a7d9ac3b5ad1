//! varvectl, the command line client of Varve. Its commands, outputs, error texts and
//! exit codes are etcdctl's.
//!
//! [`cli`] parses the arguments into a [`cli::CtlCommand`], and [`settings`] the global
//! flags. [`commands`] runs the command. [`printer`] formats the replies. A command that
//! cannot do its work returns a [`failure::CtlError`] with the exit code. [`v2`] has the commands
//! of etcd 2, with their own flags. Through links, the program is [`called::Called::Etcdctl`] or
//! `etcdutl`, and then has their names and defaults.

mod arguments;
mod authority;
mod backup;
mod called;
mod cli;
mod commands;
mod failure;
mod flags;
mod global_flags;
mod go_format;
mod help;
mod host_name;
mod missing;
mod output;
mod password;
mod printer;
#[cfg(test)]
mod reference;
mod restore;
mod settings;
mod srv;
mod stdin;
mod time;
mod tuning;
mod txn_parser;
mod usage;
mod v2;
mod words;

use std::ffi::OsString;

use clap::{Command, CommandFactory, FromArgMatches};
use varve_migrate::flags::safe_error;

use crate::called::Called;
use crate::cli::CtlCli;
use crate::failure::{CtlResult, failed};
use crate::settings::Settings;
use crate::v2::cli::OldCli;

fn main() {
    let arguments: Vec<_> = std::env::args_os().collect();
    let outcome = if matches!(&arguments[..], [_, flag] if flag == "--version" || flag == "-v") {
        commands::version::run()
    } else if v2::is_meant(&arguments) {
        start(OldCli::command(), &arguments, v2::run)
    } else {
        start(help::command(Called::now()), &arguments, run)
    };
    if let Err(failure) = outcome {
        failure.report();
        std::process::exit(failure.code);
    }
}

async fn run(cli: CtlCli) -> CtlResult {
    let is_local = cli.command.is_local();
    if cli.global.timeout.is_some() && !is_local && Called::now() != Called::Etcdutl {
        // Reject `--timeout` instead of ignoring it, because the user expects it to limit the
        // request.
        return Err(failed("unknown flag: --timeout"));
    }
    let settings = Settings::new(cli.global, is_local).await?;
    commands::run(cli.command, settings).await
}

/// Parses the command line, and runs the command.
fn start<C: FromArgMatches>(
    command: Command,
    arguments: &[OsString],
    run: impl AsyncFnOnce(C) -> CtlResult,
) -> CtlResult {
    let matches = command.try_get_matches_from(arguments);
    let cli = match matches.and_then(|mut matches| C::from_arg_matches_mut(&mut matches)) {
        Ok(cli) => cli,
        Err(error) if usage::may_quote_password(&error, arguments) => {
            return Err(failed(
                "unknown command after the user's name; a password is given as NAME:PASSWORD",
            ));
        }
        Err(error) => match missing::refusal(&error, arguments) {
            Some(refusal) => return Err(failed(refusal)),
            None => return usage::explain(&safe_error(error)),
        },
    };
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|error| failed(format!("cannot start: {error}")))?;
    let outcome = runtime.block_on(run(cli));
    // Do not wait for the runtime's threads, because one may still be blocked on standard input.
    runtime.shutdown_background();
    outcome
}
