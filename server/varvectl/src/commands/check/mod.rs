//! `check perf` and `check datascale`: etcdctl's loads and verdicts.

mod load;

use std::time::Duration;

use clap::{Args, Subcommand};
use tokio::time::Instant;
use varve_client::http::Method;
use varve_client::{CompactionRequest, DeleteRangeRequest, RangeRequest};
use varve_types::{KeyRange, parse_duration};

use self::load::{PutPace, Sizes, Summary, Writers};
use super::http;
use crate::failure::{CtlError, CtlResult, EXIT_ERROR, bail_input, exit_unless, failed};
use crate::flags::{GoFlag, switches};
use crate::go_format::quote;
use crate::output::{say, to_stdout};
use crate::settings::Settings;
use crate::tuning::CHECK_CLEANUP_TIMEOUT;

#[derive(Debug, Subcommand)]
pub(crate) enum CheckCommand {
    /// Check the performance of the cluster
    Perf(PerfArgs),
    /// Check the memory usage of holding data for different workloads on a given endpoint
    ///
    /// If multiple endpoints are provided, the first one will be used.
    Datascale(DatascaleArgs),
}

switches! {
    /// Flags of both checks.
    LoadArgs {
        /// Compact storage with last revision after test is finished
        auto_compact,
        /// Defragment storage after test is finished
        auto_defrag,
    } {
        /// Workload: s(small), m(medium), l(large), xl(xLarge)
        #[arg(long, default_value = "s")]
        load: String,
    }
}

/// Arguments of `check perf`.
#[derive(Debug, Args)]
pub(crate) struct PerfArgs {
    #[command(flatten)]
    common: LoadArgs,
    /// The prefix for writing the check's keys
    #[arg(long, default_value = "/varvectl-check-perf/")]
    prefix: String,
    /// How long the clients write
    #[arg(long, default_value = "60s", value_parser = parse_duration)]
    duration: Duration,
}

/// Arguments of `check datascale`.
#[derive(Debug, Args)]
pub(crate) struct DatascaleArgs {
    #[command(flatten)]
    common: LoadArgs,
    /// The prefix for writing the check's keys
    #[arg(long, default_value = "/varvectl-check-datascale/")]
    prefix: String,
}

/// The workload size of a `check` command.
struct CheckSize {
    clients: usize,
    puts_per_second: u32,
    keys: u64,
}

fn load_named(name: &str) -> CtlResult<CheckSize> {
    let (clients, puts_per_second, keys) = match name {
        "s" | "small" => (50, 150, 10_000),
        "m" | "medium" => (200, 1_000, 100_000),
        "l" | "large" => (500, 8_000, 1_000_000),
        "xl" | "xLarge" => (1_000, 15_000, 3_000_000),
        other => {
            return Err(CtlError::unsupported(format!(
                "unknown load option {other}"
            )));
        }
    };
    Ok(CheckSize {
        clients,
        puts_per_second,
        keys,
    })
}

pub(super) async fn run(command: &CheckCommand, settings: &Settings) -> CtlResult {
    match command {
        CheckCommand::Perf(args) => perf(args, settings).await,
        CheckCommand::Datascale(args) => datascale(args, settings).await,
    }
}

async fn perf(args: &PerfArgs, settings: &Settings) -> CtlResult {
    let load = load_named(&args.common.load)?;
    refuse_used_prefix(&args.prefix, settings).await?;
    let writers = Writers::connect(load.clients, settings)?;
    let puts = f64::from(load.puts_per_second) * args.duration.as_secs_f64();
    let pace = PutPace {
        puts: puts as u64,
        interval: Duration::from_secs(1) / load.puts_per_second,
        end: Some(Instant::now() + args.duration),
    };
    let sizes = Sizes {
        key: 256,
        value: 1024,
    };
    let summary = writers.put(&args.prefix, sizes, pace).await;
    clean_up(&args.prefix, &args.common, settings).await?;
    let (lines, passed) = perf_verdict(&summary, load.puts_per_second);
    to_stdout(lines.as_bytes())?;
    exit_unless(passed)
}

/// Returns the lines to print, and whether the cluster passed.
fn perf_verdict(summary: &Summary, limit: u32) -> (String, bool) {
    let mut lines = errors_of(summary);
    let rate = summary.puts_per_second();
    let slowest = summary.slowest;
    let deviation = summary.deviation();
    let checks = [
        (
            rate > 0.9 * f64::from(limit),
            format!("PASS: Throughput is {} writes/s\n", rate as u64 + 1),
            format!("FAIL: Throughput too low: {} writes/s\n", rate as u64 + 1),
        ),
        (
            slowest <= 0.5,
            format!("PASS: Slowest request took {slowest:.6}s\n"),
            format!("Slowest request took too long: {slowest:.6}s\n"),
        ),
        (
            deviation <= 0.1,
            format!("PASS: Stddev is {deviation:.6}s\n"),
            format!("Stddev too high: {deviation:.6}s\n"),
        ),
    ];
    let passed = lines.is_empty() && checks.iter().all(|(passed, ..)| *passed);
    for (passed, good, bad) in checks {
        lines += if passed { &good } else { &bad };
    }
    lines += if passed { "PASS\n" } else { "FAIL\n" };
    (lines, passed)
}

