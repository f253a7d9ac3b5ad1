//! The figures of all runs of `--vary`, as one table and as plots over the first varied setting.

use std::path::Path;

use itertools::Itertools;
use serde_json::Value;
use varve_harness::{Result, warnings};

use super::observations::{self, FIGURES, Figure, Flaw, Observation};
use super::plan::{BUILD, Variation};
use super::{Outcome, Plan, scale};
use crate::commands::engines::SINGLE_RUN;
use crate::output::figures::{self, list};
use crate::output::statistics;
use crate::output::table::{Table, grouped};
use crate::plot::{Axis, Estimate, Plot};

/// The repeats of one workload at one point: a row of the table, and a point of each plot.
struct Row {
    step: String,
    /// The name of its curve.
    series: String,
    /// The index of its value of the first varied setting.
    value: usize,
    repeats: Vec<Observation>,
}

impl Row {
    /// Returns the median of a figure with its interval, if the workload has that figure.
    fn estimate(&self, figure: Figure) -> Option<statistics::Estimate> {
        let all = self.repeats.iter().flat_map(|it| &it.figures);
        let numbers = all.filter(|it| it.0 == figure && it.1.is_finite());
        statistics::Estimate::of(numbers.map(|it| it.1))
    }

    fn flaw(&self) -> Option<Flaw> {
        self.repeats.iter().find_map(|it| it.flaw)
    }
}

pub(super) struct Curves {
    /// The setting on the horizontal axis.
    varied: Variation,
    /// The number of generators. The settings are those of each, and the figures those of all.
    generators: usize,
    rows: Vec<Row>,
    caption: String,
    /// The version of each engine, if the runs measured engines.
    versions: Vec<String>,
    warnings: Vec<String>,
}

impl Curves {
    /// Reads the JSON of the runs so far.
    pub(super) fn of(plan: &Plan, outcomes: &[Outcome], is_complete: bool) -> Self {
        let mut rows: Vec<Row> = Vec::new();
        let mut common = Vec::new();
        for Outcome { point, document } in outcomes {
            let mut observations = observations::read(document);
            common.push(take_common_names(&mut observations));
            let value = plan.points[*point].values[0];
            for observation in observations {
                let series = series_name(plan, *point, &observation);
                let step = &observation.step;
                let is_its =
                    |row: &&mut Row| (&row.step, &row.series, row.value) == (step, &series, value);
                match rows.iter_mut().find(is_its) {
                    Some(row) => row.repeats.push(observation),
                    None => rows.push(Row {
                        step: step.clone(),
                        series,
                        value,
                        repeats: vec![observation],
                    }),
                }
            }
        }
        let first = outcomes.first().map_or(&Value::Null, |it| &it.document);
        let versions = list(&first["rows"]).iter();
        let versions = versions.filter_map(|row| row["version"].as_str()?.split(';').next());
        let versions = Vec::from_iter(versions.unique().map(str::to_owned));
        let load = first["description"].as_str().map_or_else(
            || figures::settings(&first["runs"][0]),
            |it| it.replace(&format!(" {SINGLE_RUN}."), ""),
        );
        // The settings of a load have its clients already.
        let shared = common.first().into_iter().flatten();
        let shared = shared.filter(|it| !it.ends_with("client(s)"));
        let caption = format!(
            "{} At {}: {}{load} {} {}",
            describe_points(plan, &rows),
            plan.label(0, 0),
            shared.map(|it| format!("{it}, ")).join(""),
            figures::machine(&first["machine"]),
            versions.join(", ")
        );
        let mut warnings = warnings_of(plan, outcomes);
        if !is_complete {
            let count = plan.points.len() * plan.repeats;
            warnings.push(format!(
                "the experiment ended after {} of {count} runs",
                outcomes.len()
            ));
        }
        Self {
            varied: page_sizes(plan, outcomes).unwrap_or_else(|| plan.variations[0].clone()),
            generators: list(&first["parameters"]["generators"]).len().max(1),
            rows,
            caption,
            versions,
            warnings,
        }
    }

