//! The plots of `engines` and `replay`, each with all engines: the rate of each step, and its course.

use std::path::Path;

use itertools::Itertools;
use varve_harness::Result;

use super::results::Row;
use super::table::STEPS;
use super::timeline::Period;
use crate::plot::{Axis, Estimate, Plot};
use crate::table::grouped;

/// Maximum points of a curve over time.
const POINTS: usize = 30;

/// A figure: the end of its file's name, its label, and its value for the newest period and for all so far.
type Figure = (
    &'static str,
    &'static str,
    fn(Period<'_>, Period<'_>) -> Option<f64>,
);

const FIGURES: [Figure; 3] = [
    ("rate", "operations per second", |newest, _| newest.rate()),
    // The disk writes in bursts, long after the puts.
    ("written", "write amplification so far", |_, all| {
        all.write_amplification()
    }),
    ("space", "MB on the disk", |newest, _| {
        Some(newest.mean_space()? / 1e6)
    }),
];

pub(super) fn save(folder: &Path, rows: &[Row<'_>], caption: &str) -> Result<()> {
    save_rates(folder, rows, caption)?;
    let mut loads = rows.chunk_by(|a, b| a.case.has_load_of(b.case));
    loads.try_for_each(|rows| save_courses(folder, rows, caption))
}

fn with_keys(row: &Row<'_>, caption: &str) -> String {
    match row.case.keys {
        0 => caption.to_owned(),
        keys => format!("{} keys. {caption}", grouped(keys.into())),
    }
}

/// Saves the figures over time, of the first trial of each of these rows with the same load.
fn save_courses(folder: &Path, rows: &[Row<'_>], caption: &str) -> Result<()> {
    let caption = with_keys(&rows[0], &format!("The first trial. {caption}"));
    for (step, (name, label, figure)) in rows[0].first().timelines.keys().cartesian_product(FIGURES)
    {
        let title = format!("{step}: {label}");
        let mut plot = Plot::curves(
            &title,
            &caption,
            Axis::linear("seconds"),
            Axis::linear(label),
        );
        for row in rows {
            let samples = &row.first().timelines[step].samples;
            let width = samples.len().div_ceil(POINTS);
            for end in (width..samples.len()).step_by(width) {
                let newest = Period(&samples[end - width..=end]);
                if let Some(value) = figure(newest, Period(&samples[..=end])) {
                    plot.add(&row.case.row, samples[end].seconds, value);
                }
            }
        }
        if !plot.is_empty() {
            plot.save(folder, &format!("{}-{name}", rows[0].case.file_name(step)))?;
        }
    }
    Ok(())
}

/// Saves the rates as curves over the size if there are several sizes, or else as bars.
fn save_rates(folder: &Path, rows: &[Row<'_>], caption: &str) -> Result<()> {
    let load = |row: &Row<'_>| (row.case.pipelined, row.case.in_flight);
    let mut rows: Vec<_> = rows.iter().collect();
    rows.sort_by_key(|row| (load(row), row.case.keys));
    let has_sizes = !rows.iter().map(|row| row.case.keys).all_equal();
    for rows in rows.chunk_by(|a, b| load(a) == load(b)) {
        let (pipelined, count) = load(rows[0]);
        let kind = if pipelined { "in flight" } else { "threads" };
        let suffix = if pipelined { "-pipelined" } else { "" };
        for (step, name) in STEPS {
            let title = format!("{name}, {kind}: {count}");
            let is_mix = rows[0].first().timelines.contains_key(step);
            let unit = if is_mix {
                "operations per second"
            } else {
                "keys per second"
            };
            let mut plot = if has_sizes {
                let sizes = Axis::log("keys in the store");
                Plot::curves(&title, caption, sizes, Axis::log(unit))
            } else {
                Plot::bars(&title, &with_keys(rows[0], caption), Axis::linear(unit))
            };
            for row in rows {
                let Some(rate) = row.rate(step) else { continue };
                let rate = Estimate::new(rate.median, rate.low, rate.high);
                if has_sizes {
                    plot.add(&row.case.row, row.case.keys.into(), rate);
                } else {
                    plot.add_bar(&row.case.row, "", rate);
                }
            }
            if !plot.is_empty() {
                plot.save(folder, &format!("{step}-{count}{suffix}"))?;
            }
        }
    }
    Ok(())
}
