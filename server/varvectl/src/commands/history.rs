//! The command `history`.

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;

use clap::Args;
use varve_protocol::HistoryRequest;

use crate::failure::{CtlResult, bail_args};
use crate::go_format::parse_int;
use crate::output::to_stdout;
use crate::settings::Settings;

/// Arguments of `history`.
#[derive(Debug, Args)]
pub(crate) struct HistoryArgs {
    /// Maximum number of versions
    #[arg(long, default_value = "0", value_parser = parse_int, allow_hyphen_values = true)]
    limit: i64,
    /// The key
    #[arg(value_name = "KEY")]
    args: Vec<OsString>,
}

pub(super) async fn run(args: &HistoryArgs, settings: &Settings) -> CtlResult {
    let [key] = args.args.as_slice() else {
        bail_args!("history command needs one argument as key");
    };
    let printer = settings.printer()?;
    printer.check_space()?;
    let client = settings.client()?;
    let mut left = match args.limit {
        ..=0 => usize::MAX,
        limit => limit as usize,
    };
    let mut versions = Vec::new();
    let mut request = HistoryRequest {
        key: key.as_bytes(),
        ..HistoryRequest::default()
    };
    loop {
        // The node also caps the number of versions per reply, so several requests may be needed.
        request.limit = u32::try_from(left).unwrap_or(0);
        let mut answer = client.history(&request).await?;
        left = left.saturating_sub(answer.body.versions.len());
        request.before = answer.body.next;
        request.before_change = answer.body.next_change;
        versions.append(&mut answer.body.versions);
        let is_complete = request.before == 0 || left == 0;
        if printer.is_simple() || is_complete {
            to_stdout(&printer.history(&answer.header, &versions))?;
            versions.clear();
        }
        if is_complete {
            return Ok(());
        }
    }
}
