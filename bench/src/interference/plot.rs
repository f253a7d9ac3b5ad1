//! The latency over time beside one job, as SVG and as CSV. All stores have the same scales.

use super::outcome::{Moment, Outcome};

const LEFT: f64 = 60.0;
const WIDTH: f64 = 700.0;
/// The height of a store's part, and the place of the plot in it.
const PANEL: usize = 190;
const TOP: f64 = 44.0;
const HEIGHT: f64 = 140.0;
/// The latency axis is logarithmic, and begins at 0.1 ms.
const LEVELS: [&str; 7] = ["0.1 ms", "1 ms", "10 ms", "100 ms", "1 s", "10 s", "100 s"];
const PUT: &str = "#b4541a";
const GET: &str = "#2c6fa8";

/// Returns a picture with one plot for each outcome.
pub(super) fn svg(outcomes: &[Outcome]) -> String {
    let moments = outcomes.iter().flat_map(|outcome| &outcome.timeline);
    let seconds = moments.clone().map(|it| it.second).fold(0.0, f64::max);
    let latencies = moments.flat_map(|it| [it.put_ms, it.get_ms]).flatten();
    let levels = level(latencies.fold(100.0, f64::max)).ceil();
    let x = |second: f64| LEFT + second / seconds * WIDTH;
    let y = |level: f64| TOP + HEIGHT * (1.0 - level / levels);
    let (height, bottom) = (outcomes.len() * PANEL + 20, TOP + HEIGHT);
    let mut svg = format!(
        r##"<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 780 {height}" font-family="sans-serif" font-size="11" fill="#333">
<rect width="100%" height="100%" fill="#fff"/>
<text x="{LEFT}" y="16">longest wait of the <tspan fill="{PUT}">puts</tspan> and <tspan fill="{GET}">gets</tspan> that were due at each time; the job is shaded, × marks errors</text>
"##
    );
    for (number, outcome) in outcomes.iter().enumerate() {
        let store = outcome.store.replace('&', "&amp;").replace('<', "&lt;");
        let (job, summary, down) = (outcome.job.name(), outcome.summary(), number * PANEL);
        let start = x(outcome.span.start);
        let width = (x(outcome.span.end) - start).max(1.0);
        svg += &format!(
            r##"<g transform="translate(0 {down})"><text x="{LEFT}" y="38" font-weight="bold">{job}, {store}: {summary}</text>
<rect x="{start:.1}" y="{TOP}" width="{width:.1}" height="{HEIGHT}" fill="#f3ead2"/>
"##
        );
        for (level, name) in (0..=levels as u32).zip(LEVELS) {
            let y = y(level.into());
            svg += &format!(
                r##"<path d="M{LEFT} {y:.1}h{WIDTH}" stroke="#ddd"/><text x="54" y="{y:.1}" dy="4" text-anchor="end">{name}</text>"##
            );
        }
        for second in (0..=seconds as u32).step_by((seconds / 12.0) as usize + 1) {
            let x = x(second.into());
            svg += &format!(
                r#"<text x="{x:.1}" y="{bottom}" dy="13" text-anchor="middle">{second} s</text>"#
            );
        }
        for color in [GET, PUT] {
            let point = |it: &Moment| {
                let millis = if color == PUT { it.put_ms } else { it.get_ms }?;
                Some(format!("{:.0},{:.0} ", x(it.second), y(level(millis))))
            };
            let points: String = outcome.timeline.iter().filter_map(point).collect();
            svg += &format!("\n<polyline points=\"{points}\" fill=\"none\" stroke=\"{color}\"/>");
        }
        for moment in outcome.timeline.iter().filter(|moment| moment.errors > 0) {
            let x = x(moment.second);
            svg += &format!(r#"<text x="{x:.0}" y="{TOP}" dy="9" text-anchor="middle">×</text>"#);
        }
        svg += "</g>\n";
    }
    svg + "</svg>\n"
}

/// Returns the position of a latency in [`LEVELS`].
fn level(millis: f64) -> f64 {
    (millis.log10() + 1.0).clamp(0.0, (LEVELS.len() - 1) as f64)
}

/// Returns the points of [`svg`].
pub(super) fn csv(outcomes: &[Outcome]) -> String {
    let mut csv = "store,second,in job,longest put ms,longest get ms,errors\n".to_owned();
    for outcome in outcomes {
        for moment in &outcome.timeline {
            let (store, second, errors) = (&outcome.store, moment.second, moment.errors);
            let cell = |millis: Option<f64>| millis.map_or_else(String::new, |it| it.to_string());
            let (put, get) = (cell(moment.put_ms), cell(moment.get_ms));
            let is_in_job = outcome.span.contains(&second);
            csv += &format!("{store},{second:.3},{is_in_job},{put},{get},{errors}\n");
        }
    }
    csv
}
