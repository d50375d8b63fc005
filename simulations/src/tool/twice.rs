//! `sim twice`: checks determinism. The same seed must produce identical output in two processes, or failures cannot be
//! replayed.

use std::fs::File;
use std::io::{BufRead as _, BufReader};
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::ValueEnum;
use futures::StreamExt as _;
use serde::Serialize;

use crate::world::Network;

use super::child::{self, Job, RunResult, RunStatus, TRACE_FILE};
use super::output::{self, Exit, Output, exit, print};
use super::progress::Progress;
use super::run::TRACE_DEFAULT;
use super::seeds::Seeds;
use super::summary::{FILE, HISTORY};
use super::{list, sweep};

/// Lines shown before the first difference.
const CONTEXT_LINES: usize = 3;
/// Maximum bytes of a line that are displayed.
const LINE_BYTES_MAX: usize = 300;

#[derive(clap::Args)]
pub struct Args {
    /// Scenario names (see `sim scenarios`) or files, or `all`.
    #[arg(default_value = "default")]
    scenarios: Vec<String>,
    /// Inclusive range of seeds.
    #[arg(long, value_name = "A..B", default_value = "1..3")]
    seeds: Seeds,
    /// Simulated network; `both` runs every seed on both networks.
    #[arg(long, value_enum, default_value_t = Networks::Both)]
    network: Networks,
    /// Parallel processes [default: one per core].
    #[arg(long)]
    jobs: Option<usize>,
    /// `tracing` filter for the events to compare.
    #[arg(long, value_name = "FILTER", default_value = TRACE_DEFAULT, value_parser = kindred_process::log_filter::flag)]
    trace: String,
    /// Wall-clock limit per run, such as 10m, or a number of seconds.
    #[arg(long, value_name = "DURATION", default_value_t = 600, value_parser = kindred_process::duration::seconds)]
    seed_limit: u64,
    /// Save both traces, histories and summaries of each differing seed in this directory.
    #[arg(long, value_name = "DIR")]
    keep_failures: Option<PathBuf>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Networks {
    /// gRPC over HTTP/2 over simulated TCP.
    Tonic,
    /// Whole messages, without HTTP/2.
    Messages,
    /// Each network in turn.
    Both,
}

impl Networks {
    fn each(self) -> &'static [Network] {
        match self {
            Self::Tonic => &[Network::Tonic],
            Self::Messages => &[Network::Messages],
            Self::Both => &[Network::Tonic, Network::Messages],
        }
    }
}

#[derive(Debug, Serialize)]
struct Pair {
    scenario: String,
    seed: u64,
    network: String,
    identical: bool,
    /// The worse status of the two runs.
    ended: RunStatus,
    lines: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    difference: Option<Difference>,
    replay: String,
    /// The failure message, if a run failed.
    #[serde(skip_serializing_if = "String::is_empty")]
    trouble: String,
}

#[derive(Debug, PartialEq, Eq, Serialize)]
struct Difference {
    file: String,
    /// 1-based line number.
    line: u64,
    /// The preceding lines, which are identical.
    above: Vec<String>,
    /// The line from the first process; `None` if its file ends earlier.
    first: Option<String>,
    /// The line from the second process; `None` if its file ends earlier.
    second: Option<String>,
}

pub async fn run(args: Args, output: Output) -> anyhow::Result<u8> {
    let program = child::current_exe()?;
    let scratch = tempfile::tempdir()?;
    let limit = Duration::from_secs(args.seed_limit);
    let jobs = jobs(&args)?;
    let parallelism = args.jobs.unwrap_or_else(child::cores).max(1);
    let mut progress = Progress::new(jobs.len() as u64, "seeds, each twice");
    let mut pairs: Vec<Pair> = Vec::new();
    let keep = args.keep_failures.as_deref();
    let runs = jobs.into_iter().enumerate().map(|(index, job)| {
        let dir = scratch.path().join(index.to_string());
        pair(&program, job, dir, limit, keep)
    });
    let mut runs = futures::stream::iter(runs).buffered(parallelism);
    while let Some(pair) = runs.next().await {
        let pair = pair?;
        let bad = pairs.iter().filter(|pair| !pair.passed()).count() + usize::from(!pair.passed());
        if !pair.passed() {
            progress.println(&pair.text());
        }
        pairs.push(pair);
        progress.step(if bad == 0 { "all identical so far".to_owned() } else { format!("{bad} failed") });
    }
    progress.finish();
    match output {
        Output::Json => output::json(&pairs)?,
        Output::Table => print(text(&pairs)),
    }
    let differs = |pair: &Pair| !pair.identical && pair.ended != RunStatus::TimedOut;
    Ok(if pairs.iter().any(|pair| differs(pair) || pair.ended == RunStatus::Violated) {
        exit::VIOLATION
    } else if pairs.iter().any(|pair| pair.ended != RunStatus::Ok) {
        exit::BROKEN
    } else {
        exit::OK
    })
}

