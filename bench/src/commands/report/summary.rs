//! The sentences with which the report begins: its main results, and the meaning of its names.

use serde::Deserialize;
use serde_json::Value;

use crate::output::figures::{list, number, text};
use crate::output::statistics::median;
use crate::output::table::grouped;
use crate::output::yardstick::{WRITES_PER_SEC, Yardstick};

/// The names in the plots.
pub(super) const NAMES: &str = "In the plots of systems, \"varve\" is a node that is reached through Varve's own \
    binary protocol, while etcd is reached through gRPC. \"varve-etcd\" is the same node behind etcd's gRPC API. \
    In the plots of engines, there is no network: \"btree\" is Varve's storage engine as an embedded map, \
    \"varve\" adds revisions to it, and \"memory\" keeps its data only in a log.";

/// Returns the main results of `steps`, one paragraph for each.
pub(super) fn results(steps: &[Value]) -> Vec<String> {
    let mut paragraphs = Vec::from_iter(against_the_yardstick(steps));
    paragraphs.push(against_etcd(steps));
    paragraphs
}

/// Returns the runs in `section` with this system, size and operation. The runs of a single client
/// measure latency, and do not count.
fn runs<'s>(
    steps: &'s [Value],
    section: &str,
    target: &str,
    nodes: u64,
    op: &str,
) -> Vec<&'s Value> {
    let steps = steps.iter().filter(|step| step["section"] == section);
    let runs = steps.flat_map(|step| list(&step["result"]["runs"]));
    let runs = runs
        .filter(|run| run["target"] == target && run["nodes"] == nodes && text(&run["op"]) == op);
    runs.filter(|run| run["clients"] != 1).collect()
}

fn against_the_yardstick(steps: &[Value]) -> Option<String> {
    let with = |nodes| {
        let runs = runs(steps, "systems", "varve", nodes, "put").into_iter();
        let verdicts = Vec::from_iter(runs.filter_map(|run| Yardstick::deserialize(run).ok()));
        Some((nodes, Yardstick::median(&verdicts)?))
    };
    let (nodes, verdict) = with(3).or_else(|| with(1))?;
    let cluster = if nodes == 1 {
        "One member"
    } else {
        "A cluster of three members"
    };
    Some(format!(
        "{cluster} of Varve made {} synced writes a second, {verdict}. These writes had short random \
         values, and used Varve's own protocol.",
        grouped(verdict.factor * WRITES_PER_SEC),
    ))
}

fn against_etcd(steps: &[Value]) -> String {
    let of = |target| {
        let runs = runs(steps, "kubernetes", target, 3, "txn");
        let rates = runs.iter().map(|run| number(&run["ops_per_sec"]));
        (!runs.is_empty()).then(|| median(rates))
    };
    match of("varve-etcd").zip(of("etcd")) {
        Some((varve, etcd)) => format!(
            "Over gRPC, with values like Kubernetes' objects, three members of varve-etcd made {} \
             transactions a second: {:.1} times the {} of etcd on this machine.",
            grouped(varve),
            varve / etcd,
            grouped(etcd),
        ),
        None if steps.iter().any(|step| step["section"] == "kubernetes") => {
            "The comparison with etcd over gRPC has failed.".to_owned()
        }
        None => "There is no comparison with etcd over gRPC. It needs `etcd` on the PATH, and `varve-etcd` \
                 beside this program: `cargo build --release -p varve-etcd`."
            .to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_summary_names_the_protocol_of_each_figure_and_says_what_is_missing() {
        let step = |section, target, op, rate| {
            let run = json!({"target": target, "nodes": 3, "op": op, "ops_per_sec": rate,
                "times_etcd_documented": 5.5, "times_etcd_documented_interval": [5.0, 6.0]});
            let alone =
                json!({"target": target, "nodes": 3, "op": op, "clients": 1, "ops_per_sec": 9});
            json!({"section": section, "result": {"runs": [run, alone]}})
        };
        let steps = [
            step("systems", "varve", "put", 55_000),
            step("kubernetes", "etcd", "txn", 4_000),
            step("kubernetes", "varve-etcd", "txn", 3_000),
        ];
        let all = results(&steps);
        assert!(
            all[0].contains("5.50 times (5.00-6.00) the 10,000") && all[0].contains("own protocol")
        );
        assert!(all[1].contains("Over gRPC") && all[1].contains("0.8 times the 4,000"));
        assert!(results(&steps[..2])[1].contains("has failed"));
        assert!(results(&[])[0].contains("It needs `etcd`"));
    }
}
