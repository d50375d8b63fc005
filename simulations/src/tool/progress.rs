//! Progress reporting on standard error: a bar on a terminal, otherwise an occasional line.

use std::io::IsTerminal as _;

use indicatif::{ProgressBar, ProgressStyle};

/// Number of progress lines per command when standard error is not a terminal.
const LINES: u64 = 20;

pub struct Progress {
    bar: ProgressBar,
    total: u64,
    done: u64,
    on_terminal: bool,
}

impl Progress {
    /// Starts reporting progress over `total` steps. `unit` names what is counted, such as "seeds".
    pub fn new(total: u64, unit: &str) -> Self {
        let on_terminal = std::io::stderr().is_terminal();
        let bar = if on_terminal { ProgressBar::new(total) } else { ProgressBar::hidden() };
        let template = format!("{{bar:24}} {{pos}}/{{len}} {unit} · {{msg}} · {{eta}} left");
        if let Ok(style) = ProgressStyle::with_template(&template) {
            bar.set_style(style);
        }
        Self { bar, total, done: 0, on_terminal }
    }

    /// Counts one finished step. `message` describes the results so far.
    pub fn step(&mut self, message: String) {
        self.done += 1;
        if !self.on_terminal && self.done * LINES / self.total.max(1) != (self.done - 1) * LINES / self.total.max(1) {
            eprintln!("{}/{} · {message}", self.done, self.total);
        }
        self.bar.set_message(message);
        self.bar.inc(1);
    }

    /// Prints a message above the bar.
    pub fn println(&self, text: &str) {
        self.bar.suspend(|| eprintln!("{text}"));
    }

    pub fn finish(&self) {
        self.bar.finish_and_clear();
    }
}
