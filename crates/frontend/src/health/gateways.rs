//! Receives gateways' reports, and exchanges them with the other nodes. The exchange also compares the nodes' clocks.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use futures::future::join_all;
use kindred_core::env::Env;
use kindred_health::facts::{Fact, FactKind};
use kindred_health::snapshot::Snapshot;
use kindred_health::steps::{Journey, Loss, Step, UserGroup};
use kindred_wire::gateways::{REPORT_INTERVAL_MS, clock_offset_ms};
use kindred_wire::pb::status::v1::{GatewayReport, GatewayState, ListGatewaysReply};
use kindred_wire::routing::health::{GatewayNotes, HealthRequest};
use kindred_wire::shards::Shards;
use parking_lot::Mutex;

use super::counting::counts::Counts;
use super::gateway_roster::Roster;
use crate::metrics;

pub(crate) struct Gateways {
    /// Weak, because the shards hold the monitor as their observer.
    shards: Weak<dyn Shards>,
    env: Env,
    counts: Arc<Counts>,
    roster: Mutex<Roster>,
}

/// What follows from the gateways that are not live. `had_none` keeps the last of them from being forgotten.
pub(crate) fn facts(list: &ListGatewaysReply, had_none: bool) -> Vec<Fact> {
    let all = || list.gateways.iter().filter_map(|it| Some((it, it.report.as_ref()?)));
    let live = || all().filter(|(it, _)| it.state() == GatewayState::Live);
    let missing = all().filter(|(it, _)| it.state() == GatewayState::Missing).map(|(it, report)| {
        let own = report.certificates.iter().find(|certificate| certificate.purpose == "cluster");
        let now_ms = report.started_ms.saturating_add(report.uptime_ms).saturating_add(it.silent_ms);
        let has_expired = own.is_some_and(|certificate| certificate.expires_ms <= now_ms);
        let detail = if has_expired { "its certificate for the nodes has expired" } else { "" };
        let fact = Fact { lasted_ms: it.silent_ms, ..Fact::new(FactKind::GatewayMissing, &report.name, detail) };
        let was_last = live().next().is_some() && live().all(|(_, other)| other.region != report.region);
        let regions = Vec::from_iter(Some(report.region.clone()).filter(|region| !region.is_empty()));
        if was_last { Fact { journeys: Journey::ALL.into(), regions, ..fact } } else { fact }
    });
    let is_gone = |state| matches!(state, GatewayState::Missing | GatewayState::Stopped);
    let lasted_ms = all().map(|(it, _)| it.silent_ms).min();
    let has_none = if had_none {
        live().next().is_none()
    } else {
        lasted_ms.is_some() && all().all(|(it, _)| is_gone(it.state()))
    };
    let none = Fact { lasted_ms: lasted_ms.unwrap_or_default(), total_at: 1, ..Fact::new(FactKind::NoGateway, "", "") };
    missing.chain(has_none.then_some(none)).collect()
}

impl Gateways {
    pub(super) fn new(shards: &Arc<dyn Shards>, env: &Env, counts: Arc<Counts>) -> Self {
        let roster = Mutex::new(Roster::new(env.clock.monotonic_ms()));
        Self { shards: Arc::downgrade(shards), env: env.clone(), counts, roster }
    }

    fn with_roster<T>(&self, action: impl FnOnce(&mut Roster) -> T) -> T {
        let mut roster = self.roster.lock();
        roster.advance(self.env.clock.monotonic_ms());
        action(&mut roster)
    }

    pub(crate) async fn receive(&self, report: GatewayReport, groups: Vec<UserGroup>, is_resent: bool) {
        let Some(node) = self.shards.upgrade().map(|shards| shards.node_name()) else { return };
        // Another node may have counted this batch, also while this one was paused, or may know the predecessor.
        let is_uninformed = self.with_roster(|it| !it.knows(report.instance) || it.listening_ms() < REPORT_INTERVAL_MS);
        if is_resent || is_uninformed {
            self.list().await;
        }
        let is_stopping = report.stopped_ms > 0;
        let news = self.with_roster(|roster| roster.receive(report, node));
        if !news.markers.is_empty() {
            self.counts.record_events(Snapshot { markers: news.markers, ..Snapshot::default() });
        }
        if news.is_new_batch && !groups.is_empty() {
            self.share_refused_approvals(&groups);
            self.counts.record_groups(groups);
        }
        // This node may stop next, and the others would then miss the gateway.
        if is_stopping {
            self.list().await;
        }
    }

