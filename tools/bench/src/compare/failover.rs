//! Measures the gap in successful writes after SIGKILL of the leader, for Kindred and etcd. Concurrent writers keep the
//! machine busy; each retries its write on any node until it succeeds.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use anyhow::Context as _;
use kindred_client::{Client, RetryPolicy};
use kindred_core::id::{AccountId, RegionIndex};
use tokio::time::Instant;

use super::etcd::Etcd;
use super::results::{median, ratio};
use super::store::{Peer, next_worker_account};
use crate::loadgen::stats::error_label;

use crate::harness::fixtures::TicketOrigin;
use crate::harness::{Harness, spinner};

const IN_FLIGHT: usize = 64;
/// The leader is killed after 1/N of the writes.
const KILL_AFTER_DIVISOR: usize = 4;
/// Deadline for one write, including retries.
const WRITE_TIMEOUT: Duration = Duration::from_secs(30);
/// Attempt timeout of the first writer. Each further writer adds `ATTEMPT_STEP`, which staggers retries. A request lost
/// with the leader gets no reply, so a longer timeout would dominate the measured gap.
const ATTEMPT_MIN: Duration = Duration::from_millis(200);
const ATTEMPT_STEP: Duration = Duration::from_millis(4);
const RETRY_INTERVAL: Duration = Duration::from_millis(20);
const LEADER_TIMEOUT: Duration = Duration::from_secs(20);
const READY_TIMEOUT: Duration = Duration::from_secs(60);

/// The gap in writes after each leader kill, and the errors of kills that gave no valid measurement.
#[derive(Default)]
pub(super) struct Gaps {
    pub(super) kindred_ms: Vec<f64>,
    pub(super) etcd_ms: Vec<f64>,
    pub(super) rejected: Vec<String>,
}

impl Gaps {
    /// Kindred's median gap divided by etcd's.
    pub(super) fn ratio(&self) -> Result<f64, String> {
        if let Some(reason) = self.rejected.first() {
            return Err(reason.clone());
        }
        let medians = median(self.kindred_ms.clone()).zip(median(self.etcd_ms.clone()));
        let (kindred_median, etcd_median) = medians.ok_or("not measured")?;
        ratio(kindred_median, etcd_median).ok_or_else(|| "the baseline is zero".to_owned())
    }

    pub(super) fn record(gaps: &mut Vec<f64>, rejected: &mut Vec<String>, kill: anyhow::Result<f64>) {
        match kill {
            Ok(gap_ms) => gaps.push(gap_ms),
            Err(error) => rejected.push(format!("{error:#}")),
        }
    }
}

fn attempt_timeout(worker: usize) -> Duration {
    ATTEMPT_MIN + ATTEMPT_STEP * u32::try_from(worker).unwrap_or(u32::MAX)
}

/// The longest interval between successful writes that ends after the kill, if any write succeeded after it.
fn longest_gap(mut done: Vec<Instant>, killed: Instant) -> Option<Duration> {
    done.sort();
    let pairs = done.windows(2).filter(|pair| pair[1] > killed);
    pairs.map(|pair| pair[1].duration_since(pair[0])).max()
}

/// Runs `writes` writes, calls `kill` partway through, and returns the longest gap in ms.
async fn measure_gap(
    writes: usize,
    write: impl AsyncFn(usize, usize) -> Result<(), String>,
    kill: impl FnOnce(),
) -> anyhow::Result<f64> {
    let (next, failed) = (Cell::new(0), RefCell::new(None));
    let done = RefCell::new(Vec::with_capacity(writes));
    let kill_due = tokio::sync::Notify::new();
    let writers = (0..IN_FLIGHT).map(async |worker| {
        loop {
            let number = next.replace(next.get() + 1);
            if number >= writes {
                return;
            }
            match tokio::time::timeout(WRITE_TIMEOUT, write(worker, number)).await {
                Ok(Ok(())) => done.borrow_mut().push(Instant::now()),
                Ok(Err(error)) => drop(failed.borrow_mut().replace(error)),
                Err(_) => drop(failed.borrow_mut().replace("timed out".to_owned())),
            }
            if done.borrow().len() >= writes / KILL_AFTER_DIVISOR {
                kill_due.notify_one();
            }
        }
    });
    let killer = async {
        kill_due.notified().await;
        kill();
        Instant::now()
    };
    let (_, killed) = futures::future::join(futures::future::join_all(writers), killer).await;
    if let Some(error) = failed.into_inner() {
        anyhow::bail!("a write failed: {error}");
    }
    let gap = longest_gap(done.into_inner(), killed).context("no write succeeded after the kill")?;
    Ok(gap.as_secs_f64() * 1000.0)
}

