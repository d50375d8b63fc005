//! Reads and writes the metadata shard, which holds the registry and the authoritative shard map.

use std::sync::Arc;

use kindred_core::account::event_log::{HeldEvent, WebhookProgress, Webhooks};
use kindred_core::cluster::registry::Registry;
use kindred_core::cluster::shard_map::ShardMap;
use kindred_core::id::{RequestId, ShardId};
use kindred_core::linking::Linking;
use kindred_core::state_machine::command::Command;
use kindred_core::state_machine::query::{Answer, Query};
use kindred_wire::reason::Reason;
use kindred_wire::shards::Consistency;
use kindred_wire::status::Failure;

use super::ShardRouter;
use crate::request::reply::unexpected;
use crate::request::submission::{cluster_submission, operator_submission};

pub(crate) struct Metadata {
    router: Arc<ShardRouter>,
}

impl Metadata {
    pub(crate) fn new(router: &Arc<ShardRouter>) -> Self {
        Self { router: router.clone() }
    }

    pub(crate) fn shard(&self) -> Result<ShardId, Failure> {
        self.router.shards().map().metadata_shard().ok_or_else(|| Failure::new(Reason::ShardUnavailable))
    }

    pub(crate) async fn registry(&self) -> Result<Registry, Failure> {
        match self.router.query(self.shard()?, Query::Registry, Consistency::Linearizable).await?.answer {
            Answer::Registry(registry) => Ok(registry),
            _ => Err(unexpected()),
        }
    }

    /// Returns the linking state and the metadata shard's time.
    pub(crate) async fn linking(&self, level: Consistency) -> Result<(Linking, u64), Failure> {
        let read = self.router.query(self.shard()?, Query::Registry, level).await?;
        match read.answer {
            Answer::Registry(registry) => Ok((registry.linking, read.shard_time_ms)),
            _ => Err(unexpected()),
        }
    }

    /// The metadata shard's map, which is authoritative.
    pub(crate) async fn map(&self) -> Result<Arc<ShardMap>, Failure> {
        Ok(self.router.map_at(self.shard()?).await?.map_or_else(|| self.router.shards().map(), Arc::from))
    }

    pub(crate) async fn webhooks(&self, level: Consistency) -> Result<Webhooks, Failure> {
        match self.router.query(self.shard()?, Query::Webhooks, level).await?.answer {
            Answer::Webhooks(all) => Ok(all),
            _ => Err(unexpected()),
        }
    }

    pub(crate) async fn held_events(&self, name: &str, after: u64) -> Result<Vec<HeldEvent>, Failure> {
        let query = Query::HeldEvents(name.to_owned(), after);
        match self.router.query(self.shard()?, query, Consistency::Linearizable).await?.answer {
            Answer::HeldEvents(page) => Ok(page),
            _ => Err(unexpected()),
        }
    }

    /// Fails with SET_VERSION_CONFLICT unless `progress` has the version after the stored one.
    pub(crate) async fn save_webhook(
        &self,
        name: &str,
        progress: WebhookProgress,
        events: Vec<HeldEvent>,
    ) -> Result<(), Failure> {
        let name = name.to_owned();
        let submission = cluster_submission(match events.is_empty() {
            true => Command::SaveWebhook { name, progress },
            false => Command::HoldEvents { name, progress, events },
        });
        let committed = self.router.submit(self.shard()?, submission).await?;
        committed.reply.map(drop).map_err(|rejection| Failure::from(&rejection))
    }

    /// Submits an operator's command to the metadata shard. The command must be idempotent: it gets no request id.
    pub(crate) async fn submit(&self, operator: &str, command: Command) -> Result<(), Failure> {
        let submission = operator_submission(RequestId([0; 16]), operator, command);
        let committed = self.router.submit(self.shard()?, submission).await?;
        committed.reply.map(drop).map_err(|rejection| Failure::from(&rejection))
    }
}
