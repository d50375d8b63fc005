//! Per-shard backups. The node takes the usual cut, with the snapshots spread over the nodes, and then forgets it: each
//! snapshot stays in a shared session on its own node, where the caller reads it page by page.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::{join_all, try_join_all};
use kindred_core::id::ShardId;
use kindred_wire::pb::admin::v1::{
    BackupRecord, BackupSource, HoldBackupReply, HoldBackupRequest, OpenBackupReply, ReadBackupReply, ReadBackupRequest,
};
use kindred_wire::status::Failure;

use crate::backup::cut::FrozenShard;
use crate::backup::messages::{Page, PageRecord, Reply, Request, Step};
use crate::backup::source::{Location, Preference, call};
use crate::backup::{Backups, failed};
use crate::identity::random_id;

/// In a frame whose step is for the whole session.
const ANY_SHARD: ShardId = ShardId(0);

impl Backups {
    pub(crate) async fn open(&self) -> Result<OpenBackupReply, Failure> {
        let (header, cut, _permit) = self.freeze(Preference::LeastBusy).await?;
        let own_name = &self.identity.name;
        let own_session = random_id(&self.env);
        let mut sources = BTreeMap::new();
        let mut local = BTreeMap::new();
        let mut remote = Vec::new();
        for FrozenShard { source, .. } in cut {
            let (node, session) = match source.location {
                Location::Local(reader) => {
                    local.insert(source.shard, *reader);
                    (own_name.clone(), own_session)
                }
                Location::Remote(session) => {
                    let found = (session.peer.name().to_owned(), session.id);
                    // Dropping it before it is shared would close it.
                    remote.push(session);
                    found
                }
            };
            let entry = sources.entry(node.clone()).or_insert(BackupSource { node, session, shards: Vec::new() });
            entry.shards.push(source.shard.0);
        }
        if !local.is_empty() {
            self.sessions.share_local(own_session, local).map_err(|cause| unreadable(own_name, &cause))?;
        }
        let sources: Vec<_> = sources.into_values().collect();
        let on_all = |step| sources.iter().map(move |it| self.run(&it.node, it.session, ANY_SHARD, step));
        if let Err(failure) = try_join_all(on_all(Step::Share).collect::<Vec<_>>()).await {
            join_all(on_all(Step::Release).collect::<Vec<_>>()).await;
            return Err(failure);
        }
        drop(remote);
        Ok(OpenBackupReply { header: Some(header), sources })
    }

    pub(crate) async fn read(&self, request: ReadBackupRequest) -> Result<ReadBackupReply, Failure> {
        let ReadBackupRequest { node, session, shard, page } = request;
        let Reply::Page(Page { records, is_last }) = self.run(&node, session, ShardId(shard), Step::Page(page)).await?
        else {
            return Err(unreadable(&node, "it sent no page"));
        };
        let records = records.into_iter().map(|PageRecord { key, value }| BackupRecord { key, value }).collect();
        Ok(ReadBackupReply { records, is_last })
    }

    pub(crate) async fn hold(&self, request: HoldBackupRequest) -> Result<HoldBackupReply, Failure> {
        let step = if request.release { Step::Release } else { Step::KeepAlive };
        self.run(&request.node, request.session, ANY_SHARD, step).await?;
        Ok(HoldBackupReply { node: self.identity.name.clone() })
    }

    /// Makes one attempt, because the caller can repeat any step through any node.
    async fn run(&self, node: &str, session: u64, shard: ShardId, step: Step) -> Result<Reply, Failure> {
        let request = Request { session, step };
        let reply = if node == self.identity.name {
            let sessions = self.sessions.clone();
            let running = self.sources.running.clone();
            let name = node.to_owned();
            // A task of its own, because a page that is cancelled halfway cannot be read again.
            let task = tokio::spawn(async move { sessions.run(&running, shard, &name, request).await });
            task.await.unwrap_or_else(|_| Err("it is stopping".into()))
        } else {
            match self.sources.routes.peers.get(node) {
                Some(peer) => call(&peer, shard, request, Duration::ZERO).await,
                None => Err("the cluster has no such node".into()),
            }
        };
        reply.map_err(|cause| unreadable(node, &cause))
    }
}

fn unreadable(node: &str, cause: &str) -> Failure {
    failed(format!("the snapshots on node {node} cannot be read ({cause}); try again"))
}
