//! Results as Markdown tables.

use std::collections::BTreeMap;

use crate::plot::{Axis, Plot};

/// A table that is filled from left to right, row after row.
pub struct Table {
    /// The cells of each row. The first row is the header.
    pub(crate) rows: Vec<Vec<String>>,
    /// The number of leading columns that hold a row's labels. The others hold figures.
    left: usize,
    /// The unrounded number behind each cell that has one, by row and column.
    figures: BTreeMap<(usize, usize), f64>,
}

impl Table {
    /// Starts a table. `names` lists the label columns and `figures` the numeric columns, both
    /// separated by commas.
    pub fn new(names: &str, figures: &str) -> Self {
        let header = names.split(',').chain(figures.split(','));
        Self {
            rows: vec![header.map(str::to_owned).collect()],
            left: names.split(',').count(),
            figures: BTreeMap::new(),
        }
    }

    /// Adds a cell. After a full row it begins the next.
    pub fn cell(&mut self, cell: impl ToString) -> &mut Self {
        let width = self.rows[0].len();
        match self.rows.last_mut() {
            Some(row) if row.len() < width => row.push(cell.to_string()),
            _ => self.rows.push(vec![cell.to_string()]),
        }
        self
    }

    /// Adds a cell that shows `number` as `text`. Plots use the number.
    fn figure(&mut self, number: f64, text: String) -> &mut Self {
        self.cell(text);
        let row = self.rows.len() - 1;
        self.figures.insert((row, self.rows[row].len() - 1), number);
        self
    }

    /// Adds a cell that shows a number with so many decimals.
    pub(crate) fn decimal(&mut self, number: f64, decimals: usize) -> &mut Self {
        self.figure(number, format!("{number:.decimals$}"))
    }

    /// Adds a cell for each number, see [`grouped`].
    pub fn numbers(&mut self, numbers: &[f64]) -> &mut Self {
        for number in numbers {
            self.figure(*number, grouped(*number));
        }
        self
    }

    /// Prints an empty line and the table, unless it has no rows.
    pub fn print(&self) {
        if self.rows.len() > 1 {
            print!("\n{}", table(&self.rows, self.left));
        }
    }

    /// Returns a plot of each column of figures, with its name. The first column names the series,
    /// and the other label columns name a row's group. A label column that is the same in all rows
    /// is left out of the group's name. A cell without a number has no bar.
    pub(crate) fn plots(&self, caption: &str) -> Vec<(&str, Plot)> {
        let header = &self.rows[0];
        let rows = &self.rows[1..];
        let differs = |at: &usize| rows.iter().any(|row| row[*at] != rows[0][*at]);
        let plot = |column: usize| {
            let name = &header[column][..];
            let mut plot = Plot::bars(name, caption, Axis::linear(name));
            for (index, row) in (1..).zip(rows) {
                let figure = self.figures.get(&(index, column)).copied();
                let names = (1..self.left).filter(differs);
                let names: Vec<_> = names
                    .map(|at| [&header[at], ": ", &row[at]].concat())
                    .collect();
                plot.add_bar(&row[0], &names.join(", "), figure.unwrap_or(f64::NAN));
            }
            (name, plot)
        };
        (self.left..header.len()).map(plot).collect()
    }
}

/// Prints `rows` as a Markdown table, the header first. The first `left` columns name the rows.
pub(crate) fn print_table(rows: &[impl AsRef<[String]>], left: usize) {
    print!("{}", table(rows, left));
}

/// Returns the text of [`print_table`]. The columns after the first `left` hold figures, and are
/// aligned right.
pub(crate) fn table(rows: &[impl AsRef<[String]>], left: usize) -> String {
    let as_text = |cell: &String| {
        cell.replace(char::is_control, " ")
            .replace("\\|", "|")
            .replace('|', "\\|")
    };
    let rows = Vec::from_iter(
        rows.iter()
            .map(|row| Vec::from_iter(row.as_ref().iter().map(as_text))),
    );
    // Each column is at least two characters wide, for the line of dashes below the header.
    let mut widths = vec![2; rows.first().map_or(0, Vec::len)];
    for row in &rows {
        for (width, cell) in widths.iter_mut().zip(row) {
            *width = cell.chars().count().max(*width);
        }
    }
    let mut text = String::new();
    for (number, row) in rows.iter().enumerate() {
        let cells = row.iter().zip(&widths).enumerate();
        for (column, (cell, width)) in cells {
            let padded = if column < left {
                format!("| {cell:<width$} ")
            } else {
                format!("| {cell:>width$} ")
            };
            text += &padded;
        }
        text += "|\n";
        if number == 0 {
            for (column, width) in widths.iter().enumerate() {
                let mark = if column < left { '-' } else { ':' };
                text += &format!("| {:-<1$}{mark} ", "", width - 1);
            }
            text += "|\n";
        }
    }
    text
}

/// Formats a number with commas, and with one decimal if it is small.
pub fn grouped(value: f64) -> String {
    if value != 0.0 && value.abs() < 100.0 && value.fract() != 0.0 {
        return format!("{value:.1}");
    }
    let digits = format!("{value:.0}");
    let mut out = String::new();
    for (index, digit) in digits.chars().enumerate() {
        if index > 0 && (digits.len() - index).is_multiple_of(3) && !out.ends_with('-') {
            out.push(',');
        }
        out.push(digit);
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_numeric_result_column_of_a_table_becomes_a_plot() {
        let mut table = Table::new("system,nodes,keys", "puts/s");
        table.cell("etcd").numbers(&[1.0, 5.0, 2000.0]);
        table.cell("varve").numbers(&[1.0, 6.0]).cell("none");
        let csv = table.plots("")[0].1.csv();
        assert!(csv.contains("\netcd,keys: 5,2000,2000,2000,false\n"));
    }

    #[test]
    fn a_plot_gets_the_number_that_its_cell_has_rounded() {
        let mut table = Table::new("system", "ms");
        table.cell("varve").decimal(0.04, 1);
        assert_eq!(table.rows[1], ["varve", "0.0"]);
        let csv = table.plots("")[0].1.csv();
        assert!(csv.contains("\nvarve,,0.04,"), "{csv}");
    }

    #[test]
    fn pipes_and_newlines_in_a_cell_do_not_break_the_table() {
        let text = table(&[["a|b\nc".to_owned()]], 1);
        assert_eq!(text, "| a\\|b c |\n| ------ |\n");
    }

    #[test]
    fn large_numbers_get_thousands_separators_and_small_ones_a_decimal() {
        for (value, text) in [
            (0.0, "0"),
            (12.34, "12.3"),
            (999.4, "999"),
            (1000.0, "1,000"),
            (1_234_567.0, "1,234,567"),
        ] {
            assert_eq!(grouped(value), text);
        }
    }
}
