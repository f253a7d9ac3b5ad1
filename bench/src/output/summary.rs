//! The summary of a run of the load generator, as tables and as JSON.

use std::collections::BTreeMap;

use hdrhistogram::Histogram;
use serde::Serialize;
use serde_json::{Value, json};
use varve_harness::machine::commit;

use crate::generator::verify::Verification;
use crate::output::costs::Costs;
use crate::output::statistics::{Confidence, Estimate, Ratio, mean_with_margin, median};
use crate::output::table::{Table, grouped};
use crate::output::yardstick::Yardstick;
use crate::tuning::MIN_PRINTED_STALL;
use crate::usage::name_of;
use crate::workload::counts::{Counts, MemberCounts, latency_histogram};
use crate::workload::description::{Class, OpMix};
use crate::workload::shape::{LoadShape, Protocol, Spread};
use crate::workload::sweep::{KEEPS_UP, LATE_MICROS};
use crate::workload::timeline::Timeline;
use crate::workload::value::ValueSize;

/// One measured phase. The field names are those of the JSON.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct Run {
    pub(crate) target: &'static str,
    pub(crate) nodes: usize,
    pub(crate) op: String,
    pub(crate) conns: usize,
    pub(crate) clients: usize,
    pub(crate) value_size: ValueSize,
    pub(crate) keys: u32,
    /// The requested operations per second, or 0 for a closed-loop load without a rate limit.
    pub(crate) rate: f64,
    pub(crate) seconds: f64,
    pub(crate) ops: u64,
    pub(crate) ops_per_sec: f64,
    pub(crate) p50_us: f64,
    pub(crate) p99_us: f64,
    pub(crate) p999_us: f64,
    pub(crate) errors: u64,
    /// The percentage of the operations that are transactions whose compare has failed.
    conflict_percent: f64,
    /// The CPU time of all nodes for one operation, if this program started them.
    pub(crate) cpu_us_per_op: Option<f64>,
    /// The 95 % margin of error of the measured throughput, in percent: see [`margin_percent`].
    pub(crate) margin_percent: f64,
    /// Latency percentiles: pairs of a quantile and its latency in microseconds.
    pub(crate) percentiles_us: Vec<(f64, f64)>,
    /// Whether the system answered at the requested rate.
    pub(crate) keeps_up: bool,
    operations: Vec<OpReport>,
    /// The results of each member that had clients, if the load was spread over a cluster.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    members: Vec<MemberReport>,
    /// The settings of log and store by their flags, as the nodes report them.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) node_settings: BTreeMap<String, String>,
    pub(crate) costs: Costs,
    /// The comparison with etcd's documented throughput, once [`Run::judge`] has made it.
    #[serde(flatten)]
    pub(crate) yardstick: Option<Yardstick>,
}

/// The answers of one member in a run. The field names are those of the JSON.
#[derive(Debug, Clone, Serialize)]
struct MemberReport {
    /// The member's position among the endpoints, from 1 on.
    member: usize,
    role: &'static str,
    ops_per_sec: f64,
    /// The median latency in microseconds, or `None` if the member gave no answer.
    p50_us: Option<f64>,
    p99_us: Option<f64>,
    max_us: Option<f64>,
    errors: u64,
}

impl MemberReport {
    fn new(member: usize, counts: &MemberCounts, seconds: f64) -> Self {
        let latency = &counts.latency;
        let at = |quantile| (!latency.is_empty()).then(|| micros(latency, quantile));
        let role = match counts.leads {
            Some([true, true]) => "leader",
            Some([false, false]) => "follower",
            Some([true, false]) => "old leader",
            Some([false, true]) => "new leader",
            None => "unknown",
        };
        Self {
            member,
            role,
            ops_per_sec: tenths(counts.measured as f64 / seconds),
            p50_us: at(0.5),
            p99_us: at(0.99),
            max_us: at(1.0),
            errors: counts.errors,
        }
    }
}

/// The answers to one kind of operation in a run. The field names are those of the JSON.
#[derive(Debug, Clone, Serialize)]
struct OpReport {
    name: &'static str,
    ops: u64,
    ops_per_sec: f64,
    margin_percent: f64,
    mean_us: f64,
    p50_us: f64,
    p95_us: f64,
    p99_us: f64,
    p999_us: f64,
    max_us: f64,
    timeline: Vec<IntervalReport>,
}

