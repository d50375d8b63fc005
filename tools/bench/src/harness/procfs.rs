//! Reads the CPU time and memory of the servers and the load generator from `/proc`.

use std::collections::BTreeMap;
use std::time::Duration;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Stat {
    parent: u32,
    /// User and system time in clock ticks.
    own: u64,
    /// Clock ticks of reaped children.
    reaped: u64,
}

/// Parses proc_pid_stat(5). The process name may contain any character, so fields are counted from the last `)`.
fn parse(text: &str) -> Option<Stat> {
    let fields: Vec<_> = text.rsplit_once(')')?.1.split_whitespace().collect();
    let ticks = |at: usize| fields.get(at)?.parse::<u64>().ok();
    Some(Stat { parent: fields.get(1)?.parse().ok()?, own: ticks(11)? + ticks(12)?, reaped: ticks(13)? + ticks(14)? })
}

fn seconds(ticks: u64) -> f64 {
    ticks as f64 / rustix::param::clock_ticks_per_second() as f64
}

/// Resident set size of a process, or `None` if it has exited.
pub(super) fn resident_bytes(pid: u32) -> Option<u64> {
    parse_size(&std::fs::read_to_string(format!("/proc/{pid}/status")).ok()?, "VmRSS:")
}

/// The part of the resident set that no file backs, or `None` if the process has exited.
pub(super) fn anonymous_bytes(pid: u32) -> Option<u64> {
    parse_size(&std::fs::read_to_string(format!("/proc/{pid}/status")).ok()?, "RssAnon:")
}

/// Parses `VmRSS:    1234 kB` from proc_pid_status(5), where kB is 1,024 bytes.
fn parse_size(status: &str, label: &str) -> Option<u64> {
    let size = status.lines().find_map(|line| line.strip_prefix(label))?;
    Some(size.trim().strip_suffix("kB")?.trim_end().parse::<u64>().ok()? << 10)
}

/// CPU seconds of this process, without the servers that it started.
pub(super) fn own_cpu_seconds() -> f64 {
    let stat = std::fs::read_to_string("/proc/self/stat").ok().and_then(|text| parse(&text));
    stat.map_or(0.0, |stat| seconds(stat.own))
}

/// CPU seconds of these processes and their descendants.
pub(super) fn cpu_seconds(pids: &[u32]) -> f64 {
    if pids.is_empty() {
        return 0.0;
    }
    let all = processes();
    pids.iter().map(|pid| tree_cpu_s(&all, *pid, &|pid, stat| seconds(stat.own).max(scheduled_s(pid)))).sum()
}

/// CPU seconds of a process's live threads, from schedstat. Clock ticks are too coarse: they report zero for hundreds
/// of processes that each ran for less than a tick.
fn scheduled_s(pid: u32) -> f64 {
    let threads = std::fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
    let ns = |thread: std::fs::DirEntry| {
        let text = std::fs::read_to_string(thread.path().join("schedstat")).ok()?;
        text.split_whitespace().next()?.parse::<u64>().ok()
    };
    Duration::from_nanos(threads.filter_map(ns).sum()).as_secs_f64()
}

fn processes() -> BTreeMap<u32, Stat> {
    let entries = std::fs::read_dir("/proc").into_iter().flatten().flatten();
    let read = |entry: std::fs::DirEntry| {
        let pid = entry.file_name().to_str()?.parse().ok()?;
        Some((pid, parse(&std::fs::read_to_string(entry.path().join("stat")).ok()?)?))
    };
    entries.filter_map(read).collect()
}

/// CPU seconds of a process and all its descendants, including reaped ones. `own` returns those of one process.
fn tree_cpu_s(all: &BTreeMap<u32, Stat>, pid: u32, own: &dyn Fn(u32, &Stat) -> f64) -> f64 {
    let Some(stat) = all.get(&pid) else { return 0.0 };
    let children = all.iter().filter(|(child, stat)| stat.parent == pid && **child != pid);
    own(pid, stat) + seconds(stat.reaped) + children.map(|(child, _)| tree_cpu_s(all, *child, own)).sum::<f64>()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stat_parses_name_with_parentheses_and_spaces() {
        let text = "7 (a (b) c) S 3 7 7 0 -1 4194560 100 0 0 0 11 22 33 44 20 0 1 0 500 1000 10 1844";
        assert_eq!(parse(text), Some(Stat { parent: 3, own: 33, reaped: 77 }));
        assert_eq!(parse("7 (short) S 3"), None);
    }

    #[test]
    fn rss_is_parsed_as_kibibytes() {
        assert_eq!(parse_size("Name:\tkindred\nVmRSS:\t    1234 kB\nThreads:\t3", "VmRSS:"), Some(1234 * 1024));
        assert_eq!(parse_size("Name:\tzombie", "VmRSS:"), None);
        assert!(resident_bytes(std::process::id()) > Some(1 << 20));
    }

    #[test]
    fn cpu_time_includes_descendants() {
        let stat = |parent, own, reaped| Stat { parent, own, reaped };
        let all =
            BTreeMap::from([(1, stat(0, 5, 0)), (2, stat(1, 10, 1)), (3, stat(2, 100, 0)), (4, stat(1, 1000, 0))]);
        let own = |_: u32, stat: &Stat| seconds(stat.own);
        assert!((tree_cpu_s(&all, 2, &own) - seconds(111)).abs() < 1e-9);
        assert_eq!(tree_cpu_s(&all, 9, &own), 0.0);
    }

    #[test]
    fn own_process_has_cpu_time() {
        assert!(processes().contains_key(&std::process::id()));
        assert!(cpu_seconds(&[std::process::id()]) > 0.0);
    }
}
