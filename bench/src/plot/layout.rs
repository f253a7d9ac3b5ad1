//! Places the parts of a plot from top to bottom: title, legend, frame, caption. Lengths are points.

use std::f64::consts::TAU;

use super::axis::{Scale, short};
use super::drawing::{Drawing, Ink, Spot, WIDTH, text_width, wrap};
use super::{COLORS, Plot, Point};

const MARGIN: f64 = 4.0;
/// The font size of the title, in points.
const TITLE: f64 = 9.5;
/// The font size of labels, in points.
const LABEL: f64 = 8.0;
/// The font size of the caption, in points.
const CAPTION: f64 = 7.0;
const FRAME_HEIGHT: f64 = 120.0;
const BAR_HEIGHT: f64 = 11.0;
/// The distance between the lines of a label, and between the rows of labels below an axis.
const LINE_HEIGHT: f64 = 9.0;
/// The width in points above which the labels beside a bar wrap onto several lines.
const MAX_GROUP_WIDTH: f64 = 55.0;
const MAX_SERIES_WIDTH: f64 = 80.0;
/// The width of the sample of a curve in the legend.
const SAMPLE_WIDTH: f64 = 17.0;
/// Maximum number of points in a curve that is drawn with a marker on every point. A longer curve gets
/// markers only at intervals.
const MAX_MARKERS: usize = 24;
/// Left alignment of a text, expressed as the fraction of its width that lies left of its x coordinate.
const START: f64 = 0.0;
const MIDDLE: f64 = 0.5;
const END: f64 = 1.0;
const BLACK: Ink = Ink::line(0x000000, 0.6);
const GRID: Ink = Ink::line(0xdddddd, 0.4);
pub(super) const LIMIT: Ink = Ink::line(0x777777, 1.0);

pub(super) fn draw(plot: &Plot) -> Drawing {
    let mut page = Drawing::new(&plot.title);
    paragraph(&mut page, &plot.title, TITLE);
    page.height += 5.0;
    let ends = plot.points.iter().flat_map(|it| [it.y.low, it.y.high]);
    let values = plot.points.iter().map(|it| it.y.value);
    let values = plot.y.scale(ends.chain(values).chain(plot.limit));
    match &plot.x {
        Some(x) => {
            legend(&mut page, plot);
            curves(&mut page, plot, x, &values);
        }
        None => bars(&mut page, plot, &values),
    }
    paragraph(&mut page, &plot.caption, CAPTION);
    for warning in &plot.warnings {
        page.height += 2.0;
        paragraph(&mut page, &format!("Warning: {warning}"), CAPTION);
    }
    page.height += MARGIN + 2.0;
    page
}

fn paragraph(page: &mut Drawing, text: &str, size: f64) {
    for line in wrap(text, size, WIDTH - 2.0 * MARGIN) {
        page.height += size * 1.25;
        page.text((MARGIN, page.height), START, size, &line);
    }
}

fn color(style: usize) -> u32 {
    COLORS[style % COLORS.len()]
}

fn legend(page: &mut Drawing, plot: &Plot) {
    let mut x = MARGIN;
    for (name, style) in plot.series.iter().zip(plot.styles()) {
        let lines = wrap(name, LABEL, WIDTH - 2.0 * MARGIN - SAMPLE_WIDTH);
        // A name that wraps gets its legend rows to itself.
        let width = match lines.len() {
            0 | 1 => SAMPLE_WIDTH + widest(lines.iter()),
            _ => WIDTH,
        };
        if x > MARGIN && x + width > WIDTH - MARGIN {
            x = MARGIN;
            page.height += 11.0;
        }
        let y = page.height + 5.0;
        page.path(vec![(x, y), (x + 14.0, y)], Ink::line(color(style), 1.0));
        marker(page, (x + 7.0, y), style, true);
        label(page, (x + SAMPLE_WIDTH, y), START, &lines);
        page.height += more_height(&lines);
        x += width + 9.0;
    }
    page.height += 17.0;
}

/// Draws the lines of a label. The first line is centred vertically on the given position.
fn label(page: &mut Drawing, (x, y): Spot, align: f64, lines: &[String]) {
    for (number, line) in lines.iter().enumerate() {
        page.text(
            (x, y + 2.8 + number as f64 * LINE_HEIGHT),
            align,
            LABEL,
            line,
        );
    }
}

/// Returns the height that a label needs beyond its first line.
fn more_height(lines: &[String]) -> f64 {
    lines.len().saturating_sub(1) as f64 * LINE_HEIGHT
}

