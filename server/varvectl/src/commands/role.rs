//! `role add`, `role delete`, `role get`, `role list`, `role grant-permission`,
//! `role revoke-permission`.

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;

use clap::Subcommand;
use varve_client::{Access, AuthChange, Permission};

use super::auth::{Names, change, one};
use super::selection::keys_of;
use crate::failure::{CtlResult, bail_args};
use crate::flags::{GoFlag, switches};
use crate::output::to_stdout;
use crate::printer::range_text;
use crate::settings::Settings;

#[derive(Debug, Subcommand)]
pub(crate) enum RoleCommand {
    /// Adds a new role
    Add(Names),
    /// Deletes a role
    Delete(Names),
    /// Gets detailed information of a role
    Get(Names),
    /// Lists all roles
    List(Names),
    /// Grants a key to a role
    GrantPermission(GrantArgs),
    /// Revokes a key from a role
    RevokePermission(RevokeArgs),
}

switches! {
    /// Arguments of `role grant-permission`.
    GrantArgs {
        /// Grant a prefix permission
        prefix,
        /// Grant a permission of keys that are greater than or equal to the given key using byte
        /// compare
        from_key,
    } {
        role: Option<String>,
        /// read, write or readwrite
        #[arg(value_name = "TYPE")]
        access: Option<String>,
        /// The key, or the start and end of a range
        #[arg(value_name = "KEY [ENDKEY]")]
        keys: Vec<OsString>,
    }
}

switches! {
    /// Arguments of `role revoke-permission`.
    RevokeArgs {
        /// Revoke a prefix permission
        prefix,
        /// Revoke a permission of keys that are greater than or equal to the given key using byte
        /// compare
        from_key,
    } {
        role: Option<String>,
        /// The key, or the start and end of a range
        #[arg(value_name = "KEY [ENDKEY]")]
        keys: Vec<OsString>,
    }
}

pub(super) async fn run(command: &RoleCommand, settings: &Settings) -> CtlResult {
    match command {
        RoleCommand::Add(names) => {
            let name = one(&names.args, "role", "add")?;
            let done = format!("Role {name} created\n");
            change(settings, AuthChange::AddRole { name }, done).await
        }
        RoleCommand::Delete(names) => {
            let name = one(&names.args, "role", "delete")?;
            let done = format!("Role {name} deleted\n");
            change(settings, AuthChange::DeleteRole { name }, done).await
        }
        RoleCommand::Get(names) => {
            let name = one(&names.args, "role", "get")?;
            let client = settings.client()?;
            let printer = settings.printer()?;
            to_stdout(&printer.role(&name, &client.role(&name).await?)?)
        }
        RoleCommand::List(names) => {
            if !names.args.is_empty() {
                bail_args!("role list command requires no arguments");
            }
            let client = settings.client()?;
            let printer = settings.printer()?;
            to_stdout(&printer.roles(&client.roles().await?)?)
        }
        RoleCommand::GrantPermission(args) => grant(args, settings).await,
        RoleCommand::RevokePermission(args) => revoke(args, settings).await,
    }
}

/// Returns the first key and the range end of a permission.
fn range_of(keys: &[OsString], prefix: bool, from_key: bool) -> CtlResult<(Vec<u8>, Vec<u8>)> {
    if prefix && from_key {
        bail_args!("--from-key and --prefix flags are mutually exclusive");
    }
    if keys.len() > 1 && (prefix || from_key) {
        let flag = if prefix { "prefix" } else { "from-key" };
        bail_args!("unexpected endkey argument with --{flag} flag");
    }
    let (mut key, range_end) = keys_of(keys, prefix, from_key)?;
    if key.is_empty() {
        // An empty key is replaced by the smallest possible key, `\0`.
        key.push(0);
    }
    Ok((key, range_end))
}

async fn grant(args: &GrantArgs, settings: &Settings) -> CtlResult {
    let (Some(role), Some(access), [_, ..]) = (&args.role, &args.access, &args.keys[..]) else {
        bail_args!(
            "role grant command requires role name, permission type, and key [endkey] as its \
             argument"
        );
    };
    let access = match access.to_uppercase().as_str() {
        "READ" => Access::Read,
        "WRITE" => Access::Write,
        "READWRITE" => Access::ReadWrite,
        _ => bail_args!("invalid permission type: {access}"),
    };
    let (key, range_end) = range_of(&args.keys, args.prefix, args.from_key)?;
    let granted = AuthChange::GrantPermission {
        role: role.clone(),
        permission: Permission {
            access,
            key,
            range_end,
        },
    };
    change(settings, granted, format!("Role {role} updated\n")).await
}

async fn revoke(args: &RevokeArgs, settings: &Settings) -> CtlResult {
    let (Some(role), [given, ..]) = (&args.role, &args.keys[..]) else {
        bail_args!(
            "role revoke-permission command requires role name and key [endkey] as its argument"
        );
    };
    let (key, range_end) = range_of(&args.keys, args.prefix, args.from_key)?;
    let what = if range_end.is_empty() { "key" } else { "range" };
    let range = range_text(given.as_bytes(), &range_end);
    let done = format!("Permission of {what} {range} is revoked from role {role}\n");
    let revoked = AuthChange::RevokePermission {
        role: role.clone(),
        key,
        range_end,
    };
    change(settings, revoked, done).await
}
