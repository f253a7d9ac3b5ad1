//! Shows the progress of a phase: a bar on a terminal, lines elsewhere.

use std::io::IsTerminal;
use std::time::{Duration, Instant};

use indicatif::{ProgressBar, ProgressStyle};

use crate::tuning::{MIN_PROGRESS_BAR_TIME, PROGRESS_BAR_INTERVAL, PROGRESS_LINE_INTERVAL};

/// The condition that ends a load phase, against which progress is shown.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Total {
    /// The phase ends after the given number of operations.
    Operations(u64),
    /// The phase ends after the given time.
    Time(Duration),
}

/// Shows the progress until it is dropped. `counts` returns the operations so far, and the errors.
pub(crate) async fn show(label: &str, total: Total, counts: &dyn Fn() -> [u64; 2]) -> ! {
    let is_short = matches!(total, Total::Time(time) if time < MIN_PROGRESS_BAR_TIME);
    let has_bar = std::io::stderr().is_terminal() && !is_short;
    let style = ProgressStyle::with_template("{prefix:<18} {wide_bar} {msg}");
    let bar = ProgressBar::no_length().with_prefix(label.to_owned());
    let bar = has_bar.then(|| bar.with_style(style.expect("the template is valid")));
    let started = Instant::now();
    let mut before = 0;
    loop {
        let last = Instant::now();
        let interval = if has_bar {
            PROGRESS_BAR_INTERVAL
        } else {
            PROGRESS_LINE_INTERVAL
        };
        tokio::time::sleep(interval).await;
        let [done, failed] = counts();
        let elapsed = started.elapsed();
        let rate = (done - before) as f64 / last.elapsed().as_secs_f64();
        before = done;
        let Some(bar) = &bar else {
            let seconds = elapsed.as_secs_f64();
            eprintln!("{label}: {seconds:.1} s, {done} operations, {rate:.0}/s, {failed} errors");
            continue;
        };
        let [position, length] = match total {
            Total::Operations(all) => [done, all],
            Total::Time(time) => [elapsed.min(time), time].map(|it| it.as_millis() as u64),
        };
        bar.set_length(length);
        bar.set_position(position);
        bar.set_message(format!("{rate:>9.0}/s {failed} errors"));
    }
}
