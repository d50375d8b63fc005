//! Prints the comparison as tables or JSON.

use std::path::Path;
use std::process::Command;

use kindred_cli::output::{self, Output, table, timestamp};
use kindred_cli::process::server_binary;
use kindred_core::env::Env;
use serde_json::{Value, json};

use super::failover::Gaps;
use super::results::{Point, Results, System, Workload, median, ratio};
use super::targets::{LeaderStability, TargetResult, Verdict, evaluate};
use super::{Args, Programs};

pub(super) struct Report {
    pub(super) results: Results,
    pub(super) gaps: Gaps,
    pub(super) stability: LeaderStability,
    /// Name-value pairs that describe the machine, build and command.
    pub(super) environment: Vec<(&'static str, String)>,
}

pub(super) struct Row {
    pub(super) point: Point,
    /// The cells after workload, system and concurrency, or the reason for rejection.
    pub(super) cells: Result<[String; 6], String>,
}

pub(super) const COLUMN_HEADERS: [&str; 6] =
    ["per second", "lowest to highest", "Kindred ÷ it", "p50 ms", "p99 ms", "cores"];

impl Report {
    pub(super) fn new(
        args: &Args,
        programs: &Programs,
        env: &Env,
        (results, gaps, stability): (Results, Gaps, LeaderStability),
    ) -> Self {
        let cores = std::thread::available_parallelism().map_or(0, usize::from);
        let mut environment = vec![
            ("measured", timestamp(env.clock.wall_ms())),
            ("commit", first_output_line(Command::new("git").args(["rev-parse", "--short", "HEAD"]))),
            ("optimisation", optimisation()),
            ("machine", format!("{cores} cores, Linux {}", first_line("/proc/sys/kernel/osrelease"))),
            ("load average at the end", first_line("/proc/loadavg")),
            ("command", format!("bench {}", std::env::args().skip(1).collect::<Vec<_>>().join(" "))),
            ("rounds", format!("{}, the systems in turn; {} s each", args.rounds, args.seconds)),
        ];
        let mut version = |name, program: Option<&Path>| {
            if let Some(program) = program {
                environment.push((name, first_output_line(Command::new(program).arg("--version"))));
            }
        };
        version("etcd", programs.etcd.as_deref());
        version("PostgreSQL", programs.postgres.as_deref());
        version("Redis", programs.redis.as_deref());
        Self { results, gaps, stability, environment }
    }

    pub(super) fn rejected(&self) -> usize {
        self.results.rejected().len() + self.gaps.rejected.len()
    }

    pub(super) fn target_results(&self) -> Vec<TargetResult> {
        evaluate(&self.results, &self.gaps, self.stability)
    }

    /// Rows sorted by workload, concurrency and system.
    pub(super) fn rows(&self) -> Vec<Row> {
        let kindred = |point: Point| self.results.summary(Point { system: System::Kindred, ..point }).ok();
        let row = |point: &Point| {
            let cells = self.results.summary(*point).map(|summary| {
                let ratio = match point.system {
                    System::Kindred => None,
                    _ => kindred(*point).and_then(|kindred| ratio(kindred.per_second, summary.per_second)),
                };
                [
                    format!("{:.0}", summary.per_second),
                    format!("{:.0} to {:.0}", summary.per_second_range.0, summary.per_second_range.1),
                    ratio.map_or_else(String::new, |ratio| format!("{ratio:.2}")),
                    format!("{:.1}", summary.p50_ms),
                    format!("{:.1}", summary.p99_ms),
                    format!("{:.2} + {:.2}", summary.server_cores, summary.generator_cores),
                ]
            });
            Row { point: *point, cells }
        };
        self.results.0.keys().map(row).collect()
    }

    pub(super) fn print(&self, format: Output) -> anyhow::Result<()> {
        if format == Output::Json {
            return output::json(&self.to_json());
        }
        let mut grid = table(&[&["", "", "in flight"][..], &COLUMN_HEADERS].concat());
        for Row { point, cells } in self.rows() {
            let mut row = vec![
                point.workload.name(point.system).to_owned(),
                point.system.name().to_owned(),
                point.in_flight.to_string(),
            ];
            match cells {
                Ok(cells) => row.extend(cells),
                Err(reason) => row.push(format!("REJECTED: {reason}")),
            }
            grid.add_row(row);
        }
        println!("{grid}\n");
        if let Some(line) = self.gap_summary() {
            println!("{line}\n");
        }
        let mut grid = table(&["", "ratio", "target", ""]);
        for result in self.target_results() {
            let (ratio, label) = verdict_cells(&result.verdict);
            grid.add_row(vec![result.name, ratio, result.target, label]);
        }
        println!("{grid}\n");
        print!("{}", output::fields(&self.environment));
        println!(
            "cores: CPU use of the servers + the single-threaded load generator; the systems not being measured run \
             idle"
        );
        Ok(())
    }