/// Draws a point's marker as a regular polygon. The numbers of shapes and of colours are coprime,
/// so that styles cycle through every combination.
fn marker(page: &mut Drawing, (x, y): Spot, style: usize, is_filled: bool) {
    let shapes = [(16, 0.0), (4, 0.125), (3, 0.5), (4, 0.0), (3, 0.0)];
    let (corners, turn) = shapes[style % shapes.len()];
    let radius = 1.5 + 3.0 / f64::from(corners);
    let corner = |corner| {
        let angle = (f64::from(corner) / f64::from(corners) + turn) * TAU;
        (x + radius * angle.sin(), y + radius * angle.cos())
    };
    let mut ink = Ink::line(color(style), 0.6);
    ink.fill = Some(if is_filled { color(style) } else { 0xffffff });
    page.path((0..corners).map(corner).collect(), ink);
}

/// Draws a horizontal or vertical error bar with its caps.
fn error_bar(page: &mut Drawing, from: Spot, to: Spot, ink: Ink) {
    if from == to {
        return;
    }
    let (dx, dy) = if from.0 == to.0 {
        (2.0, 0.0)
    } else {
        (0.0, 2.0)
    };
    page.path(vec![from, to], ink);
    for (x, y) in [from, to] {
        page.path(vec![(x - dx, y - dy), (x + dx, y + dy)], ink);
    }
}

/// Draws the x axis at the current bottom of the page, and its grid lines up to `top`. A label that
/// would touch its neighbour goes into a lower row.
fn bottom_axis(page: &mut Drawing, scale: &Scale, title: &str, [left, right, top]: [f64; 3]) {
    let bottom = page.height;
    // For each row of labels, the position from which the row is free.
    let mut free_from = vec![0.0];
    for (value, name) in &scale.ticks {
        let x = left + scale.share(*value) * (right - left);
        page.path(vec![(x, top), (x, bottom)], GRID);
        page.path(vec![(x, bottom), (x, bottom + 2.5)], BLACK);
        let half = text_width(name, LABEL) / 2.0;
        let x = x.max(half + 1.0);
        let row = free_from.iter().position(|free| x - half >= *free);
        let row = row.unwrap_or(free_from.len());
        free_from.resize(free_from.len().max(row + 1), 0.0);
        free_from[row] = x + half + 3.0;
        page.text(
            (x, bottom + 11.0 + row as f64 * LINE_HEIGHT),
            MIDDLE,
            LABEL,
            name,
        );
    }
    page.path(vec![(left, top), (left, bottom), (right, bottom)], BLACK);
    let lines = wrap(title, LABEL, WIDTH - 2.0 * MARGIN);
    let middle = ((left + right) / 2.0).min(WIDTH - MARGIN - widest(lines.iter()) / 2.0);
    page.height += 10.2 + free_from.len() as f64 * LINE_HEIGHT;
    label(page, (middle, page.height), MIDDLE, &lines);
    page.height += more_height(&lines) + 7.8;
}

fn widest<'a>(texts: impl Iterator<Item = &'a String>) -> f64 {
    texts.map(|it| text_width(it, LABEL)).fold(0.0, f64::max)
}

fn curves(page: &mut Drawing, plot: &Plot, x_axis: &super::Axis, ys: &Scale) {
    let xs = x_axis.scale(plot.points.iter().map(|point| point.x));
    let left = MARGIN + 17.0 + widest(ys.ticks.iter().map(|tick| &tick.1));
    let right = WIDTH - MARGIN - widest(xs.ticks.iter().map(|tick| &tick.1)) / 2.0;
    for (series, span) in &plot.spans {
        let [from, to] = [span.start, span.end].map(|x| left + xs.share(x) * (right - left));
        let strip = [from, to.max(from + 1.0)].map(|x| (x, page.height));
        page.path(strip.into(), Ink::line(color(plot.styles()[*series]), 2.5));
        page.height += 4.0;
    }
    let top = page.height;
    let bottom = page.height + FRAME_HEIGHT;
    let y = |value| bottom - ys.share(value) * FRAME_HEIGHT;
    let spot = |x, value| (left + xs.share(x) * (right - left), y(value));
    for (value, name) in &ys.ticks {
        let y = y(*value);
        page.path(vec![(left, y), (right, y)], GRID);
        page.path(vec![(left - 2.5, y), (left, y)], BLACK);
        page.text((left - 5.0, y + 2.8), END, LABEL, name);
    }
    page.upright_text((MARGIN + 6.0, (top + bottom) / 2.0), LABEL, &plot.y.label);
    page.height = bottom;
    bottom_axis(page, &xs, &x_axis.label, [left, right, top]);
    if let Some(limit) = plot.limit {
        page.path(vec![(left, y(limit)), (right, y(limit))], LIMIT);
    }
    let is_shown = |it: &Point| x_axis.can_show(it.x) && plot.y.can_show(it.y.value);
    for (series, style) in plot.styles().into_iter().enumerate() {
        let points = || plot.points.iter().filter(|it| it.series == series);
        let curve: Vec<&Point> = points().filter(|it| it.is_on_curve).collect();
        for part in curve.split(|it| !is_shown(it)).filter(|it| it.len() > 1) {
            let spots = part.iter().map(|it| spot(it.x, it.y.value));
            page.path(spots.collect(), Ink::line(color(style), 1.0));
        }
        let stride = if curve.len() > MAX_MARKERS {
            curve.len() / 8
        } else {
            1
        };
        let shown: Vec<bool> = points().map(is_shown).collect();
        for (index, it) in points().enumerate().filter(|(index, _)| shown[*index]) {
            let ink = Ink::line(color(style), 0.6);
            error_bar(page, spot(it.x, it.y.low), spot(it.x, it.y.high), ink);
            let is_beside_gap = shown[index.saturating_sub(1)..]
                .iter()
                .take(3)
                .any(|it| !it);
            if index % stride == 0 || is_beside_gap || !it.is_on_curve {
                marker(page, spot(it.x, it.y.value), style, it.is_on_curve);
            }
        }
    }
}

