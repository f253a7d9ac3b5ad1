//! The systems of `load` and `compare`, measured in turns. `load` is the case of a single side.

use clap::Args;
use serde_json::json;
use varve_harness::Result;
use varve_harness::interrupt::unless_interrupted;

use crate::output::{costs, summary};
use crate::runs::flame;
use crate::runs::runner::Runner;
use crate::runs::series::{Load, Series, Site};

/// The flags that say how the sides are measured.
#[derive(Debug, Clone, Args)]
pub(crate) struct TurnArgs {
    /// Number of measurements of each system, in turns. Each gets a fresh cluster, unless that is running
    /// already. The figures are then medians.
    #[arg(long, default_value_t = 1, conflicts_with = "sweep", value_parser = clap::value_parser!(u16).range(1..=1000))]
    pub(crate) repeats: u16,
    /// Write a flame graph of the nodes under each load into the folder of --plots, or into varve-profiles.
    /// Needs perf, and slows the nodes.
    #[arg(long)]
    profile: bool,
}

/// A system with its loads, and their results.
pub(crate) struct Side {
    pub(crate) site: Site,
    loads: Vec<Load>,
    pub(crate) repeats: Vec<Series>,
}

impl Side {
    pub(crate) fn new(site: Site, loads: Vec<Load>) -> Self {
        Self {
            site,
            loads,
            repeats: Vec::new(),
        }
    }
}

/// Measures all sides, and prints their medians, also after an error. Returns the medians of each
/// side. `new_series` begins each repeat.
pub(crate) async fn measure(
    runner: &mut Runner,
    sides: &mut [Side],
    args: &TurnArgs,
    new_series: fn() -> Series,
) -> Result<Vec<Series>> {
    let repeats = args.repeats;
    if args.profile {
        runner.profiles = Some(flame::prepare(runner.plots.as_deref())?);
    }
    runner.document["parameters"]["repeats"] = json!(repeats);
    let measured = unless_interrupted(take_turns(runner, sides, repeats, new_series)).await;
    let medians = Vec::from_iter(sides.iter().map(|it| Series::median(&it.repeats)));
    let runs = Vec::from_iter(medians.iter().flat_map(|series| &series.runs));
    if repeats > 1 {
        println!(
            "\nMedians of {repeats} repeats. Margins and intervals are those between the repeats."
        );
        runner.document["medians"] = json!(runs);
    }
    summary::print_runs(&runs);
    costs::print(runs.iter().map(|run| (run.label(), &run.costs)));
    measured.map(|()| medians)
}

/// Measures each side once per repeat. Each repeat starts with another side than the previous one.
async fn take_turns(
    runner: &mut Runner,
    sides: &mut [Side],
    repeats: u16,
    new_series: fn() -> Series,
) -> Result<()> {
    for repeat in 0..usize::from(repeats) {
        for turn in 0..sides.len() {
            let side = &mut sides[(repeat + turn) % sides.len()];
            let series = side.repeats.push_mut(new_series());
            series.measure(runner, &side.site, &side.loads).await?;
        }
    }
    Ok(())
}