    /// Prints the table, and saves a plot of each figure of each step.
    pub(super) fn publish(mut self, folder: &Path) -> Result<()> {
        if self.rows.is_empty() {
            return Ok(());
        }
        let variation = &self.varied;
        let scale = scale::axis(&variation.name, &self.axis_label(), &variation.values);
        let steps = Vec::from_iter(self.rows.iter().map(|it| it.step.clone()).unique());
        if let Some((_, places)) = &scale {
            self.rows
                .sort_by(|a, b| places[a.value].total_cmp(&places[b.value]));
        }
        self.rows
            .sort_by_key(|row| steps.iter().position(|it| *it == row.step));
        for rows in self.rows.chunk_by(|a, b| a.step == b.step) {
            for figure in FIGURES {
                let plot = self.plot(rows, figure, scale.as_ref());
                if !plot.is_empty() {
                    plot.save(folder, &format!("{}-{}", rows[0].step, figure.file))?;
                }
            }
        }
        self.table().print();
        if !self.versions.is_empty() {
            println!("\n{}", self.versions.join(", "));
        }
        warnings::print(&self.warnings);
        println!(
            "\n{} has the plots over {}",
            folder.display(),
            variation.name
        );
        Ok(())
    }

    fn axis_label(&self) -> String {
        let name = &self.varied.name;
        match self.generators {
            1 => name.clone(),
            count => format!("{name} of each of {count} generators"),
        }
    }

    /// Plots a figure of one step: as curves if there is a `scale`, and otherwise as bars.
    fn plot(&self, rows: &[Row], figure: Figure, scale: Option<&(Axis, Vec<f64>)>) -> Plot {
        let title = format!("{} by {}", rows[0].step, self.axis_label());
        let y = Axis::linear(figure.axis);
        let mut plot = match scale {
            Some((x, _)) => Plot::curves(&title, &self.caption, x.clone(), y),
            None => Plot::bars(&title, &self.caption, y),
        };
        for row in rows {
            let Some(found) = row.estimate(figure) else {
                continue;
            };
            let y = Estimate::new(found.median, found.low, found.high);
            match scale {
                Some((_, places)) if row.flaw().is_some() => {
                    plot.add_apart(&row.series, places[row.value], y)
                }
                Some((_, places)) => plot.add(&row.series, places[row.value], y),
                None => plot.add_bar(&row.series, &self.value_of(row), y),
            }
        }
        plot.add_warnings(&self.warnings);
        plot
    }

    fn value_of(&self, row: &Row) -> String {
        let value = &self.varied.values[row.value];
        match row.flaw() {
            Some(flaw) => format!("{value} ({})", flaw.remark()),
            None => value.clone(),
        }
    }

    fn table(&self) -> Table {
        let is_known = |figure: &Figure| self.rows.iter().any(|it| it.estimate(*figure).is_some());
        let figures = Vec::from_iter(FIGURES.into_iter().filter(is_known));
        let name = self.axis_label().replace(',', " ");
        let columns = figures.iter().map(|it| it.column).join(",");
        let mut table = Table::new(&format!("step,of,{name}"), &columns);
        for row in &self.rows {
            table
                .cell(&row.step)
                .cell(&row.series)
                .cell(self.value_of(row));
            for figure in &figures {
                table.cell(
                    row.estimate(*figure)
                        .map_or("-".into(), |it| grouped(it.median)),
                );
            }
        }
        table
    }
}

/// Returns the page sizes that the runs have reported, if the first varied setting is the build and
/// each build has another size.
fn page_sizes(plan: &Plan, outcomes: &[Outcome]) -> Option<Variation> {
    let builds = Some(&plan.variations[0]).filter(|it| it.name == BUILD)?;
    let of_build = |build| {
        let mut runs = outcomes.iter();
        let run = runs.find(|it| plan.points[it.point].values[0] == build)?;
        Some(observations::page_kib(&run.document)?.to_string())
    };
    let values: Vec<_> = (0..builds.values.len())
        .map(of_build)
        .collect::<Option<_>>()?;
    let name = "page size (KiB)".to_owned();
    values
        .iter()
        .all_unique()
        .then_some(Variation { name, values })
}