    pub(super) fn gap_summary(&self) -> Option<String> {
        let describe = |name: &str, gaps: &[f64]| {
            let worst = gaps.iter().copied().fold(0.0, f64::max);
            let median_ms = median(gaps.to_vec()).unwrap_or_default();
            format!("{name} median {median_ms:.0} ms, worst {worst:.0} ms over {} kills", gaps.len())
        };
        if self.gaps.kindred_ms.is_empty() && self.gaps.rejected.is_empty() {
            return None;
        }
        let rejected = self.gaps.rejected.iter().map(|reason| format!("; REJECTED: {reason}")).collect::<String>();
        Some(format!(
            "Gap in writes after SIGKILL of the leader, with 64 writers:\n{}; {}{rejected}",
            describe("Kindred", &self.gaps.kindred_ms),
            describe("etcd", &self.gaps.etcd_ms)
        ))
    }

    fn to_json(&self) -> Value {
        let point = |(point, samples): (&Point, &Vec<super::results::Sample>)| {
            let mut value = match self.results.summary(*point) {
                Ok(summary) => json!({ "per_second": summary.per_second, "p50_ms": summary.p50_ms,
                    "p99_ms": summary.p99_ms, "server_cores": summary.server_cores,
                    "generator_cores": summary.generator_cores }),
                Err(reason) => json!({ "rejected": reason }),
            };
            value["system"] = json!(point.system.name());
            value["work"] = json!(point.workload.name(point.system));
            value["in_flight"] = json!(point.in_flight);
            value["samples_per_second"] = samples.iter().map(|sample| sample.per_second).collect();
            value
        };
        let result = |result: TargetResult| {
            let (ratio, label) = match result.verdict {
                Verdict::Pass(ratio) => (json!(ratio), "PASS".to_owned()),
                Verdict::Miss(ratio) => (json!(ratio), "MISS".to_owned()),
                Verdict::Inconclusive(reason) => (Value::Null, reason),
            };
            json!({ "what": result.name, "target": result.target, "ratio": ratio, "verdict": label })
        };
        let facts: serde_json::Map<_, _> = self.environment.iter().map(|(k, v)| ((*k).to_owned(), json!(v))).collect();
        json!({
            "facts": facts,
            "points": self.results.0.iter().map(point).collect::<Value>(),
            "gaps_ms": { "kindred": self.gaps.kindred_ms, "etcd": self.gaps.etcd_ms, "rejected": self.gaps.rejected },
            "targets": self.target_results().into_iter().map(result).collect::<Vec<_>>(),
        })
    }
}

pub(super) fn verdict_cells(verdict: &Verdict) -> (String, String) {
    match verdict {
        Verdict::Pass(ratio) => (format!("{ratio:.2}"), "PASS".to_owned()),
        Verdict::Miss(ratio) => (format!("{ratio:.2}"), "MISS".to_owned()),
        Verdict::Inconclusive(reason) => (String::new(), reason.clone()),
    }
}

pub(super) fn is_kindred_only(workload: Workload) -> bool {
    !matches!(workload, Workload::Link | Workload::Read)
}

fn optimisation() -> String {
    let level = server_binary().map(|binary| first_output_line(Command::new(binary).arg("opt-level")));
    match level.as_deref().unwrap_or("unknown") {
        "0" | "1" => {
            "opt-level 0 or 1: Kindred's results are NOT meaningful; build with opt-level 2 or higher".to_owned()
        }
        level => format!("opt-level {level}"),
    }
}

fn first_output_line(command: &mut Command) -> String {
    let output = command.output().map(|output| output.stdout).unwrap_or_default();
    String::from_utf8_lossy(&output).lines().next().unwrap_or("unknown").to_owned()
}

fn first_line(file: &str) -> String {
    std::fs::read_to_string(file).ok().and_then(|text| Some(text.lines().next()?.to_owned())).unwrap_or_default()
}
