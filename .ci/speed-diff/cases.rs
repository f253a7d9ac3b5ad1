//! The loads on which two builds are compared, and how one run of each is measured.

use std::path::Path;
use std::process::{Command, Stdio};

use serde_json::Value;
use varve_harness::speed_verdict::Better;

use crate::Result;
use crate::verdict::Figure;

/// Times below this many milliseconds count as equal.
const TIE_MS: f64 = 1.0;

pub(crate) struct Case {
    pub(crate) name: &'static str,
    load: Load,
}

enum Load {
    /// A command of `varve-bench`, whose second word is the node, and the fields of its runs.
    Nodes(&'static str, &'static [Field]),
    /// The loads of [`history`](crate::history).
    History,
    /// The program `varve-phases`.
    Embedded,
}

/// A figure's name, its place in the JSON of a run, and its better direction.
type Field = (&'static str, &'static str, Better);

const RATE: Field = ("ops/s", "/ops_per_sec", Better::Higher);
const CPU_TIME: Field = ("CPU us/op", "/cpu_us_per_op", Better::Lower);
const LATENCY: Field = ("p50 us", "/p50_us", Better::Lower);
const HEAP: Field = ("heap bytes", "/peak_heap_bytes", Better::Lower);

pub(crate) const CASES: &[Case] = &[
    Case {
        name: "real-values",
        load: Load::Nodes(
            "compare varve-etcd --nodes 3 --op txn,get --values objects --keys 30000 --conns 61 --duration 10s",
            &[RATE, CPU_TIME],
        ),
    },
    Case {
        name: "ordinary-rate",
        load: Load::Nodes(
            "compare varve-etcd --nodes 3 --op txn --values objects --keys 2000 --clients 60 --conns 6 \
             --rate 200 --duration 10s",
            &[CPU_TIME, LATENCY],
        ),
    },
    Case {
        name: "random-values",
        load: Load::Nodes(
            "compare varve --nodes 3 --op put,get --duration 5s",
            &[RATE],
        ),
    },
    Case {
        name: "long-values",
        load: Load::Nodes(
            "compare varve-etcd --nodes 3 --op put --values 10000 --keys 10000 --conns 61 --duration 5s",
            &[RATE],
        ),
    },
    Case {
        name: "large-values",
        load: Load::Nodes(
            "compare varve-etcd --op put,get --values 1000000 --keys 100 --clients 4 --conns 4 --duration 3s",
            &[RATE, CPU_TIME],
        ),
    },
    Case {
        name: "history",
        load: Load::History,
    },
    Case {
        name: "lists",
        load: Load::Nodes(
            "compare varve-etcd --op list --values objects --keys 10000 --clients 4 --conns 4 --duration 10s",
            &[RATE, CPU_TIME],
        ),
    },
    // Some kernels evict idle pages although memory is free. The gets would then measure the disk.
    Case {
        name: "large-store",
        load: Load::Nodes(
            "growth varve --keys 4000000 --duration 15s --varve-arg=--memory-mlock",
            &[
                ("put/s", "/puts/ops_per_sec", Better::Higher),
                ("get/s", "/gets/ops_per_sec", Better::Higher),
                HEAP,
            ],
        ),
    },
    // The peak comes while the keys are filled in. Both builds write the same amount of data.
    Case {
        name: "heap",
        load: Load::Nodes(
            "growth varve-etcd --nodes 3 --values objects --keys 100000 --rate 2000 --duration 10s",
            &[HEAP],
        ),
    },
    Case {
        name: "embedded",
        load: Load::Embedded,
    },
];

/// The accepted losses against the release in `.ci/baseline`: the load, the figure, and the measured share
/// that it loses. The changelog names each with its cause. A new baseline empties the list.
const PRICES_OF_SAFETY: &[(&str, &str, f64)] = &[
    // An update copies its leaf, which holds the fields of the record.
    ("random-values", "put, ops/s", 0.3),
    // The same fields and the checksums make the leaves 2.5 times as large.
    ("large-store", "put/s", 0.3),
    // No value shares a base with another key, and each read verifies a checksum.
    ("lists", "list, CPU us/op", 0.35),
];

impl Case {
    pub(crate) fn price_of_safety(&self, figure: &str) -> Option<f64> {
        let mut prices = PRICES_OF_SAFETY.iter();
        let price = prices.find(|(load, name, _)| (*load, *name) == (self.name, figure));
        price.map(|(.., share)| *share)
    }

    /// Runs the case once on the programs in the folder `build`. `bench` generates the load for nodes.
    pub(crate) fn measure(&self, bench: &Path, build: &Path) -> Result<Vec<Figure>> {
        match self.load {
            Load::Nodes(line, fields) => load_nodes(bench, build, line, fields),
            Load::History => crate::history::measure(build),
            Load::Embedded => run_phases(build),
        }
    }
}

fn load_nodes(bench: &Path, build: &Path, line: &str, fields: &[Field]) -> Result<Vec<Figure>> {
    let mut words = Vec::from_iter(line.split_whitespace().map(str::to_owned));
    words[1] = format!("{}={}", words[1], build.join(&words[1]).display());
    let folder = tempfile::tempdir()?;
    let file = folder.path().join("runs.json");
    output_of(Command::new(bench).args(words).arg("--json").arg(&file))?;
    let results: Value = serde_json::from_slice(&std::fs::read(file)?)?;
    let mut figures = Vec::new();
    for run in results["runs"].as_array().ok_or("there are no runs")? {
        for &(name, place, better) in fields {
            let value = run.pointer(place).and_then(Value::as_f64);
            let op = run["op"].as_str().map(|op| format!("{op}, "));
            figures.push(Figure {
                name: op.unwrap_or_default() + name,
                value: value.ok_or_else(|| format!("a run has no {place}"))?,
                better,
            });
        }
    }
    Ok(figures)
}

fn run_phases(build: &Path) -> Result<Vec<Figure>> {
    #[derive(serde::Deserialize)]
    struct Phase {
        phase: String,
        unit: String,
        value: f64,
    }
    let printed = output_of(&mut Command::new(build.join("varve-phases")))?;
    let mut figures: Vec<Figure> = Vec::new();
    for Phase { phase, unit, value } in serde_json::from_slice::<Vec<Phase>>(&printed)? {
        let name = format!("{phase}, {unit}");
        // A read runs twice, and the second pass counts.
        figures.retain(|figure| figure.name != name);
        figures.push(Figure {
            name,
            value: value.max(TIE_MS),
            better: Better::Lower,
        });
    }
    Ok(figures)
}

/// Runs a program, and returns its output. A wrong answer of a node is a failure too.
fn output_of(command: &mut Command) -> Result<Vec<u8>> {
    let output = command.stdin(Stdio::null()).output();
    let output = output.map_err(|error| format!("{command:?}: {error}"))?;
    let printed = String::from_utf8_lossy(&output.stdout);
    if !output.status.success() {
        let errors = String::from_utf8_lossy(&output.stderr);
        return Err(format!("{printed}{errors}{command:?}: {}", output.status).into());
    }
    for warning in printed.lines().filter(|line| line.starts_with("warning:")) {
        eprintln!("{warning}");
    }
    Ok(output.stdout)
}
