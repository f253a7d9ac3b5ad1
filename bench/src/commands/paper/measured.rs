//! The figures that the commands of a page have printed. Several runs give a median and a range.

use itertools::Itertools;
use varve_harness::warnings;

use super::table::PaperTable;
use crate::commands::engines::SINGLE_REPEAT;

/// The tables that one run of a command has printed.
type RunTables = Vec<PaperTable>;

/// The output of all runs of one command.
#[derive(Debug)]
struct Printed {
    runs: Vec<RunTables>,
    warnings: Vec<String>,
}

/// The output of each command.
#[derive(Debug, Default)]
pub(super) struct Measured(Vec<Printed>);

impl Measured {
    /// Adds the output of each run of a command. If `case` is given, the command's tables get a
    /// column `case` with that value.
    pub(super) fn add(&mut self, outputs: &[String], case: Option<&str>) -> Result<(), String> {
        let runs = outputs.iter().map(|output| PaperTable::read_all(output));
        let mut runs: Vec<RunTables> = runs.collect::<Result<_, _>>()?;
        if let Some(case) = case {
            for table in runs.iter_mut().flatten() {
                table.add_name("case", case);
            }
        }
        let lines = outputs.iter().flat_map(|output| output.lines());
        let warnings = lines.filter_map(|line| line.strip_prefix(warnings::PREFIX));
        // Several runs provide a range, so the warning about a single repeat does not apply.
        let warnings = warnings.filter(|it| outputs.len() == 1 || *it != SINGLE_REPEAT);
        let warnings = warnings.map(str::to_owned).collect();
        self.0.push(Printed { runs, warnings });
        Ok(())
    }

    /// Returns the warnings of the commands that have measured figures of `table`.
    pub(super) fn warnings_of(&self, table: &PaperTable) -> Vec<&str> {
        let cells = table
            .rows
            .iter()
            .cartesian_product(Vec::from_iter(table.figure_columns()));
        let sources = cells.filter_map(|(row, (_, column))| self.find(&table.names(row), column));
        let warnings = sources.flat_map(|(command, _)| &command.warnings);
        warnings.map(String::as_str).unique().collect()
    }

    /// Returns the rows of `table` with the measured figures filled in. A cell is empty if no
    /// command has printed its figure.
    pub(super) fn rows_of(&self, table: &PaperTable) -> Vec<Vec<String>> {
        let refill = |row: &Vec<String>| {
            let names = table.names(row);
            let mut row = row.clone();
            for (at, column) in table.figure_columns() {
                row[at] = self.find(&names, column).map(|it| it.1).unwrap_or_default();
            }
            row
        };
        table.rows.iter().map(refill).collect()
    }

    /// Returns the first command whose output has the cell with these row names and column, and
    /// that cell's value.
    fn find(&self, names: &[(&str, &str)], column: &str) -> Option<(&Printed, String)> {
        self.0.iter().find_map(|command| {
            let cells: Vec<_> = command
                .runs
                .iter()
                .map(|tables| tables.iter().find_map(|table| table.cell(names, column)))
                .collect();
            let has_it = cells.iter().any(Option::is_some);
            let cells: Vec<_> = cells.iter().map(|cell| cell.unwrap_or("-")).collect();
            has_it.then(|| (command, summary(&cells)))
        })
    }
}

/// Returns the median and the range of the runs' cells, for each side of a pair such as
/// `1.5 / 480`. If any cell is not a number, returns a list of the cells instead.
fn summary(cells: &[&str]) -> String {
    if cells.iter().all(|cell| *cell == cells[0]) {
        return cells[0].to_owned();
    }
    let pairs = cells.iter().map(|cell| cell.split_once(" / "));
    if let Some((left, right)) = pairs.collect::<Option<(Vec<_>, Vec<_>)>>() {
        return format!("{} / {}", summary(&left), summary(&right));
    }
    if cells.iter().any(|cell| figure(cell).is_nan()) {
        return cells.join("; ");
    }
    let mut sorted = cells.to_vec();
    sorted.sort_by(|a, b| figure(a).total_cmp(&figure(b)));
    let last = sorted.len() - 1;
    format!("{} ({}-{})", sorted[last / 2], sorted[0], sorted[last])
}

/// Returns the number in a cell that a command has printed, or NaN.
fn figure(cell: &str) -> f64 {
    cell.replace(',', "").parse().unwrap_or(f64::NAN)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn table(text: &str) -> PaperTable {
        PaperTable::read_all(text).unwrap().remove(0)
    }

    #[test]
    fn measured_values_are_matched_to_a_papers_table_cells_by_row_and_column_name() {
        let page = "\
text
| size | op | put/s | p99 |
|---|---|---:|---:|
| 1 | `a` | 10 | 2 |
| 2 | **a** | 20 | - |
";
        let output = "\
| op | size | ops | put/s |
| -- | ---: | --: | ----: |
| a  |    2 |   7 |    40 |

| size | op | p99 |
| ---- | -- | --: |
| 1    | a  | 3.5 |
| 1    | b  |   9 |
";
        let mut measured = Measured::default();
        measured.add(&[output.to_owned()], None).unwrap();
        assert_eq!(table(page).first_line, 3);
        assert_eq!(
            measured.rows_of(&table(page)),
            [["1", "`a`", "", "3.5"], ["2", "**a**", "40", ""]]
        );
    }

    #[test]
    fn results_are_grouped_by_case_and_a_missing_result_shows_as_a_dash() {
        let output = |ms| format!("| op | ms |\n|---|--:|\n| put | {ms} |\n");
        let mut measured = Measured::default();
        measured.add(&[3, 1, 2].map(output), Some("near")).unwrap();
        let far = [output(30), String::new(), output(20)];
        measured.add(&far, Some("far")).unwrap();
        let page = table("| case | ms |\n|---|--:|\n| far | - |\n| near | - |\n");
        assert_eq!(
            measured.rows_of(&page),
            [["far", "30; -; 20"], ["near", "2 (1-3)"]]
        );
    }

    #[test]
    fn repeated_runs_are_summarized_as_a_median_and_a_range() {
        for (cells, expected) in [
            (["1,200", "95.5", "980"], "980 (95.5-1,200)"),
            (["1 / 7", "3 / 7", "2 / 7"], "2 (1-3) / 7"),
            (["yes", "yes", "yes"], "yes"),
            (["6.2", "never", "6.1"], "6.2; never; 6.1"),
        ] {
            assert_eq!(summary(&cells), expected);
        }
    }
}
