//! The faults and the client disruptions (harms) of one store's run, and the table that compares
//! the stores.

use std::cell::{Cell, RefCell};
use std::fmt::Display;
use std::time::{Duration, Instant};

use itertools::Itertools;
use serde::Serialize;
use serde_json::{Value, json};

use crate::drivers::system::{Program, TargetKind};
use crate::output::table::Table;
use crate::plot::{Axis, Plot};

/// The factor by which a measured duration must exceed etcd's to count as worse. It must also be more than
/// [`WORSE_SECONDS`] longer.
const WORSE_FACTOR: f64 = 1.1;
const WORSE_SECONDS: f64 = 0.2;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum HarmKind {
    ClientExited,
    /// `etcdctl watch`, which requires a leader, has exited.
    WatchEnded,
    /// Go's client abandons a lease after one TTL without a keep-alive reply.
    KeepAliveExited,
    LeaseLost,
    /// A holder that uses only one member has lost its lease. A long isolation of that member is
    /// enough to cause this.
    BoundLeaseLost,
    /// A client with the rules of Patroni would have demoted its primary.
    HttpLockLost,
    /// A lock renewal by a client with the rules of Patroni got an error reply.
    HttpError,
    EventMissed,
    EventRepeated,
    /// A put that its writer had abandoned has overwritten a later, acknowledged one.
    WriteUndone,
    WriteLost,
    ProbeFailed,
    LeaderChanged,
    WritesPaused,
    /// A put of a [patient](super::patient) client has failed.
    WriteFailed,
    ReadFailed,
}

/// The kinds of disruption that the result table counts, each with the label of its row.
const COUNTED_ROWS: [(HarmKind, &str); 16] = [
    (HarmKind::ClientExited, "clients that exited"),
    (HarmKind::WatchEnded, "watches that ended"),
    (HarmKind::KeepAliveExited, "keep-alives that gave up"),
    (HarmKind::LeaseLost, "leases lost"),
    (HarmKind::BoundLeaseLost, "leases lost at one member"),
    (HarmKind::HttpLockLost, "locks given up over HTTP"),
    (HarmKind::HttpError, "errors over HTTP"),
    (HarmKind::EventMissed, "events missed"),
    (HarmKind::EventRepeated, "events repeated"),
    (HarmKind::WriteUndone, "writes undone"),
    (HarmKind::WriteLost, "acknowledged writes lost"),
    (HarmKind::ProbeFailed, "failed probes"),
    (HarmKind::LeaderChanged, "changes of the leader"),
    (HarmKind::WritesPaused, "pauses of writes over 1 s"),
    (HarmKind::WriteFailed, "failed writes of patient clients"),
    (HarmKind::ReadFailed, "failed reads of patient clients"),
];

#[derive(Serialize)]
struct FaultRecord {
    /// The fault's position in the run, counted from 1.
    number: usize,
    /// The time at which the fault began, in seconds since the start of the run.
    second: f64,
    /// The fault's description, in the syntax of `--faults`.
    fault: String,
    /// Text for the report that names the links that the fault affected, and the leader at that time.
    members: String,
}

#[derive(Serialize)]
struct HarmRecord {
    second: f64,
    kind: HarmKind,
    count: u64,
    client: String,
    /// The last output of the client, or its error.
    detail: String,
    /// The number, counted from 1, of the last fault injected before this client disruption. 0 if there was
    /// none.
    after_fault: usize,
}

/// The faults and client disruptions of one store's run. Each is printed as it happens.
pub(super) struct Journal {
    pub(super) program: Program,
    started: Instant,
    faults: RefCell<Vec<FaultRecord>>,
    harms: RefCell<Vec<HarmRecord>>,
    longest_pause: Cell<Duration>,
    longest_catch_up: Cell<Duration>,
    /// The longest time for which a lease that nobody renewed has outlived its TTL.
    longest_overtime: Cell<Duration>,
    /// The reason why the run ended before its last fault.
    pub(super) failure: RefCell<Option<String>>,
}

/// One cell of the table of client disruptions.
struct HarmFigure {
    row: &'static str,
    value: f64,
    is_time: bool,
}

impl HarmFigure {
    fn is_worse_than(&self, other: &Self) -> bool {
        if !self.is_time {
            return self.value > other.value;
        }
        self.value > other.value * WORSE_FACTOR && self.value > other.value + WORSE_SECONDS
    }
}

impl Journal {
    pub(super) fn new(program: &Program) -> Self {
        Self {
            program: program.clone(),
            started: Instant::now(),
            faults: RefCell::default(),
            harms: RefCell::default(),
            longest_pause: Cell::default(),
            longest_catch_up: Cell::default(),
            longest_overtime: Cell::default(),
            failure: RefCell::default(),
        }
    }

