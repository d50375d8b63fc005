//! A two-region [`ShardData`] with scripted responses.

use std::sync::Arc;

use kindred_core::cluster::shard_map::ShardMap;
use kindred_core::id::{RegionIndex, ShardId};
use kindred_core::outcome::{CommitResult, Reply};
use kindred_core::state_machine::command::Submission;
use kindred_core::state_machine::query::{Answer, Query};
use kindred_wire::shards::{BoxFuture, Consistency, ReadResult, ShardData, ShardError};
use parking_lot::Mutex;

pub struct FakeShards<F> {
    region: RegionIndex,
    /// The reply to every command.
    reply: Reply,
    answer: F,
    pub submitted: Mutex<Vec<ShardId>>,
}

impl<F: Fn(ShardId, Query, Consistency) -> Result<Answer, ShardError>> FakeShards<F> {
    pub fn new(region: RegionIndex, reply: Reply, answer: F) -> Self {
        Self { region, reply, answer, submitted: Mutex::default() }
    }
}

impl<F: Fn(ShardId, Query, Consistency) -> Result<Answer, ShardError> + Send + Sync + 'static> ShardData
    for FakeShards<F>
{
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
}
