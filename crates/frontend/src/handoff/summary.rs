//! Describes a companion's handoff to an operator.

use kindred_core::id::{AccountId, SessionId};
use kindred_core::state_machine::query::handoffs::{HandoffsAnswer, Selector};
use kindred_core::state_machine::query::{Answer, Query};
use kindred_wire::pb::handoff::v1::{HandoffStatus, Party, State};
use kindred_wire::pb::status::v1::HandoffSummary;
use kindred_wire::shards::Consistency;
use kindred_wire::status::Failure;

use super::reading::Reading;
use crate::routing::accounts::AccountRouter;

pub(crate) struct LiveCompanion {
    pub(crate) approver: Option<SessionId>,
    pub(crate) handoff: HandoffSummary,
}

/// Returns `None` if the session is not live. `stuck_at` is the sum of the chunks sent and acknowledged at which the
/// handoff was found to make no progress.
pub(crate) async fn read_companion(
    accounts: &AccountRouter,
    id: &AccountId,
    companion: SessionId,
    stuck_at: Option<u64>,
) -> Result<Option<LiveCompanion>, Failure> {
    let query = Query::Handoffs(id.clone(), Selector::To(companion));
    let (home, read) = accounts.query(id, "", query, Consistency::Linearizable).await?;
    let Answer::Handoffs(answer) = read.answer else { return Ok(None) };
    let HandoffsAnswer { account, handoffs: stored, is_read_only, committed_ms } = *answer;
    let Some(approver) = account.live_sessions().find(|it| it.id == companion).map(|it| it.linked_by) else {
        return Ok(None);
    };
    let shard = read.shard;
    let now_ms = read.shard_time_ms;
    let buffered = Vec::new();
    let is_writable = !is_read_only;
    let reading =
        Reading { home, shard, account, stored, buffered, now_ms, committed_ms, recovered_ms: None, is_writable };
    let mut status = reading.status(&companion)?;
    status.manifest.iter_mut().for_each(|manifest| manifest.references.clear());
    let is_stuck = status.state() == State::Transferring
        && stuck_at == Some(u64::from(status.chunks_sent) + u64::from(status.chunks_acked));
    let is_stalled = is_stuck || status.stall.is_some();
    let explanation = explain(&status, is_stuck);
    Ok(Some(LiveCompanion { approver, handoff: HandoffSummary { status: Some(status), is_stalled, explanation } }))
}

fn explain(status: &HandoffStatus, is_stuck: bool) -> String {
    let name = |party: Party| match party {
        Party::Source => "the sending device",
        Party::Companion => "the new device",
        _ => "the server",
    };
    let chunks = status.manifest.as_ref().map_or(0, |manifest| manifest.chunks);
    let progress = format!("{} of {chunks} chunks", status.chunks_acked);
    let silence =
        status.stall.as_ref().map(|it| format!("{} has been silent for {} s", name(it.owner()), it.silent_ms / 1_000));
    let advice = status.stall.as_ref().map_or("", |stall| &stall.advice);
    match (status.state(), silence) {
        (State::Completed, _) => "Its history is complete.".to_owned(),
        (State::Skipped, _) => "It went on without its history.".to_owned(),
        (State::Failed, _) => {
            format!("Its history handoff was given up by {} at {progress}.", name(status.failed_by()))
        }
        (State::Expired, _) => {
            format!("Its history handoff expired at {progress}. The sending device must begin again.")
        }
        (State::Transferring, Some(silence)) => {
            format!("Its history handoff is stalled at {progress}: {silence}. The user should {advice}.")
        }
        (State::Transferring, None) if is_stuck => {
            format!("Its history handoff is stalled at {progress}: both devices respond, but no chunk moves.")
        }
        (State::Transferring, None) => format!("Its history is loading: {progress}."),
        (_, Some(_)) => format!("No history handoff has begun. If the app has one, the user should {advice}."),
        (_, None) => "It has no history handoff.".to_owned(),
    }
}
