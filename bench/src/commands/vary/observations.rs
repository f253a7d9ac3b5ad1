//! Reads the figures that `--vary` plots from the JSON of a run.

use itertools::Itertools;
use serde_json::Value;

use crate::output::figures::{list, number, text};
use crate::output::table::grouped;

/// A plotted figure.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) struct Figure {
    /// The end of the name of its plot's files.
    pub(super) file: &'static str,
    pub(super) column: &'static str,
    pub(super) axis: &'static str,
}

const fn figure(file: &'static str, column: &'static str, axis: &'static str) -> Figure {
    Figure { file, column, axis }
}

const RATE: Figure = figure("rate", "ops/s", "operations per second");
const P99: Figure = figure("p99", "p99 us", "99th percentile (us)");
const BATCH_P99: Figure = figure("p99", "batch p99 us", "99th percentile of a batch (us)");
const CPU: Figure = figure("cpu", "CPU us/op", "CPU time for an operation (us)");
const WRITTEN: Figure = figure("written", "written/byte", "write amplification");
const SPACE: Figure = figure("space", "MB on disk", "MB on the disk");
const GROUP: Figure = figure("group", "writes/sync", "writes per sync of the log");
const SYNCS: Figure = figure("syncs", "syncs/s", "syncs of the log per second");
const CHECKPOINT: Figure = figure(
    "checkpoint",
    "checkpoint B/op",
    "bytes of checkpoints for an operation",
);
/// All figures, in the order of their columns.
pub(super) const FIGURES: [Figure; 9] = [
    RATE, P99, BATCH_P99, CPU, WRITTEN, SPACE, GROUP, SYNCS, CHECKPOINT,
];

/// The steps of `engines` that time single reads, apart from the mixes.
const READ_STEPS: [&str; 3] = ["get", "scan", "old_get"];

/// The measurements of one workload in one run.
pub(super) struct Observation {
    pub(super) step: String,
    /// The engine or system, and then the other settings of its row, such as the number of keys.
    pub(super) names: Vec<String>,
    /// The kind of operation, if the figures are those of one kind in a mix.
    pub(super) kind: Option<String>,
    pub(super) figures: Vec<(Figure, f64)>,
    pub(super) flaw: Option<Flaw>,
}

/// A reason why the figures of a run cannot be compared with those of others.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Flaw {
    FellBehind,
    Errors,
}

impl Flaw {
    /// Returns the remark beside a value in a table or below a bar.
    pub(super) fn remark(self) -> &'static str {
        match self {
            Self::FellBehind => "fell behind",
            Self::Errors => "errors",
        }
    }

    pub(super) fn explanation(self) -> &'static str {
        match self {
            Self::FellBehind => "the system fell behind the rate",
            Self::Errors => "operations failed",
        }
    }
}

/// Returns the observations in a file of results.
pub(super) fn read(document: &Value) -> Vec<Observation> {
    let trials = list(&document["trials"]).iter().flat_map(of_trial);
    let is_sweep = document["parameters"]["sweep"].is_number();
    let runs = list(&document["runs"]);
    // A sweep has one result: the highest rate that passed. Its other tries are no repeats of that.
    let is_same_sweep = |a: &Value, b: &Value| {
        is_sweep && ["target", "op", "clients"].iter().all(|it| a[it] == b[it])
    };
    let results = runs.chunk_by(is_same_sweep).filter_map(|tries| {
        let passed = tries.iter().rfind(|it| it["keeps_up"] == true);
        passed.or(tries.last())
    });
    trials
        .chain(results.map(|run| of_run(run, is_sweep)))
        .collect()
}

/// Returns the page size in KiB that the B+trees in a file of results have reported, if they agree.
pub(super) fn page_kib(document: &Value) -> Option<u64> {
    let of_engine = |trial: &Value| trial["outcome"]["engine"]["page_kib"].as_u64();
    let of_nodes = |run: &Value| text(&run["node_settings"]["page-kib"]).parse().ok();
    let engines = list(&document["trials"]).iter().filter_map(of_engine);
    let nodes = list(&document["runs"]).iter().filter_map(of_nodes);
    engines.chain(nodes).all_equal_value().ok()
}

