//! Watch fan-out: the time from the start of a link or unlink until every watch on the account has reported it.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use indicatif::ProgressBar;
use kindred_client::request_id;
use kindred_client::watch::AccountWatch;
use kindred_wire::pb::session::v1::watch_account_reply::Event;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::link::encode_approval;

use crate::harness::fixtures::{Owner, SignedApproval};
use crate::harness::{Harness, Measurement, progress, spinner};
use crate::loadgen::stats::{CallStats, error_label};

/// Time allowed for all watches to start, or to report a change.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(20);

#[derive(Clone, Copy, Debug)]
pub(crate) struct FanOut {
    /// Watches per account.
    pub(crate) watchers: usize,
    pub(crate) accounts: usize,
    /// Changes per account, alternating between link and unlink.
    pub(crate) changes: usize,
}

struct WatchProgress {
    /// Per version: how many watches reported it, and when the last one did.
    versions: RefCell<BTreeMap<u64, (usize, Instant)>>,
    progress: Notify,
}

impl Harness<'_> {
    /// Measures the latency until the last watch reports each change. Watches are spread over the nodes.
    pub(crate) async fn fan_out(&self, shape: FanOut) -> anyhow::Result<Measurement> {
        let owners = self.register_owners(shape.accounts).await?;
        let trackers: Vec<_> =
            owners.iter().map(|_| WatchProgress { versions: RefCell::default(), progress: Notify::new() }).collect();
        let watches = owners.iter().zip(&trackers).flat_map(|(owner, tracker)| {
            (0..shape.watchers).map(move |number| {
                let client = &self.fixtures.clients[number % self.fixtures.clients.len()];
                let region = &self.fixtures.regions[owner.home];
                tracker.follow(client.watch_account(&owner.primary.account, 0, region))
            })
        });
        let changes = async {
            let bar = spinner("starting watches");
            for tracker in &trackers {
                // Every watch first reports the registration, which is version 1.
                tracker.wait_for(1, shape.watchers).await.context("timed out waiting for the watches to start")?;
            }
            bar.finish_and_clear();
            let bar = progress(shape.accounts * shape.changes, "changes delivered");
            let stats = RefCell::new(CallStats::new()?);
            let started = Instant::now();
            let all = owners.iter().zip(&trackers).map(async |(owner, tracker)| {
                for number in 0..shape.changes {
                    self.change(owner, tracker, shape.watchers, number % 2 == 0, &stats).await?;
                    bar.inc(1);
                }
                Ok::<_, anyhow::Error>(())
            });
            futures::future::try_join_all(all).await?;
            bar.finish_and_clear();
            let mut stats = stats.into_inner();
            stats.elapsed = started.elapsed();
            Ok(stats)
        };
        let watching = async {
            let first_error = futures::future::select_all(watches.map(Box::pin)).await.0;
            Err(anyhow::anyhow!("a watch ended unexpectedly: {first_error}"))
        };
        self.measure(&ProgressBar::hidden(), async {
            tokio::select! {
                biased;
                stats = changes => stats,
                error = watching => error,
            }
        })
        .await
    }

    /// Links a companion or unlinks it, and waits for all watches. Preparing the ticket is not timed.
    async fn change(
        &self,
        owner: &Owner,
        tracker: &WatchProgress,
        watchers: usize,
        is_link: bool,
        stats: &RefCell<CallStats>,
    ) -> anyhow::Result<()> {
        let primary = &owner.primary;
        let home = owner.home;
        let fixtures = &self.fixtures;
        let version = tracker.latest_version() + 1;
        let started = if is_link {
            let message = fixtures.prepare_ticket(primary.clone(), home, home).await?;
            let item = encode_approval(SignedApproval { home, account: primary.account.clone(), message });
            let started = Instant::now();
            if let Err(error) = self.approve(0, &item).await {
                stats.borrow_mut().record_error(error);
                return Ok(());
            }
            started
        } else {
            let sessions = fixtures.clients[home].sessions(&primary.account, &fixtures.regions[home]).await;
            let sessions = sessions.map_err(|error| anyhow::anyhow!("list sessions: {}", error_label(error)))?.sessions;
            let companion = sessions.iter().find(|s| s.session.as_ref() != primary.session.as_bytes());
            // The preceding link failed and was already counted as an error.
            let Some(companion) = companion else { return Ok(()) };
            let target = kindred_wire::convert::session_id(&companion.session, "session")?;
            // Later workloads must not validate this session.
            self.live_sessions.borrow_mut().retain(|live| live.session != target);
            let started = Instant::now();
            if let Err(error) = fixtures.clients[home].unlink(primary, &target, request_id(fixtures.env)).await {
                stats.borrow_mut().record_error(error_label(error));
                return Ok(());
            }
            started
        };
        let Some(last) = tracker.wait_for(version, watchers).await else {
            stats.borrow_mut().record_error("notification timed out".to_owned());
            return Ok(());
        };
        stats.borrow_mut().record(last.saturating_duration_since(started), None);
        ensure!(
            tracker.latest_version() == version,
            "a watch reported version {}, but the latest is {version}",
            tracker.latest_version()
        );
        Ok(())
    }
}

impl WatchProgress {
    /// Records the changes from one watch until it fails, and returns the error label.
    async fn follow(&self, mut watch: AccountWatch) -> String {
        loop {
            let version = match watch.next().await {
                Ok(Event::Change(change)) => change.version,
                Ok(_) => continue,
                Err(error) => return error_label(error),
            };
            let now = Instant::now();
            self.versions.borrow_mut().entry(version).and_modify(|seen| *seen = (seen.0 + 1, now)).or_insert((1, now));
            self.progress.notify_waiters();
        }
    }

    /// Returns when the last of `watchers` watches reported `version`, or `None` on timeout.
    async fn wait_for(&self, version: u64, watchers: usize) -> Option<Instant> {
        let all = async {
            loop {
                let progress = self.progress.notified();
                if let Some((count, last)) = self.versions.borrow().get(&version)
                    && *count >= watchers
                {
                    return *last;
                }
                progress.await;
            }
        };
        tokio::time::timeout(DELIVERY_TIMEOUT, all).await.ok()
    }

    fn latest_version(&self) -> u64 {
        self.versions.borrow().last_key_value().map_or(0, |(version, _)| *version)
    }
}
