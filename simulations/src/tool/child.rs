//! Runs one seed in a child process: `sim run … --out DIR`. A run uses process-wide RNGs and caches, so a second run in
//! the same process would not be reproducible.

use std::fmt::Write as _;
use std::fs::File;
use std::io::{Read as _, Seek as _, SeekFrom};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use serde::Serialize;
use tokio::time::Instant;

use super::output::{Exit, exit};
use super::summary::Summary;

/// Bytes read from the end of a crashed run's standard error.
const TAIL_BYTES_MAX: u64 = 4_000;
/// Name of the file that receives the child's standard output.
pub const TRACE_FILE: &str = "trace.txt";
/// Name of the file that receives the child's standard error.
pub const ERRORS_FILE: &str = "errors.txt";

/// The `--only-faults` value that disables all faults.
pub const NONE: &str = "none";

/// The parameters that determine a run.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Job {
    pub scenario: String,
    pub seed: u64,
    /// The simulated network: `tonic` or `messages`.
    pub network: String,
    pub mutant: Option<String>,
    /// Inject only these faults: kinds, or `#N` for one event of the plan.
    pub only_faults: Option<Vec<String>>,
    pub without_faults: Vec<String>,
    /// Inject no faults after this simulated time.
    pub until_ms: Option<u64>,
    /// `tracing` filter for the events to print.
    pub trace: Option<String>,
}

impl Job {
    /// The command-line arguments, without the program name.
    pub fn arguments(&self) -> Vec<String> {
        let mut arguments = vec!["run".to_owned(), self.scenario.clone()];
        let mut flag = |name: &str, value: String| arguments.extend([name.to_owned(), value]);
        flag("--seed", self.seed.to_string());
        flag("--network", self.network.clone());
        if let Some(mutant) = &self.mutant {
            flag("--mutant", mutant.clone());
        }
        if let Some(only) = &self.only_faults {
            flag("--only-faults", if only.is_empty() { NONE.to_owned() } else { only.join(",") });
        }
        if !self.without_faults.is_empty() {
            flag("--without-faults", self.without_faults.join(","));
        }
        if let Some(until) = self.until_ms {
            flag("--until-ms", until.to_string());
        }
        if let Some(trace) = &self.trace {
            flag("--trace", trace.clone());
        }
        arguments
    }

    /// The shell command that replays the run.
    pub fn command(&self) -> String {
        let mut line = "sim".to_owned();
        for argument in self.arguments() {
            let is_safe = |c: char| c.is_ascii_alphanumeric() || "-_./,=:".contains(c);
            let plain = !argument.is_empty() && argument.chars().all(is_safe);
            let _ = if plain { write!(line, " {argument}") } else { write!(line, " '{argument}'") };
        }
        line
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum RunStatus {
    Ok,
    Violated,
    /// The child rejected its arguments.
    Refused,
    /// The child panicked, was killed by a signal, or wrote no summary.
    Broken,
    /// The child exceeded its wall-clock limit and was killed.
    TimedOut,
}

#[derive(Debug)]
pub struct RunResult {
    pub job: Job,
    pub status: RunStatus,
    /// The run's summary. Always present for [`RunStatus::Ok`] and [`RunStatus::Violated`].
    pub summary: Option<Summary>,
    pub wall: Duration,
    pub dir: PathBuf,
}

impl RunResult {
    /// The error to report for [`RunStatus::Refused`].
    pub fn usage_error(&self) -> anyhow::Error {
        Exit::usage(self.failure_message().trim_start_matches("sim: "))
    }

    /// A one-line description of the failure; empty if the run passed.
    pub fn failure_message(&self) -> String {
        match (self.status, &self.summary) {
            (RunStatus::Ok, _) => String::new(),
            (RunStatus::Violated, Some(summary)) => match summary.violations.as_slice() {
                [] => "violation".to_owned(),
                [only] => format!("{}: {}", only.rule, only.detail),
                [first, rest @ ..] => format!("{}: {} (and {} more)", first.rule, first.detail, rest.len()),
            },
            (RunStatus::TimedOut, _) => format!("timed out after {} s of wall-clock time", self.wall.as_secs()),
            _ => {
                let errors = tail(&self.dir.join(ERRORS_FILE)).unwrap_or_default();
                errors.lines().rfind(|line| !line.trim().is_empty()).unwrap_or("the run wrote no summary").to_owned()
            }
        }
    }
}

/// Runs `program` with the job's arguments and `--out dir`, and kills it after `limit`. A failing run is not an error.
pub async fn run(program: &Path, job: Job, dir: PathBuf, limit: Duration) -> anyhow::Result<RunResult> {
    let cannot_create = |path: &Path, error| anyhow::anyhow!("cannot create {}: {error}", path.display());
    std::fs::create_dir_all(&dir).map_err(|error| cannot_create(&dir, error))?;
    let create = |name| File::create(dir.join(name)).map_err(|error| cannot_create(&dir.join(name), error));
    let start = Instant::now();
    let mut child = tokio::process::Command::new(program)
        .args(job.arguments())
        .arg("--out")
        .arg(&dir)
        .env("RUST_BACKTRACE", "1")
        .stdin(Stdio::null())
        .stdout(create(TRACE_FILE)?)
        .stderr(create(ERRORS_FILE)?)
        .kill_on_drop(true)
        .spawn()
        .map_err(|error| anyhow::anyhow!("cannot start {}: {error}", program.display()))?;
    let status = match tokio::time::timeout(limit, child.wait()).await {
        Ok(status) => Some(status?),
        Err(_) => {
            child.kill().await?;
            None
        }
    };
    let summary = Summary::read(&dir).ok();
    let ended = match (status.map(|status| status.code()), &summary) {
        (None, _) => RunStatus::TimedOut,
        (Some(Some(code)), Some(_)) if code == i32::from(exit::OK) => RunStatus::Ok,
        (Some(Some(code)), Some(_)) if code == i32::from(exit::VIOLATION) => RunStatus::Violated,
        (Some(Some(code)), _) if code == i32::from(exit::USAGE) => RunStatus::Refused,
        _ => RunStatus::Broken,
    };
    Ok(RunResult { job, status: ended, summary, wall: start.elapsed(), dir })
}

fn tail(path: &Path) -> std::io::Result<String> {
    let mut file = File::open(path)?;
    let length = file.metadata()?.len();
    file.seek(SeekFrom::Start(length.saturating_sub(TAIL_BYTES_MAX)))?;
    let mut bytes = Vec::new();
    file.take(TAIL_BYTES_MAX).read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

/// The path of this executable, which the children also run.
pub fn current_exe() -> anyhow::Result<PathBuf> {
    std::env::current_exe().map_err(|error| anyhow::anyhow!("cannot locate the current executable: {error}"))
}

pub fn cores() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replay_command_is_shell_quoted() {
        let job = Job {
            scenario: "default".into(),
            seed: 7,
            network: "messages".into(),
            only_faults: Some(vec!["#1".into(), "#12".into()]),
            until_ms: Some(30_000),
            ..Job::default()
        };
        let expected = "sim run default --seed 7 --network messages --only-faults '#1,#12' --until-ms 30000";
        assert_eq!(job.command(), expected);
    }
}
