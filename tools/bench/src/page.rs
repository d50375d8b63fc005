//! What the benchmarks with a generated page share: saved results, facts about the machine, and Markdown text.

use std::path::Path;
use std::process::Command;

use anyhow::Context as _;
use kindred_core::env::Env;
use kindred_process::output::{Exit, thousands, timestamp};
use serde::de::DeserializeOwned;
use serde_json::Value;

const LINE_COLUMNS_MAX: usize = 120;

/// Fails before a long run, instead of after it, if its results could not be written.
pub(crate) fn check_destination(file: &Path) -> anyhow::Result<()> {
    if !std::path::absolute(file)?.parent().is_some_and(Path::is_dir) || file.is_dir() {
        return Err(Exit::usage(format!("cannot write {}; name a file in an existing directory", file.display())));
    }
    Ok(())
}

/// Replaces the file in one step, so that an interrupted run leaves a complete one.
pub(crate) fn save(file: &Path, results: &Value) -> anyhow::Result<()> {
    let draft = file.with_added_extension("new");
    let written = std::fs::write(&draft, format!("{results:#}\n"));
    written.and_then(|()| std::fs::rename(&draft, file)).with_context(|| format!("write {}", file.display()))
}

/// Reads what the subcommand `benchmark` has saved.
pub(crate) fn load<T: DeserializeOwned>(file: &Path, benchmark: &str) -> anyhow::Result<T> {
    let text = kindred_process::text_file::read(file).with_context(|| format!("read {}", file.display()))?;
    serde_json::from_str(&text).map_err(|error| {
        Exit::usage(format!("{} is not a result of `kindred bench {benchmark} --save`: {error}", file.display()))
    })
}

/// Describes the machine, the build of `server` and the command.
pub(crate) fn machine_facts(server: &Path, env: &Env) -> Vec<(&'static str, String)> {
    let cpu = std::fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    let cpu = cpu.lines().find_map(|line| line.strip_prefix("model name")?.split_once(": ")).unwrap_or_default().1;
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    vec![
        ("measured", timestamp(env.clock.wall_ms())),
        ("commit", first_output_line(Command::new("git").args(["rev-parse", "--short", "HEAD"]))),
        ("optimisation", optimisation(server)),
        ("machine", format!("{cores} cores, {cpu}, Linux {}", first_line("/proc/sys/kernel/osrelease"))),
        ("command", format!("kindred bench {}", command_line())),
        ("Kindred", format!("{}, {}", version(server), rocksdb_build(server))),
    ]
}

pub(crate) fn version(program: &Path) -> String {
    first_output_line(Command::new(program).arg("--version"))
}

/// The arguments, without the directories of absolute paths, which mean nothing on another machine.
fn command_line() -> String {
    let shorten = |argument: String| match argument.strip_prefix('/').and_then(|path| path.rsplit('/').next()) {
        Some(name) => format!("…/{name}"),
        None => argument,
    };
    let arguments = std::env::args_os().skip(1).map(|argument| shorten(argument.to_string_lossy().into_owned()));
    arguments.collect::<Vec<_>>().join(" ")
}

pub(crate) fn optimisation(server: &Path) -> String {
    match first_output_line(Command::new(server).arg("opt-level")).as_str() {
        "0" | "1" => "opt-level 0 or 1: the results are NOT meaningful; build with opt-level 2 or higher".to_owned(),
        level => format!("opt-level {level}"),
    }
}

/// How a `kindred` binary links RocksDB.
pub(crate) fn rocksdb_build(server: &Path) -> &'static str {
    let listed = Command::new("ldd").arg(server).output().map(|output| output.stdout).unwrap_or_default();
    rocksdb_among(&String::from_utf8_lossy(&listed))
}

/// `libraries` is the output of `ldd`.
fn rocksdb_among(libraries: &str) -> &'static str {
    if libraries.contains("librocksdb") {
        "RocksDB as a shared library (conda-forge's has no hardware CRC32C)"
    } else if libraries.is_empty() {
        "unknown RocksDB build"
    } else {
        "RocksDB linked statically"
    }
}

fn first_output_line(command: &mut Command) -> String {
    let output = command.output().map(|output| output.stdout).unwrap_or_default();
    String::from_utf8_lossy(&output).lines().next().unwrap_or("unknown").to_owned()
}

pub(crate) fn first_line(file: &str) -> String {
    std::fs::read_to_string(file).ok().and_then(|text| Some(text.lines().next()?.to_owned())).unwrap_or_default()
}

/// Formats a number with at least three significant digits, or two below 1.
pub(crate) fn number(value: f64) -> String {
    match value {
        ..10.0 => format!("{value:.2}"),
        ..100.0 => format!("{value:.1}"),
        _ => thousands(value.round() as u64),
    }
}

/// Wraps plain text as a list item, and escapes what Markdown would interpret.
pub(crate) fn list_item(plain: &str) -> String {
    let mut lines = vec!["-".to_owned()];
    for word in plain.split_whitespace() {
        let escape = |c: char| "\\`*<[|".contains(c).then_some('\\').into_iter().chain([c]);
        let word: String = word.chars().flat_map(escape).collect();
        match lines.last_mut() {
            Some(line) if line.chars().count() + word.chars().count() < LINE_COLUMNS_MAX => {
                *line += &format!(" {word}")
            }
            _ => lines.push(format!("  {word}")),
        }
    }
    lines.join("\n") + "\n"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rocksdb_build_follows_from_the_linked_libraries() {
        let libc = "\tlibc.so.6 => /lib/libc.so.6 (0x1)\n";
        assert!(rocksdb_among(&format!("{libc}\tlibrocksdb.so.11 => not found\n")).contains("shared"));
        assert!(rocksdb_among(libc).contains("statically"));
        assert!(rocksdb_build(Path::new("/nowhere")).contains("unknown"));
    }
}