/// Kills the leader of the accounts' shard under link load, then restarts it and waits for it to catch up.
pub(super) async fn kill_kindred(harness: &mut Harness<'_>, writes: usize) -> anyhow::Result<f64> {
    let ready = harness.prepare_approvals(TicketOrigin::HomeRegion, writes).await?;
    let any = AccountId::new(b"any").context("account id")?;
    let shard = harness.shard_map().account(RegionIndex(0), &any).context("find the accounts' shard")?;
    let leader = harness.failpoints.leader(shard, LEADER_TIMEOUT).await?;
    let mut gateways = harness.cluster.gateways();
    // As in the other workloads, clients try the node in the home region first.
    gateways.rotate_left(leader);
    let attempts = u32::try_from(WRITE_TIMEOUT.as_millis() / RETRY_INTERVAL.as_millis()).unwrap_or(u32::MAX);
    let connections = (0..harness.channels.len())
        .map(|_| Ok(Client::connect(harness.net.clone(), &gateways)?))
        .collect::<anyhow::Result<Vec<_>>>()?;
    let client = |worker: usize| {
        let retry_policy = RetryPolicy {
            attempts,
            attempt: attempt_timeout(worker),
            pause: RETRY_INTERVAL,
            pause_max: 5 * RETRY_INTERVAL,
        };
        connections[worker % connections.len()].clone().with_retry_policy(retry_policy)
    };
    let clients: Vec<_> = (0..IN_FLIGHT).map(client).collect();
    let write = async |worker: usize, number: usize| {
        clients[worker].send_approval(ready[number].message.clone()).await.map(drop).map_err(error_label)
    };
    let bar = spinner("links while the leader is killed");
    let nodes = &mut harness.cluster.nodes;
    let gap_ms = measure_gap(ready.len(), write, || nodes[leader].kill()).await;
    bar.finish_and_clear();
    if !harness.cluster.nodes[leader].is_running() {
        harness.cluster.nodes[leader].spawn()?;
    }
    harness.cluster.wait_ready(READY_TIMEOUT).await?;
    harness.wait_caught_up().await?;
    harness.wait_for_home_leaders().await?;
    gap_ms
}

/// Like `kill_kindred`, for etcd. After a version mismatch, a writer reads the record to see whether an earlier attempt
/// succeeded.
pub(super) async fn kill_etcd(peer: &mut Peer<Etcd>, writes: usize) -> anyhow::Result<f64> {
    peer.store.wait_converged().await?;
    let (leader, versions) = (peer.store.leader(), &peer.versions);
    let mut servers = std::mem::take(&mut peer.store.servers);
    let etcd = &peer.store;
    // Per worker: the member it currently calls, and its position in its own accounts.
    let at = RefCell::new(vec![leader; IN_FLIGHT]);
    let cursors = RefCell::new(vec![0_usize; IN_FLIGHT]);
    let write = async |worker: usize, _: usize| {
        let account = next_worker_account(worker, IN_FLIGHT, &mut cursors.borrow_mut()[worker]);
        let version = versions[account].get();
        loop {
            let member = at.borrow()[worker];
            let result = async {
                if etcd.link_via(worker, member, account, version).await? {
                    return Ok(true);
                }
                Ok::<_, String>(etcd.version(worker, member, account).await? == version + 1)
            };
            if let Ok(Ok(true)) = tokio::time::timeout(attempt_timeout(worker), result).await {
                versions[account].set(version + 1);
                return Ok(());
            }
            at.borrow_mut()[worker] += 1;
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    };
    let bar = spinner("etcd writes while the leader is killed");
    let gap_ms = measure_gap(writes, write, || servers[leader].kill()).await;
    bar.finish_and_clear();
    peer.store.servers = servers;
    if !peer.store.servers[leader].is_running() {
        peer.store.servers[leader].spawn()?;
    }
    peer.store.wait_converged().await?;
    gap_ms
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

    #[tokio::test]
    async fn kill_happens_mid_run_and_failed_write_rejects_it() {
        let killed_after = Cell::new(None);
        let done = Cell::new(0);
        let write = async |_: usize, _: usize| {
            tokio::task::yield_now().await;
            done.set(done.get() + 1);
            Ok(())
        };
        measure_gap(1_000, write, || killed_after.set(Some(done.get()))).await.unwrap();
        assert_eq!(done.get(), 1_000);
        assert!((250..900).contains(&killed_after.get().unwrap()), "{killed_after:?}");
        let broken = async |_: usize, number: usize| if number == 999 { Err("lost".to_owned()) } else { Ok(()) };
        assert!(measure_gap(1_000, broken, || {}).await.unwrap_err().to_string().contains("lost"));
    }

    #[test]
    fn rejected_kill_gives_no_ratio() {
        let mut gaps = Gaps { kindred_ms: vec![500.0, 700.0, 900.0], etcd_ms: vec![1_400.0], rejected: vec![] };
        assert_eq!(gaps.ratio(), Ok(0.5));
        let Gaps { kindred_ms, rejected, .. } = &mut gaps;
        Gaps::record(kindred_ms, rejected, Err(anyhow::anyhow!("no write succeeded after the kill")));
        assert!(gaps.ratio().is_err());
        assert!(Gaps::default().ratio().is_err());
    }
}
