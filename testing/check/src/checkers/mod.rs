//! One checker per property. Each takes the whole timeline and returns its violations, independently of the others. A
//! checker's `NAME` is the counter under which its violations are reported. It also counts the cases that it judges and
//! those that it excuses, with [`Timeline::judges`].
//!
//! | module | property | counter |
//! |---|---|---|
//! | [`session_set::siblings`] | a link ends no sibling (P1, I1, I2) | `siblings_lost` |
//! | [`session_set::tombstones`] | a sign-out has proof (P2, I3, I9) | `signed_out_without_tombstone`, `tombstones` |
//! | [`session_set::duplicates`] | a ticket creates one session (P3, I4, I6) | `duplicate_sessions` |
//! | [`session_set::versions`] | a version has one set and never decreases (I5) | `version_conflicts` |
//! | [`session_set::durability`] | acknowledged writes persist (P6) | `durability_lost` |
//! | [`session_set::linearizability`] | each account is linearizable (I19) | `not_linearizable` |
//! | [`session_set::watches`] | a watch has no gaps (I5, L2) | `watch_gaps` |
//! | [`session_set::watch_silence`] | a watch delivers a change or ends in time (I46) | `watch_silent` |
//! | [`session_set::heartbeats`] | a heartbeat omits no old change (I46) | `stale_heartbeat` |
//! | [`session_set::staleness`] | a local read is no staler than it reports | `staler_than_reported` |
//! | [`account::suspensions`] | held unlinks suspend, then end (I23) | `suspended_without_unlink`, `suspension_lost` |
//! | [`account::quarantine`] | a new companion ends only itself (I20) | `quarantine_broken` |
//! | [`account::refusals`] | a refusal has no effect (I6, I17) | `refused_with_effect` |
//! | [`account::idempotency`] | retries get the same reply (I6, I17) | `answered_twice` |
//! | [`pairing::auth_epoch`] | a sign-out of all others voids pending approvals (I22) | `door_left_open` |
//! | [`pairing::deadlines`] | a ticket does not expire early (I13, I18) | `expired_early` |
//! | [`pairing::ticket_availability`] | a displayed ticket can be scanned (P3) | `ticket_forgotten` |
//! | [`pairing::settlement`] | an approved ticket settles (L1) | `ticket_stuck` |
//! | [`pairing::outcome_delivery`] | a companion gets its outcome (P3) | `outcome_not_delivered` |
//! | [`pairing::code_limit`] | five wrong codes lock a ticket, and no fewer | `code_limit` |
//! | [`pairing::code_displacement`] | other codes do not displace the owner's (I32) | `code_displaced` |
//! | [`cluster::elections`] | one leader per shard and term | `two_leaders` |
//! | [`cluster::liveness`] | requests are answered after healing (L1) | `not_served` |
//! | [`gateway::token_validity`] | an issued token is accepted until it expires (I11) | `token_not_taken` |
//! | [`gateway::forged_tokens`] | a forged token is rejected | `forged_token_taken` |
//! | [`gateway::failstatic`] | an accepted token stays accepted (I10) | `turned_away` |
//! | [`gateway::revocation_latency`] | a revocation is enforced in time (P4) | `still_let_in` |
//! | [`gateway::revocation_finality`] | a revocation is permanent (I3) | `let_in_again` |
//! | [`gateway::revocation_feed`] | the feed is complete and ordered (P4, L2) | `revocations` |
//! | [`gateway::retired_keys`] | a token ends with its key (I11) | `retired_key_accepted` |
//! | [`handoff::false_blame`] | only a silent device owns a stall (I28) | `stall_misattributed` |
//! | [`handoff::missed_stall`] | a silent device stalls its handoff (I28) | `stall_not_reported` |
//! | [`handoff::outages`] | the server owns a stall in an outage (I28) | `outage_not_reported` |
//! | [`linking::policy_versions`] | a ticket's policy was in force (I15) | `wrong_policy_version` |
//! | [`linking::rollback`] | a node stops using a policy that was rolled back (I15) | `rollback_ignored` |
//! | [`linking::incident_unlink`] | an incident blocks no unlink of one device (I30) | `unlink_frozen` |
//! | [`linking::rollout_order`] | rollouts and incidents never go backwards (I31) | `rollout_regressed` |
//! | [`linking::rollout_durability`] | their changes persist and reach every node (I31) | `rollout_change_lost` |
//! | [`admission::throttle_effects`] | a throttled call has no effect (I17) | `throttled_with_effect` |
//! | [`admission::exempt_calls`] | link budgets spare existing sessions (I17) | `budget_blocked_session` |
//! | [`admission::issued_tickets`] | an issued ticket is served (I17) | `issued_ticket_refused` |
//! | [`admission::owner_budget`] | a stranger cannot spend an account's budget (I17) | `owner_locked_out` |
//! | [`admission::retry_hints`] | a refusal has a delay and a scope (I17) | `refusal_without_hint` |
//!
//! [`crate::raft`] checks replica state instead of histories. A rule of accounts or tickets has a checker here only if
//! the tests with real processes exercise it or if it bounds time, because the simulator has the reference model.