/// Draws the names of the groups and of the series to the left of the x coordinate `left`. Returns
/// the y coordinate of each bar's middle.
fn label_bars(
    page: &mut Drawing,
    points: &[Point],
    [groups, series]: [&[Vec<String>]; 2],
    left: f64,
) -> Vec<f64> {
    let mut heights = Vec::new();
    page.height -= 0.3 * BAR_HEIGHT;
    for bars in points.chunk_by(|one, next| one.x == next.x) {
        page.height += 0.4 * BAR_HEIGHT;
        let group = groups
            .get(bars[0].x as usize)
            .map_or(&[][..], |lines| lines);
        label(page, (MARGIN, page.height + BAR_HEIGHT / 2.0), START, group);
        let group_end = page.height + BAR_HEIGHT + more_height(group);
        for bar in bars {
            let lines = &series[bar.series];
            let first_line = page.height + BAR_HEIGHT / 2.0;
            label(page, (left - 4.0, first_line), END, lines);
            heights.push(first_line + more_height(lines) / 2.0);
            page.height += BAR_HEIGHT + more_height(lines);
        }
        page.height = page.height.max(group_end);
    }
    page.height += 0.1 * BAR_HEIGHT;
    heights
}

/// Draws a row for each bar: its group, its series, the bar, and its value.
fn bars(page: &mut Drawing, plot: &Plot, scale: &Scale) {
    let mut points = plot.points.clone();
    points.retain(|point| point.y.value.is_finite());
    points.sort_by(|one, other| one.x.total_cmp(&other.x));
    let values: Vec<String> = points.iter().map(|it| short(it.y.value)).collect();
    let wrapped =
        |names: &[String], width| Vec::from_iter(names.iter().map(|it| wrap(it, LABEL, width)));
    let groups = wrapped(&plot.groups, MAX_GROUP_WIDTH);
    let group_width = widest(groups.iter().flatten());
    let series = wrapped(
        &plot.series,
        MAX_SERIES_WIDTH + (MAX_GROUP_WIDTH - group_width) / 2.0,
    );
    let left = MARGIN + group_width + widest(series.iter().flatten()) + 10.0;
    let right = WIDTH - MARGIN - 8.0 - widest(values.iter());
    let x = |value| left + scale.share(value) * (right - left);
    let top = page.height;
    let styles = plot.styles();
    let heights = label_bars(page, &points, [&groups, &series], left);
    bottom_axis(page, scale, &plot.y.label, [left, right, top]);
    for ((point, value), y) in points.iter().zip(&values).zip(heights) {
        let end = x(point.y.value);
        page.text((WIDTH - MARGIN, y + 2.8), END, LABEL, value);
        let mut ink = Ink::line(color(styles[point.series]), 0.2);
        ink.fill = Some(ink.color);
        let up = y - 4.0;
        let down = y + 4.0;
        page.path(vec![(left, up), (end, up), (end, down), (left, down)], ink);
        // The white edge keeps the error bar visible on a dark bar.
        for ink in [Ink::line(0xffffff, 1.4), BLACK] {
            error_bar(page, (x(point.y.low), y), (x(point.y.high), y), ink);
        }
    }
}
