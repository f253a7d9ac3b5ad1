//! Many clients that put keys at a given pace.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use indicatif::ProgressBar;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};
use varve_client::{Client, PutRequest};

use crate::failure::CtlResult;
use crate::settings::Settings;

/// The schedule on which puts start.
#[derive(Debug, Clone, Copy)]
pub(super) struct PutPace {
    /// Maximum number of puts that the load test sends.
    pub(super) puts: u64,
    /// Time between the starts of two puts. Late puts start at once.
    pub(super) interval: Duration,
    /// The deadline after which no put starts.
    pub(super) end: Option<Instant>,
}

/// Bytes of each key after the prefix, and of each value.
#[derive(Debug, Clone, Copy)]
pub(super) struct Sizes {
    pub(super) key: usize,
    pub(super) value: usize,
}

/// How long the puts took.
#[derive(Debug, Default)]
pub(super) struct Summary {
    count: u64,
    sum: f64,
    sum_of_squares: f64,
    /// The latency of the slowest put, in seconds.
    pub(super) slowest: f64,
    /// The number of puts that failed with each error.
    pub(super) errors: BTreeMap<String, u64>,
    pub(super) elapsed: Duration,
}

impl Summary {
    pub(super) fn add(&mut self, outcome: Result<(), String>, took: Duration) {
        if let Err(error) = outcome {
            *self.errors.entry(error).or_default() += 1;
            return;
        }
        let seconds = took.as_secs_f64();
        self.count += 1;
        self.sum += seconds;
        self.sum_of_squares += seconds * seconds;
        self.slowest = self.slowest.max(seconds);
    }

    pub(super) fn puts_per_second(&self) -> f64 {
        self.count as f64 / self.elapsed.as_secs_f64()
    }

    /// Returns the standard deviation in seconds.
    pub(super) fn deviation(&self) -> f64 {
        let count = self.count.max(1) as f64;
        let mean = self.sum / count;
        (self.sum_of_squares / count - mean * mean).max(0.0).sqrt()
    }
}

/// Clients with one connection each.
pub(super) struct Writers(Vec<Client>);

impl Writers {
    pub(super) fn connect(count: usize, settings: &Settings) -> CtlResult<Self> {
        let clients = (0..count).map(|_| settings.client());
        clients.collect::<Result<_, _>>().map(Self)
    }

    /// Puts keys under the prefix. Each client has at most one put under way.
    pub(super) async fn put(self, prefix: &str, sizes: Sizes, pace: PutPace) -> Summary {
        let started = Instant::now();
        let taken = Arc::new(AtomicU64::new(0));
        // Drawn only if standard error is a terminal.
        let bar = ProgressBar::new(pace.puts);
        let mut tasks = JoinSet::new();
        let (results, mut finished) = tokio::sync::mpsc::unbounded_channel();
        for client in self.0 {
            let taken = Arc::clone(&taken);
            let results = results.clone();
            let mut key = vec![0; prefix.len() + sizes.key];
            key[..prefix.len()].copy_from_slice(prefix.as_bytes());
            let number_at = prefix.len();
            let value = vec![0; sizes.value];
            tasks.spawn(async move {
                loop {
                    let number = taken.fetch_add(1, Ordering::Relaxed);
                    let due = started + pace.interval.mul_f64(number as f64);
                    if number >= pace.puts
                        || pace.end.is_some_and(|end| due.max(Instant::now()) > end)
                    {
                        return;
                    }
                    sleep_until(due).await;
                    // Multiplying by an odd constant scatters the sequence numbers over the key
                    // space without collisions.
                    let spread = number.wrapping_mul(0x9e37_79b9_7f4a_7c15);
                    key[number_at..number_at + 8].copy_from_slice(&spread.to_be_bytes());
                    let request = PutRequest::new(&key, &value);
                    let start = Instant::now();
                    let outcome = client.put(&request).await;
                    let outcome = outcome.map(drop).map_err(|error| error.to_string());
                    // The send fails only if the check has already finished, so the error is
                    // ignored.
                    let _ = results.send((outcome, start.elapsed()));
                }
            });
        }
        drop(results);
        let mut summary = Summary::default();
        while let Some((outcome, took)) = finished.recv().await {
            summary.add(outcome, took);
            bar.inc(1);
        }
        bar.finish_and_clear();
        summary.elapsed = started.elapsed();
        summary
    }
}
