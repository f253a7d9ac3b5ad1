//! The command `load`.

use std::path::Path;

use serde_json::{Value, json};
use varve_harness::interrupt::unless_interrupted;
use varve_harness::machine::Machine;
use varve_harness::{Error, Result};

use crate::cli::{LoadArgs, LoadShape};
use crate::cluster::Cluster;
use crate::generator::timeline::Timeline;
use crate::report::{self, Run};
use crate::results::ResultFile;
use crate::session::Session;
use crate::{figures, peers, sweep};

/// The first rate of `--sweep`, if there is no `--rate`.
const FIRST_RATE: f64 = 1_000.0;

/// Returns the first load of an operation. Without `--sweep` it is the only one.
fn first_load(shape: &LoadShape) -> LoadShape {
    let mut first = shape.clone();
    if shape.sweep.is_some() && shape.rate == 0.0 {
        first.rate = FIRST_RATE;
    }
    first
}

/// Writes an HdrHistogram log for each kind of operation.
fn save_logs(folder: &Path, name: &str, timeline: &Timeline) -> Result<()> {
    for class in timeline.classes() {
        let path = folder.join(format!("{name}-{}.hlog", class.name()));
        std::fs::write(&path, timeline.log(class)).map_err(Error::io("write", &path))?;
    }
    Ok(())
}

/// Plots the runs of one operation: a single one over time, or a sweep.
fn save_plots(folder: &Path, name: &str, runs: &[Run], machine: &Machine) -> Result<()> {
    let (runs, machine) = (json!(runs), figures::machine(&json!(machine)));
    let runs: Vec<&Value> = figures::list(&runs).iter().collect();
    let plots = match runs[..] {
        [run] => figures::over_time(run, &machine).to_vec(),
        _ => vec![("sweep", figures::sweep(&runs, &machine))],
    };
    plots
        .iter()
        .try_for_each(|(what, plot)| plot.save(folder, &format!("{name}-{what}")))
}

/// Measures each operation in turn and prints the results. Returns whether every answer was
/// right and no acknowledged write is missing.
pub(crate) async fn run(args: LoadArgs) -> Result<bool> {
    let checked = args.shape.check(&args.op, args.target);
    checked.map_err(Error::Usage)?;
    if let Some(folder) = &args.plots {
        std::fs::create_dir_all(folder).map_err(Error::io("create", folder))?;
    }
    let mut cluster = match args.spawn {
        None => None,
        Some(count) => {
            let binary = peers::binary(args.target, args.nodes.given(args.target))?;
            let start = Cluster::start(args.target, &binary, count, &args.nodes);
            Some(unless_interrupted(start).await?)
        }
    };
    let machine = Machine::describe(cluster.as_ref().map(Cluster::path));
    let members = cluster
        .as_ref()
        .map_or_else(|| args.endpoints.clone(), Cluster::endpoints);
    let nodes = members.len();
    report::print_machine(&machine, &args.shape);

    let is_only_writer = cluster.is_some();
    let open = Session::open(args.target, members, &args.shape, is_only_writer);
    let mut session = unless_interrupted(open).await?;
    let mut parameters = report::parameters(&args.shape);
    parameters["target"] = json!(args.target.name());
    parameters["spawned"] = json!(cluster.is_some());
    let document = |runs: &[Run]| report::document(&machine, parameters.clone(), runs);
    let mut file = ResultFile::new(args.json.as_deref());
    let (mut runs, mut violations) = (Vec::<Run>::new(), 0);
    let measured = async {
        for op in &args.op {
            let (first, mut shape) = (runs.len(), first_load(&args.shape));
            loop {
                // The backlog of a miss must not spoil the next try.
                if runs
                    .last()
                    .is_some_and(|run| runs.len() == first || !run.keeps_up)
                {
                    session.settle().await?;
                }
                let counts = session.measure(*op, &shape).await?;
                violations += counts.violations;
                runs.push(Run::new(args.target, nodes, *op, &shape, &counts));
                file.save(document(&runs))?;
                if let Some(folder) = &args.plots {
                    let number = shape.sweep.map(|_| format!("-{}", runs.len() - first));
                    let name = op.name().to_owned() + &number.unwrap_or_default();
                    save_logs(folder, &name, &counts.timeline)?;
                }
                if let Some(cluster) = &mut cluster {
                    cluster.check_alive()?;
                }
                let tried = runs[first..].iter().map(|run| (run.rate, run.keeps_up));
                match sweep::next_rate(shape.sweep, tried) {
                    Some(rate) => shape.rate = rate,
                    None => break,
                }
            }
            if let Some(folder) = &args.plots {
                save_plots(folder, op.name(), &runs[first..], &machine)?;
            }
        }
        Ok(())
    };
    let measured: Result<()> = measured.await;
    report::print_runs(&runs);
    measured?;
    for run in &runs {
        if let Some(share) = run.against_goal() {
            println!("{}: {share}", run.op);
        }
    }
    // A hiccup may take all of one try of a sweep.
    let is_swept = args.shape.sweep.is_some();
    let has_answers = |run: &Run| {
        run.ops > 0 || is_swept && runs.iter().any(|other| other.op == run.op && other.ops > 0)
    };
    let mut is_right = violations == 0 && runs.iter().all(has_answers);
    if !args.shape.no_verify {
        let verdict = unless_interrupted(session.verify(&args.shape)).await?;
        report::print_verdict(args.target.name(), &verdict);
        is_right &= verdict.is_clean();
    }
    file.finish(document(&runs))?;
    Ok(is_right)
}
