//! Steps for history handoff. Their result is the owner of the stall, if there is one, and otherwise the state.

use std::time::Duration;

use futures::future::join_all;
use kindred_check::{HandoffLimits, HandoffState, HandoffStatus, Party};
use kindred_client::{LinkedDevice, request_id};
use kindred_recorder::driver::{Reply, Route};
use kindred_recorder::{HandoffWatcher, RecordingClient};
use tokio::time::{Instant, sleep, timeout_at};

use super::steps::{Step, Verb};
use super::{ScriptRunner, WATCH_TIMEOUT, outcome};
use crate::workload::clients::account::SimAccount;

const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(5);

impl ScriptRunner<'_> {
    pub(super) async fn handoff_step(&mut self, sim_account: &SimAccount, step: &Step) -> String {
        let signer = self.signer(sim_account, step);
        let companion = self.device(sim_account, step);
        let attempt = self.handoff_attempts.get(&Self::key(step)).copied().unwrap_or_default();
        let actor = Self::actor(step);
        let route = Route::write(step.through);
        let request = request_id(&self.clients.env);
        let target = (&companion.session, attempt);
        let chunks = u32::try_from(step.times).unwrap_or(u32::MAX);
        let reply = match step.verb {
            Verb::WatchHandoff => return self.watch_handoff(&companion, step).await,
            Verb::Heartbeat => {
                let sides = if step.by.is_some() { vec![&signer] } else { vec![&signer, &companion] };
                let heartbeats = sides.into_iter().map(|side| self.send_heartbeats(side, &companion, attempt, step));
                return join_all(heartbeats).await.pop().unwrap_or_default();
            }
            Verb::ResumeHandoffs => {
                let resume = async |caller: RecordingClient<'_>| caller.resume_handoffs(&signer, request).await;
                return outcome(self.clients.retry(&actor, route, resume).await, |open| open.len().to_string());
            }
            verb => {
                let limits =
                    (step.for_ms > 0).then(|| HandoffLimits { total_ms: step.for_ms, ..HandoffLimits::default() });
                let call = async |caller: RecordingClient<'_>| match verb {
                    Verb::BeginHandoff => {
                        caller.begin_handoff(&signer, &companion.session, chunks.max(1), limits, request).await
                    }
                    Verb::AckChunks => caller.ack_chunks(&companion, attempt, chunks, request).await,
                    Verb::SkipHandoff => caller.skip_handoff(&companion, request).await,
                    _ => caller.fail_handoff(&signer, target, request).await,
                };
                self.clients.retry(&actor, route, call).await
            }
        };
        if let Reply::Ok(status) = &reply {
            self.handoff_attempts.insert(Self::key(step), status.attempt);
        }
        outcome(reply, result)
    }

    /// Sends one heartbeat, and more for the step's duration. Returns the result of the last.
    async fn send_heartbeats(
        &self,
        side: &LinkedDevice,
        companion: &LinkedDevice,
        attempt: u64,
        step: &Step,
    ) -> String {
        let until = Instant::now() + Duration::from_millis(step.for_ms);
        let actor = format!("{}/heartbeats of {}", step.account, side.session);
        let sent = if side.session == companion.session { 0 } else { u32::try_from(step.times).unwrap_or(u32::MAX) };
        loop {
            let caller = self.clients.recording(step.through, &actor);
            let request = request_id(&self.clients.env);
            let reply = caller.handoff_heartbeat(side, (&companion.session, attempt), sent, request).await;
            if Instant::now() + HEARTBEAT_INTERVAL > until {
                return match reply {
                    Ok(status) => result(&status),
                    Err(error) => kindred_recorder::refusal(&error).map_or("NO_ANSWER".into(), |it| it.reason),
                };
            }
            sleep(HEARTBEAT_INTERVAL).await;
        }
    }

    /// Returns the first status. With a duration, waits that long for an expected one.
    async fn watch_handoff(&self, companion: &LinkedDevice, step: &Step) -> String {
        let actor = format!("{}/{} watches", step.account, step.companion);
        let caller = self.clients.recording(step.through, &actor);
        let request = request_id(&self.clients.env);
        let mut watch = HandoffWatcher::new(caller, companion, &companion.session, request);
        let patience = if step.for_ms > 0 { Duration::from_millis(step.for_ms) } else { WATCH_TIMEOUT };
        let deadline = Instant::now() + patience;
        let mut last = "NO_ANSWER".to_owned();
        while let Ok(received) = timeout_at(deadline, watch.next()).await {
            match received {
                Ok(Some(status)) => last = result(&status),
                Ok(None) => break,
                Err(error) => return kindred_recorder::refusal(&error).map_or(last, |refusal| refusal.reason),
            }
            if step.for_ms == 0 || step.expect.contains(&last) {
                break;
            }
        }
        last
    }
}

fn result(status: &HandoffStatus) -> String {
    let word = match (status.state, status.stalled_by) {
        (HandoffState::Completed, _) => "COMPLETED",
        (HandoffState::Skipped, _) => "SKIPPED",
        (HandoffState::Failed, _) => "FAILED",
        (HandoffState::Expired, _) => "EXPIRED",
        (_, Some(Party::Server)) => "SERVER",
        (HandoffState::NotStarted, _) => "NOT_STARTED",
        (_, Some(Party::Source)) => "SOURCE",
        (_, Some(Party::Companion)) => "COMPANION",
        (HandoffState::Transferring, None) => "TRANSFERRING",
        (HandoffState::Unknown, None) => "NO_ANSWER",
    };
    word.to_owned()
}
