//! Traces a node with strace to find out when a log entry was written and synced.
//!
//! The node runs as strace's child, which needs no privileges (Yama forbids attaching to other processes). strace
//! records a call before the thread resumes, so every call that led to a reply is in the trace when the reply arrives.

use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, bail};
use kindred_core::id::ShardId;

/// Prefix of the trace files in a node's directory, one file per thread.
const PREFIX: &str = "strace";

#[derive(Clone, Debug, PartialEq)]
pub struct Call {
    pub name: String,
    /// Path of the file descriptor in the first argument.
    pub path: String,
    pub bytes: Vec<u8>,
    pub succeeded: bool,
    /// Start time, in microseconds since the Unix epoch.
    pub began_us: u64,
    /// Return time, or slightly later.
    pub ended_us: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SyncTimes {
    pub written_us: u64,
    /// When a later sync of the same file started.
    pub sync_began_us: u64,
    pub synced_us: u64,
}

/// Checks that strace is installed and can trace. The error says how to fix it.
pub fn check_strace() -> anyhow::Result<()> {
    match Command::new("strace").args(["-f", "-o", "/dev/null", "true"]).output() {
        Ok(output) if output.status.success() => Ok(()),
        Ok(output) => bail!(
            "strace cannot trace here; if a sandbox or seccomp forbids ptrace, allow it (docker run --cap-add \
             SYS_PTRACE): {}",
            String::from_utf8_lossy(&output.stderr).trim()
        ),
        Err(_) => {
            bail!("strace is missing; install it (Debian, Ubuntu: apt-get install strace; Fedora: dnf install strace)")
        }
    }
}

/// Wraps the command in strace, which records its writes and syncs in files under `dir`.
pub(crate) fn under_strace(command: &Command, dir: &Path) -> Command {
    let mut traced = Command::new("strace");
    // One file per thread, so that calls are not interleaved. Record wall-clock time, duration, descriptor paths and
    // all bytes in hex. With seccomp-bpf, only the traced calls stop their thread.
    traced.args(["-ff", "--seccomp-bpf", "-ttt", "-T", "-y", "-xx", "-s", "1048576"]);
    traced.args(["-e", "trace=write,pwrite64,writev,fdatasync,fsync", "-e", "signal=none"]);
    traced.arg("-o").arg(dir.join(PREFIX)).arg("--").arg(command.get_program()).args(command.get_args());
    for (name, value) in command.get_envs() {
        match value {
            Some(value) => traced.env(name, value),
            None => traced.env_remove(name),
        };
    }
    traced
}

pub(crate) fn read(dir: &Path) -> anyhow::Result<Vec<Call>> {
    let mut calls = Vec::new();
    for entry in std::fs::read_dir(dir)? {
        let path = entry?.path();
        let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
        if name.starts_with(PREFIX) {
            let text = std::fs::read_to_string(&path).with_context(|| format!("read {}", path.display()))?;
            calls.extend(text.lines().filter_map(parse));
        }
    }
    Ok(calls)
}

/// Parses `1764280000.123456 write(12<…>, "\x01\x02", 2) = 2 <0.000034>`, where the path is in hex too.
fn parse(line: &str) -> Option<Call> {
    let (began, rest) = line.split_once(' ')?;
    let began_us = micros(began)?;
    let (name, rest) = rest.split_once('(')?;
    let (path, rest) = rest.split_once('<')?.1.split_once('>')?;
    let (arguments, result) = rest.rsplit_once(") = ")?;
    let (result, took) = result.rsplit_once(" <")?;
    let took_us = micros(took.strip_suffix('>')?)?;
    Some(Call {
        name: name.to_owned(),
        path: String::from_utf8_lossy(&unescape(path)).into_owned(),
        bytes: strings(arguments),
        succeeded: !result.starts_with('-'),
        began_us,
        ended_us: began_us + took_us,
    })
}

/// The bytes that a traced call wrote: the decoded hex strings of its arguments (`writev` has one per buffer).
fn strings(arguments: &str) -> Vec<u8> {
    arguments.split('"').skip(1).step_by(2).flat_map(unescape).collect()
}

fn unescape(text: &str) -> Vec<u8> {
    text.split("\\x").skip(1).filter_map(|hex| u8::from_str_radix(hex, 16).ok()).collect()
}

fn micros(seconds: &str) -> Option<u64> {
    let (whole, fraction) = seconds.split_once('.')?;
    Some(whole.parse::<u64>().ok()? * 1_000_000 + format!("{fraction:0<6}").get(..6)?.parse::<u64>().ok()?)
}

/// Finds the first write of this log entry to a WAL file, and the first sync of that file that started after it.
pub fn sync_times(calls: &[Call], shard: ShardId, index: u64) -> Option<SyncTimes> {
    // RocksDB's WAL stores keys verbatim after their length. A log entry's key is shard ‖ index, big-endian
    // (crates/store/src/keys/mod.rs); that format is stable.
    let mut key = vec![12];
    key.extend_from_slice(&shard.0.to_be_bytes());
    key.extend_from_slice(&index.to_be_bytes());
    let is_write = |call: &&Call| call.name.contains("write") && call.path.ends_with(".log") && call.succeeded;
    let holds_key = |call: &&Call| call.bytes.windows(key.len()).any(|bytes| bytes == key);
    let written = calls.iter().filter(is_write).filter(holds_key).min_by_key(|call| call.began_us)?;
    let is_sync = |call: &&Call| call.name.ends_with("sync") && call.path == written.path && call.succeeded;
    let after = calls.iter().filter(is_sync).filter(|call| call.began_us >= written.ended_us);
    let sync = after.min_by_key(|call| call.ended_us)?;
    Some(SyncTimes { written_us: written.ended_us, sync_began_us: sync.began_us, synced_us: sync.ended_us })
}

/// Returns microseconds since the Unix epoch, on the same clock as strace's `-ttt`.
#[expect(clippy::disallowed_methods, reason = "compared with strace's wall clock, on the same machine")]
pub fn now_us() -> u64 {
    let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
    since.map_or(0, |since| u64::try_from(since.as_micros()).unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEY: &str = r"\x0c\x00\x00\x00\x64\x00\x00\x00\x00\x00\x00\x00\x07";

    fn synced_in(lines: &[String]) -> Option<SyncTimes> {
        let calls: Vec<_> = lines.iter().map(|line| parse(line).unwrap()).collect();
        sync_times(&calls, ShardId(100), 7)
    }

    fn escape(text: &str) -> String {
        text.bytes().map(|byte| format!("\\x{byte:02x}")).collect()
    }

    fn write(at: &str) -> String {
        format!(r#"{at} write(9<{}>, "\xaa{KEY}\xbb", 15) = 15 <0.000010>"#, escape("/d/000004.log"))
    }

    fn sync(at: &str, file: &str, result: &str) -> String {
        format!("{at} fdatasync(9<{}>) = {result} <0.000200>", escape(&format!("/d/{file}")))
    }

    #[test]
    fn only_a_sync_after_the_write_counts() {
        let good = sync("5.000020", "000004.log", "0");
        let found = synced_in(&[write("5.000000"), good.clone()]).unwrap();
        assert_eq!(found, SyncTimes { written_us: 5_000_010, sync_began_us: 5_000_020, synced_us: 5_000_220 });
        let early = sync("5.000005", "000004.log", "0");
        assert_eq!(synced_in(&[write("5.000000"), early.clone()]), None, "the sync started before the write returned");
        assert_eq!(synced_in(&[early, write("5.000000"), good]), Some(found));
    }

    #[test]
    fn failed_or_unrelated_syncs_do_not_count() {
        assert_eq!(synced_in(&[write("5.000000"), sync("5.000020", "000004.log", "-1 EIO (x)")]), None);
        assert_eq!(synced_in(&[write("5.000000"), sync("5.000020", "000005.log", "0")]), None);
        let other = write("5.000000").replace(r"\x07", r"\x08");
        assert_eq!(synced_in(&[other, sync("5.000020", "000004.log", "0")]), None);
    }

    #[test]
    fn other_lines_are_skipped() {
        for line in ["", "5.1 +++ exited with 0 +++", "5.1 write(9</d/000004.log>, \"\\x01\" <unfinished ...>"] {
            assert_eq!(parse(line), None, "{line}");
        }
    }
}
