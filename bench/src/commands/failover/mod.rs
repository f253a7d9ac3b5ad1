//! The command `failover`: measures how a fault in a three-member cluster affects its clients.
//!
//! [`jobs`] has the fault scenarios, and a [`trial`] is the cluster of one run. [`traffic`] sends
//! calls through a balancer and checks their answers. [`watcher`] records when watch events arrive,
//! and [`leader_watches`] counts watches that end. [`outcome`] makes the table and the plots.

mod jobs;
mod leader_watches;
mod outcome;
pub(super) mod traffic;
mod trial;
mod watcher;

use clap::{Args, ValueEnum};
use serde_json::json;
use varve_harness::Result;
use varve_harness::interrupt::unless_interrupted;

use self::outcome::{FailoverJob, FailoverOutcome};
use crate::drivers::system::{Program, System};
use crate::output::results::OutputArgs;
use crate::runs::cluster::SpawnArgs;
use crate::runs::runner::Runner;
use crate::usage::{name_of, some};

/// Arguments of `failover`.
#[derive(Debug, Clone, Args)]
pub(crate) struct FailoverArgs {
    /// The stores: varve-etcd or etcd, or NAME=PATH of its program.
    #[arg(default_values = ["varve-etcd"], value_name = "SYSTEM")]
    systems: Vec<System>,
    /// The failure scenarios to run [default: all].
    #[arg(long, value_enum, value_delimiter = ',')]
    jobs: Vec<FailoverJob>,
    /// Number of runs of the `kill`, `pause` and `lost-host` scenarios, each on a fresh cluster.
    #[arg(long, default_value_t = 3, value_parser = some::<usize>)]
    repeats: usize,
    #[command(flatten)]
    spawn: SpawnArgs,
    #[command(flatten)]
    output: OutputArgs,
}

/// Runs the failover scenarios on each store and prints the results. Returns whether all scenarios
/// ran and all answers were correct.
pub(crate) async fn run(args: &FailoverArgs) -> Result<bool> {
    let programs = args.spawn.find_with_grpc(&args.systems)?;
    let parameters = json!({ "repeats": args.repeats });
    let mut runner = Runner::new(Some(&args.spawn), &args.output, parameters)?;
    let mut outcomes = Vec::new();
    let measured = unless_interrupted(measure(args, &programs, &mut runner, &mut outcomes)).await;
    let table = outcome::table(&programs, &outcomes);
    table.print();
    runner.keep("tables", json!(table.rows))?;
    for outcomes in outcomes.chunk_by(|one, next| one.job == next.job) {
        let plot = outcome::plot(outcomes, &runner.caption());
        runner.plot(&name_of(outcomes[0].job), &plot)?;
    }
    measured.and_then(|()| runner.finish())
}

/// Runs each scenario on all stores before the next scenario, so that the stores run under similar
/// machine conditions.
async fn measure(
    args: &FailoverArgs,
    programs: &[Program],
    runner: &mut Runner,
    outcomes: &mut Vec<FailoverOutcome>,
) -> Result<()> {
    let jobs = FailoverJob::value_variants().iter();
    for job in jobs.filter(|job| args.jobs.is_empty() || args.jobs.contains(job)) {
        for program in programs {
            let label = format!("{} {}", program.name, name_of(*job));
            let outcome = match jobs::measure(*job, program, args).await {
                Ok(outcome) => outcome,
                // A job that fails leaves its cells empty, and the others still run.
                Err(error) => {
                    eprintln!("varve-bench: {label}: {error}");
                    runner.fail(format!("{label}: {error}"));
                    continue;
                }
            };
            println!("{label}: {}", outcome.summary());
            if let Some(problem) = outcome.problems.first() {
                runner.fail(format!("{label}: {problem}"));
            }
            runner.keep("runs", json!(outcome))?;
            outcomes.push(outcome);
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use clap::FromArgMatches;
    use serde_json::Value;
    use varve_testing::skip;

    use super::*;
    use crate::output::figures::{list, text};

    fn parsed(words: &[&str]) -> FailoverArgs {
        let command = FailoverArgs::augment_args(clap::Command::new("test").no_binary_name(true));
        FailoverArgs::from_arg_matches(&command.get_matches_from(words)).unwrap()
    }

    /// Runs each job once. Returns the results, and the names of the SVG files.
    async fn results(jobs: &str) -> (Value, Vec<String>) {
        let folder = tempfile::tempdir().unwrap();
        let program = varve_testing::programs::build(&["varve-etcd"], &[]).join("varve-etcd");
        let mut args = parsed(&["--repeats=1", "--jobs", jobs]);
        let path = folder.path().join("results.json");
        args.spawn.varve_etcd = Some(program);
        args.output.json = Some(path.clone());
        args.output.plots = Some(folder.path().to_owned());
        assert!(run(&args).await.unwrap());
        let results = crate::output::results::read(&path).unwrap();
        for run in list(&results["runs"]) {
            assert!(run["acknowledged"].as_u64() > Some(0), "{}", run["job"]);
        }
        let has_plot = |job: &&str| folder.path().join(format!("{job}.svg")).exists();
        let plots = jobs.split(',').filter(has_plot).map(str::to_owned);
        (results, plots.collect())
    }

    /// Returns the number of rows of each job in the table.
    fn rows(results: &Value) -> Vec<(&str, usize)> {
        let (header, rows) = list(&results["tables"][0]).split_first().unwrap();
        assert_eq!(*header, json!(["job", "figure", "varve-etcd"]));
        assert!(rows.iter().all(|row| !text(&row[2]).is_empty()));
        let jobs = rows.chunk_by(|one, next| one[0] == next[0]);
        jobs.map(|rows| (text(&rows[0][0]), rows.len())).collect()
    }

    #[test]
    fn the_failover_benchmark_rejects_a_system_without_grpc() {
        let args = parsed(&["varve"]);
        let error = args.spawn.find_with_grpc(&args.systems).unwrap_err();
        assert!(error.to_string().starts_with("varve has no gRPC"));
    }

    #[tokio::test]
    async fn the_leader_kill_scenario_produces_table_rows_and_a_plot() {
        let (results, plots) = results("kill").await;
        assert_eq!(rows(&results), [("kill", 4)]);
        assert_eq!(plots, ["kill"]);
    }

    #[tokio::test]
    #[ignore = "slow"]
    async fn the_pause_and_network_scenarios_produce_their_table_rows_and_plots() {
        let (results, plots) = results("pause,lost-host,cut-link,isolated,distance").await;
        let expected = [
            ("pause", 4),
            ("lost-host", 4),
            ("cut-link", 4),
            ("isolated", 1),
            ("distance", 6),
        ];
        assert_eq!(rows(&results), expected);
        assert_eq!(plots, ["pause", "lost-host"]);
    }

    #[tokio::test]
    #[ignore = "needs seccomp"]
    async fn the_slow_disk_scenario_produces_its_table_rows() {
        let profile = parsed(&["--sync-time=1ms"]).spawn.profile.get();
        if let Err(why) = varve_harness::slow_disk::SlowDisk::check(profile, &std::env::temp_dir())
        {
            return skip::unsupported(&format!("a slow disk is not permitted: {why}"));
        }
        assert_eq!(rows(&results("slow-disk").await.0), [("slow-disk", 2)]);
    }
}
