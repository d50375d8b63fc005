//! Describes the machine, the builds and the command behind a report.

use std::path::{Path, PathBuf};
use std::process::Command;

use kindred_core::env::Env;
use kindred_process::output::timestamp;

use super::rounds::System;

pub(super) fn collect(programs: &[(System, PathBuf)], env: &Env) -> Vec<(&'static str, String)> {
    let cpuinfo = std::fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    let model = cpuinfo.lines().find_map(|line| Some(line.strip_prefix("model name")?.split_once(": ")?.1));
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let arguments: Vec<_> = std::env::args_os().skip(1).map(|word| word.to_string_lossy().into_owned()).collect();
    let mut facts = vec![
        ("command", format!("kindred bench {}", arguments.join(" "))),
        ("measured", timestamp(env.clock.wall_ms())),
        ("machine", format!("{cores} cores, {}", model.unwrap_or("unknown processor"))),
    ];
    for (system, program) in programs {
        let version = output(Command::new(program).arg("--version")).lines().next().unwrap_or("unknown").to_owned();
        let is_kindred = matches!(system, System::Kindred | System::Baseline);
        facts.push((system.name(), if is_kindred { format!("{version}, {}", build(program)) } else { version }));
    }
    facts
}

/// The properties of a Kindred build that change its speed.
fn build(program: &Path) -> String {
    let optimization = match output(Command::new(program).arg("opt-level")).trim() {
        "0" | "1" => "NOT OPTIMIZED, so its figures mean nothing".to_owned(),
        level => format!("opt-level {level}"),
    };
    let is_shared = output(Command::new("ldd").arg(program)).contains("librocksdb");
    if is_shared { format!("{optimization}, RocksDB as a shared library") } else { optimization }
}

fn output(command: &mut Command) -> String {
    String::from_utf8_lossy(&command.output().map(|output| output.stdout).unwrap_or_default()).into_owned()
}
