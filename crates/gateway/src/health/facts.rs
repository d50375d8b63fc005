//! What this gateway knows to be wrong with itself.

use kindred_health::facts::{Fact, FactKind};
use parking_lot::Mutex;

use crate::State;

/// Time for which a failed accept counts. The next one succeeds as soon as any connection closes.
const ACCEPT_FAILURE_KEPT_MS: u64 = 3_000;

/// The latest connection that could not be accepted: when, on the monotonic clock, and why.
#[derive(Default)]
pub(crate) struct AcceptFailure(Mutex<Option<(u64, String)>>);

impl AcceptFailure {
    pub(crate) fn record(&self, now_ms: u64, cause: String) {
        *self.0.lock() = Some((now_ms, cause));
    }
}

/// `gateways` is the number of live gateways, and 0 until a node has answered.
pub(super) fn observe(state: &State, gateways: u32) -> Vec<Fact> {
    let State { cluster, config, env, .. } = state;
    let accept_failure = state.accept_failure.0.lock().clone();
    let accept_failure = accept_failure.filter(|(at_ms, _)| env.clock.monotonic_ms() < at_ms + ACCEPT_FAILURE_KEPT_MS);
    let expiry = state.tls.as_ref().and_then(crate::ServerTls::expiry);
    let has_expired = expiry.is_some_and(|it| it.not_after.saturating_mul(1_000) <= env.clock.wall_ms());
    let problems = [
        // A gateway that has never been ready has had no users.
        cluster.problem().filter(|_| gateways > 0),
        state.owners.key_problem(),
        accept_failure.map(|(_, cause)| (FactKind::GatewayNotAccepting, cause)),
        has_expired.then(|| (FactKind::GatewayCertificateExpired, String::new())),
    ];
    let regions = Vec::from_iter(Some(config.home_region.clone()).filter(|region| !region.is_empty()));
    let facts = problems.into_iter().flatten().map(|(kind, detail)| Fact {
        regions: regions.clone(),
        total_at: if kind == FactKind::GatewaySlow { 0 } else { gateways },
        ..Fact::new(kind, config.name.as_str(), &detail)
    });
    facts.collect()
}
