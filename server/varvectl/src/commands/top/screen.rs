//! Terminal output that is redrawn in place at each refresh.

use std::collections::VecDeque;
use std::io::IsTerminal;

use rustix::termios::tcgetwinsize;
use varve_client::display::printable;

use crate::failure::CtlResult;
use crate::output::to_stdout;

/// Maximum width of a cell in characters. The tables with keys then fit into 80 columns.
const CELL_WIDTH: usize = 56;

/// The lines of one update.
#[derive(Debug, Default)]
pub(super) struct Screen {
    /// Each line, and whether it is a heading.
    lines: Vec<(bool, String)>,
    /// Number of lines that the last refresh printed. On a terminal, the next refresh erases them.
    drawn: usize,
}

impl Screen {
    pub(super) fn line(&mut self, text: String) {
        self.lines.push((false, printable(text)));
    }

    pub(super) fn heading(&mut self, text: &str) {
        self.lines.push((false, String::new()));
        self.lines.push((true, printable(text)));
    }

    /// Adds a table whose first row has the headings. The first `left` columns and a last one
    /// without a heading are aligned to the left.
    pub(super) fn table(&mut self, left: usize, mut rows: Vec<Vec<String>>) {
        for cell in rows.iter_mut().flatten() {
            *cell = printable(&*cell);
            shorten(cell);
        }
        let width = |column: usize| {
            let cells = rows.iter().filter_map(|row| row.get(column));
            cells.map(|cell| cell.chars().count()).max().unwrap_or(0)
        };
        let widths: Vec<_> = (0..rows.first().map_or(0, Vec::len)).map(width).collect();
        self.lines.push((false, String::new()));
        for (number, row) in rows.iter().enumerate() {
            let cells = row.iter().zip(&widths).enumerate();
            let cells = cells.map(|(column, (cell, width))| {
                let is_left = column < left || rows[0][column].is_empty();
                if is_left {
                    format!("{cell:<width$}")
                } else {
                    format!("{cell:>width$}")
                }
            });
            let line = cells.collect::<Vec<_>>().join("  ");
            self.lines.push((number == 0, line.trim_end().to_owned()));
        }
    }

    /// Prints the lines. On a terminal, they replace the previous lines.
    pub(super) fn draw(&mut self) -> CtlResult {
        let stdout = std::io::stdout();
        let size = tcgetwinsize(&stdout).ok().filter(|_| stdout.is_terminal());
        let size = size.map(|size| (usize::from(size.ws_row), usize::from(size.ws_col)));
        let size = size.filter(|(rows, columns)| *rows > 1 && *columns > 0);
        to_stdout(self.render(size).as_bytes())
    }

    /// Takes the lines and returns the text for a terminal of this size, or for a file.
    fn render(&mut self, size: Option<(usize, usize)>) -> String {
        let (rows, columns) = size.unwrap_or((usize::MAX, usize::MAX));
        let mut out = match (size, self.drawn) {
            (Some(_), 1..) => format!("\x1b[{}A\x1b[J", self.drawn),
            _ => String::new(),
        };
        let lines = std::mem::take(&mut self.lines);
        self.drawn = lines.len().min(rows - 1);
        for (is_heading, line) in lines.into_iter().take(self.drawn) {
            let line: String = line.chars().take(columns).collect();
            out += &if is_heading && size.is_some() {
                format!("\x1b[1m{line}\x1b[m\n")
            } else {
                line + "\n"
            };
        }
        out
    }
}

/// Cuts the middle out of a long text, because keys often differ only at their ends.
fn shorten(text: &mut String) {
    let starts: Vec<_> = text.char_indices().map(|(at, _)| at).collect();
    if starts.len() > CELL_WIDTH {
        let kept = CELL_WIDTH / 2;
        text.replace_range(starts[kept]..starts[starts.len() - kept + 1], "…");
    }
}

/// Formats a latency that is given in microseconds, as µs, ms or s.
pub(super) fn time(us: Option<f64>) -> String {
    match us {
        None => "-".to_owned(),
        Some(us) if us < 1e3 => format!("{us:.0} µs"),
        Some(us) if us < 1e6 => format!("{:.1} ms", us / 1e3),
        Some(us) => format!("{:.1} s", us / 1e6),
    }
}

/// Draws values as a sparkline, relative to the highest. A single value is not drawn.
pub(super) fn sparkline(values: &VecDeque<f64>) -> String {
    const BARS: [char; 8] = ['▁', '▂', '▃', '▄', '▅', '▆', '▇', '█'];
    let top = values.iter().copied().fold(1.0, f64::max);
    let bar = |value: &f64| BARS[((value / top * 7.0).round() as usize).min(7)];
    match values.len() {
        ..2 => String::new(),
        _ => values.iter().map(bar).collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_screen_update_overwrites_the_previous_output() {
        let mut screen = Screen::default();
        let row = |cells: [&str; 2]| cells.map(str::to_owned).to_vec();
        screen.table(1, vec![row(["NAME", "KEYS"]), row(["a\x1b[2J", "1000000"])]);
        let lines = "\n\x1b[1mNAME        \x1b[m\na\\x1b[2J  10\n";
        assert_eq!(screen.render(Some((9, 12))), lines);
        screen.line("b".to_owned());
        assert_eq!(screen.render(Some((9, 9))), "\x1b[3A\x1b[Jb\n");
        screen.line("c".to_owned());
        assert_eq!(screen.render(None), "c\n");
    }

    #[test]
    fn keys_latencies_and_sparklines_are_formatted_compactly() {
        let mut key = format!("a{}z", "é".repeat(900));
        shorten(&mut key);
        assert_eq!(key, format!("a{}…{}z", "é".repeat(27), "é".repeat(26)));
        assert_eq!(
            [None, Some(350.0), Some(1.8e3), Some(2e6)].map(time),
            ["-", "350 µs", "1.8 ms", "2.0 s"]
        );
        assert_eq!(sparkline(&[0.0, 50.0, 100.0].into()), "▁▅█");
    }
}
