//! Places the parts of a plot from top to bottom: title, legend, frame, caption. Lengths are points.

use std::f64::consts::TAU;

use super::axis::{Scale, short};
use super::drawing::{Drawing, Ink, Spot, WIDTH, text_width};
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
    page.height += MARGIN + 2.0;
    page
}

fn paragraph(page: &mut Drawing, text: &str, size: f64) {
    let mut lines: Vec<String> = Vec::new();
    for word in text.split_whitespace() {
        let room = WIDTH - 2.0 * MARGIN - text_width(&format!(" {word}"), size);
        match lines.last_mut() {
            Some(line) if text_width(line, size) <= room => *line += &format!(" {word}"),
            _ => lines.push(word.to_owned()),
        }
    }
    for line in lines {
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
        let width = 17.0 + text_width(name, LABEL);
        if x > MARGIN && x + width > WIDTH - MARGIN {
            x = MARGIN;
            page.height += 11.0;
        }
        let y = page.height + 5.0;
        page.path(vec![(x, y), (x + 14.0, y)], Ink::line(color(style), 1.0));
        marker(page, (x + 7.0, y), style, true);
        page.text((x + 17.0, y + 2.8), START, LABEL, name);
        x += width + 9.0;
    }
    page.height += 17.0;
}

/// Draws a regular polygon. The number of its shapes and that of the colours have no common factor.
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

/// Draws a level or upright error bar with its caps.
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

/// Draws the axis below a frame that ends at the page's height, and its grid up to `top`.
fn bottom_axis(page: &mut Drawing, scale: &Scale, label: &str, [left, right, top]: [f64; 3]) {
    let bottom = page.height;
    let mut free_from = 0.0;
    for (value, name) in &scale.ticks {
        let x = left + scale.share(*value) * (right - left);
        page.path(vec![(x, top), (x, bottom)], GRID);
        page.path(vec![(x, bottom), (x, bottom + 2.5)], BLACK);
        let half = text_width(name, LABEL) / 2.0;
        if x - half >= free_from {
            page.text((x, bottom + 11.0), MIDDLE, LABEL, name);
            free_from = x + half + 3.0;
        }
    }
    page.path(vec![(left, top), (left, bottom), (right, bottom)], BLACK);
    page.text(((left + right) / 2.0, bottom + 22.0), MIDDLE, LABEL, label);
    page.height += 27.0;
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

/// Draws a row for each bar: its group, its series, the bar, and its value.
fn bars(page: &mut Drawing, plot: &Plot, scale: &Scale) {
    let mut points = plot.points.clone();
    points.retain(|point| point.y.value.is_finite());
    points.sort_by(|one, other| one.x.total_cmp(&other.x));
    let values: Vec<String> = points.iter().map(|it| short(it.y.value)).collect();
    let names = widest(plot.groups.iter()) + widest(plot.series.iter());
    let left = MARGIN + names + 10.0;
    let right = WIDTH - MARGIN - 8.0 - widest(values.iter());
    let x = |value| left + scale.share(value) * (right - left);
    let top = page.height;
    let styles = plot.styles();
    let row = |index: usize, it: &Point| top + (index as f64 + 0.6 + it.x * 0.4) * BAR_HEIGHT;
    let last = points.iter().enumerate().next_back();
    page.height = last.map_or(top, |(index, it)| row(index, it)) + 0.6 * BAR_HEIGHT;
    bottom_axis(page, scale, &plot.y.label, [left, right, top]);
    for (index, (point, value)) in points.iter().zip(&values).enumerate() {
        let y = row(index, point);
        let end = x(point.y.value);
        if index == 0 || points[index - 1].x != point.x {
            let group = plot.groups.get(point.x as usize);
            page.text((MARGIN, y + 2.8), START, LABEL, group.map_or("", |it| it));
        }
        page.text(
            (left - 4.0, y + 2.8),
            END,
            LABEL,
            &plot.series[point.series],
        );
        page.text((WIDTH - MARGIN, y + 2.8), END, LABEL, value);
        let mut ink = Ink::line(color(styles[point.series]), 0.2);
        ink.fill = Some(ink.color);
        let up = y - 4.0;
        let down = y + 4.0;
        page.path(vec![(left, up), (end, up), (end, down), (left, down)], ink);
        // The white edge shows it on a dark bar.
        for ink in [Ink::line(0xffffff, 1.4), BLACK] {
            error_bar(page, (x(point.y.low), y), (x(point.y.high), y), ink);
        }
    }
}