fn errors_of(summary: &Summary) -> String {
    if summary.errors.is_empty() {
        return String::new();
    }
    let errors = summary.errors.iter();
    let errors = errors.map(|(error, count)| format!("FAIL: ERROR({error}) -> {count}\n"));
    format!("FAIL: too many errors\n{}", errors.collect::<String>())
}

async fn datascale(args: &DatascaleArgs, settings: &Settings) -> CtlResult {
    let load = load_named(&args.common.load)?;
    refuse_used_prefix(&args.prefix, settings).await?;
    let writers = Writers::connect(load.clients, settings)?;
    let before = resident_bytes(settings).await?;
    say!(
        "Start data scale check for work load [{} key-value pairs, 1024 bytes per key-value, {} \
         concurrent clients].",
        load.keys,
        load.clients
    )?;
    let pace = PutPace {
        puts: load.keys,
        interval: Duration::ZERO,
        end: None,
    };
    let sizes = Sizes {
        key: 512,
        value: 512,
    };
    let summary = writers.put(&args.prefix, sizes, pace).await;
    let after = resident_bytes(settings).await;
    clean_up(&args.prefix, &args.common, settings).await?;
    let errors = errors_of(&summary);
    if !errors.is_empty() {
        to_stdout(errors.as_bytes())?;
        return Err(CtlError::silent(EXIT_ERROR));
    }
    let mib = (after? - before) / f64::from(1 << 20);
    say!("PASS: Approximate system memory used : {mib:.2} MB.")
}

/// Fails if keys already exist under `prefix`, because the check's cleanup would delete them.
async fn refuse_used_prefix(prefix: &str, settings: &Settings) -> CtlResult {
    let end = KeyRange::prefix_end(prefix.as_bytes());
    let mut request = RangeRequest::new(prefix.as_bytes(), &end);
    request.limit = 1;
    let found = settings.client()?.range(&request).await?;
    if found.body.kvs.is_empty() {
        return Ok(());
    }
    let quoted = quote(prefix.as_bytes());
    bail_input!("prefix {quoted} has keys. Delete with varvectl del --prefix {prefix} first")
}

/// Deletes the written keys. Compacts and defragments if asked to.
async fn clean_up(prefix: &str, args: &LoadArgs, settings: &Settings) -> CtlResult {
    let client = settings.client_with(&settings.endpoints, CHECK_CLEANUP_TIMEOUT)?;
    let end = KeyRange::prefix_end(prefix.as_bytes());
    let request = DeleteRangeRequest::new(prefix.as_bytes(), &end);
    let revision = client.delete_range(&request).await?.header.revision;
    if args.auto_compact {
        say!("Compacting with revision {revision}")?;
        let physical = true;
        client
            .compact(&CompactionRequest { revision, physical })
            .await?;
        say!("Compacted with revision {revision}")?;
    }
    for endpoint in settings.endpoints.iter().filter(|_| args.auto_defrag) {
        let quoted = quote(endpoint.as_bytes());
        say!("Defragmenting {quoted}")?;
        client.defragment(endpoint).await?;
        say!("Defragmented {quoted}")?;
    }
    Ok(())
}

/// Returns the memory of the first endpoint's process, from its metrics.
async fn resident_bytes(settings: &Settings) -> CtlResult<f64> {
    const NAME: &str = "process_resident_memory_bytes ";
    let endpoint = settings.endpoints.first().map_or("", String::as_str);
    let page = http::send(settings, endpoint, (Method::GET, "/metrics"), "").await?;
    let page = String::from_utf8_lossy(&page.body);
    let value = page.lines().find_map(|line| line.strip_prefix(NAME));
    let bytes = value.and_then(|value| value.trim().parse().ok());
    bytes.ok_or_else(|| failed(format!("could not find {NAME}in /metrics of {endpoint}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn check_perf_prints_the_same_verdicts_as_etcdctl() {
        let mut summary = Summary::default();
        for _ in 0..100 {
            summary.add(Ok(()), Duration::from_millis(2));
        }
        summary.elapsed = Duration::from_secs(1);
        assert_eq!(
            perf_verdict(&summary, 100),
            (
                "PASS: Throughput is 101 writes/s\nPASS: Slowest request took 0.002000s\n\
                 PASS: Stddev is 0.000000s\nPASS\n"
                    .to_owned(),
                true
            )
        );
        summary.add(Err("no leader".to_owned()), Duration::ZERO);
        summary.add(Ok(()), Duration::from_secs(3));
        assert_eq!(
            perf_verdict(&summary, 150),
            (
                "FAIL: too many errors\nFAIL: ERROR(no leader) -> 1\n\
                 FAIL: Throughput too low: 102 writes/s\n\
                 Slowest request took too long: 3.000000s\nStddev too high: 0.296832s\nFAIL\n"
                    .to_owned(),
                false
            )
        );
    }
}
