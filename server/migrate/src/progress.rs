//! The progress bar, on a terminal only.

use indicatif::{ProgressBar, ProgressStyle};

/// Returns a bar for `total` units, with a label. The template `counts` shows position and total.
fn bar(label: &'static str, total: u64, counts: &str) -> ProgressBar {
    let style = ProgressStyle::with_template(&format!("{{prefix}} {{wide_bar}} {counts} {{eta}}"));
    let style = style.unwrap_or_else(|_| ProgressStyle::default_bar());
    // Hidden if standard error is no terminal.
    ProgressBar::new(total).with_style(style).with_prefix(label)
}

/// Returns a bar that counts bytes.
pub fn of_bytes(label: &'static str, total: u64) -> ProgressBar {
    bar(label, total, "{bytes}/{total_bytes}")
}

/// Returns a bar that counts changes of keys.
pub fn of_changes(label: &'static str, total: u64) -> ProgressBar {
    bar(label, total, "{human_pos}/{human_len}")
}