/// Returns the observations of a trial of `engines` or `replay`.
fn of_trial(trial: &Value) -> Vec<Observation> {
    let case = &trial["case"];
    let outcome = &trial["outcome"];
    let writers = if case["pipelined"] == true {
        "in flight"
    } else {
        "thread(s)"
    };
    let keys = match number(&case["keys"]) {
        0.0 => "the trace's keys".to_owned(),
        keys => format!("{} keys", grouped(keys)),
    };
    let writers = format!("{} {writers}", case["in_flight"]);
    let names = vec![text(&case["row"]).to_owned(), keys, writers];
    let mut observations = Vec::new();
    let fields = outcome.as_object().into_iter().flatten();
    for (step, rate) in fields.filter(|(_, it)| it["per_second"].is_number()) {
        let observation = |kind, figures| Observation {
            step: step.clone(),
            names: names.clone(),
            kind,
            figures,
            flaw: None,
        };
        let mut figures = vec![
            (RATE, number(&rate["per_second"])),
            (CPU, number(&rate["cpu_us"])),
            (WRITTEN, number(&rate["write_amplification"])),
            (SPACE, number(&rate["space_mb"])),
        ];
        // The latencies of a mix's step are those of whole batches, so its kinds give the p99.
        let kinds = list(&outcome["operations"][step]);
        match kinds {
            [] if READ_STEPS.contains(&&step[..]) => {
                figures.push((P99, number(&rate["latency_us"][1])));
            }
            [] => figures.push((BATCH_P99, number(&rate["latency_us"][1]))),
            [only] => figures.push((P99, number(&only["p99_us"]))),
            _ => {}
        }
        observations.push(observation(None, figures));
        for kind in kinds.iter().filter(|_| kinds.len() > 1) {
            let name = text(&kind["name"]).to_owned();
            observations.push(observation(
                Some(name),
                vec![(P99, number(&kind["p99_us"]))],
            ));
        }
    }
    observations
}

/// Returns the observation for a run of `load` or `compare`.
fn of_run(run: &Value, is_sweep: bool) -> Observation {
    let rate = number(&run["rate"]);
    let pace = match rate {
        _ if is_sweep => "the highest sustainable rate".to_owned(),
        0.0 => "full speed".to_owned(),
        _ => format!("{} a second", grouped(rate)),
    };
    let flaw = if rate > 0.0 && run["keeps_up"] != true {
        Some(Flaw::FellBehind)
    } else {
        (number(&run["errors"]) > 0.0).then_some(Flaw::Errors)
    };
    Observation {
        step: text(&run["op"]).to_owned(),
        names: vec![
            text(&run["target"]).to_owned(),
            format!("{} client(s)", run["clients"]),
            pace,
        ],
        kind: None,
        figures: vec![
            (RATE, number(&run["ops_per_sec"])),
            (P99, number(&run["p99_us"])),
            (CPU, number(&run["cpu_us_per_op"])),
            (GROUP, number(&run["costs"]["writes_per_sync"])),
            (SYNCS, number(&run["costs"]["syncs_per_sec"])),
            (CHECKPOINT, number(&run["costs"]["checkpoint_bytes_per_op"])),
        ],
        flaw,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_sweep_gives_its_highest_rate_that_passed_or_else_a_try_that_fell_behind() {
        let run = |op, rate: f64, keeps_up| json!({"op": op, "rate": rate, "ops_per_sec": rate - 1.0, "keeps_up": keeps_up});
        let runs = [
            run("put", 10.0, true),
            run("put", 20.0, false),
            run("put", 20.0, true),
            run("put", 40.0, false),
            run("get", 10.0, false),
        ];
        let found = read(&json!({"parameters": {"sweep": 2}, "runs": runs}));
        let found = found.iter().map(|it| (it.figures[0].1, it.flaw));
        assert_eq!(
            Vec::from_iter(found),
            [(19.0, None), (9.0, Some(Flaw::FellBehind))]
        );
        assert_eq!(read(&json!({"runs": runs})).len(), 5);
    }

    #[test]
    fn a_p99_is_that_of_one_operation_unless_its_axis_names_the_batch() {
        let rate = json!({"per_second": 1, "latency_us": [1, 900, 1, 1]});
        let kind = |name, p99| json!({"name": name, "p99_us": p99});
        let operations =
            json!({"ycsb-a": [kind("read", 2), kind("update", 70)], "ycsb-c": [kind("read", 3)]});
        let outcome = json!({"get": rate, "load": rate, "ycsb-a": rate, "ycsb-c": rate, "operations": operations});
        let found = read(&json!({"trials": [{"outcome": outcome}]}));
        let p99s = found.iter().flat_map(|it| {
            let p99s = it.figures.iter().filter(|(figure, _)| figure.file == "p99");
            p99s.map(|(figure, p99)| (&it.step[..], it.kind.as_deref(), *figure, *p99))
        });
        let expected = [
            ("get", None, P99, 900.0),
            ("load", None, BATCH_P99, 900.0),
            ("ycsb-a", Some("read"), P99, 2.0),
            ("ycsb-a", Some("update"), P99, 70.0),
            ("ycsb-c", None, P99, 3.0),
        ];
        assert_eq!(Vec::from_iter(p99s), expected);
    }
}
