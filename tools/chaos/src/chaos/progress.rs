//! Progress output on stderr: a bar on a terminal, otherwise periodic lines.

use std::cell::Cell;
use std::io::IsTerminal as _;

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use tokio::time::Instant;

use super::plan::Fault;
use super::world::World;

/// Without a terminal, a line is printed after this many kills.
const KILLS_PER_LINE: u64 = 25;

pub(super) struct Progress {
    bar: Option<ProgressBar>,
    kills: u64,
    started: Instant,
    lines_printed: Cell<u64>,
}

impl Progress {
    pub(super) fn new(kills: u64) -> Self {
        let bar = std::io::stderr().is_terminal().then(|| bar(kills));
        Self { bar, kills, started: Instant::now(), lines_printed: Cell::new(0) }
    }

    pub(super) fn print(&self, line: &str) {
        match &self.bar {
            Some(bar) => bar.println(line),
            None => eprintln!("{line}"),
        }
    }

    pub(super) fn set_fault(&self, fault: Fault) {
        if let Some(bar) = &self.bar {
            bar.set_message(fault.name());
        }
    }

    pub(super) fn set_kills(&self, killed: u64, world: &World) {
        if let Some(bar) = &self.bar {
            bar.set_position(killed);
        } else if killed / KILLS_PER_LINE > self.lines_printed.get() {
            self.lines_printed.set(killed / KILLS_PER_LINE);
            let seconds = self.started.elapsed().as_secs();
            let sessions = world.session_count();
            eprintln!("{killed} of {} kills after {seconds} s; {sessions} sessions acknowledged", self.kills);
        }
    }

    pub(super) fn clear(&self) {
        if let Some(bar) = &self.bar {
            bar.finish_and_clear();
        }
    }
}

fn bar(kills: u64) -> ProgressBar {
    let bar = ProgressBar::with_draw_target(Some(kills), ProgressDrawTarget::stderr());
    let template = "{spinner:.cyan} {bar:24.cyan/white.dim} {pos}/{len} kills, {elapsed}, {eta} left  {msg}";
    if let Ok(style) = ProgressStyle::with_template(template) {
        bar.set_style(style.progress_chars("━━─"));
    }
    bar
}
