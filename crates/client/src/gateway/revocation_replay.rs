//! Reports revocations that the cluster lost in a disaster recovery (`docs/how-to/disaster-recovery.md`).
//!
//! ```text
//!   shard has a new incarnation ─► snapshot of its revocations ─► those known only to this gateway ─► Remind
//! ```
//!
//! **Invariant:** the sessions stay revoked at this gateway whatever the outcome. A gateway that restarts during the
//! replay runs it again.

use std::collections::{BTreeMap, BTreeSet};
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::{FuturesUnordered, StreamExt as _};
use kindred_core::disaster_recovery::incarnation;
use kindred_core::id::SessionId;
use kindred_core::limits::SESSIONS_PER_QUERY_MAX;
use kindred_wire::pb::edge::v1 as pb;
use kindred_wire::pb::edge::v1::revocations_client::RevocationsClient;
use tokio::time::sleep;

use super::revocation_set::SLICES;
use super::state::GatewayState;
use super::state_file::revocation;
use crate::revocations::{EndedSession, FeedEvent};
use crate::{Client, Error, may_retry};

const RETRY_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(crate) struct RevocationReplay {
    /// The sessions in each unfinished snapshot. Tracked only for shards with an earlier position.
    snapshots: BTreeMap<u32, BTreeSet<SessionId>>,
    in_flight: FuturesUnordered<BoxFuture<'static, ()>>,
}

impl RevocationReplay {
    /// Starts a replay when a snapshot reveals a disaster recovery. Call it before `state` applies each event.
    pub(crate) fn observe(&mut self, event: &FeedEvent, state: &Arc<GatewayState>, client: &Client) {
        let FeedEvent::Snapshot { shard, sessions, position } = event else { return };
        let Some(before) = state.revoked().positions.get(shard).copied() else { return };
        let in_snapshot = self.snapshots.entry(*shard).or_default();
        in_snapshot.extend(sessions.iter().map(|ended| ended.session));
        let Some(position) = position else { return };
        let in_snapshot = self.snapshots.remove(shard).unwrap_or_default();
        if position.incarnation > before.incarnation {
            let shard = *shard;
            let incarnation = position.incarnation;
            let state = state.clone();
            let client = client.clone();
            state.update_revocations(|revoked, _| _ = revoked.replay_positions.entry(shard).or_insert(before));
            self.in_flight.push(Box::pin(async move {
                let lost = lost_revocations(&state, shard, incarnation, &in_snapshot).await;
                remind(&client, shard, &lost).await;
                state.update_revocations(|revoked, _| _ = revoked.replay_positions.remove(&shard));
            }));
        }
    }

    /// Drives the replays in flight. Never returns.
    pub(crate) async fn drive(&mut self) {
        while self.in_flight.next().await.is_some() {}
        pending().await
    }
}

/// The revocations from earlier incarnations that are missing from the new snapshot.
async fn lost_revocations(
    state: &GatewayState,
    shard: u32,
    incarnation: u64,
    in_snapshot: &BTreeSet<SessionId>,
) -> Vec<EndedSession> {
    let mut lost = Vec::new();
    let shards = state.revoked().shards().clone();
    // A disaster recovery may undo a shard's creation, which returns its accounts to their previous shard.
    let belongs_to_shard = |at: u32| at == shard || !shards.contains_key(&at);
    for slice in 0..SLICES {
        let now_ms = state.now_ms();
        let is_lost = |ended: &EndedSession| {
            ended.keep_ms > 0 && incarnation::of(ended.log_index) < incarnation && !in_snapshot.contains(&ended.session)
        };
        let of_shard = |(at, ended): (u32, EndedSession)| (belongs_to_shard(at) && is_lost(&ended)).then_some(ended);
        lost.extend(state.revoked().export_slice(slice, now_ms).filter_map(of_shard));
        tokio::task::yield_now().await;
    }
    lost
}

/// Reports the `lost` revocations to `shard`, retrying until the cluster accepts or permanently refuses them.
async fn remind(client: &Client, shard: u32, lost: &[EndedSession]) {
    if lost.is_empty() {
        return tracing::info!(shard, "no replay is needed: the recovered shard has all of this gateway's revocations");
    }
    tracing::info!(shard, sessions = lost.len(), "replaying revocations that the cluster lost in a recovery");
    for batch in lost.chunks(SESSIONS_PER_QUERY_MAX) {
        let mut after = Some(Bytes::new());
        while let Some(at) = after.take() {
            match client.remind(shard, batch, at.clone()).await {
                Ok(next) => after = next,
                Err(error) if error.status().is_some_and(|status| !may_retry(status)) => {
                    tracing::warn!(shard, %error, "the cluster refused the revocation replay");
                    return;
                }
                Err(_) => {
                    after = Some(at);
                    sleep(RETRY_INTERVAL).await;
                }
            }
        }
    }
    tracing::info!(shard, "finished the replay of revocations");
}

impl Client {
    /// Reports up to 512 sessions that had ended before a disaster recovery to `shard`. Pass an empty `after` at first.
    /// While the result is `Some`, call again with it as `after`.
    pub async fn remind(&self, shard: u32, ended: &[EndedSession], after: Bytes) -> Result<Option<Bytes>, Error> {
        let revocations = ended.iter().copied().map(revocation).collect();
        let message = pb::RemindRequest { shard, revocations, after };
        let reply = self.call(message, async |c, r| RevocationsClient::new(c).remind(r).await).await?;
        Ok(Some(reply.next).filter(|next| !next.is_empty()))
    }
}