/// One interval of a run's time series. Its latencies are `None` if no answer arrived in it.
#[derive(Debug, Clone, Serialize)]
struct IntervalReport {
    /// The end of this interval of the time series, in seconds since the measurement began.
    second: f64,
    ops_per_sec: f64,
    p50_us: Option<f64>,
    p99_us: Option<f64>,
    max_us: Option<f64>,
}

fn tenths(value: f64) -> f64 {
    (value * 10.0).round() / 10.0
}

pub(crate) fn micros(latency: &Histogram<u64>, quantile: f64) -> f64 {
    tenths(latency.value_at_quantile(quantile) as f64 / 1e3)
}

/// Returns the 95 % margin of the total throughput in percent, estimated from the tenths of the
/// run. It does not cover effects that are constant for the whole run, such as the machine's speed
/// that day.
fn margin_percent<'a>(timelines: impl IntoIterator<Item = &'a Vec<IntervalReport>>) -> f64 {
    let mut sums = [0.0; 10];
    for timeline in timelines {
        // Split each interval into ten parts, because it may span several tenths of the run.
        let parts = timeline.iter().flat_map(|moment| [moment.ops_per_sec; 10]);
        for (index, rate) in parts.enumerate() {
            sums[index / timeline.len()] += rate;
        }
    }
    let (mean, margin) = mean_with_margin(&sums, Confidence::Usual);
    tenths(margin / mean.max(f64::MIN_POSITIVE) * 100.0)
}

impl OpReport {
    fn new(source: &Timeline, class: Class, seconds: f64) -> Self {
        let mut all = latency_histogram();
        let mut timeline = Vec::new();
        for (number, latency) in (1..).zip(source.histograms(class)) {
            let at = |quantile| (!latency.is_empty()).then(|| micros(&latency, quantile));
            timeline.push(IntervalReport {
                second: (source.step * number).as_secs_f64(),
                ops_per_sec: tenths(latency.len() as f64 / source.step.as_secs_f64()),
                p50_us: at(0.5),
                p99_us: at(0.99),
                max_us: at(1.0),
            });
            all += latency;
        }
        let ops = all.len();
        source.overdue(class).for_each(|it| all += it);
        Self {
            name: class.name(),
            ops,
            ops_per_sec: tenths(ops as f64 / seconds),
            margin_percent: margin_percent([&timeline]),
            mean_us: tenths(all.mean() / 1e3),
            p50_us: micros(&all, 0.5),
            p95_us: micros(&all, 0.95),
            p99_us: micros(&all, 0.99),
            p999_us: micros(&all, 0.999),
            max_us: micros(&all, 1.0),
            timeline,
        }
    }
}

/// The quantiles at which the results of a run report latency ([`Run::percentiles_us`]).
const SHARES: [f64; 10] = [0.1, 0.25, 0.5, 0.75, 0.9, 0.95, 0.99, 0.999, 0.9999, 1.0];

impl Run {
    pub(crate) fn new(
        target: &'static str,
        nodes: usize,
        op: OpMix,
        shape: &LoadShape,
        counts: &Counts,
    ) -> Self {
        let time = counts.time.filter(|time| !time.is_zero());
        let seconds = time.unwrap_or(shape.duration).as_secs_f64();
        let quantile = |quantile| micros(&counts.latency, quantile);
        let ops_per_sec = counts.measured as f64 / seconds;
        let operation = |class| OpReport::new(&counts.timeline, class, seconds);
        let operations: Vec<_> = counts.timeline.classes().map(operation).collect();
        let is_spread = nodes > 1 && shape.to == Spread::All;
        let members = (1..).zip(&counts.members).filter(|_| is_spread);
        let members = members.map(|(number, it)| MemberReport::new(number, it, seconds));
        Self {
            target,
            nodes,
            op: name_of(op),
            conns: match shape.protocol {
                Protocol::Own => shape.conns,
                Protocol::Json => shape.clients,
            },
            clients: shape.clients,
            value_size: shape.value_size,
            keys: shape.keys,
            rate: shape.rate,
            seconds,
            ops: counts.measured,
            ops_per_sec: tenths(ops_per_sec),
            p50_us: quantile(0.5),
            p99_us: quantile(0.99),
            p999_us: quantile(0.999),
            errors: counts.errors + counts.violations,
            conflict_percent: tenths(counts.conflict_percent()),
            cpu_us_per_op: None,
            margin_percent: margin_percent(operations.iter().map(|it| &it.timeline)),
            percentiles_us: SHARES.map(|share| (share, quantile(share))).to_vec(),
            keeps_up: ops_per_sec >= shape.rate * KEEPS_UP
                && quantile(KEEPS_UP) <= LATE_MICROS
                && shape
                    .p99_limit
                    .is_none_or(|limit| quantile(0.99) <= limit.as_micros() as f64),
            operations,
            members: members.collect(),
            node_settings: BTreeMap::new(),
            costs: Costs::default(),
            yardstick: None,
        }
    }

