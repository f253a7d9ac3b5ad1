//! Checks with Prometheus' own `promtool test rules` that each alert fires for its fault and for no
//! other.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::process::Command;

use serde_json::{Value, json};
use varve_testing::skip;

const RULE_FILES: [&str; 2] = [
    concat!(env!("CARGO_MANIFEST_DIR"), "/helm/alerts.yaml"),
    concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/backup-alerts.yaml"),
];
const CASES: &str = include_str!("alerts.txt");

/// One block of `alerts.txt`.
struct Case<'t> {
    minutes: u32,
    firing: Vec<&'t str>,
    /// The values of each series, by its name with labels.
    series: BTreeMap<&'t str, &'t str>,
}

impl<'t> Case<'t> {
    fn parse(block: &'t str) -> Self {
        let mut lines = block.lines().filter(|line| !line.starts_with('#'));
        let (minutes, firing) = lines.next().unwrap().split_once(" min:").unwrap();
        Self {
            minutes: minutes.parse().unwrap(),
            firing: firing.split_whitespace().collect(),
            series: lines.map(|line| line.split_once(" = ").unwrap()).collect(),
        }
    }

    /// Returns the `promtool` test for this case, with two members. Both start from the `healthy`
    /// series. The case's series override those of the second member, or of both members if they
    /// have the prefix `both`.
    fn to_test(&self, healthy: &Self) -> Value {
        let mut both = healthy.series.clone();
        let for_both = self
            .series
            .iter()
            .filter_map(|(series, values)| Some((series.strip_prefix("both ")?, *values)));
        both.extend(for_both);
        let mut faulty = both.clone();
        faulty.extend(
            self.series
                .iter()
                .filter(|(series, _)| !series.starts_with("both ")),
        );
        let mut input = Vec::new();
        for (instance, all) in [("a", both), ("b", faulty)] {
            for (series, values) in all {
                let (name, labels) = series.split_once('{').unwrap_or((series, "}"));
                input.push(json!({
                    "series": format!(r#"{name}{{job="store",instance="{instance}",{labels}"#),
                    "values": format!("{values}x{}", self.minutes),
                }));
            }
        }
        let sample = |name| json!({ "labels": format!(r#"{{alertname="{name}"}}"#), "value": 1 });
        json!({
            "interval": "1m",
            "input_series": input,
            "promql_expr_test": [{
                "expr": r#"group by (alertname) (ALERTS{alertstate="firing"})"#,
                "eval_time": format!("{}m", self.minutes),
                "exp_samples": Vec::from_iter(self.firing.iter().map(sample)),
            }],
        })
    }
}

fn cases() -> Vec<Case<'static>> {
    CASES.split("\n\n").map(Case::parse).collect()
}

#[test]
fn each_alert_rule_fires_in_a_test_case() {
    let rules = RULE_FILES
        .map(|path| fs::read_to_string(path).unwrap())
        .concat();
    let names = rules
        .lines()
        .filter_map(|line| line.trim().strip_prefix("- alert: "));
    let tested = cases().into_iter().flat_map(|case| case.firing);
    assert_eq!(BTreeSet::from_iter(names), BTreeSet::from_iter(tested));
}

#[test]
#[ignore = "needs promtool"]
fn each_fault_fires_its_alerts_and_no_other() {
    let cases = cases();
    let tests = Vec::from_iter(cases.iter().map(|case| case.to_test(&cases[0])));
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("tests.yaml");
    // `promtool` expects YAML, and JSON is valid YAML.
    fs::write(
        &file,
        json!({ "rule_files": RULE_FILES, "tests": tests }).to_string(),
    )
    .unwrap();
    let Ok(run) = Command::new("promtool")
        .args(["test", "rules"])
        .arg(file)
        .output()
    else {
        return skip::missing("promtool");
    };
    let report = [run.stdout, run.stderr].concat();
    assert!(run.status.success(), "{}", String::from_utf8_lossy(&report));
}
