//! Signal handling for every long-running command (docs/reference/cli.md#signals).
//!
//! Signals are handled on their own thread, so they work during start-up and while the runtime is stuck.

use std::sync::{Arc, LazyLock};
use std::time::Duration;

use anyhow::Context as _;
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::iterator::Signals;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

/// A signal this soon after the first is the same request: `timeout` signals both the process and its group, and
/// wrappers such as `npm run` forward the Ctrl-C that the terminal has already delivered.
const DUPLICATE_WINDOW: Duration = Duration::from_millis(100);

static IS_INTERRUPTED: LazyLock<watch::Sender<bool>> = LazyLock::new(watch::Sender::default);

/// What SIGHUP does.
pub enum Hangup {
    /// For commands that run in a terminal.
    Stops,
    /// For servers, which reload their certificates.
    Notifies(Arc<Notify>),
}

/// Call this once, before any slow work. The first SIGTERM or SIGINT then completes [`interrupted`], and the second
/// ends the process at once.
pub fn install(hangup: Hangup) -> anyhow::Result<()> {
    let hangup_signal = (matches!(hangup, Hangup::Notifies(_)) || !is_hangup_ignored()).then_some(SIGHUP);
    let mut signals = Signals::new([SIGTERM, SIGINT].into_iter().chain(hangup_signal)).context("handle signals")?;
    let handle = move || {
        let mut first: Option<Instant> = None;
        for signal in &mut signals {
            match (signal, &hangup) {
                (SIGHUP, Hangup::Notifies(reload)) => reload.notify_one(),
                (SIGTERM | SIGINT, _) if first.is_some_and(|at| at.elapsed() > DUPLICATE_WINDOW) => {
                    signal_hook::low_level::exit(128 + signal)
                }
                _ => {
                    first.get_or_insert_with(Instant::now);
                    IS_INTERRUPTED.send_replace(true);
                }
            }
        }
    };
    std::thread::Builder::new().name("signals".into()).spawn(handle).context("handle signals")?;
    Ok(())
}

/// Whether the process was started under `nohup`. Only Linux reports this without unsafe code.
fn is_hangup_ignored() -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| u64::from_str_radix(line.strip_prefix("SigIgn:")?.trim(), 16).ok());
    mask.is_some_and(|mask| mask & (1 << (SIGHUP - 1)) != 0)
}

/// Completes once a signal has asked the process to stop, even if that was before this call. Needs [`install`].
pub async fn interrupted() {
    // Cannot fail: the sender is static.
    let _ = IS_INTERRUPTED.subscribe().wait_for(|is_interrupted| *is_interrupted).await;
}

/// Runs `work`, or drops it and returns `None` once the process is [`interrupted`].
pub async fn unless_interrupted<T>(work: impl Future<Output = T>) -> Option<T> {
    tokio::select! {
        biased;
        () = interrupted() => None,
        result = work => Some(result),
    }
}
