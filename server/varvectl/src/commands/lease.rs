//! `lease grant`, `lease revoke`, `lease timetolive`, `lease list`, `lease keep-alive`.

use std::time::Duration;

use varve_client::{Client, ClientError};
use varve_types::ApiError;

use crate::arguments::LeaseCommand;
use crate::failure::{CtlError, CtlResult, EXIT_BAD_CONNECTION, bail_args};
use crate::go_format::{HexLease, parse_int, parse_int_radix};
use crate::output::{say, to_stdout};
use crate::printer::Printer;
use crate::settings::Settings;

pub(super) async fn run(command: &LeaseCommand, settings: &Settings) -> CtlResult {
    let client = settings.client()?;
    let printer = settings.printer()?;
    match command {
        LeaseCommand::Grant { args } => {
            let [ttl] = args.as_slice() else {
                bail_args!("lease grant command needs TTL argument");
            };
            let ttl = parse_int(ttl);
            let ttl = ttl.map_err(|reason| CtlError::bad_args(format!("bad TTL ({reason})")))?;
            let granted = client.lease_grant(ttl, 0).await;
            let granted = granted.map_err(|error| failed("grant", error))?;
            to_stdout(&printer.lease_granted(&granted)?)
        }
        LeaseCommand::Revoke { args } => {
            let id = one_id(args, "revoke", "1 argument")?;
            let revoked = client.lease_revoke(id).await;
            let revoked = revoked.map_err(|error| failed("revoke", error))?;
            let text = format!("lease {} revoked\n", HexLease(id));
            to_stdout(&printer.done(&revoked.header, text)?)
        }
        LeaseCommand::Timetolive(args) => {
            let id = one_id(&args.args, "timetolive", "lease ID as argument")?;
            let lives = client.lease_time_to_live(id, args.keys).await;
            let lives = lives.map_err(not_known)?;
            to_stdout(&printer.lease_time_to_live(&lives, args.keys)?)
        }
        LeaseCommand::List(_) => {
            let leases = client.lease_list().await.map_err(not_known)?;
            to_stdout(&printer.leases(&leases)?)
        }
        LeaseCommand::KeepAlive(args) => {
            let id = one_id(&args.args, "keep-alive", "lease ID as argument")?;
            keep_alive(&client, printer, id, args.once).await
        }
    }
}

fn failed(what: &str, error: ClientError) -> CtlError {
    match error.api() {
        Some(ApiError::AuthFailed) => error.into(),
        _ => CtlError {
            message: Some(format!("failed to {what} lease ({error})")),
            ..error.into()
        },
    }
}

/// Returns the error for a failed lease query, with etcdctl's exit code.
fn not_known(error: ClientError) -> CtlError {
    CtlError {
        code: EXIT_BAD_CONNECTION,
        ..error.into()
    }
}

fn one_id(args: &[String], command: &str, needs: &str) -> CtlResult<i64> {
    let [id] = args else {
        bail_args!("lease {command} command needs {needs}");
    };
    parse_int_radix(id, 16).map_err(|reason| {
        CtlError::bad_args(format!("bad lease ID arg ({reason}), expecting ID in Hex"))
    })
}

/// Renews a lease every third of its time to live, until it is gone.
async fn keep_alive(client: &Client, printer: Printer, id: i64, once: bool) -> CtlResult {
    loop {
        let renewed = client.lease_keep_alive(id).await.map_err(not_known)?;
        let ttl = renewed.body.ttl;
        if ttl == 0 && once {
            return Err(not_known(ApiError::LeaseNotFound.into()));
        }
        if ttl == 0 {
            return say!("lease {} expired or revoked.", HexLease(id));
        }
        to_stdout(&printer.lease_renewed(&renewed)?)?;
        if once {
            return Ok(());
        }
        tokio::time::sleep(Duration::from_secs(ttl.unsigned_abs()) / 3).await;
    }
}
