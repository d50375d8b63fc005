//! Implements the traits of [`kindred_wire::shards`] by delegation.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use kindred_core::cluster::instance::Instance;
use kindred_core::cluster::membership::ShardStatus;
use kindred_core::cluster::registry::Registry;
use kindred_core::cluster::shard_map::ShardMap;
use kindred_core::cluster::version::ClusterVersion;
use kindred_core::crypto::signatures::SignedMessage;
use kindred_core::crypto::ticket_keys::TicketKeys;
use kindred_core::id::{ClusterId, RegionIndex, ShardId};
use kindred_core::outcome::{Aggregate, CommitResult};
use kindred_core::state_machine::command::Submission;
use kindred_core::state_machine::query::Query;
use kindred_wire::pb::admin::v1::{
    HoldBackupReply, HoldBackupRequest, OpenBackupReply, ReadBackupReply, ReadBackupRequest,
};
use kindred_wire::routing::health::{HealthObserver, HealthReply, HealthRequest};
use kindred_wire::routing::subscribers::{AckQuery, AckReport, Subscribers};
use kindred_wire::shards::{
    BackupMessages, BoxFuture, ClusterView, Consistency, LocalReplicas, LocalView, NodeControl, PeerExchange,
    ReadResult, ShardData, ShardError,
};

use crate::replicas::Replicas;

impl ShardData for Replicas {
    fn map(&self) -> Arc<ShardMap> {
        self.router.map()
    }

    fn region(&self) -> RegionIndex {
        self.router.region()
    }

    fn submit(&self, shard: ShardId, submission: Submission) -> BoxFuture<'_, Result<CommitResult, ShardError>> {
        self.router.submit(shard, submission)
    }

    fn query(
        &self,
        shard: ShardId,
        query: Query,
        consistency: Consistency,
    ) -> BoxFuture<'_, Result<ReadResult, ShardError>> {
        self.router.query(shard, query, consistency)
    }
}

impl LocalReplicas for Replicas {
    fn query_applied(&self, shard: ShardId, query: &Query) -> Option<ReadResult> {
        self.placement.assigned_replica(shard)?.query_applied(query)
    }

    fn has_replica(&self, shard: ShardId) -> bool {
        !self.placement.is_remote(shard)
    }

    fn is_leader(&self, shard: ShardId) -> bool {
        self.running.leads(shard)
    }

    fn changed(&self, shard: ShardId, aggregate: Aggregate, timeout_ms: u64) -> BoxFuture<'static, ()> {
        self.watches.watch(shard, aggregate, Duration::from_millis(timeout_ms))
    }

    fn notified_index(&self, shard: ShardId) -> Option<u64> {
        self.watches.notified_index(shard)
    }

    fn shards_with_suspensions(&self) -> Vec<ShardId> {
        self.router.shards_with_suspensions()
    }

    fn ticket_keys(&self, region: RegionIndex) -> Arc<TicketKeys> {
        self.keyring.tickets(Some(region))
    }

    fn verify_proof(&self, proof: SignedMessage) -> BoxFuture<'_, bool> {
        Box::pin(self.verifier.verify_ahead(proof))
    }
}

impl ClusterView for Replicas {
    fn cluster(&self) -> Option<ClusterId> {
        self.view.cluster()
    }

    fn instance(&self) -> Instance {
        self.view.instance()
    }

    fn cluster_version(&self) -> ClusterVersion {
        self.view.cluster_version()
    }

    fn registry(&self) -> Arc<Registry> {
        self.view.registry()
    }

    fn registry_lag(&self) -> Duration {
        self.view.registry_lag()
    }

    fn node_name(&self) -> String {
        self.view.node_name()
    }

    fn leader(&self, shard: ShardId) -> Option<String> {
        self.view.leader(shard)
    }

    fn shard_bytes(&self, shard: ShardId) -> Option<u64> {
        self.view.shard_bytes(shard)
    }

    fn shard_status(&self, shard: ShardId) -> BoxFuture<'_, Option<ShardStatus>> {
        self.view.shard_status(shard)
    }

    fn any_node_has_key(&self, region: &str) -> bool {
        self.view.any_node_has_key(region)
    }

    fn local_view(&self) -> LocalView {
        self.view.local_view()
    }
}

impl PeerExchange for Replicas {
    fn subscribers(&self) -> &Arc<Subscribers> {
        self.exchange.subscribers()
    }

    fn peers(&self) -> Vec<String> {
        self.exchange.peers()
    }

    fn peer_acks(&self, peer: String, query: AckQuery) -> BoxFuture<'_, Option<AckReport>> {
        self.exchange.peer_acks(peer, query)
    }

    fn set_observer(&self, observer: Arc<dyn HealthObserver>) {
        self.exchange.set_observer(observer);
    }

    fn health_peers(&self) -> BTreeMap<String, bool> {
        self.exchange.health_peers()
    }

    fn peer_health(&self, peer: String, request: HealthRequest) -> BoxFuture<'_, Option<HealthReply>> {
        self.exchange.peer_health(peer, request)
    }
}

impl NodeControl for Replicas {
    fn request_bootstrap(&self) {
        self.bootstrap.window.request();
    }

    fn bootstrap_status(&self) -> kindred_wire::pb::admin::v1::InitReply {
        self.bootstrap.progress()
    }

    fn transfer_leader(&self, shard: ShardId, to: String) -> BoxFuture<'_, bool> {
        Box::pin(async move { self.leaders.request_leadership_transfer(shard, &to).await })
    }

    fn backup(&self) -> BoxFuture<'_, Result<BackupMessages, tonic::Status>> {
        Box::pin(async move { Ok(self.backups.start().await?) })
    }

    fn open_backup(&self) -> BoxFuture<'_, Result<OpenBackupReply, tonic::Status>> {
        Box::pin(async move { Ok(self.backups.open().await?) })
    }

    fn read_backup(&self, request: ReadBackupRequest) -> BoxFuture<'_, Result<ReadBackupReply, tonic::Status>> {
        Box::pin(async move { Ok(self.backups.read(request).await?) })
    }

    fn hold_backup(&self, request: HoldBackupRequest) -> BoxFuture<'_, Result<HoldBackupReply, tonic::Status>> {
        Box::pin(async move { Ok(self.backups.hold(request).await?) })
    }
}