    /// Merges repeats of the same run into one summary. Rate, latencies and CPU time are medians,
    /// and the errors are a sum. The margin of error covers the confidence interval of the median
    /// rate. All else is from the run with the middle rate.
    pub(crate) fn median(mut repeats: Vec<&Self>) -> Self {
        repeats.sort_by(|a, b| a.ops_per_sec.total_cmp(&b.ops_per_sec));
        let mut middle = repeats[repeats.len() / 2].clone();
        let of = |figure: fn(&Self) -> f64| median(repeats.iter().copied().map(figure));
        let rate = Estimate::of(repeats.iter().map(|it| it.ops_per_sec));
        if let Some(rate) = rate.filter(|_| repeats.len() > 1) {
            let margin = (rate.high - rate.median).max(rate.median - rate.low);
            middle.ops_per_sec = rate.median;
            middle.margin_percent = tenths(100.0 * margin / rate.median);
        }
        middle.p50_us = of(|it| it.p50_us);
        middle.p99_us = of(|it| it.p99_us);
        middle.p999_us = of(|it| it.p999_us);
        let cpu = Estimate::of(repeats.iter().filter_map(|it| it.cpu_us_per_op));
        middle.cpu_us_per_op = cpu.map(|it| it.median);
        middle.keeps_up = repeats.iter().all(|it| it.keeps_up);
        let verdicts: Option<Vec<_>> = repeats.iter().map(|it| it.yardstick).collect();
        middle.yardstick = verdicts.and_then(|all| Yardstick::median(&all));
        middle.errors = repeats.iter().map(|it| it.errors).sum();
        middle
    }

    /// Returns the name of the run among those of its command.
    pub(crate) fn label(&self) -> String {
        let label = format!("{} {}, {} clients", self.target, self.op, self.clients);
        match self.rate {
            0.0 => label,
            rate => format!("{label}, {} a second", grouped(rate)),
        }
    }

    /// Returns this run's throughput as a multiple of that of `other`, with the margins of both
    /// runs.
    pub(crate) fn ratio_to(&self, other: &Self) -> Ratio {
        Ratio::of_runs([other, self].map(|run| (run.ops_per_sec, run.margin_percent)))
    }

    /// Compares the throughput with etcd's documented one, if many clients did nothing but write at
    /// full speed. The caller has checked that the writes are durable, and that all answers are right.
    pub(crate) fn judge(&mut self) {
        let is_write = |it: &OpReport| {
            [Class::Update, Class::Insert]
                .map(Class::name)
                .contains(&it.name)
        };
        let only_writes = self.op == name_of(OpMix::Txn) || self.operations.iter().all(is_write);
        if only_writes && self.ops > 0 && self.rate == 0.0 && self.clients > 1 {
            // A transaction whose compare fails only reads.
            let writes = self.ops_per_sec * (1.0 - self.conflict_percent / 100.0);
            self.yardstick = Some(Yardstick::of(writes, self.margin_percent));
        }
    }

    /// Describes the throughput as a fraction of the requested rate, or else of etcd's documented
    /// one. Returns `None` if neither applies.
    pub(crate) fn against_goal(&self) -> Option<String> {
        if self.rate > 0.0 {
            let percent = self.ops_per_sec / self.rate * 100.0;
            return Some(format!("{percent:.1} % of {} ops/s", grouped(self.rate)));
        }
        self.yardstick.map(|it| it.to_string())
    }
}

/// Returns the document that `--json` writes.
pub(crate) fn document(
    machine: &impl Serialize,
    parameters: Value,
    runs: &[impl Serialize],
) -> Value {
    json!({
        "machine": machine,
        "commit": commit(),
        "parameters": parameters,
        "runs": runs,
    })
}

