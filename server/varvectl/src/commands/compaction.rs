//! `compaction`.

use std::time::Duration;

use varve_client::Client;
use varve_types::CompactionRequest;

use crate::cli::CompactionArgs;
use crate::failure::{EXIT_ERROR, Failure};
use crate::go_format::parse_int;
use crate::output::to_stdout;
use crate::settings::Settings;

/// How long `--physical` waits without `--command-timeout`. Removing gigabytes takes minutes.
const PHYSICAL_TIME: Duration = Duration::from_secs(60 * 60);

pub(super) async fn run(args: &CompactionArgs, settings: &Settings) -> Result<(), Failure> {
    let [revision] = args.args.as_slice() else {
        return Err(Failure::bad_args("compaction command needs 1 argument"));
    };
    let revision = parse_int(revision).map_err(|reason| Failure::new(EXIT_ERROR, reason))?;
    let request = CompactionRequest {
        revision,
        physical: args.physical,
    };
    let mut config = settings.config()?;
    if args.physical {
        config.command_timeout = settings.given_timeout.unwrap_or(PHYSICAL_TIME);
    }
    let client = Client::new(&settings.endpoints, config).map_err(Failure::bad_args)?;
    client.compact(&request).await?;
    to_stdout(format!("compacted revision {revision}\n").as_bytes())
}
