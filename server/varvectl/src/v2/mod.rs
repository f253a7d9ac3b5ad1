//! The commands of etcdctl for etcd 2, over HTTP: `set`, `mk`, `ls` and others.
//!
//! Commands that exist only in etcd 2 are always available. `VARVECTL_API=2` or `ETCDCTL_API=2`
//! selects the v2 form of `get`, `watch`, `member`, `auth`, `user` and `role`.

mod backup;
pub(crate) mod cli;
mod errors;
mod health;
mod keys;
mod members;
mod session;
mod users;
mod watch;

use std::ffi::OsString;

use clap::CommandFactory;
use varve_client::http::{Method, url_at};
use varve_migrate::connection::variable;

use self::cli::{OldCli, OldCommand};
use self::session::V2Session;
use crate::commands::quorum;
use crate::failure::CtlResult;

/// Command names that both the v2 and the v3 API have. They mean v3 unless v2 is selected.
const IN_BOTH: [&str; 7] = ["get", "watch", "member", "auth", "user", "role", "help"];

/// Returns whether the command line is a command of the v2 API.
pub(crate) fn is_meant(arguments: &[OsString]) -> bool {
    let is_selected = variable("API").is_some_and(|version| version == "2");
    let old = OldCli::command();
    let new = crate::cli::CtlCli::command();
    let mut words = arguments.iter().skip(1).filter_map(|word| word.to_str());
    while let Some(word) = words.next() {
        let Some(flag) = word.strip_prefix('-') else {
            let is_known = word == "help" || old.find_subcommand(word).is_some();
            return is_known && (is_selected || !IN_BOTH.contains(&word));
        };
        let takes_value = |arg: &clap::Arg| {
            let is_named = match flag.strip_prefix('-') {
                Some(long) => arg
                    .get_long_and_visible_aliases()
                    .is_some_and(|all| all.contains(&long)),
                None => arg.get_short_and_visible_aliases().is_some_and(|all| {
                    all.iter()
                        .any(|short| flag.strip_prefix(*short) == Some(""))
                }),
            };
            is_named && arg.get_action().takes_values() && !arg.is_require_equals_set()
        };
        if !flag.contains('=')
            && old
                .get_arguments()
                .chain(new.get_arguments())
                .any(takes_value)
        {
            words.next();
        }
    }
    is_selected
}

/// Runs a command. If the cluster does not answer, diagnoses why.
pub(crate) async fn run(cli: OldCli) -> CtlResult {
    let session = V2Session::new(cli.global)?;
    match dispatch(cli.command, &session).await {
        Err(failure) if failure.is_unanswered => {
            let send = async |endpoint: &str, (method, path): (Method, &str)| {
                let http = session.http();
                let url = url_at(endpoint, path);
                http.send(method, &url, "", String::new()).await.ok()
            };
            let endpoints = session.endpoints().await.unwrap_or_default();
            Err(quorum::explain(failure, &endpoints, send).await)
        }
        outcome => outcome,
    }
}

async fn dispatch(command: OldCommand, session: &V2Session) -> CtlResult {
    match command {
        OldCommand::Backup(args) => backup::run(&args, session).await,
        OldCommand::ClusterHealth(args) => health::run(&args, session).await,
        OldCommand::Watch(args) => watch::run(&args, session).await,
        OldCommand::ExecWatch(args) => watch::exec(&args, session).await,
        OldCommand::Member(command) => members::run(&command, session).await,
        OldCommand::Auth(command) => users::auth(&command, session).await,
        OldCommand::User(command) => users::user(&command, session).await,
        OldCommand::Role(command) => users::role(&command, session).await,
        command => keys::run(&command, session).await,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_old(line: &str) -> bool {
        let words: Vec<_> = line.split(' ').map(OsString::from).collect();
        is_meant(&words)
    }

    #[test]
    fn commands_that_exist_only_in_v2_select_the_v2_api() {
        for line in [
            "ctl set a b",
            "ctl --debug set a b",
            "ctl --endpoints get ls",
            "ctl --endpoints=x ls",
            "ctl -o json rm a",
            "ctl cluster-health",
        ] {
            assert!(is_old(line), "{line}");
        }
        for line in [
            "ctl put set ls",
            "ctl get set",
            "ctl --endpoints ls get x",
            "ctl -w json member list",
            "ctl --hex get ls",
            "ctl help ls",
            "ctl",
        ] {
            assert!(!is_old(line), "{line}");
        }
    }
}
