//! The command `put`.

use std::os::unix::ffi::OsStrExt;

use varve_types::PutRequest;

use crate::arguments::PutArgs;
use crate::failure::{CtlError, CtlResult, bail_args};
use crate::go_format::parse_int_radix;
use crate::output::to_stdout;
use crate::settings::Settings;
use crate::stdin;

/// A validated `put` from the command line or a transaction.
#[derive(Debug)]
pub(crate) struct PutOp {
    key: Vec<u8>,
    value: Vec<u8>,
    rest: PutRequest<'static>,
}

impl PutOp {
    /// Validates the arguments. A missing value is read from `input`.
    pub(crate) fn new(
        args: &PutArgs,
        input: impl FnOnce() -> CtlResult<Option<Vec<u8>>>,
    ) -> CtlResult<Self> {
        let needs = || {
            CtlError::bad_args("put command needs 1 argument and input from stdin or 2 arguments")
        };
        let key = args.args.first().ok_or_else(needs)?.as_bytes().to_vec();
        let given = args.args.get(1).map(|value| value.as_bytes().to_vec());
        if args.ignore_value && given.is_some() {
            bail_args!("put command needs only 1 argument when 'ignore-value' is set");
        }
        let value = match (args.ignore_value, given) {
            (true, _) => Vec::new(),
            (false, Some(value)) => value,
            (false, None) => input()?.ok_or_else(needs)?,
        };
        let lease = parse_int_radix(&args.lease, 16).map_err(|reason| {
            CtlError::bad_args(format!("bad lease ID ({reason}), expecting ID in Hex"))
        })?;
        Ok(Self {
            key,
            value,
            rest: PutRequest {
                lease,
                prev_kv: args.prev_kv,
                ignore_value: args.ignore_value,
                ignore_lease: args.ignore_lease,
                ..PutRequest::default()
            },
        })
    }

    pub(crate) fn request(&self) -> PutRequest<'_> {
        PutRequest {
            key: &self.key,
            value: &self.value,
            ..self.rest
        }
    }
}

pub(super) async fn run(args: &PutArgs, settings: &Settings) -> CtlResult {
    let op = PutOp::new(args, stdin::value)?;
    let client = settings.client()?;
    let printer = settings.printer()?;
    let answer = client.put(&op.request()).await?;
    to_stdout(&printer.put(&answer)?)
}
