//! `auth enable`, `auth disable`, `auth status`.

use clap::{Args, Subcommand};
use varve_client::{AuthChange, Client, ClientError};
use varve_types::{ApiError, ResponseHeader};

use crate::arguments::Ignored;
use crate::failure::{CtlResult, bail_args};
use crate::output::to_stdout;
use crate::settings::Settings;

/// The user and the role that may do everything.
const ROOT: &str = "root";

#[derive(Debug, Subcommand)]
pub(crate) enum AuthCommand {
    /// Enables authentication
    Enable(Ignored),
    /// Disables authentication
    Disable(Ignored),
    /// Returns authentication status
    Status(Ignored),
}

pub(super) async fn run(command: &AuthCommand, settings: &Settings) -> CtlResult {
    let (name, Ignored { args }) = match command {
        AuthCommand::Enable(rest) => ("enable", rest),
        AuthCommand::Disable(rest) => ("disable", rest),
        AuthCommand::Status(rest) => ("status", rest),
    };
    if !args.is_empty() {
        bail_args!("auth {name} command does not accept any arguments");
    }
    let client = settings.client()?;
    match name {
        "enable" => {
            enable(&client).await?;
            to_stdout(b"Authentication Enabled\n")
        }
        "disable" => {
            client.change_auth(AuthChange::Disable).await?;
            to_stdout(b"Authentication Disabled\n")
        }
        _ => {
            let printer = settings.printer()?;
            to_stdout(&printer.auth_status(&client.auth_status().await?)?)
        }
    }
}

/// Enables authentication. Gives the user root the role root if it does not have it.
async fn enable(client: &Client) -> Result<(), ClientError> {
    let secret = Vec::new();
    let enable = AuthChange::Enable { secret };
    match client.change_auth(enable.clone()).await {
        Err(error) if error.api() == Some(ApiError::RootRoleMissing) => {}
        done => return done.map(drop),
    }
    let user = ROOT.to_owned();
    let role = ROOT.to_owned();
    let add = AuthChange::AddRole { name: role.clone() };
    match client.change_auth(add).await {
        Err(error) if error.api() != Some(ApiError::RoleExists) => return Err(error),
        _ => {}
    }
    let grant = AuthChange::GrantRole { user, role };
    client.change_auth(grant).await?;
    client.change_auth(enable).await.map(drop)
}

/// Names of users or roles.
#[derive(Debug, Args)]
pub(crate) struct Names {
    #[arg(value_name = "NAME")]
    pub(super) args: Vec<String>,
}

/// Returns the only argument of a command. `kind` is `user` or `role`.
pub(super) fn one(args: &[String], kind: &str, command: &str) -> CtlResult<String> {
    match args {
        [name] => Ok(name.clone()),
        _ => bail_args!("{kind} {command} command requires {kind} name as its argument"),
    }
}

/// Changes users or roles, and prints `done`.
pub(super) async fn change(
    settings: &Settings,
    change: AuthChange,
    done: impl Into<Vec<u8>>,
) -> CtlResult {
    let printer = settings.printer()?;
    // Format an empty reply first, so that an unsupported output format fails the command before it
    // changes anything.
    printer.done(&ResponseHeader::default(), "")?;
    let answer = settings.client()?.change_auth(change).await?;
    to_stdout(&printer.done(&answer.header, done)?)
}
