//! `bundle`: deploys a cluster with mutual TLS on several hosts, from one folder of plain files (a
//! *bundle*) for each host.
//!
//! [`create`] runs on the operator's machine, which keeps the key of the authority. [`install`] runs on each host, and
//! [`readiness`] then says what the member lacks. The nodes find each other through `--join`, so the same bundle is
//! right for the first start, for a later one, and for a host that has lost its data.
//!
//! Invariant: a second run of either command changes no file, and restarts no node.

mod create;
mod data;
mod install;
mod members;
mod readiness;
mod settings;

use std::fs;
use std::path::Path;

use clap::Subcommand;
use varve_migrate::connection::bundle::{
    ADMIN, AUTHORITY, INSTALLED, LOCAL_HOSTS, MEMBER, SETTINGS,
};
use varve_migrate::service::Unit;

use crate::failure::{CtlResult, failed};

const UNIT: Unit<'_> = Unit("etcd.service");
/// The user name in the operator's certificate. A member with this name would have all permissions.
const OPERATOR: &str = "root";
/// The folder with a copy of each certificate that was ever issued, in a subfolder for each name.
const ISSUED: &str = "issued";

/// The subcommands of `bundle`.
#[derive(Debug, Subcommand)]
pub(crate) enum BundleCommand {
    /// Writes a folder with certificates and settings for each host of a cluster
    Create(create::CreateArgs),
    /// Installs a bundle on its host, starts the node, and waits until it is ready
    Install(install::InstallArgs),
}

pub(super) async fn run(command: &BundleCommand) -> CtlResult {
    match command {
        BundleCommand::Create(args) => create::run(args),
        BundleCommand::Install(args) => install::run(args).await,
    }
}

fn has_text(path: &Path, text: &str) -> bool {
    fs::read(path).is_ok_and(|bytes| bytes == text.as_bytes())
}

/// Stops the node, and keeps it from starting at the next boot.
fn turn_off() -> CtlResult {
    UNIT.systemctl("disable").map_err(failed)?;
    UNIT.change_alone("stop").map_err(failed)
}
