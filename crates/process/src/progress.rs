//! Progress indicators on standard error.

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};

pub fn bar(length: u64, unit: &'static str) -> ProgressBar {
    styled(Some(length), "{bar:40} {human_pos} of {human_len} {msg}, {per_sec}, {eta} left").with_message(unit)
}

pub fn spinner(unit: &'static str) -> ProgressBar {
    styled(None, "{spinner} {human_pos} {msg}, {per_sec}").with_message(unit)
}

fn styled(length: Option<u64>, template: &str) -> ProgressBar {
    let style = ProgressStyle::with_template(template).unwrap_or_else(|_| ProgressStyle::default_bar());
    ProgressBar::with_draw_target(length, ProgressDrawTarget::stderr()).with_style(style)
}
