//! Decides which nodes may open a stream to this one.

use std::sync::Arc;

use bytes::Bytes;
use kindred_core::cluster::registry::BanReason;
use kindred_wire::caller::Caller;
use kindred_wire::shards::NodeInfo;
use tokio::sync::mpsc;

use crate::base::codec::Compact as _;
use crate::host::registry::RegistryCache;
use crate::host::running::RunningReplicas;
use crate::identity::Identity;
use crate::identity::hello::Hello;
use crate::legacy;
use crate::lifecycle::bootstrap::Bootstrap;
use crate::transport::client::PeerPool;
use crate::transport::frames::{Failure, Frame, Kind, PeerError};
use crate::transport::reports::{PeerReport, Reports};

/// Checks a caller against the identity, the settings and the registry.
pub(crate) struct Handshakes {
    pub(crate) identity: Arc<Identity>,
    pub(crate) reports: Arc<Reports>,
    pub(crate) peers: Arc<PeerPool>,
    pub(crate) running: Arc<RunningReplicas>,
    pub(crate) registry: Arc<RegistryCache>,
    pub(crate) bootstrap: Arc<Bootstrap>,
}

impl Handshakes {
    /// Handles the first frame, which must be a hello. Refuses a node from another cluster, with other fixed settings,
    /// or whose name differs from its certificate. A node that was removed or superseded, or whose binary is too old,
    /// gets SHUT_OUT with the reason. Any other node certificate is accepted.
    pub(super) async fn accept(
        &self,
        frame: &Frame,
        authenticated: &Caller,
        responses: &mpsc::Sender<Frame>,
    ) -> Option<(Hello, NodeInfo)> {
        let identity = &self.identity;
        let reports = &self.reports;
        let report = PeerReport::decode(&frame.report)?;
        let hello = Hello::decode(frame.payload.clone()).ok();
        let hello = hello.filter(|hello| frame.kind() == Kind::Hello && authenticated.may_act_as(&hello.name));
        hello.iter().for_each(|hello| identity.observe_incarnation(hello));
        if let Some(hello) = hello.as_ref().filter(|it| legacy::must_restore_tag(&identity.hello(), it, &report.info)) {
            let original = Some(hello.incarnations.own);
            identity.save_incarnations(&self.bootstrap.log_writer, Vec::new(), original).await.ok()?;
            tracing::info!(peer = hello.name, "the cluster was already finalized; this node joins it again");
        }
        // A refused node of the same cluster gets our hello, so that it learns our incarnation.
        let same_cluster =
            hello.as_ref().is_some_and(|hello| hello.cluster.is_some() && hello.cluster == identity.cluster());
        // The caller dialled an address that another node used to have. Our hello tells it so.
        let is_misdirected = hello.is_some() && !report.recipient.is_empty() && report.recipient != identity.name;
        // If the cluster rejects this node, its name may belong to another process, which is the one the caller wants.
        let is_accepted = !is_misdirected
            && identity.rejection().is_none()
            && hello.as_ref().is_some_and(|hello| reports.settings_conflict(&hello.name, &report.info).is_none());
        let accepted =
            hello.filter(|hello| is_accepted && identity.is_compatible(hello) && !self.is_ban_doubtful(hello));
        if let Some(barred) = accepted.as_ref().and_then(|hello| self.ban_reason(hello, &report.info)) {
            let _ = responses.send(frame.response(Err(PeerError::shut_out(&barred)))).await;
            return None;
        }
        // A node creates the replicas of its map as soon as it has joined.
        if accepted.is_some() {
            reports.adopt_regions_of(&report.info);
        }
        // Join the caller's cluster, so that a wiped node does not bootstrap a second one.
        if let Some(hello) = &accepted
            && let Err(error) = self.bootstrap.join_cluster_of(hello, &report.info).await
        {
            tracing::warn!(%error, peer = hello.name, "cannot join the caller's cluster");
        }
        let own_hello = identity.hello().encode();
        let response = match accepted {
            Some(_) => Ok(own_hello),
            None => Err(PeerError {
                failure: Failure::Refused,
                detail: if same_cluster || is_misdirected { own_hello } else { Bytes::new() },
            }),
        };
        let own_report = match &accepted {
            Some(hello @ Hello { name, .. }) => {
                reports.on_handshake(hello, &report);
                let positions = self.peers.get(name).map(|peer| peer.positions());
                reports.encode_handshake(name, positions.unwrap_or_default())
            }
            // A refused node gets the report too, to tell which setting differs.
            None => reports.encode(),
        };
        responses.send(Frame { report: own_report, ..frame.response(response) }).await.ok()?;
        accepted.map(|hello| (hello, report.info))
    }

    /// Answers a ping with this node's hello and report.
    pub(super) fn ping_response(&self, ping: &Frame) -> Frame {
        let response = ping.response(Ok(self.identity.hello().encode()));
        Frame { report: self.reports.encode(), ..response }
    }

    pub(super) fn is_decommissioned(&self, caller: &Hello) -> bool {
        self.registry.latest().ban_reason(&caller.name, caller.node_id) == Some(BanReason::Decommissioned)
    }

    /// Whether the caller is decommissioned only according to a registry that may be outdated. Its name may have been
    /// freed since, and SHUT_OUT would take a healthy node out of service, so it gets a plain refusal.
    fn is_ban_doubtful(&self, caller: &Hello) -> bool {
        self.is_decommissioned(caller)
            && !self.running.metadata().is_some_and(|metadata| metadata.has_recent_leader_contact())
    }

    /// Why the cluster rejects the caller, if it does.
    pub(super) fn ban_reason(&self, caller: &Hello, info: &NodeInfo) -> Option<String> {
        let banned = self.registry.latest().ban_reason(&caller.name, caller.node_id).map(|ban| ban.to_string());
        // An empty node speaks for no cluster. Its SHUT_OUT would take the nodes of an older cluster out of service.
        banned.or_else(|| self.identity.cluster().and_then(|_| self.reports.too_old_reason(&caller.name, info)))
    }
}
