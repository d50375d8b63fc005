//! Decides when heartbeats and progress are written, and writes them.

use std::time::Duration;

use kindred_core::handoff::{Handoff, Report, Side};
use kindred_core::id::{RegionIndex, RequestId, ShardId};
use kindred_core::state_machine::command::{Command, Principal, Submission};
use kindred_wire::shards::ShardError;
use kindred_wire::status::Failure;

use super::HandoffService;
use super::buffer::Schedule;
use super::reading::{Call, Reading, after_write, is_outage};
use crate::context::trusted_submission;

/// Longest delay before other nodes see progress.
const PROGRESS_INTERVAL_MS_MAX: u64 = 5_000;
/// Reports that fall due within this window share a command.
const FLUSH_INTERVAL: Duration = Duration::from_millis(100);

impl HandoffService {
    /// Buffers or writes the caller's reports, and returns a reading that includes them.
    pub(super) async fn record(
        &self,
        call: &Call,
        mut reading: Reading,
        reports: Vec<(Side, Report)>,
    ) -> Result<Reading, Failure> {
        let mut urgent = Vec::new();
        for (side, mut report) in reports {
            let Some(stored) = reading.stored.iter().find(|stored| stored.companion == report.companion) else {
                continue;
            };
            if !is_urgent(stored, (side, &report), reading.now_ms) && self.try_buffer(&reading, stored, &report) {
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
        self.read(call).await.map_err(after_write)
    }

    /// Returns false if the buffer is full.
    fn try_buffer(&self, reading: &Reading, stored: &Handoff, report: &Report) -> bool {
        let is_progress = report.chunks_sent > stored.chunks_sent || report.chunks_acked > stored.chunks_acked;
        let heartbeat_ms = stored.timeouts.stall_ms / 4;
        let interval_ms = if is_progress { heartbeat_ms.min(PROGRESS_INTERVAL_MS_MAX) } else { heartbeat_ms };
        let delay_ms = interval_ms.saturating_sub(reading.now_ms.saturating_sub(stored.reported_ms));
        let due_ms = self.ctx.env().clock.monotonic_ms() + delay_ms;
        let schedule = Schedule { home: reading.home, shard: reading.shard, due_ms, interval_ms };
        let is_buffered = self.buffer.put(report, schedule);
        self.start_flushing(reading.shard);
        is_buffered
    }

    fn start_flushing(&self, shard: ShardId) {
        if self.buffer.claim_flush(shard) {
            tokio::spawn(self.clone().flush(shard));
        }
    }

    /// Writes the shard's reports as they fall due, until none is left.
    async fn flush(self, shard: ShardId) {
        loop {
            tokio::time::sleep(FLUSH_INTERVAL).await;
            let Some(due) = self.buffer.take_due(shard, self.ctx.env().clock.monotonic_ms()) else { return };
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
                    _ => self.buffer.settle(&report, result.is_ok(), self.ctx.env().clock.monotonic_ms()),
                }
            }
        }
    }

    async fn flush_one(self, shard: ShardId, home: RegionIndex, report: Report) {
        let is_written = self.submit_home(home, vec![report.clone()]).await.is_ok();
        self.buffer.settle(&report, is_written, self.ctx.env().clock.monotonic_ms());
        self.start_flushing(shard);
    }

    /// Returns false if the shard recorded nothing, because one of the accounts is migrating or has left.
    pub(super) async fn submit_reports(&self, shard: ShardId, reports: Vec<Report>) -> Result<bool, ShardError> {
        Ok(self.ctx.submit(shard, submission(reports)).await?.reply.is_ok())
    }

    /// Writes reports of one account, which was last seen in `home`, following it if it has migrated.
    async fn submit_home(&self, home: RegionIndex, reports: Vec<Report>) -> Result<(), Failure> {
        let Some(account) = reports.first().map(|report| report.account.clone()) else { return Ok(()) };
        self.ctx.submit_account(&account, &self.ctx.region_name(home), submission(reports)).await.map(drop)
    }
}

fn submission(reports: Vec<Report>) -> Submission {
    trusted_submission(RequestId([0; RequestId::LEN]), Principal::Cluster, Command::ReportHandoffs(reports))
}

/// Whether the report must be committed before the reply: it ends one side's work, or losing it could show as a stall.
fn is_urgent(stored: &Handoff, (side, report): (Side, &Report), now_ms: u64) -> bool {
    let (liveness, chunks) = (stored.liveness(side), stored.manifest.chunks);
    let is_last = report.chunks_acked == chunks || (report.chunks_sent == chunks && stored.chunks_sent < chunks);
    is_last || !liveness.has_responded || now_ms.saturating_sub(liveness.seen_ms) > stored.timeouts.stall_ms / 2
}
