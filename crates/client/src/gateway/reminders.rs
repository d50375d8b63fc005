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
use kindred_core::id::SessionId;
use kindred_core::incarnation::of;
use kindred_core::limits::SESSIONS_ASKED_MAX;
use kindred_wire::pb::edge::v1 as pb;
use kindred_wire::pb::edge::v1::revocations_client::RevocationsClient;
use tokio::time::sleep;

use super::knowledge::Knowledge;
use super::revoked::SLICES;
use super::stored::revocation;
use crate::revocations::{Ended, News};
use crate::{Client, Error, may_retry};

const AGAIN_AFTER: Duration = Duration::from_secs(5);

/// The replays that are being prepared or sent.
#[derive(Default)]
pub(crate) struct Reminders {
    /// The sessions in each unfinished snapshot. Tracked only for shards with an earlier position.
    named: BTreeMap<u32, BTreeSet<SessionId>>,
    sending: FuturesUnordered<BoxFuture<'static, ()>>,
}

impl Reminders {
    /// Must see each feed event before the gateway state applies it.
    pub(crate) fn hear(&mut self, news: &News, knowledge: &Arc<Knowledge>, client: &Client) {
        let News::Snapshot { shard, sessions, position } = news else { return };
        let Some(before) = knowledge.revoked().positions.get(shard).copied() else { return };
        let named = self.named.entry(*shard).or_default();
        named.extend(sessions.iter().map(|ended| ended.session));
        let Some(position) = position else { return };
        let named = self.named.remove(shard).unwrap_or_default();
        if position.incarnation > before.incarnation {
            let (shard, incarnation) = (*shard, position.incarnation);
            let (knowledge, client) = (knowledge.clone(), client.clone());
            knowledge.change(|revoked, _| _ = revoked.owed.entry(shard).or_insert(before));
            self.sending.push(Box::pin(async move {
                let forgotten = forgotten(&knowledge, (shard, incarnation), &named).await;
                remind(&client, shard, &forgotten).await;
                knowledge.change(|revoked, _| _ = revoked.owed.remove(&shard));
            }));
        }
    }

    /// Drives the replays in flight. Never returns.
    pub(crate) async fn send(&mut self) {
        while self.sending.next().await.is_some() {}
        pending().await
    }
}

/// The revocations from earlier incarnations that are missing from the new snapshot.
async fn forgotten(knowledge: &Knowledge, (shard, incarnation): (u32, u64), named: &BTreeSet<SessionId>) -> Vec<Ended> {
    let (mut forgotten, shards) = (Vec::new(), knowledge.revoked().shards().clone());
    // A recovery may undo a shard's creation, which returns its accounts to their previous shard.
    let is_its = |at: u32| at == shard || !shards.contains_key(&at);
    for slice in 0..SLICES {
        let now_ms = knowledge.now_ms();
        let is_forgotten =
            |ended: &Ended| ended.keep_ms > 0 && of(ended.log_index) < incarnation && !named.contains(&ended.session);
        let of_shard = |(at, ended): (u32, Ended)| (is_its(at) && is_forgotten(&ended)).then_some(ended);
        forgotten.extend(knowledge.revoked().told(slice, now_ms).filter_map(of_shard));
        tokio::task::yield_now().await;
    }
    forgotten
}

/// Retries until the cluster accepts the revocations or refuses them permanently.
async fn remind(client: &Client, shard: u32, forgotten: &[Ended]) {
    if !forgotten.is_empty() {
        tracing::info!(
            shard,
            sessions = forgotten.len(),
            "replaying revocations that the cluster lost in a recovery"
        );
    }
    for some in forgotten.chunks(SESSIONS_ASKED_MAX) {
        let mut after = Some(Bytes::new());
        while let Some(at) = after.take() {
            match client.remind(shard, some, at.clone()).await {
                Ok(next) => after = next,
                Err(error) if error.status().is_some_and(|status| !may_retry(status)) => {
                    tracing::warn!(shard, %error, "the cluster refused the revocation replay");
                    return;
                }
                Err(_) => {
                    after = Some(at);
                    sleep(AGAIN_AFTER).await;
                }
            }
        }
    }
}

impl Client {
    /// Reports up to 512 sessions that had ended before a disaster recovery to `shard`. Pass an empty `after` at first.
    /// While the result is `Some`, call again with it as `after`.
    pub async fn remind(&self, shard: u32, ended: &[Ended], after: Bytes) -> Result<Option<Bytes>, Error> {
        let revocations = ended.iter().copied().map(revocation).collect();
        let message = pb::RemindRequest { shard, revocations, after };
        let reply = self.call(message, async |c, r| RevocationsClient::new(c).remind(r).await).await?;
        Ok(Some(reply.next).filter(|next| !next.is_empty()))
    }
}
