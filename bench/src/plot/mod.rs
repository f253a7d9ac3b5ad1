//! Plots for papers: curves and bars with error bars, as SVG and PDF, and their data as CSV.
//!
//! ```
//! use varve_bench::plot::{Axis, Estimate, Plot};
//!
//! let x = Axis::log("keys");
//! let y = Axis::linear("updates per second");
//! let mut plot = Plot::curves("Updates", "One thread. Median and range of 5 rounds.", x, y);
//! plot.add("btree", 1e6, Estimate::new(500.0, 480.0, 530.0));
//! plot.add("btree", 1e7, Estimate::new(300.0, 290.0, 320.0));
//! assert!(plot.svg().contains("btree"));
//! ```
//!
//! No text is inside the frame of a plot, so no line crosses a label. Curves differ in colour and in
//! marker, so they can be told apart in grey too.

mod axis;
mod drawing;
mod layout;
mod pdf;
#[cfg(test)]
mod tests;

use std::ops::Range;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

use varve_harness::{Error, Result};

pub use axis::Axis;
pub(crate) use drawing::escape;

/// The palette of Okabe and Ito for colour-blind readers, then colours of Paul Tol's muted one.
const COLORS: [u32; 12] = [
    0xd55e00, 0x0072b2, 0x009e73, 0xcc79a7, 0xe69f00, 0x56b4e9, 0x000000, 0x332288, 0x999933,
    0x882255, 0x888888, 0xf0e442,
];
/// Series that have the same colour in all plots, in the order of [`COLORS`].
const USUAL: [&[&str]; 10] = [
    &["varve"],
    &["etcd", "lmdb"],
    &["redis", "redb"],
    &["nats", "fjall"],
    &["zookeeper", "btree"],
    &["varve-etcd", "sqlite"],
    &["rocksdb"],
    &["memory"],
    &["blobdb"],
    &["wiredtiger"],
];

/// A measured value and the ends of its error bar.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Estimate {
    value: f64,
    low: f64,
    high: f64,
}

impl Estimate {
    /// Returns a value with an error bar from `low` to `high`.
    pub fn new(value: f64, low: f64, high: f64) -> Self {
        let low = low.min(value);
        let high = high.max(value);
        Self { value, low, high }
    }

    /// Returns a value with an error bar of `percent` to each side.
    pub fn within(value: f64, percent: f64) -> Self {
        let margin = value * percent / 100.0;
        Self::new(value, (value - margin).max(0.0), value + margin)
    }
}

impl From<f64> for Estimate {
    /// Returns a value without an error bar.
    fn from(value: f64) -> Self {
        Self::new(value, value, value)
    }
}

#[derive(Debug, Clone, Copy)]
struct Point {
    /// The index of the point's series.
    series: usize,
    /// The x value or, for a bar, the index of its group.
    x: f64,
    y: Estimate,
    is_on_curve: bool,
}

/// One figure, as wide as a column of a paper.
#[derive(Debug, Clone)]
pub struct Plot {
    title: String,
    caption: String,
    warnings: Vec<String>,
    /// The x axis, or `None` for a bar chart.
    x: Option<Axis>,
    y: Axis,
    series: Vec<String>,
    groups: Vec<String>,
    points: Vec<Point>,
    /// Marked parts of the x axis, with the index of their series.
    spans: Vec<(usize, Range<f64>)>,
    /// A marked value of the y axis.
    limit: Option<f64>,
}

/// Whether the files of all plots leave out title, caption and warnings (`--bare-plots`).
pub(crate) static ARE_BARE: AtomicBool = AtomicBool::new(false);

impl Plot {
    /// Starts a plot of curves. The caption names the settings, and the meaning of the error bars.
    pub fn curves(title: &str, caption: &str, x: Axis, y: Axis) -> Self {
        let x = Some(x);
        Self {
            x,
            ..Self::bars(title, caption, y)
        }
    }

    /// Starts a plot of horizontal bars.
    pub fn bars(title: &str, caption: &str, values: Axis) -> Self {
        Self {
            title: title.to_owned(),
            caption: caption.to_owned(),
            warnings: Vec::new(),
            x: None,
            y: values,
            series: Vec::new(),
            groups: Vec::new(),
            points: Vec::new(),
            spans: Vec::new(),
            limit: None,
        }
    }

    /// Adds the next point of a curve. A point that its axes cannot show, such as 0 on a logarithmic
    /// one, leaves a gap.
    pub fn add(&mut self, series: &str, x: f64, y: impl Into<Estimate>) {
        self.push(series, x, y.into(), true);
    }

    /// Adds a hollow point that the curve does not pass through.
    pub fn add_apart(&mut self, series: &str, x: f64, y: impl Into<Estimate>) {
        self.push(series, x, y.into(), false);
    }