/// Returns the parameters of a load for the JSON.
pub(crate) fn parameters(shape: &LoadShape) -> Value {
    json!({
        "clients": shape.clients,
        "conns": shape.conns,
        "value_size": shape.value_size,
        "keys": shape.keys,
        "seconds": shape.duration.as_secs_f64(),
        "warmup_seconds": shape.warmup.as_secs_f64(),
        "read_ratio": shape.read_ratio,
        "distribution": shape.distribution.map(name_of),
        "range_limit": shape.range_limit,
        "threads": shape.threads(),
        "to": name_of(shape.to),
        "properties": shape.properties.values(),
        "seed": shape.seed,
        "prefill": !shape.no_prefill,
        "prefill_before_puts": shape.prefill,
        "rate": shape.rate,
        "sweep": shape.sweep,
        "prefix": shape.prefix.to_string(),
        "compact_every_seconds": shape.compact_every.map(|every| every.as_secs_f64()),
    })
}

/// Prints the settings of the load that produced the results.
pub(crate) fn print_shape(shape: &LoadShape) {
    let compaction = shape.compact_every.map_or_else(String::new, |every| {
        format!(", a compaction every {:.1} s", every.as_secs_f64())
    });
    let rate = match shape.rate {
        0.0 => String::new(),
        rate => format!(", {} operations a second", grouped(rate)),
    };
    let keys = shape.distribution.map(|it| format!(" ({})", name_of(it)));
    let keys = keys.unwrap_or_default();
    let length = match shape.properties.common().operations {
        Some(count) => format!("{} operations", grouped(count as f64)),
        None => format!("{:.1} s", shape.duration.as_secs_f64()),
    };
    println!(
        "{} clients on {} connections, {}, {} keys{keys}, {length} after {:.1} s of warm-up{rate}{compaction}",
        shape.clients,
        shape.conns,
        shape.value_size.describe(),
        grouped(f64::from(shape.keys)),
        shape.warmup.as_secs_f64()
    );
}

/// Prints the operation mixes if YCSB properties have changed them.
pub(crate) fn print_mixes(shape: &LoadShape, mixes: &[OpMix]) {
    for mix in mixes.iter().filter(|_| !shape.properties.is_empty()) {
        println!("{}", shape.describe(*mix));
    }
}

/// Prints a table with one run per line, one with each kind of operation in the runs that have
/// several, and one with each member.
pub(crate) fn print_runs(runs: &[&Run]) {
    let figures = "ops/s,p50 us,p99 us,p99.9 us,errors,+- %,CPU us/op";
    let mut all = Table::new("target,nodes,op,clients,keys,value size", figures);
    let figures = "ops/s,+- %,mean us,p50 us,p95 us,p99 us,p99.9 us,max us";
    let mut kinds = Table::new("target,load,operation", figures);
    for run in runs {
        all.cell(run.target).cell(run.nodes).cell(&run.op);
        all.numbers(&[run.clients as f64, run.keys.into()]);
        all.cell(run.value_size);
        all.numbers(&[run.ops_per_sec, run.p50_us, run.p99_us, run.p999_us]);
        all.cell(run.errors).numbers(&[run.margin_percent]);
        let cpu = run.cpu_us_per_op;
        all.cell(cpu.map_or("-".into(), |micros| format!("{micros:.1}")));
        for it in run.operations.iter().filter(|_| run.operations.len() > 1) {
            kinds.cell(run.target).cell(&run.op).cell(it.name);
            kinds.numbers(&[it.ops_per_sec, it.margin_percent, it.mean_us]);
            kinds.numbers(&[it.p50_us, it.p95_us, it.p99_us, it.p999_us, it.max_us]);
        }
    }
    all.print();
    kinds.print();
    member_table(runs).print();
}

fn member_table(runs: &[&Run]) -> Table {
    let figures = "ops/s,p50 us,p99 us,max us,errors";
    let mut table = Table::new("target,op,clients of all,member,role", figures);
    for run in runs {
        for it in &run.members {
            table.cell(run.target).cell(&run.op);
            table.numbers(&[run.clients as f64]);
            table.cell(format!("n{}", it.member)).cell(it.role);
            table.numbers(&[it.ops_per_sec]);
            for micros in [it.p50_us, it.p99_us, it.max_us] {
                table.cell(micros.map_or("-".into(), grouped));
            }
            table.cell(it.errors);
        }
    }
    table
}