/// Says what the points of the plots and their error bars are.
fn describe_points(plan: &Plan, rows: &[Row]) -> String {
    let repeats = plan.repeats;
    let mut text = match statistics::Estimate::of((0..repeats).map(|it| it as f64)) {
        Some(it) if repeats > 1 => format!(
            "Medians of {repeats} interleaved repeats with {:.0} % confidence intervals.",
            it.confidence * 100.0
        ),
        _ => "One run for each point.".to_owned(),
    };
    let flaws = rows.iter().filter_map(Row::flaw).unique();
    let flaws = flaws.map(Flaw::explanation).join(", or ");
    if !flaws.is_empty() {
        text += &format!(" At hollow points, {flaws}.");
    }
    text
}

/// Returns the name of an observation's curve, with the values of all varied settings but the first.
fn series_name(plan: &Plan, point: usize, observation: &Observation) -> String {
    let names = observation.names.iter().chain(&observation.kind);
    let names = names.map(|it| without_varied_settings(plan, point, it));
    let further = Some(plan.label(point, 1)).filter(|it| !it.is_empty());
    names.chain(further).join(", ")
}

/// Returns the warnings of all runs. If only some points gave a warning, it is prefixed with them.
fn warnings_of(plan: &Plan, outcomes: &[Outcome]) -> Vec<String> {
    let of_run = |outcome: &Outcome| {
        let point = outcome.point;
        let warnings = figures::warnings(&outcome.document).into_iter();
        warnings.map(move |it| {
            (
                without_varied_settings(plan, point, &without_figure(it)),
                point,
            )
        })
    };
    let all = Vec::from_iter(outcomes.iter().flat_map(of_run).unique());
    let measured = outcomes.iter().map(|it| it.point).unique().count();
    let with_points = |warning: &String| {
        let points = Vec::from_iter(all.iter().filter(|it| it.0 == *warning).map(|it| it.1));
        if points.len() == measured {
            return warning.clone();
        }
        let labels = points
            .iter()
            .map(|point| plan.label(*point, 0))
            .join(" and ");
        format!("at {labels}: {warning}")
    };
    all.iter()
        .map(|it| &it.0)
        .unique()
        .map(with_points)
        .collect()
}

/// Removes the figure from a warning about noise, so that those of all runs become one.
fn without_figure(warning: String) -> String {
    let kinds = [
        ("the machine was busy", ""),
        ("the rate is uncertain", " within a run: raise --duration"),
    ];
    let shortened = kinds.iter().find_map(|(kind, advice)| {
        let (subject, _) = warning.split_once(kind)?;
        Some(format!("{subject}{kind}{advice}"))
    });
    shortened.unwrap_or(warning)
}

/// Removes the settings of a point from the name of an engine in `text`.
fn without_varied_settings(plan: &Plan, point: usize, text: &str) -> String {
    plan.settings(point)
        .fold(text.to_owned(), |text, (name, value)| {
            let setting = name.rsplit(':').next().unwrap_or_default();
            without_setting(&text, &format!(":{setting}={value}"))
        })
}

/// Removes a setting such as `:gc_pace=3` from the engine's name in `text`. Other settings may follow it.
fn without_setting(text: &str, setting: &str) -> String {
    match text.split_once(setting) {
        Some((before, after)) if after.is_empty() || after.starts_with([':', ',', ' ']) => {
            format!("{before}{after}")
        }
        _ => text.to_owned(),
    }
}

