//! What this gateway knows to be wrong with itself.

use std::collections::BTreeMap;

use kindred_health::facts::{Fact, FactKind};
use parking_lot::Mutex;

use crate::State;

/// What the gateway notices only at moments, by kind: until when it counts on the monotonic clock, and its detail.
#[derive(Default)]
pub(crate) struct Sightings(Mutex<BTreeMap<FactKind, (u64, String)>>);

impl Sightings {
    pub(crate) fn record(&self, kind: FactKind, now_ms: u64, detail: String) {
        // An accept succeeds as soon as any connection closes, while a refused client is told to wait.
        let kept_ms = if kind == FactKind::GatewayNotAccepting { 3_000 } else { 10_000 };
        self.0.lock().insert(kind, (now_ms + kept_ms, detail));
    }
}

/// `gateways` is the number of live gateways, and 0 until a node has answered.
pub(super) fn observe(state: &State, gateways: u32) -> Vec<Fact> {
    let State { cluster, config, env, .. } = state;
    let sightings = state.sightings.0.lock().clone().into_iter();
    let sightings = sightings.filter(|(_, (until_ms, _))| env.clock.monotonic_ms() < *until_ms);
    let expiry = state.tls.as_ref().and_then(crate::ServerTls::expiry);
    let has_expired = expiry.is_some_and(|it| it.not_after.saturating_mul(1_000) <= env.clock.wall_ms());
    let problems = [
        // A gateway that has never been ready has had no users.
        cluster.problem().filter(|_| gateways > 0),
        state.owners.key_problem(),
        has_expired.then(|| (FactKind::GatewayCertificateExpired, String::new())),
    ];
    let regions = Vec::from_iter(Some(config.home_region.clone()).filter(|region| !region.is_empty()));
    let problems = problems.into_iter().flatten().chain(sightings.map(|(kind, (_, detail))| (kind, detail)));
    let facts = problems.map(|(kind, detail)| Fact {
        regions: regions.clone(),
        total_at: if matches!(kind, FactKind::GatewaySlow | FactKind::GatewayLimitsProxy) { 0 } else { gateways },
        ..Fact::new(kind, config.name.as_str(), &detail)
    });
    facts.collect()
}
