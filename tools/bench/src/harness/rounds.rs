//! Runs a benchmark in rounds. In each round the systems take turns, and every second round reverses their order, so a
//! drift in the machine's speed affects them alike. A turn starts its system alone and on empty directories.

use std::path::{Path, PathBuf};

use anyhow::Context as _;
use clap::value_parser;
use kindred_core::env::Env;
use kindred_process::output::{self, Exit, Output};
use tokio::task::LocalSet;

use super::report::{Report, Round};
use super::{facts, print_status};

#[derive(Debug, clap::Args)]
#[group(skip)]
pub(crate) struct Args {
    /// Systems to measure, comma separated. Only `compare` has the last three [default: all].
    #[arg(long, global = true, value_enum, value_delimiter = ',')]
    systems: Vec<System>,
    /// The `kindred` binary under test [default: this one].
    #[arg(long, global = true, value_name = "PATH", value_parser = binary_path)]
    server: Option<PathBuf>,
    /// Another `kindred` binary, measured in the same rounds. The report adds the ratios of the medians.
    #[arg(long, global = true, value_name = "PATH", value_parser = binary_path)]
    baseline: Option<PathBuf>,
    /// How many times to measure each system. The systems take turns, and the report has their medians.
    #[arg(long, global = true, default_value_t = 3, value_parser = value_parser!(u32).range(1..=100))]
    rounds: u32,
    /// Worker threads per node [default: one per core].
    #[arg(long, global = true, value_parser = value_parser!(u16).range(1..=64))]
    pub(super) threads: Option<u16>,
    /// Log filter for nodes and gateways, in RUST_LOG syntax.
    #[arg(long, global = true, default_value = "warn,openraft=error", value_parser = kindred_process::log_filter::flag)]
    pub(crate) log: String,
    /// Keep the servers' data and logs in this directory, which must be new or empty.
    #[arg(long, global = true, value_name = "DIR")]
    data: Option<PathBuf>,
    /// Save the report to this file as JSON, after each system's turn.
    #[arg(long, global = true, value_name = "FILE")]
    save: Option<PathBuf>,
    /// Output format. The tables are Markdown.
    #[arg(long, global = true, value_enum, default_value_t)]
    output: Output,
}

pub(crate) fn binary_path(text: &str) -> Result<PathBuf, String> {
    let path = std::path::absolute(text).ok().filter(|path| path.is_file());
    path.ok_or_else(|| "no such file; give the path of a `kindred` binary".to_owned())
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
pub(crate) enum System {
    /// The Kindred build under test.
    Kindred,
    /// The Kindred build given with --baseline.
    Baseline,
    /// An etcd cluster of three members.
    Etcd,
    /// A PostgreSQL primary and two standbys. Each commit waits for one standby.
    Postgres,
    /// A Redis master and two replicas. Each write is synced to disk and waits for one replica.
    Redis,
}

impl System {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Kindred => "Kindred",
            Self::Baseline => "Baseline",
            Self::Etcd => "etcd",
            Self::Postgres => "PostgreSQL",
            Self::Redis => "Redis",
        }
    }
}

#[tonic::async_trait(?Send)]
pub(crate) trait Benchmark {
    /// The systems besides Kindred that it can measure.
    fn other_systems(&self) -> Vec<System> {
        Vec::new()
    }

    /// Fails before the first round if this machine cannot run it.
    fn check_machine(&self) -> anyhow::Result<()> {
        Ok(())
    }

    /// Starts the turn's system and measures it once. The figures that it recorded before an error are kept.
    async fn measure(&self, turn: &Turn<'_>, round: &mut Round) -> anyhow::Result<()>;
}

/// One system's part of a round.
pub(crate) struct Turn<'a> {
    pub(crate) args: &'a Args,
    pub(crate) env: &'a Env,
    pub(crate) system: System,
    /// The system's server program.
    pub(crate) program: &'a Path,
    /// An empty directory for the servers' files.
    pub(crate) dir: &'a Path,
}

