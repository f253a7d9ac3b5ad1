//! The commands, one per file.

mod alarm;
pub(crate) mod auth;
pub(crate) mod bundle;
pub(crate) mod cert;
pub(crate) mod check;
pub(crate) mod cluster_version;
mod compaction;
pub(crate) mod completion;
mod defrag;
pub(crate) mod del;
mod elect;
mod endpoint;
mod etcd_version;
pub(crate) mod get;
pub(crate) mod history;
pub(crate) mod http;
pub(crate) mod inspect;
mod lease;
mod load;
mod lock;
pub(crate) mod make_mirror;
mod member;
mod move_leader;
mod options;
pub(crate) mod put;
pub(crate) mod quorum;
pub(crate) mod role;
mod scale_down;
mod selection;
mod signals;
pub(crate) mod snapshot;
mod space;
pub(crate) mod top;
mod txn;
pub(crate) mod user;
pub(crate) mod version;
mod watch;
mod watch_args;

use varve_client::http::Method;
use varve_migrate::connection::bundle::InstalledBundle;

use crate::cli::CtlCommand;
use crate::failure::{CtlError, CtlResult};
use crate::settings::Settings;

/// Runs a command. If the cluster does not answer, diagnoses why.
pub(crate) async fn run(command: CtlCommand, settings: Settings) -> CtlResult {
    if settings.is_protobuf() && command.lacks_protobuf() {
        let message = "protobuf not supported as output format";
        return Err(CtlError::unsupported(message));
    }
    match dispatch(command, &settings).await {
        Err(failure) if failure.is_unanswered => {
            let send = async |endpoint: &str, request: (Method, &str)| {
                http::send(&settings, endpoint, request, "").await.ok()
            };
            let advice = InstalledBundle::advice().filter(|_| !settings.has_tls());
            match quorum::find_etcd(&settings.endpoints, send)
                .await
                .or(advice)
            {
                None => Err(quorum::explain(failure, &settings.endpoints, send).await),
                hint => Err(CtlError { hint, ..failure }),
            }
        }
        outcome => outcome,
    }
}

async fn dispatch(command: CtlCommand, settings: &Settings) -> CtlResult {
    match command {
        CtlCommand::Get(args) => get::run(&args, settings).await,
        CtlCommand::Put(args) => put::run(&args, settings).await,
        CtlCommand::Del(args) => del::run(&args, settings).await,
        CtlCommand::Top(args) => top::run(&args, settings).await,
        CtlCommand::Txn(args) => txn::run(&args, settings).await,
        CtlCommand::Compaction(args) => compaction::run(&args, settings).await,
        CtlCommand::History(args) => history::run(&args, settings).await,
        CtlCommand::Watch(args) => watch::run(args, settings).await,
        CtlCommand::Lease(args) => lease::run(&args, settings).await,
        CtlCommand::Lock(args) => lock::run(&args, settings).await,
        CtlCommand::Elect(args) => elect::run(&args, settings).await,
        CtlCommand::Endpoint(args) => endpoint::run(&args, settings).await,
        CtlCommand::Alarm(args) => alarm::run(&args, settings).await,
        CtlCommand::Defrag(args) => defrag::run(&args, settings).await,
        CtlCommand::Space(args) => space::run(&args, settings).await,
        CtlCommand::Member(args) => member::run(&args, settings).await,
        CtlCommand::ClusterVersion(args) => cluster_version::run(&args, settings).await,
        CtlCommand::MoveLeader(args) => move_leader::run(&args, settings).await,
        CtlCommand::Snapshot(args) => snapshot::run(&args, settings).await,
        CtlCommand::Inspect(args) => inspect::run(&args, settings),
        CtlCommand::Auth(args) => auth::run(&args, settings).await,
        CtlCommand::User(args) => user::run(&args, settings).await,
        CtlCommand::Role(args) => role::run(&args, settings).await,
        CtlCommand::MakeMirror(args) => make_mirror::run(&args, settings).await,
        CtlCommand::Check(args) => check::run(&args, settings).await,
        CtlCommand::Bundle(args) => bundle::run(&args).await,
        CtlCommand::Cert(args) => cert::run(&args),
        CtlCommand::Completion(args) => completion::run(&args),
        CtlCommand::Options => options::run(),
        CtlCommand::Version => version::run(),
    }
}
