//! Fits a server's connection limits into the limit on open files, so that clients cannot take the descriptors that
//! the store and the health probes need.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Descriptors for standard streams, the runtime, listening sockets, outgoing connections and short-lived files.
const PROCESS_FILES: usize = 96;
/// No connection limit is lowered below this. If that would be needed, the limits stay as they are.
const CONNECTIONS_MIN: usize = 16;

/// A listener's name, for messages, and its connection limit.
pub type ConnectionLimit<'a> = (&'a str, &'a mut usize);

/// Raises the soft limit on open files. If the hard limit cannot hold `reserved` descriptors and all connections,
/// lowers the largest of `limits` and returns a warning.
pub fn fit(reserved: usize, limits: &mut [ConnectionLimit<'_>]) -> anyhow::Result<Option<String>> {
    let reserved = reserved + PROCESS_FILES;
    let open_files_max = raise(reserved + total(limits, usize::MAX));
    Ok(lower(limits, reserved, open_files_max))
}

/// The descriptors that the soft limit leaves beyond `used` and the process's own.
pub fn spare(used: usize) -> usize {
    soft_limit().saturating_sub(used + PROCESS_FILES)
}

/// Raises the soft limit as far as possible and returns it.
fn raise(needed: usize) -> usize {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    // macOS reports an unlimited hard limit but rejects an unlimited soft one.
    for soft in [maximum, Some(needed as u64)].into_iter().flatten() {
        if current.is_some_and(|current| current < soft)
            && setrlimit(Resource::Nofile, Rlimit { current: Some(soft), maximum }).is_ok()
        {
            break;
        }
    }
    soft_limit()
}

fn soft_limit() -> usize {
    getrlimit(Resource::Nofile).current.and_then(|limit| usize::try_from(limit).ok()).unwrap_or(usize::MAX)
}

/// The number of connections if no listener takes more than `cap`.
fn total(limits: &[ConnectionLimit<'_>], cap: usize) -> usize {
    limits.iter().map(|(_, limit)| cap.min(**limit)).sum()
}

fn lower(limits: &mut [ConnectionLimit<'_>], reserved: usize, open_files_max: usize) -> Option<String> {
    let needed = reserved + total(limits, usize::MAX);
    if needed <= open_files_max {
        return None;
    }
    let advice = format!("raise the hard limit to {needed} (`ulimit -Hn`, or LimitNOFILE in systemd)");
    let fits = |cap: &usize| reserved + total(limits, *cap) <= open_files_max;
    let Some(cap) = (CONNECTIONS_MIN..).take_while(fits).last() else {
        let least = reserved + total(limits, CONNECTIONS_MIN);
        return Some(format!(
            "the limit on open files is {open_files_max}, and below {least} the store may run out of them; {advice}"
        ));
    };
    let mut changes = Vec::new();
    for (name, limit) in limits.iter_mut().filter(|(_, limit)| **limit > cap) {
        changes.push(format!("{name} from {limit} to {cap}"));
        **limit = cap;
    }
    let changes = changes.join(", ");
    Some(format!("the limit on open files is {open_files_max}, which lowers connection limits: {changes}; {advice}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_largest_limits_are_lowered_first() {
        let lowered = |open_files_max| {
            let mut large = 4_000;
            let mut small = 200;
            let warning = lower(&mut [("large", &mut large), ("small", &mut small)], 600, open_files_max);
            (large, small, warning.is_some())
        };
        assert_eq!(lowered(4_800), (4_000, 200, false));
        assert_eq!(lowered(4_799), (3_999, 200, true));
        assert_eq!(lowered(801), (100, 100, true));
        assert_eq!(lowered(632), (16, 16, true));
        assert_eq!([lowered(631), lowered(0)], [(4_000, 200, true); 2]);
    }
}
