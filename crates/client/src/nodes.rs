//! The nodes of a cluster, and who votes where; for operators. Each of these may be sent again.

use kindred_wire::pb::admin::v1 as pb;
use kindred_wire::pb::admin::v1::admin_client::AdminClient;

use crate::{Client, Error};

/// Thousands of shards with all their members.
const TOPOLOGY_BYTES_MAX: usize = 64 * 1024 * 1024;

impl Client {
    /// All nodes, shards and regions.
    pub async fn topology(&self) -> Result<pb::GetTopologyReply, Error> {
        let message = pb::GetTopologyRequest {};
        self.call(message, async |c, r| {
            AdminClient::new(c).max_decoding_message_size(TOPOLOGY_BYTES_MAX).get_topology(r).await
        })
        .await
    }

    /// Says what is to become of a node. [`Self::topology`] tells how far it has come.
    pub async fn set_node_state(&self, node: &str, state: pb::NodeState) -> Result<(), Error> {
        let message = pb::SetNodeStateRequest { node: node.to_owned(), state: state.into() };
        self.call(message, async |c, r| AdminClient::new(c).set_node_state(r).await).await.map(drop)
    }

    /// Says which nodes are to vote in a shard; none: the cluster decides.
    pub async fn move_shard(&self, shard: u32, voters: &[String]) -> Result<(), Error> {
        let message = pb::MoveShardRequest { shard, voters: voters.to_vec() };
        self.call(message, async |c, r| AdminClient::new(c).move_shard(r).await).await.map(drop)
    }

    /// Has a shard give half of its slots to a new one, or all of them `into` another. `map_epoch` is [`Self::topology`]'s.
    pub async fn move_slots(&self, shard: u32, into: Option<u32>, map_epoch: u64) -> Result<(), Error> {
        let message = pb::MoveSlotsRequest { shard, into: into.unwrap_or_default(), map_epoch };
        self.call(message, async |c, r| AdminClient::new(c).move_slots(r).await).await.map(drop)
    }

    /// Has another node lead a shard.
    pub async fn transfer_leader(&self, shard: u32, node: &str) -> Result<(), Error> {
        let message = pb::TransferLeaderRequest { shard, node: node.to_owned() };
        self.call(message, async |c, r| AdminClient::new(c).transfer_leader(r).await).await.map(drop)
    }

    /// Says how the shards of a region are placed.
    pub async fn set_region_policy(&self, region: &str, survives: pb::Survival, voters: u32) -> Result<(), Error> {
        let message = pb::SetRegionPolicyRequest { region: region.to_owned(), survives: survives.into(), voters };
        self.call(message, async |c, r| AdminClient::new(c).set_region_policy(r).await).await.map(drop)
    }
}
