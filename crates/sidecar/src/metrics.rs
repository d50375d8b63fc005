//! Names and help texts of the sidecar's metrics.

use kindred_client::dpop::{self, Scheme};
use kindred_client::gateway::Status;
use kindred_node::metrics::CONNECTIONS;
use metrics::{Unit, counter, describe_counter, describe_gauge, gauge};

pub const CHECKS: &str = "kindred_edge_checks_total";
pub const DPOP: &str = "kindred_edge_dpop_checks_total";
pub const READY: &str = "kindred_edge_ready";
pub const AGE: &str = "kindred_edge_age_seconds";
pub const REVOKED: &str = "kindred_edge_revoked_sessions";
pub const TOKENS: &str = "kindred_edge_remembered_tokens";
pub const PROOFS: &str = "kindred_edge_remembered_proofs";
pub const CLOCK_AHEAD: &str = "kindred_edge_clock_ahead_seconds";

/// Every metric of the sidecar: name, type, labels, help.
pub const ALL: &[(&str, &str, &str, &str)] = &[
    (
        CHECKS,
        "counter",
        "verdict: VALID, SIGNED_OUT, STALE, MALFORMED, UNDETERMINED, SUSPENDED, NO_TOKEN, PROOF_INVALID",
        "Token checks, by verdict",
    ),
    (
        DPOP,
        "counter",
        "outcome: VERIFIED, BEARER, or the DPOP_ reason of a refusal",
        "Requests with a token, by the outcome of the DPoP check; BEARER if none was needed",
    ),
    (READY, "gauge", "", "1 if the sidecar has loaded the signing keys and revocations"),
    (AGE, "gauge", "", "Time for which revocations may have been missed"),
    (REVOKED, "gauge", "", "Revoked sessions known to the sidecar"),
    (TOKENS, "gauge", "", "Verified tokens in the cache"),
    (PROOFS, "gauge", "", "DPoP proofs in the replay cache"),
    (CLOCK_AHEAD, "gauge", "", "Offset of the sidecar's clock from the nodes' clock, to the second; positive if ahead"),
];

pub(super) fn describe() {
    // The gRPC port runs the node's accept loop, which counts its connections.
    let connections = kindred_node::metrics::ALL.iter().filter(|(name, ..)| name.starts_with(CONNECTIONS));
    for (name, kind, _, help) in ALL.iter().chain(connections) {
        let unit = if name.ends_with("_seconds") { Unit::Seconds } else { Unit::Count };
        match *kind {
            "counter" => describe_counter!(*name, unit, *help),
            _ => describe_gauge!(*name, unit, *help),
        }
    }
}

pub(super) fn record_check(verdict: &'static str) {
    counter!(CHECKS, "verdict" => verdict).increment(1);
    kindred_wire::trace::annotate("kindred.verdict", verdict);
}

pub(super) fn record_dpop(checked: Result<Scheme, dpop::Error>) {
    let outcome = match checked {
        Ok(Scheme::Dpop) => "VERIFIED",
        Ok(Scheme::Bearer) => "BEARER",
        Err(error) => error.name(),
    };
    counter!(DPOP, "outcome" => outcome).increment(1);
}

/// Updates the gauges; called on each scrape.
pub(super) fn sample(status: &Status, proofs: usize) {
    gauge!(READY).set(f64::from(u8::from(status.is_ready)));
    gauge!(AGE).set(status.age_ms.map_or(f64::NAN, |age_ms| age_ms as f64 / 1_000.0));
    gauge!(REVOKED).set(status.revoked as f64);
    gauge!(TOKENS).set(status.tokens as f64);
    gauge!(PROOFS).set(proofs as f64);
    gauge!(CLOCK_AHEAD).set(status.clock_ahead_ms as f64 / 1_000.0);
}
