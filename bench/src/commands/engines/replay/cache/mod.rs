//! Replays cache traces, in Twitter's format or with other `columns`.
//!
//! The command reads the requests once (`csv`), runs them through a `model` of the cache, and writes the
//! resulting calls with their right answers to temporary files (`tape`). Each trial plays those (`player`).
//! So a trace may come from a pipe, a bad line is found before the first trial, and no parsing is measured.

mod columns;
mod csv;
mod model;
mod player;
mod tape;

use std::io::Read;
use std::path::Path;

use serde_json::json;
use varve_engine::backend::{self, Options};
use varve_engine::disk::psync::PsyncDisk;
use varve_engine::layered::LayeredStore;
use varve_harness::files::{temporary_folder, write_json};
use varve_harness::{Error, Result};

pub(super) use self::columns::Columns;
use self::csv::CsvReader;
use self::model::{CacheModel, CacheSummary};
pub(super) use self::player::CachePlayer;
use super::TraceOverview;
use crate::output::table::grouped;
use crate::usage::require;

const SUMMARY_FILE: &str = "summary.json";

/// Reads the trace `name` from `input`, and writes its engine calls to tape files in `folder`.
/// Fails at the first invalid line.
pub(super) fn prepare(
    name: &Path,
    input: impl Read,
    columns: Option<Columns>,
    folder: &Path,
) -> Result<TraceOverview> {
    let name = name.display();
    let scratch = temporary_folder("model-", Some(folder))?;
    let store = backend::open(
        "btree",
        &PsyncDisk::new(),
        scratch.path(),
        &Options::default(),
    );
    let store = LayeredStore::from(store.map_err(model::failed)?);
    let mut model = CacheModel::new(&store, folder)?;
    let mut reader = CsvReader::new(input, columns);
    let bad_line = |why| Error::Usage(format!("{name}: {why}"));
    while let Some(request) = reader.next_request().map_err(bad_line)? {
        (0..request.count).try_for_each(|_| model.apply(&request))?;
    }
    let summary = model.finish(folder)?;
    let rule = format!(
        "{name} has no requests: name a CSV trace, or the --engine-trace of a node that stopped in order"
    );
    require(summary.requests > 0, &rule)?;
    write_json(&folder.join(SUMMARY_FILE), &summary)?;
    Ok(TraceOverview {
        contents: describe(&summary),
        parameters: json!({"calls": summary.requests, "cache_trace": summary}),
        entries: summary.keys_at_end.max(summary.keys_at_start),
        bytes: summary.most_bytes,
    })
}

fn read_summary(folder: &Path) -> Result<CacheSummary> {
    let file = folder.join(SUMMARY_FILE);
    serde_json::from_value(crate::output::results::read(&file)?).map_err(Error::io("read", &file))
}

fn describe(summary: &CacheSummary) -> String {
    let count = |count: u64| grouped(count as f64);
    format!(
        "{} requests over {} s ({} keys loaded first, {} expire; {} of {} gets hit, {} in the recording)",
        count(summary.requests),
        summary.seconds,
        count(summary.keys_at_start),
        count(summary.expired),
        count(summary.hits),
        count(summary.gets),
        count(summary.recorded_hits)
    )
}
