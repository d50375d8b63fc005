//! Client for a node's testing service (proto/kindred/testing/v1), which reports each replica's leader and progress.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use kindred_wire::net::{Net, channel};

#[allow(clippy::all, clippy::pedantic)]
pub mod pb {
    tonic::include_proto!("kindred.testing.v1");
}

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);

/// Status of a node's replicas, by shard id.
pub type Replicas = BTreeMap<u32, pb::ShardStatus>;

pub async fn status(net: Arc<dyn Net>, gateway: &str) -> Result<Replicas, String> {
    // Use a new connection: an earlier one may point to a killed process.
    let channel = channel(net, gateway).map_err(|error| error.to_string())?;
    let mut client = pb::points_client::PointsClient::new(channel);
    let response = tokio::time::timeout(RESPONSE_TIMEOUT, client.status(pb::StatusRequest {})).await;
    let reply =
        response.map_err(|_| format!("request to {gateway} timed out"))?.map_err(|status| status.to_string())?;
    Ok(reply.into_inner().shards.into_iter().map(|shard| (shard.shard, shard)).collect())
}
