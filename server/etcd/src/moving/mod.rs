//! `varve-etcd move`: replaces a running etcd by Varve, on the same hosts and with the same flags.
//!
//! | command | runs | does |
//! |---|---|---|
//! | [`prepare`] | on each host with systemd | runs the next two, and replaces etcd after the switch |
//! | [`check`] | on each host | reports obstacles to the move, with a [`rehearsal`] of startup |
//! | [`copy`] | on each host | loads a snapshot, and follows etcd by a watch until the switch |
//! | [`switch`] | once | fences etcd, lets the copies finish once all are equal, and waits for its [`successor`] |
//! | [`undo`] | once, or on each host that Varve has taken over | lets etcd take writes again |
//! | [`snapshot`] | once | fences etcd and saves its last state, for a move to other hosts |
//!
//! The commands communicate only through etcd: a copy that is ready keeps a lease alive, and the
//! steps of the switch are alarms. No command writes a key. [`varve_migrate::in_place`] describes
//! the files and the invariants.

mod arguments;
mod check;
mod comparison;
mod copy;
mod error;
mod etcd;
mod events;
mod grpc;
mod pages;
mod prepare;
mod process;
mod purge;
mod quota;
mod rehearsal;
mod signals;
mod snapshot;
mod successor;
mod switch;
mod undo;
mod unit_filter;

use std::process::ExitCode;

use clap::Parser;
use varve_migrate::flags::safe_error;

use self::arguments::{MoveCli, MoveCommand};
use self::error::{Result, say};
use self::signals::Replacer;

/// Runs the command line of this process, whose first argument is `move`.
pub(crate) fn main() -> ExitCode {
    let cli = MoveCli::try_parse_from(std::env::args_os().skip(1));
    match run(cli.unwrap_or_else(|error| safe_error(error).exit())) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            say!("varve-etcd move: {error}");
            ExitCode::FAILURE
        }
    }
}

fn run(cli: MoveCli) -> Result<()> {
    let access = cli.access.complete()?;
    match cli.command {
        MoveCommand::Prepare(args) => prepare::run(&access, &args),
        MoveCommand::Check(host) => check::run(&access, &host, None, Replacer::Operator),
        MoveCommand::Copy { host, engine } => {
            copy::run(&access, &host, engine, Replacer::Operator, &mut || Ok(())).map(drop)
        }
        MoveCommand::Switch { timeout, wait } => switch::run(&access, timeout, wait),
        MoveCommand::Undo(args) => undo::run(&access, args),
        MoveCommand::Snapshot { to } => snapshot::run(&access, &to),
        MoveCommand::Rehearse(args) => rehearsal::run(&args),
        MoveCommand::Quota(host) => rehearsal::print_quota(&host),
    }
}