    /// Prints a line with the store and the time, and returns that time in seconds.
    pub(super) fn print(&self, line: impl Display) -> f64 {
        let second = self.started.elapsed().as_millis() as f64 / 1000.0;
        println!("{} {second:7.1} s  {line}", self.program.name);
        second
    }

    pub(super) fn note_fault(&self, fault: impl Display, members: String) {
        let mut faults = self.faults.borrow_mut();
        let number = faults.len() + 1;
        faults.push(FaultRecord {
            number,
            second: self.print(format_args!("fault {number}: {fault} ({members})")),
            fault: fault.to_string(),
            members,
        });
    }

    pub(super) fn note_harm(&self, kind: HarmKind, client: &str, detail: impl Display) {
        self.note_harms(kind, 1, client, detail);
    }

    pub(super) fn note_harms(
        &self,
        kind: HarmKind,
        count: u64,
        client: &str,
        detail: impl Display,
    ) {
        self.note_after(self.fault_count(), kind, count, client, detail);
    }

    fn note_after(
        &self,
        fault: usize,
        kind: HarmKind,
        count: u64,
        client: &str,
        detail: impl Display,
    ) {
        let faults = &self.faults.borrow()[..fault];
        let cause = faults
            .last()
            .map_or("before the first fault".into(), |last| {
                format!("after fault {}, {}", last.number, last.fault)
            });
        let name = json!(kind);
        let name = name.as_str().unwrap_or_default();
        self.harms.borrow_mut().push(HarmRecord {
            second: self.print(format_args!("  {name}: {client}: {detail} [{cause}]")),
            kind,
            count,
            client: client.to_owned(),
            detail: detail.to_string(),
            after_fault: faults.len(),
        });
    }

    /// Returns the number of the last fault that has begun.
    pub(super) fn fault_count(&self) -> usize {
        self.faults.borrow().len()
    }

    /// Counts a failed call that began after this `fault`. Prints only the first of equal failures.
    pub(super) fn note_failed_call(
        &self,
        kind: HarmKind,
        fault: usize,
        client: &str,
        error: String,
    ) {
        let is_equal = |it: &&mut HarmRecord| {
            (it.kind, it.after_fault) == (kind, fault) && it.client == client && it.detail == error
        };
        if let Some(harm) = self.harms.borrow_mut().iter_mut().rfind(is_equal) {
            harm.count += 1;
            return;
        }
        self.note_after(fault, kind, 1, client, error);
    }

    /// Returns the failed writes and reads of the patient clients after one fault.
    fn failed_calls(&self, fault: usize) -> [u64; 2] {
        let harms = self.harms.borrow();
        [HarmKind::WriteFailed, HarmKind::ReadFailed].map(|kind| {
            let failed = harms
                .iter()
                .filter(|it| (it.kind, it.after_fault) == (kind, fault));
            failed.map(|it| it.count).sum()
        })
    }

    pub(super) fn note_pause(&self, pause: Duration) {
        self.longest_pause.update(|longest| longest.max(pause));
    }

    pub(super) fn note_catch_up(&self, time: Duration) {
        self.longest_catch_up.update(|longest| longest.max(time));
    }

    pub(super) fn note_overtime(&self, time: Duration) {
        self.longest_overtime.update(|longest| longest.max(time));
    }

    fn count(&self, kind: HarmKind) -> u64 {
        let harms = self.harms.borrow();
        let of_kind = harms.iter().filter(|harm| harm.kind == kind);
        of_kind.map(|harm| harm.count).sum()
    }

    /// Returns whether the run reached its end without a missed or repeated event, and without a
    /// lost write.
    pub(super) fn is_right(&self) -> bool {
        let wrong = [
            HarmKind::EventMissed,
            HarmKind::EventRepeated,
            HarmKind::WriteLost,
        ];
        self.failure.borrow().is_none() && wrong.iter().all(|kind| self.count(*kind) == 0)
    }

    fn figures(&self) -> Vec<HarmFigure> {
        let counts = COUNTED_ROWS.map(|(kind, row)| HarmFigure {
            row,
            value: self.count(kind) as f64,
            is_time: false,
        });
        let times = [
            ("longest pause of writes, s", self.longest_pause.get()),
            ("longest catch-up, s", self.longest_catch_up.get()),
            (
                "longest overtime of a lease, s",
                self.longest_overtime.get(),
            ),
        ];
        let times = times.map(|(row, time)| HarmFigure {
            row,
            value: (time.as_secs_f64() * 100.0).round() / 100.0,
            is_time: true,
        });
        counts.into_iter().chain(times).collect()
    }

    pub(super) fn to_json(&self) -> Value {
        let figures = self.figures().into_iter();
        json!({
            "store": self.program.name,
            "figures": Value::from_iter(figures.map(|it| (it.row, it.value))),
            "faults": self.faults,
            "harms": self.harms,
            "failure": self.failure,
        })
    }
}

