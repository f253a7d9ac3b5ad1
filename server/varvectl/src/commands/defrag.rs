//! The command `defrag`.

use std::time::Duration;

use indicatif::{HumanBytes, ProgressBar, ProgressFinish, ProgressStyle};
use tokio::time::{Instant, sleep, timeout_at};

use super::endpoint::asked_endpoints;
use super::http;
use super::load::{self, ClusterLoad};
use crate::arguments::DefragArgs;
use crate::failure::{CtlResult, exit_unless};
use crate::output::{note, say};
use crate::settings::Settings;
use crate::tuning::{DEFRAG_POLL_INTERVAL, DEFRAG_STALL_TIMEOUT};

/// A timeout of one year, used in place of no timeout.
const FOREVER: Duration = Duration::from_secs(365 * 24 * 60 * 60);

/// Defragments one member after the other, as etcd recommends. The output is etcdctl's.
pub(super) async fn run(args: &DefragArgs, settings: &Settings) -> CtlResult {
    let endpoints = asked_endpoints(args.cluster, settings).await?;
    let (command_timeout, stall_timeout) = match settings.given_timeout {
        Some(timeout) => (timeout, FOREVER),
        None => (FOREVER, DEFRAG_STALL_TIMEOUT),
    };
    // The client gets the endpoints to defragment, so that the size queries reuse the connection of
    // the defragmentation request.
    let client = settings.client_with(&endpoints, command_timeout)?;
    let mut has_failed = false;
    for endpoint in endpoints {
        let sizes = async || {
            let status = client.status(&endpoint).await.ok()?;
            let reported = (status.body.db_size, status.body.db_size_in_use);
            let on_disk = sizes_on_disk(settings, &endpoint, status.header.member_id).await;
            let (file, used) = on_disk.unwrap_or(reported);
            Some((file as u64, used as u64))
        };
        let outcome = tokio::select! {
            done = client.defragment(&endpoint) => done.map(drop).map_err(|error| error.to_string()),
            () = show_progress(&endpoint, stall_timeout, sizes) => Err(format!(
                "no progress for {stall_timeout:?}; the member goes on, and --command-timeout waits longer"
            )),
        };
        match outcome {
            Ok(()) => say!("Finished defragmenting etcd member[{endpoint}]")?,
            Err(error) => {
                note!("Failed to defragment etcd member[{endpoint}] ({error})");
                has_failed = true;
            }
        }
    }
    exit_unless(!has_failed)
}

/// Returns the size of a member's file and its bytes in use. The status may report more, to warn of
/// the quota.
async fn sizes_on_disk(settings: &Settings, endpoint: &str, id: u64) -> Option<(i64, i64)> {
    let reply = http::send(settings, endpoint, load::REQUEST, "")
        .await
        .ok()?;
    let load = ClusterLoad::parse(&reply.body).ok()?;
    let member = load.members.iter().find(|member| member.id == id)?;
    Some((member.db_size, member.db_size_in_use))
}

/// Draws a progress bar if standard error is a terminal. `sizes` returns the store's file size and
/// its bytes in use. Returns once both are unchanged for `stall_timeout`.
async fn show_progress(
    endpoint: &str,
    stall_timeout: Duration,
    sizes: impl AsyncFn() -> Option<(u64, u64)>,
) {
    let style = ProgressStyle::with_template("{spinner} {prefix} {wide_bar} {msg}, {elapsed}");
    let bar = ProgressBar::no_length()
        .with_style(style.unwrap_or_else(|_| ProgressStyle::default_bar()))
        .with_prefix(endpoint.to_owned())
        .with_finish(ProgressFinish::AndClear);
    let mut largest = 0;
    let mut last = None;
    let mut deadline = Instant::now() + stall_timeout;
    while Instant::now() < deadline {
        sleep(DEFRAG_POLL_INTERVAL).await;
        let Ok(Some((file, used))) = timeout_at(deadline, sizes()).await else {
            continue;
        };
        if last.replace((file, used)) != Some((file, used)) {
            deadline = Instant::now() + stall_timeout;
        }
        largest = file.max(largest);
        bar.set_message(format!("{}, {} in use", HumanBytes(file), HumanBytes(used)));
        bar.set_length(largest.saturating_sub(used).max(1));
        bar.set_position(largest - file);
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn defrag_keeps_waiting_as_long_as_the_store_size_changes() {
        let file = Cell::new(20_u64);
        // The file keeps shrinking for twice as long as `stall_timeout`.
        let shrinking = async || {
            file.set(file.get().saturating_sub(1));
            Some((file.get(), 0))
        };
        let stall_timeout = 10 * DEFRAG_POLL_INTERVAL;
        tokio::join!(
            show_progress("shrinks", stall_timeout, shrinking),
            show_progress("hangs", stall_timeout, std::future::pending),
        );
        assert_eq!(file.get(), 0);
    }
}