/// Prints the errors, long pauses and wrong answers of a phase.
pub(crate) fn print_trouble(label: &str, counts: &Counts) {
    for (message, count) in &counts.messages {
        println!("{label}: {count} errors: {message}");
    }
    if counts.conflicts > 0 {
        let percent = counts.conflict_percent();
        println!("{label}: {percent:.1} % of the transactions met another update, and only read");
    }
    if counts.longest_pause >= MIN_PRINTED_STALL {
        let pause = counts.longest_pause.as_millis();
        println!("{label}: longest pause without a successful answer: {pause} ms");
    }
    if counts.violations > 0 {
        println!("{label}: {} WRONG ANSWERS, the first:", counts.violations);
        for example in &counts.examples {
            println!("  {example}");
        }
    }
}

/// Prints the result of the verification.
pub(crate) fn print_verdict(label: &str, verdict: &Verification) {
    let judgement = if verdict.is_clean() {
        "every acknowledged write is there".to_owned()
    } else {
        format!(
            "{} ACKNOWLEDGED WRITES LOST, {} MISMATCHES",
            verdict.lost, verdict.mismatched
        )
    };
    println!(
        "{label}: verified {} keys on {} member(s), {} acknowledged puts ({} more sent): {judgement}",
        grouped(verdict.keys as f64),
        verdict.members,
        grouped(verdict.acknowledged as f64),
        verdict.unacknowledged,
    );
    for member in &verdict.unreachable {
        println!("{label}: not verified: {member}");
    }
    for example in &verdict.examples {
        println!("  {example}");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn constant_throughput_has_a_zero_margin_of_error() {
        let moment = |ops_per_sec| IntervalReport {
            second: 0.0,
            ops_per_sec,
            p50_us: None,
            p99_us: None,
            max_us: None,
        };
        let mut timeline = vec![moment(100.0); 20];
        assert_eq!(margin_percent([&timeline]), 0.0);
        timeline[..10].fill(moment(110.0));
        // The throughput is 10 % higher in the first half of the run.
        assert_eq!(margin_percent([&timeline]), 3.6);
    }

    #[test]
    fn a_leader_that_answers_nothing_still_gets_a_row_in_the_member_table() {
        let mut counts = Counts::new();
        counts.member(0).leads = Some([true, true]);
        counts.member(0).errors = 7;
        // Another thread has the clients of the second member.
        let mut other = Counts::new();
        other.member(1).latency.record_n(500_000, 200).unwrap();
        other.member(1).measured = 200;
        counts.merge(other);
        counts.member(1).leads = Some([false, false]);
        let rows = |flags| {
            let run = Run::new("varve", 2, OpMix::Put, &LoadShape::of(flags), &counts);
            let rows = member_table(&[&run]).rows.split_off(1);
            Vec::from_iter(rows.iter().map(|row| row[3..].join(" ")))
        };
        let expected = ["n1 leader 0 - - - 7", "n2 follower 200 500 500 500 0"];
        assert_eq!(rows("--duration 1s"), expected);
        assert!(rows("--to leader").is_empty());
    }

    #[test]
    fn the_json_results_have_the_documented_fields() {
        let run = Run {
            conflict_percent: 0.0,
            cpu_us_per_op: None,
            target: "varve",
            nodes: 1,
            op: "put".into(),
            conns: 1,
            clients: 1,
            value_size: 256.into(),
            keys: 10,
            rate: 0.0,
            seconds: 1.0,
            ops: 10,
            ops_per_sec: 10.0,
            p50_us: 1.0,
            p99_us: 2.0,
            p999_us: 3.0,
            errors: 0,
            margin_percent: 0.0,
            percentiles_us: Vec::new(),
            keeps_up: true,
            operations: Vec::new(),
            members: Vec::new(),
            node_settings: BTreeMap::new(),
            costs: Costs::default(),
            yardstick: None,
        };
        let document = document(
            &varve_harness::machine::Machine::describe(None),
            json!({}),
            &[run],
        );
        let mut top: Vec<_> = document.as_object().unwrap().keys().collect();
        top.sort();
        assert_eq!(top, ["commit", "machine", "parameters", "runs"]);
        let mut fields: Vec<_> = document["runs"][0].as_object().unwrap().keys().collect();
        fields.sort();
        let mut promised = [
            "target",
            "nodes",
            "op",
            "conns",
            "clients",
            "value_size",
            "keys",
            "rate",
            "seconds",
            "ops",
            "ops_per_sec",
            "p50_us",
            "p99_us",
            "p999_us",
            "errors",
            "conflict_percent",
            "cpu_us_per_op",
            "margin_percent",
            "percentiles_us",
            "keeps_up",
            "costs",
            "operations",
        ];
        promised.sort();
        assert_eq!(fields, promised);
    }
}