    /// Marks a part of the x axis with a strip above the frame, in the colour of a curve.
    pub fn add_span(&mut self, series: &str, span: Range<f64>) {
        self.spans.push((index_of(&mut self.series, series), span));
    }

    /// Draws a grey line across a plot of curves, at the value `y`.
    pub fn set_limit(&mut self, y: f64) {
        self.limit = Some(y).filter(|y| self.y.can_show(*y));
    }

    /// Adds reasons to doubt the figures. They are drawn below the caption, each once.
    pub fn add_warnings(&mut self, warnings: &[String]) {
        for warning in warnings {
            index_of(&mut self.warnings, warning);
        }
    }

    /// Adds a bar. The bars of a group are drawn together. The group's name may be empty.
    pub fn add_bar(&mut self, series: &str, group: &str, value: impl Into<Estimate>) {
        let group = index_of(&mut self.groups, group);
        self.push(series, group as f64, value.into(), true);
    }

    fn push(&mut self, series: &str, x: f64, y: Estimate, is_on_curve: bool) {
        let series = index_of(&mut self.series, series);
        self.points.push(Point {
            series,
            x,
            y,
            is_on_curve,
        });
    }

    /// Returns whether the plot has no points.
    pub fn is_empty(&self) -> bool {
        self.points.is_empty()
    }

    /// Returns the picture as SVG.
    pub fn svg(&self) -> String {
        layout::draw(self).svg()
    }

    /// Returns all points as CSV.
    pub fn csv(&self) -> String {
        let number = |it: f64| {
            if it.is_finite() {
                ((it * 1e6).round() / 1e6).to_string()
            } else {
                String::new()
            }
        };
        let x = self.x.as_ref().map_or("group", |axis| &axis.label);
        let mut csv = format!(
            "series,{},{},low,high,apart\n",
            csv_cell(x),
            csv_cell(&self.y.label)
        );
        for point in &self.points {
            let x = match self.groups.get(point.x as usize) {
                Some(group) => csv_cell(group),
                None => number(point.x),
            };
            let y = [point.y.value, point.y.low, point.y.high].map(number);
            let series = csv_cell(&self.series[point.series]);
            csv += &format!("{series},{x},{},{}\n", y.join(","), !point.is_on_curve);
        }
        csv
    }

    /// Writes `NAME.svg`, `NAME.pdf` and `NAME.csv` into `folder`, and creates it if necessary.
    pub fn save(&self, folder: &Path, name: &str) -> Result<()> {
        std::fs::create_dir_all(folder).map_err(Error::io("create", folder))?;
        let drawing = if ARE_BARE.load(Ordering::Relaxed) {
            layout::draw(&self.bare())
        } else {
            layout::draw(self)
        };
        let svg = drawing.svg().into_bytes();
        let csv = self.csv().into_bytes();
        for (ending, bytes) in [("svg", svg), ("pdf", drawing.pdf()), ("csv", csv)] {
            let path = folder.join(format!("{name}.{ending}"));
            std::fs::write(&path, bytes).map_err(Error::io("write", &path))?;
        }
        Ok(())
    }

    /// Returns the plot without title, caption and warnings.
    fn bare(&self) -> Self {
        Self {
            title: String::new(),
            caption: String::new(),
            warnings: Vec::new(),
            ..self.clone()
        }
    }

    /// Returns a distinct index into [`COLORS`] for each series.
    fn styles(&self) -> Vec<usize> {
        let mut styles = vec![usize::MAX; self.series.len()];
        for (style, names) in USUAL.iter().enumerate() {
            let mut series = self.series.iter();
            let is_named =
                |name: &String| names.contains(&name.split(':').next().unwrap_or_default());
            if let Some(index) = series.position(is_named) {
                styles[index] = style;
            }
        }
        let taken = styles.clone();
        let free = (0..).filter(|style| !taken.contains(style));
        let open = styles.iter_mut().filter(|style| **style == usize::MAX);
        open.zip(free).for_each(|(style, free)| *style = free);
        styles
    }
}

/// Returns a cell that a spreadsheet shows as this text. An apostrophe keeps it from becoming a formula.
fn csv_cell(text: &str) -> String {
    let is_formula =
        text.trim_start().starts_with(['=', '+', '-', '@']) && text.parse::<f64>().is_err();
    let text = if is_formula {
        format!("'{text}")
    } else {
        text.to_owned()
    };
    if text.contains([',', ';', '\t', '"', '\n', '\r']) {
        return format!("\"{}\"", text.replace('"', "\"\""));
    }
    text
}

/// Returns the position of `name`, after adding it if it is new.
fn index_of(names: &mut Vec<String>, name: &str) -> usize {
    names.iter().position(|it| it == name).unwrap_or_else(|| {
        names.push(name.to_owned());
        names.len() - 1
    })
}
