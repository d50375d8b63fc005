//! Decides when heartbeats and progress are written, and writes them.

use std::sync::Arc;
use std::time::Duration;

use kindred_core::env::Env;
use kindred_core::handoff::{Handoff, Report, Side};
use kindred_core::id::{RegionIndex, ShardId};
use kindred_core::state_machine::command::{Command, Submission};
use kindred_core::state_machine::query::handoffs::Selector;
use kindred_wire::shards::ShardError;
use kindred_wire::status::Failure;

use super::buffer::{ReportBuffer, Schedule};
use super::reading::{Call, Reader, Reading, is_outage};
use crate::request::submission::cluster_submission;
use crate::routing::ShardRouter;
use crate::routing::accounts::AccountRouter;
use crate::subsystems::Subsystems;

/// Longest delay before other nodes see progress.
const PROGRESS_INTERVAL_MS_MAX: u64 = 5_000;
/// Reports that fall due within this window share a command.
const FLUSH_INTERVAL: Duration = Duration::from_millis(100);

pub(super) struct ReportWriter {
    env: Env,
    router: Arc<ShardRouter>,
    accounts: Arc<AccountRouter>,
    buffer: Arc<ReportBuffer>,
    reader: Reader,
}

impl ReportWriter {
    pub(super) fn new(shared: &Subsystems, buffer: &Arc<ReportBuffer>) -> Self {
        Self {
            env: shared.env.clone(),
            router: shared.router.clone(),
            accounts: shared.accounts.clone(),
            buffer: buffer.clone(),
            reader: Reader::new(shared, buffer),
        }
    }

    /// Buffers or writes the caller's reports, and returns a reading that includes them.
    pub(super) async fn record(
        self: &Arc<Self>,
        call: &Call,
        mut reading: Reading,
        reports: Vec<(Side, Report)>,
    ) -> Result<Reading, Failure> {
        let mut urgent = Vec::new();
        for (side, mut report) in reports {
            let Some(stored) = reading.stored.iter().find(|stored| stored.companion == report.companion) else {
                continue;
            };
            if !is_urgent(stored, side, &report, reading.now_ms) && self.try_buffer(&reading, stored, &report) {
                reading.buffered.push(report);
                continue;
            }
            // The time of the write itself, which is right even if the account has moved to another shard's clock.
            for seen_ms in [&mut report.source_seen_ms, &mut report.companion_seen_ms].into_iter().flatten() {
                *seen_ms = u64::MAX;
            }
            urgent.push(report);
        }
        if urgent.is_empty() {
            return Ok(reading);
        }
        if let Err(failure) = self.submit_home(reading.home, urgent).await {
            if is_outage(&failure) {
                self.buffer.note_outage(reading.shard);
            }
            return Err(failure);
        }
        self.reader.read_after_write(call).await
    }

    /// Returns false if the buffer is full.
    fn try_buffer(self: &Arc<Self>, reading: &Reading, stored: &Handoff, report: &Report) -> bool {
        let is_progress = report.chunks_sent > stored.chunks_sent || report.chunks_acked > stored.chunks_acked;
        let heartbeat_ms = stored.timeouts.stall_ms / 4;
        let interval_ms = if is_progress { heartbeat_ms.min(PROGRESS_INTERVAL_MS_MAX) } else { heartbeat_ms };
        let delay_ms = interval_ms.saturating_sub(reading.now_ms.saturating_sub(stored.reported_ms));
        let due_ms = self.env.clock.monotonic_ms() + delay_ms;
        let schedule = Schedule { home: reading.home, shard: reading.shard, due_ms, interval_ms };
        let is_buffered = self.buffer.put(report, schedule);
        self.start_flushing(reading.shard);
        is_buffered
    }

    fn start_flushing(self: &Arc<Self>, shard: ShardId) {
        if self.buffer.claim_flush(shard) {
            tokio::spawn(self.clone().flush(shard));
        }
    }

    /// Writes the shard's reports as they fall due, until none is left.
    async fn flush(self: Arc<Self>, shard: ShardId) {
        loop {
            tokio::time::sleep(FLUSH_INTERVAL).await;
            let Some(due) = self.buffer.take_due(shard, self.env.clock.monotonic_ms()) else { return };
            if due.is_empty() {
                continue;
            }
            let result = self.submit_reports(shard, due.iter().map(|(_, report)| report.clone()).collect()).await;
            if let Err(error) = result {
                tracing::debug!(shard = shard.0, %error, "failed to record handoff progress; will retry");
                self.buffer.note_outage(shard);
            }
            for (home, report) in due {
                match result {
                    // In a task of its own, so that a migrating account does not delay the others.
                    Ok(false) => drop(tokio::spawn(self.clone().flush_one(shard, home, report))),
                    _ => self.buffer.settle(&report, result.is_ok(), self.env.clock.monotonic_ms()),
                }
            }
        }
    }

    async fn flush_one(self: Arc<Self>, shard: ShardId, home: RegionIndex, report: Report) {
        let is_written = self.submit_home(home, vec![report.clone()]).await.is_ok();
        self.buffer.settle(&report, is_written, self.env.clock.monotonic_ms());
        self.start_flushing(shard);
    }

    /// Returns false if the shard recorded nothing, because one of the accounts is migrating or has left.
    async fn submit_reports(&self, shard: ShardId, reports: Vec<Report>) -> Result<bool, ShardError> {
        Ok(self.router.submit(shard, submission(reports)).await?.reply.is_ok())
    }

    /// Writes reports of one account, which was last seen in `home`, following it if it has migrated.
    async fn submit_home(&self, home: RegionIndex, reports: Vec<Report>) -> Result<(), Failure> {
        let Some(account) = reports.first().map(|report| report.account.clone()) else { return Ok(()) };
        self.accounts.submit(&account, &self.router.region_name(home), submission(reports)).await.map(drop)
    }

    /// Stalls are reported by committed shard time, because a new leader's estimate includes the election. If the
    /// estimate shows a new one, this commits an entry, which also proves that heartbeats could have been recorded.
    pub(super) async fn confirm_stalls(&self, call: &Call, reading: Reading) -> Reading {
        let companions = match call.selector {
            Selector::To(companion) => vec![companion],
            Selector::OpenFor(_) => reading.stored.iter().map(|handoff| handoff.companion).collect(),
        };
        let owner = |companion, at_ms| reading.stall_at(companion, at_ms).map(|stall| stall.owner);
        let is_confirmed = |companion| owner(companion, reading.now_ms) == owner(companion, reading.committed_ms);
        if !reading.is_writable || companions.iter().all(is_confirmed) {
            return reading;
        }
        if self.submit_reports(reading.shard, Vec::new()).await == Ok(true)
            && let Ok(fresh) = self.reader.read(call).await
        {
            return fresh;
        }
        Reading { is_writable: false, ..reading }
    }
}

fn submission(reports: Vec<Report>) -> Submission {
    cluster_submission(Command::ReportHandoffs(reports))
}

/// Whether the report must be committed before the reply: it ends one side's work, or losing it could show as a stall.
fn is_urgent(stored: &Handoff, side: Side, report: &Report, now_ms: u64) -> bool {
    let liveness = stored.liveness(side);
    let chunks = stored.manifest.chunks;
    let is_last = report.chunks_acked == chunks || (report.chunks_sent == chunks && stored.chunks_sent < chunks);
    is_last || !liveness.has_responded || now_ms.saturating_sub(liveness.seen_ms) > stored.timeouts.stall_ms / 2
}
