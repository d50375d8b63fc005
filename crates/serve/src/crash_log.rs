//! Remembers a node's recent crashes in a file beside its store, so that a crash loop costs no further elections.

use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::{Deserialize, Serialize};

const FILE_NAME: &str = "crashes.json";
/// A crash loop is this many crashes within the window. Kubernetes waits up to five minutes before a restart.
const CRASHES_MIN: usize = 3;
const WINDOW_MS: u64 = 20 * 60_000;
/// How long a node in a crash loop must run before leadership moves to it again.
const PROBATION: Duration = Duration::from_secs(120);

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct Stored {
    is_running: bool,
    /// When the latest runs that followed a crash began, in Unix milliseconds.
    restarts_ms: Vec<u64>,
}

pub struct CrashLog {
    file: PathBuf,
    stored: Stored,
}

impl CrashLog {
    /// Records a start. The previous run has crashed unless it called [`Self::stop`].
    pub fn start(data_dir: &Path, now_ms: u64) -> Self {
        let file = data_dir.join(FILE_NAME);
        let stored = std::fs::read(&file).ok().and_then(|bytes| serde_json::from_slice(&bytes).ok());
        let Stored { is_running, mut restarts_ms } = stored.unwrap_or_default();
        restarts_ms.retain(|at_ms| at_ms.abs_diff(now_ms) < WINDOW_MS && is_running);
        restarts_ms.extend(is_running.then_some(now_ms));
        restarts_ms.drain(..restarts_ms.len().saturating_sub(CRASHES_MIN));
        let log = Self { file, stored: Stored { is_running: true, restarts_ms } };
        log.save();
        if !log.probation().is_zero() {
            tracing::warn!(seconds = PROBATION.as_secs(), "this node keeps crashing; it gets no leadership for now");
        }
        log
    }

    pub fn probation(&self) -> Duration {
        if self.stored.restarts_ms.len() >= CRASHES_MIN { PROBATION } else { Duration::ZERO }
    }

    pub fn stop(mut self) {
        self.stored.is_running = false;
        self.save();
    }

    fn save(&self) {
        if let Err(error) = std::fs::write(&self.file, serde_json::json!(self.stored).to_string()) {
            tracing::warn!(file = %self.file.display(), %error, "cannot record this start, so crashes go unnoticed");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn three_recent_crashes_are_a_loop_until_a_clean_stop() {
        let dir = tempfile::tempdir().unwrap();
        let is_looping = |minute: u64| !CrashLog::start(dir.path(), minute * 60_000).probation().is_zero();
        assert_eq!([0, 1, 2, 3, 8, 40, 41, 42].map(is_looping), [false, false, false, true, true, false, false, true]);
        CrashLog::start(dir.path(), 43 * 60_000).stop();
        assert!(!is_looping(44));
        std::fs::write(dir.path().join(FILE_NAME), "{\"is_run").unwrap();
        assert!(!is_looping(45));
    }
}
