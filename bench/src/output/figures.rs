//! Plots of the load generator's runs. They are drawn from the JSON that `load` writes, because
//! that is the only input of `report`.

use serde_json::Value;

use crate::output::table::grouped;
use crate::output::yardstick;
use crate::plot::{Axis, Estimate, Plot};
use crate::workload::corpus::Corpus;

/// Returns a number, or NaN if there is none. A plot leaves NaN out.
pub(crate) fn number(value: &Value) -> f64 {
    value.as_f64().unwrap_or(f64::NAN)
}

pub(crate) fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

pub(crate) fn list(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

/// Returns the warnings in a file of results.
pub(crate) fn warnings(result: &Value) -> Vec<String> {
    let all = list(&result["warnings"]).iter();
    all.map(|it| text(it).to_owned()).collect()
}

/// Returns the name of the system of a run, with its size if it is a cluster.
pub(crate) fn system(run: &Value) -> String {
    match run["nodes"].as_u64() {
        Some(nodes @ 2..) => format!("{}, {nodes} nodes", text(&run["target"])),
        _ => text(&run["target"]).to_owned(),
    }
}

/// Describes a machine for a caption.
pub(crate) fn machine(it: &Value) -> String {
    let cpu = text(&it["cpu"]);
    let file_system = text(&it["file_system"]);
    let profile = it["profile"]["description"].as_str();
    let profile = profile.map(|it| format!(" Members with {it}."));
    let profile = profile.unwrap_or_default();
    format!(
        "{cpu}, {} cores, file system: {file_system}.{profile}",
        it["cores"]
    )
}

/// Describes the load of a run for a caption. Omits the key count if `run` has no field `keys`.
pub(crate) fn settings(run: &Value) -> String {
    let [clients, conns, keys] = ["clients", "conns", "keys"].map(|it| grouped(number(&run[it])));
    let keys = if run["keys"].is_null() {
        String::new()
    } else {
        format!("{keys} keys, ")
    };
    let size = run["value_size"].to_string().replace('"', "");
    let values = if Corpus::is_name(&size) {
        "real values".to_owned()
    } else {
        format!("{size}-byte values")
    };
    let seconds = &run["seconds"];
    format!("{clients} clients on {conns} connections, {keys}{values}, {seconds} s a run.")
}

/// Returns the plots of throughput and of latency over time, each with its file name suffix.
pub(crate) fn over_time(run: &Value, machine: &str) -> [(&'static str, Plot); 2] {
    let operations = list(&run["operations"]);
    let step = number(&run["operations"][0]["timeline"][0]["second"]) * 1e3;
    let plot = |what: &str, note: &str, y| {
        let title = format!("{what} over time: {} on {}", text(&run["op"]), system(run));
        let caption = format!(
            "Intervals of {step:.0} ms. {note}{} {machine}",
            settings(run)
        );
        Plot::curves(&title, &caption, Axis::linear("time (s)"), y)
    };
    let mut rate = plot("Throughput", "", Axis::linear("operations per second"));
    let gap = "A gap is a time without an answer. ";
    let mut latency = plot("Latency", gap, Axis::log("99th percentile (ms)"));
    for operation in operations {
        for moment in list(&operation["timeline"]) {
            let name = text(&operation["name"]);
            let second = number(&moment["second"]);
            rate.add(name, second, number(&moment["ops_per_sec"]));
            latency.add(name, second, number(&moment["p99_us"]) / 1e3);
        }
    }
    [("rate", rate), ("latency", latency)]
}

/// Returns the plot of the latency at each request rate that `--sweep` tried.
pub(crate) fn sweep(runs: &[&Value], machine: &str) -> Plot {
    let first = runs.first().copied().unwrap_or(&Value::Null);
    let caption = format!(
        "Operations arrive at a steady rate, and latency counts from their due time. Hollow points \
         are tries in which the system fell behind. Error bars reach from the best to the worst \
         interval of a run. {} {machine}",
        settings(first)
    );
    let title = format!("Latency as the rate rises: {}", text(&first["op"]));
    let x = Axis::log("answers per second");
    let y = Axis::log("99th percentile (ms)");
    let mut plot = Plot::curves(&title, &caption, x, y);
    for run in runs {
        let millis = |it: &Value| number(&it["p99_us"]) / 1e3;
        let moments = list(&run["operations"])
            .iter()
            .flat_map(|it| list(&it["timeline"]));
        let all = moments.map(millis);
        let p99 = millis(run);
        let y = Estimate::new(
            p99,
            all.clone().fold(p99, f64::min),
            all.fold(p99, f64::max),
        );
        if run["keeps_up"] == true {
            plot.add(&system(run), number(&run["ops_per_sec"]), y);
        } else {
            plot.add_apart(&system(run), number(&run["ops_per_sec"]), y);
        }
    }
    plot
}

/// Adds the throughput that etcd's documentation promises to a bar chart of writes.
pub(crate) fn add_yardstick(plot: &mut Plot) {
    if !plot.is_empty() {
        plot.add_bar("etcd's docs", "", yardstick::WRITES_PER_SEC);
    }
}
