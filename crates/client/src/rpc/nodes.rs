//! Operator calls for cluster topology. All are safe to retry.

use kindred_wire::pb::admin::v1 as pb;
use kindred_wire::pb::admin::v1::admin_client::AdminClient;
use kindred_wire::pb::admin::v1::placement_client::PlacementClient;
use kindred_wire::pb::admin::v1::regions_client::RegionsClient;

use crate::{Client, Error};

/// Maximum size of a topology reply: enough for thousands of shards with their replicas.
const TOPOLOGY_BYTES_MAX: usize = 64 * 1024 * 1024;

impl Client {
    /// Returns all nodes, shards and regions.
    pub async fn topology(&self) -> Result<pb::GetTopologyReply, Error> {
        let message = pb::GetTopologyRequest {};
        self.call(message, async |c, r| {
            AdminClient::new(c).max_decoding_message_size(TOPOLOGY_BYTES_MAX).get_topology(r).await
        })
        .await
    }

    /// Returns the topology, the nodes' versions and the shared settings, even without a quorum.
    pub async fn cluster_status(&self) -> Result<pb::GetClusterStatusReply, Error> {
        self.call(pb::GetClusterStatusRequest {}, async |c, r| {
            AdminClient::new(c).max_decoding_message_size(TOPOLOGY_BYTES_MAX).get_cluster_status(r).await
        })
        .await
    }

    /// Raises the cluster version and returns it. Afterwards no node can return to an older release.
    pub async fn finalize_upgrade(&self) -> Result<u32, Error> {
        let message = pb::FinalizeUpgradeRequest {};
        Ok(self.call(message, async |c, r| AdminClient::new(c).finalize_upgrade(r).await).await?.cluster_version)
    }

    /// Changes a setting that all nodes share. If their configuration has it too, they must then restart with it.
    pub async fn set_cluster_setting(&self, key: &str, value: &str) -> Result<(), Error> {
        let message = pb::SetClusterSettingRequest { key: key.to_owned(), value: value.to_owned() };
        self.call(message, async |c, r| AdminClient::new(c).set_cluster_setting(r).await).await.map(drop)
    }

    /// Sets a node's desired state. [`Self::topology`] shows the progress.
    pub async fn set_node_state(&self, node: &str, state: pb::NodeState) -> Result<(), Error> {
        let message = pb::SetNodeStateRequest { node: node.to_owned(), state: state.into() };
        self.call(message, async |c, r| AdminClient::new(c).set_node_state(r).await).await.map(drop)
    }

    /// Sets a shard's voters. An empty list returns placement to the cluster.
    pub async fn move_shard(&self, shard: u32, voters: &[String]) -> Result<(), Error> {
        let message = pb::MoveShardRequest { shard, voters: voters.to_vec() };
        self.call(message, async |c, r| AdminClient::new(c).move_shard(r).await).await.map(drop)
    }

    /// Splits half of a shard's slots into a new shard, or merges all of them `into` another. Take `map_epoch` from
    /// [`Self::topology`].
    pub async fn move_slots(&self, shard: u32, into: Option<u32>, map_epoch: u64) -> Result<(), Error> {
        let message = pb::MoveSlotsRequest { shard, into: into.unwrap_or_default(), map_epoch };
        self.call(message, async |c, r| AdminClient::new(c).move_slots(r).await).await.map(drop)
    }

    /// Transfers a shard's leadership to `node`.
    pub async fn transfer_leader(&self, shard: u32, node: &str) -> Result<(), Error> {
        let message = pb::TransferLeaderRequest { shard, node: node.to_owned() };
        self.call(message, async |c, r| AdminClient::new(c).transfer_leader(r).await).await.map(drop)
    }

    /// Starts adding a region, unless the cluster has it. [`Self::topology`] lists the region once it serves.
    pub async fn add_region(&self, name: &str) -> Result<(), Error> {
        let message = pb::AddRegionRequest { region: name.to_owned() };
        self.call(message, async |c, r| RegionsClient::new(c).add_region(r).await).await.map(drop)
    }

    /// Sets the failure domain to tolerate and the number of voters for a region's shards.
    pub async fn set_region_policy(&self, region: &str, survives: pb::Survival, voters: u32) -> Result<(), Error> {
        let message = pb::SetRegionPolicyRequest { region: region.to_owned(), survives: survives.into(), voters };
        self.call(message, async |c, r| AdminClient::new(c).set_region_policy(r).await).await.map(drop)
    }

    /// Sets how many non-voting replicas a region's shards have (`None`: one in each region without a voter), and
    /// whether all their replicas stay in the region.
    pub async fn set_replica_policy(
        &self,
        region: &str,
        learners: Option<u32>,
        is_confined: bool,
    ) -> Result<(), Error> {
        let message = pb::SetReplicaPolicyRequest { region: region.to_owned(), learners, is_confined };
        self.call(message, async |c, r| PlacementClient::new(c).set_replica_policy(r).await).await.map(drop)
    }

    /// Aborts the split or merge in progress. Take `map_epoch` from the [`Self::topology`] that shows it.
    pub async fn abort_slot_transfer(&self, map_epoch: u64) -> Result<(), Error> {
        let message = pb::AbortSlotTransferRequest { map_epoch };
        self.call(message, async |c, r| PlacementClient::new(c).abort_slot_transfer(r).await).await.map(drop)
    }
}