fn jobs(args: &Args) -> anyhow::Result<Vec<Job>> {
    let mut scenarios = Vec::new();
    for scenario in &args.scenarios {
        if scenario == "all" {
            scenarios.extend(list::scenarios()?.into_iter().map(|scenario| scenario.name));
        } else {
            scenarios.push(scenario.clone());
        }
    }
    let mut jobs = Vec::new();
    for scenario in &scenarios {
        for network in args.network.each().iter().filter(|network| list::can_run(scenario, **network)) {
            jobs.extend(args.seeds.iter().map(|seed| Job {
                scenario: scenario.clone(),
                seed,
                network: network.as_str().to_owned(),
                trace: Some(args.trace.clone()),
                ..Job::default()
            }));
        }
    }
    if jobs.is_empty() {
        return Err(Exit::usage("none of these scenarios supports that network; leave out --network"));
    }
    Ok(jobs)
}

async fn pair(program: &Path, job: Job, dir: PathBuf, limit: Duration, keep: Option<&Path>) -> anyhow::Result<Pair> {
    let first = child::run(program, job.clone(), dir.join("first"), limit).await?;
    if first.status == RunStatus::Refused {
        return Err(first.usage_error());
    }
    let second = child::run(program, job.clone(), dir.join("second"), limit).await?;
    // The output of a timed-out run depends on the machine's speed, so it is not compared.
    let timed_out = [&first, &second].into_iter().find(|result| result.status == RunStatus::TimedOut);
    let (lines, difference) = if timed_out.is_some() { (0, None) } else { compare(&first, &second)? };
    let replay = Job { trace: None, ..job.clone() }.command();
    let identical = timed_out.is_none() && difference.is_none() && first.status == second.status;
    if let (Some(keep), false) = (keep, identical) {
        let to = keep.join(format!("{}-{}-{}", job.scenario.replace('/', "_"), job.network, job.seed));
        sweep::copy_dir(&first.dir, &to.join("first"))?;
        sweep::copy_dir(&second.dir, &to.join("second"))?;
    }
    let worse = timed_out.unwrap_or(if first.status == RunStatus::Ok { &second } else { &first });
    let ended = worse.status;
    let trouble = worse.failure_message();
    std::fs::remove_dir_all(&dir)?;
    let Job { scenario, seed, network, .. } = job;
    Ok(Pair { scenario, seed, network, identical, ended, lines, difference, replay, trouble })
}

/// Compares trace, history and summary line by line.
fn compare(first: &RunResult, second: &RunResult) -> anyhow::Result<(u64, Option<Difference>)> {
    let mut lines = 0;
    for file in [TRACE_FILE, HISTORY, FILE] {
        let (compared, difference) = compare_files(&first.dir.join(file), &second.dir.join(file), file)?;
        lines += compared;
        if difference.is_some() {
            return Ok((lines, difference));
        }
    }
    Ok((lines, None))
}

/// Returns the number of lines compared and the first difference, if any. A missing file counts as empty.
fn compare_files(first: &Path, second: &Path, file: &str) -> std::io::Result<(u64, Option<Difference>)> {
    let open = |path: &Path| match File::open(path) {
        Ok(file) => Ok(Some(BufReader::new(file))),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    };
    let mut first = open(first)?;
    let mut second = open(second)?;
    let next = |source: &mut Option<BufReader<File>>| -> std::io::Result<Vec<u8>> {
        let mut line = Vec::new();
        if let Some(source) = source {
            source.read_until(b'\n', &mut line)?;
        }
        Ok(line)
    };
    let mut above = std::collections::VecDeque::new();
    for line in 1.. {
        let a = next(&mut first)?;
        let b = next(&mut second)?;
        if a != b {
            let first = display_line(&a);
            let second = display_line(&b);
            let above = above.into_iter().filter_map(|line: Vec<u8>| display_line(&line)).collect();
            return Ok((line, Some(Difference { file: file.to_owned(), line, above, first, second })));
        }
        if a.is_empty() {
            return Ok((line - 1, None));
        }
        above.push_back(a);
        if above.len() > CONTEXT_LINES {
            above.pop_front();
        }
    }
    Ok((0, None))
}