/// Returns the table of client disruptions, with a column for each store.
pub(super) fn table(journals: &[Journal]) -> Table {
    let mut table = Table::new("harm", &journals.iter().map(|it| it.program.name).join(","));
    let columns: Vec<_> = journals.iter().map(Journal::figures).collect();
    for (at, figure) in columns.first().into_iter().flatten().enumerate() {
        table.cell(figure.row);
        for column in &columns {
            table.numbers(&[column[at].value]);
        }
    }
    table
}

/// Returns a plot of the numbers of client disruptions.
pub(super) fn plot(journals: &[Journal], caption: &str) -> Plot {
    let mut plot = Plot::bars("Harm to clients", caption, Axis::linear("count"));
    for journal in journals {
        for (kind, row) in COUNTED_ROWS {
            plot.add_bar(journal.program.name, row, journal.count(kind) as f64);
        }
    }
    plot
}

/// Returns, for each Varve run, the table rows in which it is worse than the first etcd run, if
/// there is an etcd run.
pub(super) fn worse_rows(journals: &[Journal]) -> Vec<(&'static str, Vec<&'static str>)> {
    let Some(etcd) = journals.iter().find(is_etcd).map(Journal::figures) else {
        return Vec::new();
    };
    let compare = |varve: &Journal| {
        let pairs = varve.figures().into_iter().zip(&etcd);
        let worse = pairs.filter(|(own, etcd)| own.is_worse_than(etcd));
        (varve.program.name, worse.map(|(own, _)| own.row).collect())
    };
    journals
        .iter()
        .filter(|it| !is_etcd(it))
        .map(compare)
        .collect()
}

/// Returns a line for each fault in which a Varve run failed more writes or more reads of the patient
/// clients than the first etcd run.
pub(super) fn worse_faults(journals: &[Journal]) -> Vec<String> {
    let Some(etcd) = journals.iter().find(is_etcd) else {
        return Vec::new();
    };
    let mut lines = Vec::new();
    for varve in journals.iter().filter(|it| !is_etcd(it)) {
        for FaultRecord { number, fault, .. } in &*varve.faults.borrow() {
            let [writes, reads] = varve.failed_calls(*number);
            let [etcd_writes, etcd_reads] = etcd.failed_calls(*number);
            if writes > etcd_writes || reads > etcd_reads {
                lines.push(format!(
                    "fault {number}, {fault}: {} failed {writes} writes and {reads} reads, etcd \
                     {etcd_writes} and {etcd_reads}",
                    varve.program.name
                ));
            }
        }
    }
    lines
}

fn is_etcd(journal: &&Journal) -> bool {
    journal.program.target == TargetKind::Etcd
}

#[cfg(test)]
mod tests {
    use super::*;

    fn journal(target: TargetKind) -> Journal {
        Journal::new(&Program::new(target, "unused".into()))
    }

    #[test]
    fn disruptions_are_attributed_to_a_fault_and_only_wrong_answers_fail_the_run() {
        let journal = journal(TargetKind::Etcd);
        journal.note_fault("drop:all:1s", "n1 leads".into());
        journal.note_harm(HarmKind::WriteUndone, "writer at n1", "");
        assert!(journal.is_right());
        journal.note_harms(HarmKind::EventMissed, 3, "busy watch at n1", "");
        assert!(!journal.is_right());
        let json = journal.to_json();
        assert_eq!(json["harms"][0]["after_fault"], json["faults"][0]["number"]);
        assert_eq!(json["figures"]["events missed"], 3.0);
    }

    #[test]
    fn failed_calls_are_compared_by_the_fault_in_which_they_began() {
        let journals = [TargetKind::Etcd, TargetKind::VarveEtcd].map(journal);
        for (journal, faults) in journals.iter().zip([[1, 2, 2], [1, 1, 2]]) {
            journal.note_fault("drop:all:1s", String::new());
            journal.note_fault("kill:all:1s", String::new());
            for fault in faults {
                journal.note_failed_call(HarmKind::WriteFailed, fault, "", String::new());
            }
        }
        let line = "fault 1, drop:all:1s: varve-etcd failed 2 writes and 0 reads, etcd 1 and 0";
        assert_eq!(worse_faults(&journals), [line]);
    }

    #[test]
    fn a_system_is_flagged_as_worse_than_etcd_for_more_disruptions_or_a_clearly_slower_recovery() {
        let journals = [TargetKind::Etcd, TargetKind::VarveEtcd].map(journal);
        let [etcd, varve] = &journals;
        etcd.note_harm(HarmKind::ProbeFailed, "", "");
        varve.note_harm(HarmKind::LeaseLost, "", "");
        etcd.note_pause(Duration::from_millis(8000));
        varve.note_pause(Duration::from_millis(8500));
        varve.note_catch_up(Duration::from_secs(1));
        let rows = vec!["leases lost", "longest catch-up, s"];
        assert_eq!(worse_rows(&journals), [("varve-etcd", rows)]);
        assert_eq!(worse_rows(&journals[1..]), []);
    }
}
