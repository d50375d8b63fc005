//! The demo's narration: explanations and a progress bar on a terminal, otherwise one plain line per event.

use std::io::IsTerminal as _;
use std::time::Duration;

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use kindred_check::{Note, Recorder};
use kindred_process::output::Output;
use serde::Serialize;
use tokio::time::Instant;

use crate::harness::millis;

#[derive(Clone, Debug, Serialize)]
pub(super) struct Step {
    pub(super) name: String,
    /// The start time, relative to the start of the demo.
    pub(super) at_ms: u64,
    pub(super) ms: u64,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) kills: Vec<Kill>,
}

#[derive(Clone, Debug, Serialize)]
pub(super) struct Kill {
    pub(super) node: String,
    /// The shard whose leader was targeted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) shard: Option<u32>,
    /// The failpoint, or `power_loss`.
    pub(super) point: String,
    /// The log index of the step before the failpoint.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) log_index: Option<u64>,
    /// The time from the kill until the phone received the result.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) phone_told_ms: Option<u64>,
    /// The time from the kill until the companion received the result.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) companion_told_ms: Option<u64>,
}

enum Mode {
    Terminal(ProgressBar),
    /// Plain lines on stdout.
    Plain,
    /// Plain lines on stderr, because stdout is reserved for JSON.
    Stderr,
}

pub(super) struct Narrator {
    mode: Mode,
    total: usize,
    started: Instant,
    current: Option<(Step, Instant)>,
    steps: Vec<Step>,
}

impl Narrator {
    pub(super) fn new(output: Output, total: usize) -> Self {
        let mode = match output {
            Output::Json => Mode::Stderr,
            Output::Table if std::io::stdout().is_terminal() => Mode::Terminal(bar(total)),
            Output::Table => Mode::Plain,
        };
        Self { mode, total, started: Instant::now(), current: None, steps: Vec::new() }
    }

    /// Prints the introduction, on a terminal only.
    pub(super) fn welcome(&self, lines: &[&str]) {
        if matches!(self.mode, Mode::Terminal(_)) {
            for line in lines {
                self.print(line);
            }
        }
    }

    /// Starts a step. The explanation is printed on a terminal only.
    pub(super) fn begin(&mut self, name: &str, title: &str, explanation: &[&str]) {
        let number = self.steps.len() + 1;
        if let Mode::Terminal(bar) = &self.mode {
            bar.set_message("");
            bar.println("");
            bar.println(format!("\x1b[1m[{number}/{}] {title}\x1b[0m", self.total));
            for line in explanation {
                bar.println(format!("      \x1b[2m{line}\x1b[0m"));
            }
        } else {
            self.print(&format!("[{number}/{}] {title}", self.total));
        }
        let at_ms = millis(self.started.elapsed());
        let step = Step { name: name.to_owned(), at_ms, ms: 0, kills: Vec::new() };
        self.current = Some((step, Instant::now()));
    }

    pub(super) fn wait(&self, what: &str) {
        if let Mode::Terminal(bar) = &self.mode {
            bar.set_message(format!("waiting for {what}"));
        }
    }

    pub(super) fn say(&self, line: &str) {
        self.print(&format!("      {line}"));
    }

    pub(super) fn record_kill(&mut self, kill: Kill) {
        if let Some((step, _)) = &mut self.current {
            step.kills.push(kill);
        }
    }

    pub(super) fn end(&mut self, recorder: &Recorder) {
        let Some((mut step, started)) = self.current.take() else { return };
        step.ms = millis(started.elapsed());
        recorder.note("demo", Note::Step { name: step.name.clone(), ms: step.ms });
        match &self.mode {
            Mode::Terminal(bar) => {
                bar.println(format!("      \x1b[32m✓\x1b[0m {}", format_ms(step.ms)));
                bar.inc(1);
            }
            Mode::Plain | Mode::Stderr => self.print(&format!("      done in {}", format_ms(step.ms))),
        }
        self.steps.push(step);
    }

    /// Returns all steps, including one that was aborted.
    pub(super) fn close(self) -> Vec<Step> {
        if let Mode::Terminal(bar) = &self.mode {
            bar.finish_and_clear();
        }
        let mut steps = self.steps;
        if let Some((mut aborted, started)) = self.current {
            aborted.ms = millis(started.elapsed());
            steps.push(aborted);
        }
        steps
    }

    fn print(&self, line: &str) {
        match &self.mode {
            Mode::Terminal(bar) => bar.println(line),
            Mode::Plain => println!("{line}"),
            Mode::Stderr => eprintln!("{line}"),
        }
    }
}

fn bar(total: usize) -> ProgressBar {
    let bar = ProgressBar::with_draw_target(Some(total as u64), ProgressDrawTarget::stdout());
    if let Ok(style) = ProgressStyle::with_template("{spinner:.cyan} {bar:24.cyan/white.dim} {pos}/{len}  {msg}") {
        bar.set_style(style.progress_chars("━━─"));
    }
    bar.enable_steady_tick(Duration::from_millis(120));
    bar
}

/// Formats a duration as `812 ms` or `2.4 s`.
pub(super) fn format_ms(ms: u64) -> String {
    if ms < 1000 { format!("{ms} ms") } else { format!("{}.{} s", ms / 1000, ms % 1000 / 100) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn aborted_step_is_reported() {
        let recorder = Recorder::in_memory(|| 0);
        let mut narrator = Narrator::new(Output::Json, 2);
        narrator.begin("one", "One", &[]);
        narrator.end(&recorder);
        narrator.begin("two", "Two", &[]);
        let names: Vec<_> = narrator.close().into_iter().map(|step| step.name).collect();
        assert_eq!(names, ["one", "two"]);
    }

    #[test]
    fn durations_are_compact() {
        assert_eq!((format_ms(812), format_ms(2_450)), ("812 ms".to_owned(), "2.4 s".to_owned()));
    }
}