/// Truncates a line for display. Returns `None` at the end of the file.
fn display_line(line: &[u8]) -> Option<String> {
    let cut = &line[..line.len().min(LINE_BYTES_MAX)];
    let more = if cut.len() < line.len() { "…" } else { "" };
    (!line.is_empty()).then(|| format!("{}{more}", String::from_utf8_lossy(cut).trim_end()))
}

impl Pair {
    fn passed(&self) -> bool {
        self.identical && self.ended == RunStatus::Ok
    }

    fn text(&self) -> String {
        let Self { replay, trouble, .. } = self;
        let Some(difference) = &self.difference else {
            let verdict = match (self.ended, self.identical) {
                (RunStatus::TimedOut, _) => "not compared",
                (_, true) => "identical, but both runs failed",
                (_, false) => "the two runs ended differently",
            };
            return format!("{replay}\n  {verdict}: {trouble}");
        };
        let mut text = format!("{replay}\n  the two runs differ at line {} of {}\n", difference.line, difference.file);
        for line in &difference.above {
            text.push_str(&format!("      {line}\n"));
        }
        for (mark, line) in [("1st", &difference.first), ("2nd", &difference.second)] {
            text.push_str(&format!("  {mark} {}\n", line.as_deref().unwrap_or("(end of file)")));
        }
        text.trim_end().to_owned()
    }
}

fn text(pairs: &[Pair]) -> String {
    let mut table = output::table(&["scenario", "network", ">seeds", ">identical", ">lines"]);
    let mut groups: Vec<(&str, &str, u64, u64, u64)> = Vec::new();
    for pair in pairs {
        let same = u64::from(pair.identical);
        let lines = pair.lines;
        match groups.iter_mut().find(|group| group.0 == pair.scenario && group.1 == pair.network) {
            Some(group) => (group.2, group.3, group.4) = (group.2 + 1, group.3 + same, group.4 + lines),
            None => groups.push((&pair.scenario, &pair.network, 1, same, lines)),
        }
    }
    for (scenario, network, seeds, same, lines) in groups {
        let figures = [seeds, same, lines].map(output::thousands);
        table.add_row([[scenario.to_owned(), network.to_owned()].as_slice(), &figures].concat());
    }
    let bad = pairs.iter().filter(|pair| !pair.passed()).count();
    let last = if bad == 0 { "ok: all output was identical".to_owned() } else { format!("failed: {bad} seeds") };
    format!("{}\n{last}\n", output::lines(&table))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tool::{block_on, fake};

    fn compare_text(first: &str, second: Option<&str>) -> (u64, Option<Difference>) {
        let dir = tempfile::tempdir().unwrap();
        let a = dir.path().join("a");
        let b = dir.path().join("b");
        std::fs::write(&a, first).unwrap();
        if let Some(second) = second {
            std::fs::write(&b, second).unwrap();
        }
        compare_files(&a, &b, "trace.txt").unwrap()
    }

    fn pair_fake(scenario: &str) -> Pair {
        let dir = tempfile::tempdir().unwrap();
        let job = Job { scenario: scenario.into(), seed: 3, network: "messages".into(), ..Job::default() };
        block_on(pair(&fake::program(), job, dir.path().join("0"), Duration::from_secs(20), None)).unwrap()
    }

    #[test]
    fn differing_runs_are_detected() {
        assert!(pair_fake("two").passed());
        let bad = pair_fake("unsteady");
        assert!(!bad.identical && bad.text().contains("history.jsonl"), "{}", bad.text());
        let same_but_bad = pair_fake("always");
        assert!(same_but_bad.identical && !same_but_bad.passed(), "{}", same_but_bad.text());
    }

    #[test]
    fn equal_files_have_no_difference() {
        assert_eq!(compare_text("one\ntwo\n", Some("one\ntwo\n")), (2, None));
        assert_eq!(compare_text("", None), (0, None));
    }

    #[test]
    fn first_difference_is_shown_with_context() {
        let (_, found) = compare_text("1\n2\n3\n4\nx\n", Some("1\n2\n3\n4\ny\n"));
        let found = found.unwrap();
        assert_eq!((found.line, found.above), (5, vec!["2".to_owned(), "3".to_owned(), "4".to_owned()]));
        assert_eq!((found.first.as_deref(), found.second.as_deref()), (Some("x"), Some("y")));
    }

    #[test]
    fn truncated_or_missing_file_differs() {
        let (_, found) = compare_text("1\n2\n", Some("1\n"));
        assert_eq!(found.unwrap().second, None);
        let (_, found) = compare_text("1\n", None);
        assert_eq!(found.unwrap().line, 1);
        // A missing final newline is a difference.
        assert!(compare_text("1\n", Some("1")).1.is_some());
    }
}
