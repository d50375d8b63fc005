//! A two-region [`Shards`] with scripted responses.

use std::sync::Arc;

use kindred_core::cluster::shard_map::ShardMap;
use kindred_core::id::{ClusterId, RegionIndex, ShardId};
use kindred_core::state_machine::command::Submission;
use kindred_core::state_machine::outcome::{Aggregate, CommitResult, Reply};
use kindred_core::state_machine::query::{Answer, Query};
use kindred_wire::routing::subscribers::Subscribers;
use kindred_wire::shards::{BoxFuture, Consistency, ReadResult, ShardError, Shards};
use parking_lot::Mutex;

pub struct FakeShards<F> {
    region: RegionIndex,
    /// The reply to every command.
    reply: Reply,
    answer: F,
    pub submitted: Mutex<Vec<ShardId>>,
    gateways: Arc<Subscribers>,
}

impl<F: Fn(ShardId, Query, Consistency) -> Result<Answer, ShardError>> FakeShards<F> {
    pub fn new(region: RegionIndex, reply: Reply, answer: F) -> Self {
        Self { region, reply, answer, submitted: Mutex::default(), gateways: Arc::default() }
    }
}

impl<F: Fn(ShardId, Query, Consistency) -> Result<Answer, ShardError> + Send + Sync + 'static> Shards
    for FakeShards<F>
{
    fn cluster(&self) -> Option<ClusterId> {
        None
    }

    fn map(&self) -> Arc<ShardMap> {
        Arc::new(ShardMap::initial(&["north".to_owned(), "east".to_owned()], 1))
    }

    fn region(&self) -> RegionIndex {
        self.region
    }

    fn submit(&self, shard: ShardId, _: Submission) -> BoxFuture<'_, Result<CommitResult, ShardError>> {
        self.submitted.lock().push(shard);
        let reply = self.reply.clone();
        Box::pin(async { Ok(CommitResult { reply, log_index: 1, shard_time_ms: 1, nonce: Vec::new(), shard: None }) })
    }

    fn query(&self, shard: ShardId, query: Query, level: Consistency) -> BoxFuture<'_, Result<ReadResult, ShardError>> {
        let read = |answer| ReadResult { answer, age_ms: 0, shard_time_ms: 1, applied_index: 1, shard: ShardId(1) };
        Box::pin(std::future::ready((self.answer)(shard, query, level).map(read)))
    }

    fn changed(&self, _: ShardId, _: Aggregate, _: u64) -> BoxFuture<'static, ()> {
        Box::pin(std::future::pending())
    }

    fn subscribers(&self) -> &Arc<Subscribers> {
        &self.gateways
    }
}