/// Removes and returns the names that all observations of a run share, except for that of the engine
/// or system.
fn take_common_names(all: &mut [Observation]) -> Vec<String> {
    let mut common = Vec::new();
    for at in (1..all.first().map_or(0, |it| it.names.len())).rev() {
        if all.iter().map(|it| &it.names[at]).all_equal() {
            common.insert(0, all[0].names[at].clone());
            all.iter_mut().for_each(|it| drop(it.names.remove(at)));
        }
    }
    common
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::plan::tests::plan;
    use super::*;

    #[test]
    fn further_settings_name_the_curves_and_the_caption_has_the_keys_without_any_warning() {
        let plan = plan("engines btree", &["batch=1,2", "btree:gc_pace=3,4"], 3).unwrap();
        let outcome = |(repeat, point): (usize, usize)| {
            let row = format!("btree:gc_pace={}", 3 + point % 2);
            let case = json!({"row": row, "keys": 5000, "in_flight": 1});
            let outcome = json!({"load": {"per_second": 10 * point + repeat}});
            let description = format!("Small values. {SINGLE_RUN}.");
            let document =
                json!({"description": description, "trials": [{"case": case, "outcome": outcome}]});
            Outcome { point, document }
        };
        let curves = Curves::of(&plan, &Vec::from_iter(plan.turns().map(outcome)), true);
        assert!(curves.warnings.is_empty());
        let caption = &curves.caption;
        assert!(caption.starts_with("Medians of 3 interleaved"), "{caption}");
        assert!(
            caption.contains("5,000 keys") && !caption.contains(SINGLE_RUN),
            "{caption}"
        );
        let csv = curves.plot(&curves.rows, FIGURES[0], None).csv();
        assert_eq!(csv.lines().count(), 5);
        assert!(
            csv.contains("\"btree, btree:gc_pace=4\",2,31,30,32,"),
            "{csv}"
        );
    }

    #[test]
    fn builds_are_plotted_over_the_page_sizes_that_they_report_if_these_differ() {
        let folder = tempfile::tempdir().unwrap();
        std::fs::write(folder.path().join("varve-bench"), "").unwrap();
        let builds = format!("build={0},{0}/.", folder.path().display());
        let plan = plan("load", &[&builds], 1).unwrap();
        let varied = |node_kib: &str| {
            let documents = [
                json!({"trials": [{"outcome": {"engine": {"page_kib": 16}}}]}),
                json!({"runs": [{"node_settings": {"page-kib": node_kib}}]}),
            ];
            let outcomes = documents.into_iter().enumerate();
            let outcomes = outcomes.map(|(point, document)| Outcome { point, document });
            Curves::of(&plan, &Vec::from_iter(outcomes), true).varied
        };
        assert_eq!(varied("4").name, "page size (KiB)");
        assert_eq!(varied("4").values, ["16", "4"]);
        assert_eq!(varied("16").name, "build");
        assert_eq!(varied("4 or 8").name, "build");
    }

    #[test]
    fn the_axis_says_that_its_values_are_those_of_each_of_several_generators() {
        let plan = plan("load", &["clients=4,8"], 1).unwrap();
        let label = |generators: Value| {
            let document = json!({"parameters": {"generators": generators}});
            Curves::of(&plan, &[Outcome { point: 0, document }], true).axis_label()
        };
        assert_eq!(label(Value::Null), "clients");
        assert_eq!(
            label(json!(["a/", "b/"])),
            "clients of each of 2 generators"
        );
    }

    #[test]
    fn warnings_about_noise_stand_once_with_the_points_that_they_concern() {
        let plan = plan("load", &["keys=1,2,3"], 1).unwrap();
        let busy = |cores| format!("the machine was busy: other programs used {cores} cores");
        let all = [
            vec![busy(1), "odd".into()],
            vec![busy(2)],
            vec![busy(3), "odd".into()],
        ];
        let outcomes = all.iter().enumerate().map(|(point, warnings)| {
            let document = json!({"warnings": warnings});
            Outcome { point, document }
        });
        let expected = ["the machine was busy", "at keys=1 and keys=3: odd"];
        assert_eq!(warnings_of(&plan, &Vec::from_iter(outcomes)), expected);
    }

    #[test]
    fn the_varied_setting_is_removed_wherever_it_stands_in_a_name() {
        for (text, expected) in [
            ("btree:gc_pace=3", "btree"),
            ("btree:gc_pace=3:deltas=true", "btree:deltas=true"),
            ("btree:gc_pace=3: a warning", "btree: a warning"),
            ("varve:gc_pace=30", "varve:gc_pace=30"),
        ] {
            assert_eq!(without_setting(text, ":gc_pace=3"), expected);
        }
    }
}
