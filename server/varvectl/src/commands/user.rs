//! `user add`, `user delete`, `user get`, `user list`, `user passwd`, `user grant-role`,
//! `user revoke-role`.

use clap::{Args, Subcommand};
use varve_client::AuthChange;
use varve_client::display::printable;

use super::auth::{Names, change, one};
use crate::failure::{CtlResult, bail_args};
use crate::flags::{GoFlag, switches};
use crate::output::{say, to_stdout};
use crate::password::{ask_new, read_line};
use crate::settings::Settings;

#[derive(Debug, Subcommand)]
pub(crate) enum UserCommand {
    /// Adds a new user
    Add(UserAddArgs),
    /// Deletes a user
    Delete(Names),
    /// Gets detailed information of a user
    Get(UserGetArgs),
    /// Lists all users
    List(Names),
    /// Changes password of user
    Passwd(PasswdArgs),
    /// Grants a role to a user
    GrantRole(Names),
    /// Revokes a role from a user
    RevokeRole(Names),
}

/// The source of a new password.
#[derive(Debug, Default, Args)]
struct NewPassword {
    /// Prompt twice for the password. If false, read it as one line from standard input
    #[arg(long, switch = true)]
    interactive: bool,
}

impl NewPassword {
    fn read(&self, user: &str) -> CtlResult<String> {
        if self.interactive {
            ask_new(user)
        } else {
            read_line()
        }
    }
}

switches! {
    /// Arguments of `user add`.
    UserAddArgs {
        /// Create a user without a password (certificate authentication only)
        no_password,
    } {
        /// Supply password from the command line flag
        #[arg(long, default_value = "", hide_default_value = true, value_name = "PASSWORD", allow_hyphen_values = true)]
        new_user_password: String,
        #[command(flatten)]
        password: NewPassword,
        /// The user name, optionally followed by a colon and the password
        #[arg(value_name = "NAME[:PASSWORD]")]
        args: Vec<String>,
    }
}

switches! {
    /// Arguments of `user get`.
    UserGetArgs {
        /// Show permissions of roles granted to the user
        detail,
    } {
        #[arg(value_name = "NAME")]
        args: Vec<String>,
    }
}

/// Arguments of `user passwd`.
#[derive(Debug, Args)]
pub(crate) struct PasswdArgs {
    #[command(flatten)]
    password: NewPassword,
    #[arg(value_name = "NAME")]
    args: Vec<String>,
}

pub(super) async fn run(command: &UserCommand, settings: &Settings) -> CtlResult {
    match command {
        UserCommand::Add(args) => add(args, settings).await,
        UserCommand::Delete(names) => {
            let name = one(&names.args, "user", "delete")?;
            let done = format!("User {name} deleted\n");
            change(settings, AuthChange::DeleteUser { name }, done).await
        }
        UserCommand::Get(args) => get(args, settings).await,
        UserCommand::List(names) => {
            if !names.args.is_empty() {
                bail_args!("user list command requires no arguments");
            }
            let client = settings.client()?;
            let printer = settings.printer()?;
            to_stdout(&printer.users(&client.users().await?)?)
        }
        UserCommand::Passwd(args) => {
            let name = one(&args.args, "user", "passwd")?;
            let password = args.password.read(&name)?;
            let changed = AuthChange::ChangePassword { name, password };
            change(settings, changed, "Password updated\n").await
        }
        UserCommand::GrantRole(names) => {
            let (user, role) = two(&names.args, "grant command")?;
            let done = format!("Role {role} is granted to user {user}\n");
            change(settings, AuthChange::GrantRole { user, role }, done).await
        }
        UserCommand::RevokeRole(names) => {
            let (user, role) = two(&names.args, "revoke-role")?;
            let done = format!("Role {role} is revoked from user {user}\n");
            change(settings, AuthChange::RevokeRole { user, role }, done).await
        }
    }
}

fn two(args: &[String], command: &str) -> CtlResult<(String, String)> {
    match args {
        [user, role] => Ok((user.clone(), role.clone())),
        _ => bail_args!("user {command} requires user name and role name as its argument"),
    }
}

async fn add(args: &UserAddArgs, settings: &Settings) -> CtlResult {
    let user = one(&args.args, "user", "add")?;
    let (name, password) = match user.split_once(':') {
        _ if args.no_password => (user, String::new()),
        _ if !args.new_user_password.is_empty() => (user, args.new_user_password.clone()),
        Some(("", _)) => bail_args!("empty user name is not allowed"),
        Some((name, password)) => (name.to_owned(), password.to_owned()),
        None => {
            let password = args.password.read(&user)?;
            (user, password)
        }
    };
    let done = format!("User {name} created\n");
    change(settings, AuthChange::AddUser { name, password }, done).await
}

async fn get(args: &UserGetArgs, settings: &Settings) -> CtlResult {
    let name = one(&args.args, "user", "get")?;
    let client = settings.client()?;
    let printer = settings.printer()?;
    let roles = client.user_roles(&name).await?;
    if !args.detail {
        return to_stdout(&printer.user(&name, &roles)?);
    }
    say!("User: {}", printable(&name))?;
    for role in &roles.body.names {
        let permissions = client.role(role).await?;
        to_stdout(b"\n")?;
        to_stdout(&printer.role(role, &permissions)?)?;
    }
    Ok(())
}
