//! One checker per property. Each takes the whole timeline and returns its violations, independently of the others. A
//! checker's `NAME` is the counter under which its violations are reported.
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
//! | [`session_set::staleness`] | a local read is no staler than it reports | `staler_than_reported` |
//! | [`account::locks`] | a lock suspends all sessions until it is lifted | `suspended_without_lock` |
//! | [`account::suspensions`] | held unlinks suspend, then end (I23) | `suspended_without_unlink`, `suspension_lost` |
//! | [`account::refusals`] | a refusal has no effect (I6, I17) | `refused_with_effect` |
//! | [`account::idempotency`] | retries get the same reply (I6, I17) | `answered_twice` |
//! | [`account::registration`] | one of two racing phones gets the id (I16) | `registration_race` |
//! | [`account::permissions`] | pins and quarantine hold (I20) | `pin_broken`, `quarantine_broken` |
//! | [`pairing::ticket_states`] | no ticket is lost or removed early (I6, I33, L1) | `tickets_lost` |
//! | [`pairing::auth_epoch`] | `UnlinkOthers` invalidates pending approvals (I22) | `door_left_open` |
//! | [`pairing::key_binding`] | a link uses the approved key (I7) | `wrong_key_linked` |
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
//! | [`linking::membership`] | no policy, rollback or incident ends a session (I15) | `policy_ended_session` |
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
//! [`crate::raft`] checks replica state instead of histories.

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

pub const ALL: [Check; 46] = [
    session_set::siblings::check,
    session_set::tombstones::check,
    session_set::duplicates::check,
    session_set::versions::check,
    session_set::durability::check,
    session_set::linearizability::check,
    session_set::watches::check,
    account::locks::check,
    account::suspensions::check,
    gateway::token_validity::check,
    account::refusals::check,
    pairing::ticket_states::check,
    account::idempotency::check,
    pairing::auth_epoch::check,
    pairing::key_binding::check,
    pairing::deadlines::check,
    pairing::ticket_availability::check,
    cluster::elections::check,
    cluster::liveness::check,
    gateway::failstatic::check,
    gateway::revocation_latency::check,
    gateway::revocation_finality::check,
    gateway::revocation_feed::check,
    gateway::forged_tokens::check,
    session_set::staleness::check,
    account::registration::check,
    account::permissions::check,
    pairing::settlement::check,
    pairing::outcome_delivery::check,
    pairing::code_limit::check,
    pairing::code_displacement::check,
    gateway::retired_keys::check,
    handoff::false_blame::check,
    handoff::missed_stall::check,
    handoff::outages::check,
    linking::membership::check,
    linking::policy_versions::check,
    linking::rollback::check,
    linking::incident_unlink::check,
    linking::rollout_order::check,
    linking::rollout_durability::check,
    admission::throttle_effects::check,
    admission::exempt_calls::check,
    admission::issued_tickets::check,
    admission::owner_budget::check,
    admission::retry_hints::check,
];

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