pub(crate) async fn run(args: &Args, benchmark: &dyn Benchmark) -> anyhow::Result<()> {
    let env = kindred_client::env::real();
    let mut programs = args.programs(args.systems(benchmark.other_systems())?)?;
    benchmark.check_machine()?;
    if let Some(data) = args.data.as_ref().filter(|data| data.read_dir().is_ok_and(|mut it| it.next().is_some())) {
        return Err(Exit::usage(format!("--data {} is not empty; choose an empty or new directory", data.display())));
    }
    let mut report = Report::new(facts::collect(&programs, &env));
    // A file that cannot be written fails the run before it has taken any time.
    args.save(&report).map_err(|error| Exit::usage(format!("{error:#}; give --save another file")))?;
    for number in 1..=args.rounds {
        for (system, program) in &programs {
            print_status(&format!("round {number} of {}: {}", args.rounds, system.name()));
            let temporary = tempfile::Builder::new().prefix("kindred-bench-").tempdir()?;
            let kept = args.data.as_ref().map(|data| data.join(format!("{}-{number}", system.name().to_lowercase())));
            let dir = &std::path::absolute(kept.as_deref().unwrap_or(temporary.path()))?;
            std::fs::create_dir_all(dir).with_context(|| format!("create {}", dir.display()))?;
            let turn = Turn { args, env: &env, system: *system, program, dir };
            let mut round = Round::default();
            // The tasks of devices and connections end with the set.
            if let Err(error) = LocalSet::new().run_until(benchmark.measure(&turn, &mut round)).await {
                round.fail(format!("{error:#}"));
            }
            report.add(*system, round);
            args.save(&report)?;
        }
        programs.reverse();
    }
    match args.output {
        Output::Json => output::json(&report.to_json())?,
        Output::Table => print!("{report}"),
    }
    match report.failures() {
        0 => Ok(()),
        count => Err(Exit::failed(format!("{count} operations or checks failed; the report lists them"))),
    }
}

impl Args {
    /// The selected systems that the benchmark can measure.
    fn systems(&self, others: Vec<System>) -> anyhow::Result<Vec<System>> {
        if self.systems.contains(&System::Baseline) && self.baseline.is_none() {
            return Err(Exit::usage("--systems names the baseline; give its binary with --baseline PATH"));
        }
        let mut systems = vec![System::Kindred];
        systems.extend(self.baseline.as_ref().map(|_| System::Baseline));
        systems.extend(others);
        systems.retain(|system| self.systems.is_empty() || self.systems.contains(system));
        if systems.is_empty() {
            return Err(Exit::usage("no system in --systems takes part in these measurements; add `kindred`"));
        }
        Ok(systems)
    }

    /// Finds each system's server. The error names the packages to install.
    fn programs(&self, systems: Vec<System>) -> anyhow::Result<Vec<(System, PathBuf)>> {
        let server = self.server.clone().map_or_else(kindred_process::server_binary, Ok)?;
        let mut programs = Vec::new();
        let mut packages = Vec::new();
        for system in systems {
            let found = match system {
                System::Kindred => Ok(server.clone()),
                System::Baseline => self.baseline.clone().ok_or("kindred"),
                System::Etcd => find_program("etcd").ok_or("etcd-server"),
                System::Postgres => find_program("initdb").ok_or("postgresql"),
                System::Redis => find_program("redis-server").ok_or("redis-server"),
            };
            match found {
                Ok(program) => programs.push((system, program)),
                Err(package) => packages.push(package),
            }
        }
        if !packages.is_empty() {
            return Err(Exit::usage(format!(
                "a system to compare with is not installed; run `apt-get install {}`, or leave it out of --systems",
                packages.join(" ")
            )));
        }
        Ok(programs)
    }

    fn save(&self, report: &Report) -> anyhow::Result<()> {
        let Some(file) = &self.save else { return Ok(()) };
        std::fs::write(file, format!("{:#}\n", report.to_json())).with_context(|| format!("write {}", file.display()))
    }
}

/// Searches `PATH`, and then Debian's directories for PostgreSQL, newest version first.
fn find_program(name: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let entries = std::fs::read_dir("/usr/lib/postgresql").into_iter().flatten().flatten();
    let mut versions: Vec<_> = entries.map(|entry| entry.path().join("bin")).collect();
    versions.sort();
    let directories = std::env::split_paths(&path).chain(versions.into_iter().rev());
    directories.map(|directory| directory.join(name)).find(|file| file.is_file())
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;

    fn systems(flags: &str) -> anyhow::Result<Vec<System>> {
        let args = crate::Args::try_parse_from(["bench", "compare"].into_iter().chain(flags.split_whitespace()))?;
        args.rounds.systems(vec![System::Etcd])
    }

    #[test]
    fn only_selected_systems_that_the_benchmark_has_take_part() {
        use System::{Baseline, Etcd, Kindred};
        assert_eq!(systems("").unwrap(), [Kindred, Etcd]);
        assert_eq!(systems("--baseline /bin/sh --systems kindred,baseline,redis").unwrap(), [Kindred, Baseline]);
        for (flags, cause) in [
            ("--systems baseline", "--baseline PATH"),
            ("--baseline /nowhere", "no such file"),
            ("--systems redis", "no system"),
        ] {
            assert!(systems(flags).unwrap_err().to_string().contains(cause), "{flags}");
        }
    }
}
