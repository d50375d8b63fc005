//! Measures the gap in successful writes after SIGKILL of the leader, for Kindred and etcd. Concurrent writers keep the
//! machine busy; each retries its write on any node until it succeeds.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use anyhow::Context as _;
use rustix::process::{Pid, Signal, kill_process};
use tokio::time::Instant;

use crate::harness::meter::Meter;
use crate::harness::report::{Figure, Round, Unit};
use crate::stores::{Store, Write};

const WRITES: usize = 1_600;
const WRITERS: usize = 64;
/// The leader is killed after 1/N of the writes.
const KILL_AFTER_DIVISOR: usize = 4;
/// Deadline for one write, including retries.
const WRITE_TIMEOUT: Duration = Duration::from_secs(30);
/// Attempt timeout while the cluster accepts writes.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(2);
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

const GAP: Figure = Figure::new("write_gap_ms", "Pause in writes after the leader's process is killed", Unit::Millis);

/// Does nothing in a system without elections. The store has had `earlier_writes`, and its leader stays down.
pub(super) async fn measure(
    store: &mut dyn Store,
    earlier_writes: usize,
    accounts: usize,
    round: &mut Round,
) -> anyhow::Result<()> {
    let Some(leader) = store.leader_pid().and_then(|pid| Pid::from_raw(pid.try_into().ok()?)) else { return Ok(()) };
    let writes: Vec<_> = (0..WRITES).map(|number| Write::new(earlier_writes + number, accounts)).collect();
    store.prepare(&writes).await?;
    Meter::new(store.pids()).wait_idle(IDLE_TIMEOUT).await;
    let attempt = async |writer, failures, number: usize| store.write(writer, failures, writes[number]).await;
    // Waiting for the exit would delay replies that have already arrived, and so shorten the gap.
    let kill = || kill_process(leader, Signal::KILL).context("kill the leader");
    round.record(GAP, measure_gap(WRITES, attempt, kill).await?);
    Ok(())
}

/// Attempt timeout during the outage: 50 to 160 ms. A request that was forwarded to the dead leader may get no reply,
/// so a longer timeout would dominate the gap. It differs by writer, so that some writer is always about to retry. The
/// last eight writers wait 250 ms to 2 s, so that a new leader's replies count even if they are slow.
fn outage_timeout(writer: usize) -> Duration {
    Duration::from_millis(match (writer + 8).checked_sub(WRITERS) {
        Some(slow) => 250 * (slow as u64 + 1),
        None => 50 + 2 * writer as u64,
    })
}

/// The pause after a failed attempt: 10 to 26 ms.
fn retry_pause(writer: usize) -> Duration {
    Duration::from_micros(10_000 + 250 * writer as u64)
}

/// The longest interval between successful writes that ends after the kill, if any write succeeded after it.
fn longest_gap(mut done: Vec<Instant>, killed: Instant) -> Option<Duration> {
    done.sort();
    let pairs = done.windows(2).filter(|pair| pair[1] > killed);
    pairs.map(|pair| pair[1].duration_since(pair[0])).max()
}

/// Runs `writes` writes, calls `kill` partway through, and returns the longest gap in ms. `attempt` receives the
/// writer, its failures so far, and the number of the write.
async fn measure_gap(
    writes: usize,
    attempt: impl AsyncFn(usize, usize, usize) -> anyhow::Result<()>,
    kill: impl Fn() -> anyhow::Result<()>,
) -> anyhow::Result<f64> {
    let next = Cell::new(0);
    let killed = Cell::new(None);
    let is_down = Cell::new(false);
    let done = RefCell::new(Vec::with_capacity(writes));
    let write = async |writer: usize, failures: &mut usize, number: usize| {
        let deadline = Instant::now() + WRITE_TIMEOUT;
        loop {
            let is_after_kill = killed.get().is_some();
            let timeout = if is_down.get() { outage_timeout(writer) } else { ATTEMPT_TIMEOUT };
            let error = match tokio::time::timeout(timeout, attempt(writer, *failures, number)).await {
                Ok(Ok(())) => {
                    is_down.set(is_down.get() && !is_after_kill);
                    return Ok(());
                }
                Ok(Err(error)) => error,
                Err(_) => anyhow::anyhow!("timed out"),
            };
            anyhow::ensure!(Instant::now() < deadline, "a write failed: {error:#}");
            *failures += 1;
            tokio::time::sleep(retry_pause(writer)).await;
        }
    };
    let writers = (0..WRITERS).map(async |writer| {
        let mut failures = 0;
        while next.get() < writes {
            write(writer, &mut failures, next.replace(next.get() + 1)).await?;
            // Once no write is left to start, a pause between the last slow writers is no outage.
            if next.get() >= writes {
                break;
            }
            done.borrow_mut().push(Instant::now());
            if done.borrow().len() == writes / KILL_AFTER_DIVISOR {
                kill()?;
                killed.set(Some(Instant::now()));
                is_down.set(true);
            }
        }
        anyhow::Ok(())
    });
    futures::future::try_join_all(writers).await?;
    let gap = killed.get().and_then(|killed| longest_gap(done.take(), killed));
    Ok(gap.context("no write succeeded after the kill")?.as_secs_f64() * 1000.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gap_is_longest_interval_ending_after_kill() {
        let start = Instant::now();
        let at = |ms: &[u64]| ms.iter().map(|ms| start + Duration::from_millis(*ms)).collect::<Vec<_>>();
        let killed = start + Duration::from_millis(1_000);
        // A gap before the kill is ignored, and completions may be recorded out of order.
        let done = at(&[0, 900, 1_850, 990, 1_010, 1_900]);
        assert_eq!(longest_gap(done, killed), Some(Duration::from_millis(840)));
        assert_eq!(longest_gap(at(&[0, 900]), killed), None);
    }

    /// On simulated time. Requests during the outage are lost without a reply, which is the worst case for the writers.
    #[tokio::test(start_paused = true)]
    async fn retries_do_not_hide_a_short_failover() {
        for outage_ms in [100, 250, 1_000] {
            let elected = Cell::new(None);
            let done = Cell::new(0);
            let attempt = async |_: usize, node: usize, _: usize| {
                let is_lost = elected.get().is_some_and(|at| Instant::now() < at);
                tokio::time::sleep(Duration::from_millis(2)).await;
                if elected.get().is_some() && node.is_multiple_of(3) {
                    anyhow::bail!("connection refused");
                } else if is_lost {
                    std::future::pending::<()>().await;
                }
                done.set(done.get() + 1);
                Ok(())
            };
            let kill = || {
                assert_eq!(done.get(), 250);
                elected.set(Some(Instant::now() + Duration::from_millis(outage_ms)));
                Ok(())
            };
            let excess_ms = measure_gap(1_000, attempt, kill).await.unwrap() - outage_ms as f64;
            assert!((0.0..=20.0).contains(&excess_ms), "{excess_ms} ms more than the outage of {outage_ms} ms");
            assert_eq!(done.get(), 1_000);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn write_that_never_succeeds_rejects_the_kill() {
        let attempt =
            async |_: usize, _: usize, number: usize| if number == 999 { anyhow::bail!("lost") } else { Ok(()) };
        assert!(measure_gap(1_000, attempt, || Ok(())).await.unwrap_err().to_string().contains("lost"));
    }
}
