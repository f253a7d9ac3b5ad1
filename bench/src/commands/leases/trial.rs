//! The measurement of one cluster: runs scripts on the load generator, and collects the figures.

use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use parking_lot::Mutex;
use serde_json::Value;
use varve_client::{Client, ClientConfig, Watch};
use varve_harness::{Error, Result};
use varve_protocol::WatchRequest;
use varve_types::KeyRange;

use super::args::LeasesArgs;
use super::requests::Puts;
use crate::drivers::script::SharedScript;
use crate::drivers::system::TargetKind;
use crate::generator::{LoadPhase, Memory, Work};
use crate::output::summary;
use crate::output::table::grouped;
use crate::runs::cluster::Cluster;
use crate::tuning::LEASE_ANSWER_TIMEOUT;
use crate::workload::counts::{Counts, UNANSWERED};
use crate::workload::shape::LoadShape;

pub(super) fn shared<S>(script: S) -> Arc<Mutex<S>> {
    Arc::new(Mutex::new(script))
}

pub(super) struct LeaseTrial<'a> {
    pub(super) args: &'a LeasesArgs,
    pub(super) cluster: Cluster,
    pub(super) client: Client,
    /// The number of correctness violations so far: wrong answers, and leases that expired before their TTL.
    pub(super) violations: Cell<u64>,
    /// The trial's rows for the result table, in order.
    pub(super) lines: Vec<Line>,
    pub(super) json: Value,
}

impl<'a> LeaseTrial<'a> {
    pub(super) fn new(args: &'a LeasesArgs, cluster: Cluster) -> Result<Self> {
        let client = Client::new(&cluster.endpoints(), ClientConfig::default());
        Ok(Self {
            args,
            cluster,
            client: client.map_err(|error| Error::failed("client", error))?,
            violations: Cell::new(0),
            lines: Vec::new(),
            json: Value::Null,
        })
    }

    /// Adds a figure to the table and to the JSON. The unit at the end of `field`, such as `_ms`,
    /// determines how the table formats it.
    pub(super) fn note(&mut self, label: &'static str, field: &str, figure: impl Into<Value>) {
        let figure = figure.into();
        let Some(number) = figure.as_f64() else {
            return self.lines.push(Line {
                label,
                number: f64::NAN,
                text: "none".into(),
            });
        };
        let (number, text) = match field.rsplit('_').next() {
            Some("ms") => (number, format!("{number:.1}")),
            Some("seconds") => (number, format!("{number:.2}")),
            Some("bytes") => (number / 1e6, grouped(number / 1e6)),
            _ => (number, grouped(number)),
        };
        self.lines.push(Line {
            label,
            number,
            text,
        });
        self.json[field] = figure;
    }

    /// Returns the load settings from the command line. With a `rate` of 0, only the number of
    /// requests in flight limits the load.
    pub(super) fn shape(&self, rate: f64, warmup: Duration) -> LoadShape {
        LoadShape {
            conns: self.args.conns,
            clients: self.args.conns * self.args.window,
            duration: self.args.duration,
            patience: LEASE_ANSWER_TIMEOUT,
            rate,
            warmup,
            ..LoadShape::of("")
        }
    }

    /// Runs a phase, and returns its counts and its successful answers per second. Fails if a
    /// connection breaks. If `shape.patience` is zero, requests that are still unanswered at the
    /// end are ignored.
    pub(super) async fn run(
        &self,
        label: &str,
        shape: &LoadShape,
        work: Work,
    ) -> Result<(Counts, f64)> {
        let phase = LoadPhase::new(TargetKind::Varve, &self.cluster.endpoints(), shape, work);
        let memory = &mut Memory::default();
        let mut counts = phase.show(label, memory).boxed_local().await?;
        let unanswered = counts.messages.remove(UNANSWERED).unwrap_or(0);
        if unanswered > 0 && !shape.patience.is_zero() {
            return Err(Error::failed(label, "the last answers do not arrive"));
        }
        counts.errors -= unanswered;
        summary::print_trouble(label, &counts);
        self.violations.update(|sum| sum + counts.violations);
        let (answers, time) = match (&phase.work, phase.control.start.get()) {
            (Work::Script(_, Some(_)), Some(start)) => (counts.completed, start.elapsed()),
            _ => (counts.measured, shape.duration),
        };
        Ok((counts, answers as f64 / time.as_secs_f64()))
    }

    /// Sends `count` requests at full speed, and returns their throughput. Fails if any request
    /// fails.
    pub(super) async fn send(&self, label: &str, count: i64, script: SharedScript) -> Result<f64> {
        let shape = self.shape(0.0, Duration::ZERO);
        let work = Work::Script(script, Some(count as u64));
        let (Counts { errors, .. }, rate) = self.run(label, &shape, work).await?;
        let failure = Error::failed(label, format!("{errors} of {count} requests failed"));
        if errors == 0 { Ok(rate) } else { Err(failure) }
    }

    /// Sends puts at the rate of `--put-rate`. Returns their p99 latency in milliseconds.
    pub(super) async fn puts(&self, label: &str, warmup: Duration, time: Duration) -> Result<f64> {
        let mut shape = self.shape(self.args.put_rate, warmup);
        shape.duration = time;
        let work = Work::Script(shared(Puts(0)), None);
        Ok(self.run(label, &shape, work).await?.0.millis(0.99))
    }

    /// Opens a watch of all keys with a prefix.
    pub(super) async fn watch(&self, prefix: &[u8]) -> Result<Watch> {
        let mut watch = self.client.watch(&WatchRequest {
            key: prefix,
            range_end: &KeyRange::prefix_end(prefix),
            ..WatchRequest::default()
        });
        let opened = watch.opened().await;
        opened.map_err(|error| Error::failed("watch", error))?;
        Ok(watch)
    }
}

/// A figure of a trial.
pub(super) struct Line {
    pub(super) label: &'static str,
    /// The figure in the unit of the label, or NaN if there is none.
    pub(super) number: f64,
    /// The figure as the table shows it.
    pub(super) text: String,
}