pub mod account;
pub mod admission;
pub mod cluster;
pub mod gateway;
pub mod handoff;
pub mod linking;
pub mod pairing;
pub mod session_set;

use crate::Violation;
use crate::timeline::Timeline;

pub type Check = fn(&Timeline<'_>) -> Vec<Violation>;

macro_rules! checkers {
    ($($group:ident::$checker:ident,)*) => {
        /// Each checker with its name.
        pub const ALL: &[(&str, Check)] = &[$(($group::$checker::NAME, $group::$checker::check),)*];
    };
}

checkers! {
    account::idempotency,
    account::quarantine,
    account::refusals,
    account::suspensions,
    admission::exempt_calls,
    admission::issued_tickets,
    admission::owner_budget,
    admission::retry_hints,
    admission::throttle_effects,
    cluster::elections,
    cluster::liveness,
    gateway::failstatic,
    gateway::forged_tokens,
    gateway::retired_keys,
    gateway::revocation_feed,
    gateway::revocation_finality,
    gateway::revocation_latency,
    gateway::token_validity,
    handoff::false_blame,
    handoff::missed_stall,
    handoff::outages,
    linking::incident_unlink,
    linking::policy_versions,
    linking::rollback,
    linking::rollout_durability,
    linking::rollout_order,
    pairing::auth_epoch,
    pairing::code_displacement,
    pairing::code_limit,
    pairing::deadlines,
    pairing::outcome_delivery,
    pairing::settlement,
    pairing::ticket_availability,
    session_set::duplicates,
    session_set::durability,
    session_set::heartbeats,
    session_set::linearizability,
    session_set::siblings,
    session_set::staleness,
    session_set::tombstones,
    session_set::versions,
    session_set::watch_silence,
    session_set::watches,
}

#[cfg(test)]
pub(crate) mod testing {
    use super::Check;
    pub(crate) use crate::tests::history_builder::HistoryBuilder;
    use crate::timeline::Timeline;

    pub(crate) const NONE: [&str; 0] = [];

    /// The violations as `"checker subject"`, sorted and deduplicated.
    #[track_caller]
    pub(crate) fn findings(check: Check, history: &HistoryBuilder) -> Vec<String> {
        let violations = check(&Timeline::new(&history.events).unwrap());
        let mut subjects: Vec<_> = violations.into_iter().map(|v| format!("{} {}", v.checker, v.subject)).collect();
        subjects.sort();
        subjects.dedup();
        subjects
    }

    #[track_caller]
    pub(crate) fn assert_passes(check: Check, history: &HistoryBuilder) {
        assert_eq!(findings(check, history), NONE);
    }

    /// Asserts that the valid history and all its prefixes pass.
    #[track_caller]
    pub(crate) fn assert_valid_history_passes(check: Check) {
        let mut history = HistoryBuilder::valid();
        while !history.events.is_empty() {
            assert_eq!(findings(check, &history), NONE, "after {} events", history.events.len());
            history.events.pop();
        }
    }
}