    /// Any node may be waiting for these answers.
    fn share_refused_approvals(&self, groups: &[UserGroup]) {
        let losses = groups.iter().filter_map(|group| group.step(Step::Approve)).flat_map(|count| &count.losses);
        let refused_approvals: BTreeMap<_, _> = Loss::total(losses).attempts_by_user().collect();
        let Some(shards) = self.shards.upgrade().filter(|_| !refused_approvals.is_empty()) else { return };
        self.counts.note_refused_approvals(&refused_approvals);
        let request = HealthRequest { refused_approvals, ..HealthRequest::default() };
        tokio::spawn(async move {
            join_all(shards.health_peers().into_keys().map(|peer| shards.peer_health(peer, request.clone()))).await
        });
    }

    /// Learns what another node knows, and returns what this one knows.
    pub(super) fn exchange(&self, theirs: GatewayNotes) -> GatewayNotes {
        self.with_roster(|roster| {
            roster.merge(theirs.gateways);
            GatewayNotes::new(roster.notes(), roster.listening_ms(), self.env.clock.wall_ms())
        })
    }

    /// Exchanges reports with every node that answers.
    pub(crate) async fn list(&self) -> ListGatewaysReply {
        let Some(shards) = self.shards.upgrade() else { return ListGatewaysReply::default() };
        let own = self.exchange(GatewayNotes::default());
        let sent_ms = own.wall_ms;
        let mut listening_ms = BTreeMap::from([(shards.node_name(), own.listening_ms)]);
        let mut offsets = BTreeMap::from([(shards.node_name(), 0)]);
        let request = HealthRequest { gateways: Some(own), ..HealthRequest::default() };
        let mut asks = Vec::new();
        for peer in shards.health_peers().into_keys() {
            let reply = shards.peer_health(peer.clone(), request.clone());
            asks.push(async move { reply.await.map(|reply| (peer, reply.gateways, self.env.clock.wall_ms())) });
        }
        for (peer, notes, received_ms) in join_all(asks).await.into_iter().flatten() {
            let Some(notes) = notes else { continue };
            offsets.insert(peer.clone(), clock_offset_ms(notes.wall_ms, sent_ms, received_ms));
            listening_ms.insert(peer, notes.listening_ms);
            self.with_roster(|roster| roster.merge(notes.gateways));
        }
        let has_quorum =
            shards.map().shards().into_iter().all(|(shard, region)| region.is_some() || shards.leader(shard).is_some());
        let gateways = self.with_roster(|roster| roster.standings(&listening_ms, has_quorum));
        ListGatewaysReply { gateways, node_clock_offsets_ms: from_median(offsets) }
    }

    /// Call it every second, so that the roster can tell a pause of this node from a gateway's silence.
    pub(crate) fn tick(&self) {
        self.with_roster(|_| ());
    }

    pub(crate) fn live(&self) -> usize {
        self.with_roster(|roster| roster.live())
    }
}

/// The node that measures may be the one whose clock is wrong.
fn from_median(offsets: BTreeMap<String, i64>) -> BTreeMap<String, i64> {
    let mut sorted: Vec<_> = offsets.values().copied().collect();
    sorted.sort_unstable();
    let median = sorted.get(sorted.len() / 2).copied().unwrap_or_default();
    offsets.into_iter().map(|(node, offset)| (node, offset.saturating_sub(median))).collect()
}

pub(crate) fn export(list: &ListGatewaysReply) {
    let in_state = |state: GatewayState| list.gateways.iter().filter(|it| it.state() == state).count();
    let differing = list.gateways.iter().filter(|it| !it.differences.is_empty()).count();
    for (state, count) in
        [("live", in_state(GatewayState::Live)), ("missing", in_state(GatewayState::Missing)), ("differing", differing)]
    {
        ::metrics::gauge!(metrics::GATEWAYS, "state" => state).set(count as f64);
    }
    let offsets = || list.node_clock_offsets_ms.values().copied();
    let spread_ms = offsets().max().unwrap_or_default().abs_diff(offsets().min().unwrap_or_default());
    ::metrics::gauge!(metrics::CLOCK_SPREAD).set(metrics::seconds(spread_ms));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_with_a_wrong_clock_names_itself() {
        let measured = [("own", 0), ("peer-1", -9_000), ("peer-2", -9_000)].map(|(node, ms)| (node.to_owned(), ms));
        assert_eq!(Vec::from_iter(from_median(measured.into()).into_values()), [9_000, 0, 0]);
    }
}
