//! Deliberate bugs that test the checkers. They are compiled only under `--cfg kindred_mutants`, and a process enables
//! one at run time. `simulations/mutants/*.toml` says what each breaks and which scenario detects it.
//!
//! Each bug is a function in its crate's `mutants` module, called by a one-line [`crate::mutant`] hook at the place
//! where the mistake could really be made. The simulator's tests check that the list below, the functions and the TOML
//! files agree.

mod cluster;
mod handoffs;
mod joins;
mod lifecycle;
mod lifetimes;
mod links;
mod migrations;
mod permissions;
mod session_set;
mod tickets;

use std::sync::OnceLock;

pub(crate) use cluster::*;
pub(crate) use handoffs::*;
pub(crate) use joins::*;
pub(crate) use lifecycle::*;
pub(crate) use lifetimes::*;
pub(crate) use links::*;
pub(crate) use migrations::*;
pub(crate) use permissions::*;
pub(crate) use session_set::*;
pub(crate) use tickets::*;

/// Why a mutant could not be enabled.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error("unknown mutant {0}")]
    Unknown(String),
    #[error("mutant {0} is already enabled in this process")]
    Chosen(&'static str),
}

static CHOSEN: OnceLock<&'static str> = OnceLock::new();

/// Enables the named mutant for the lifetime of the process. Call it before anything else runs.
pub fn choose(name: &str) -> Result<(), Error> {
    let found = ALL.iter().find(|mutant| **mutant == name).ok_or_else(|| Error::Unknown(name.to_owned()))?;
    let chosen = *CHOSEN.get_or_init(|| found);
    if chosen == *found { Ok(()) } else { Err(Error::Chosen(chosen)) }
}

/// Whether the named mutant is enabled.
pub fn is(name: &str) -> bool {
    CHOSEN.get().is_some_and(|chosen| *chosen == name)
}

/// The name of every mutant, grouped by crate.
pub const ALL: &[&str] = &[
    // core
    "link-stale-set",
    "limit-evicts-oldest",
    "relink-ends-platform",
    "link-twice",
    "link-outcome-lost",
    "link-ignores-epoch",
    "seq-from-live-set",
    "session-id-from-device",
    "replacing-bumps-twice",
    "replaced-without-tombstone",
    "change-without-ended",
    "approval-key-unchecked",
    "unlink-others-unversioned",
    "replace-primary-unversioned",
    "unlink-follows-device",
    "unlink-wrong-index",
    "refused-unlink-leaves-tombstone",
    "connection-ends-session",
    "idle-clock-uncapped",
    "idle-sweep-unchecked",
    "rotate-reissues-session",
    "replies-not-kept",
    "cancel-beats-link",
    "decide-overwrites-link",
    "ghost-link",
    "apply-uncapped-wall",
    "signing-key-dropped-early",
    "move-copies-before-freeze",
    "move-forgets-tombstones",
    "history-loses-last-piece",
    "two-owners-after-a-partition",
    "stale-map",
    "slots-copied-before-freeze",
    "abort-keeps-staged-records",
    "claim-ignores-slot",
    "vote-goes-first",
    "drained-below-the-count",
    "recovery-reuses-seq",
    "ticket-key-dropped-early",
    "last-wrong-code-uncounted",
    "latest-code-displaces",
    "unscanned-ticket-removed-at-once",
    "scanned-ticket-removed-early",
    "linked-ticket-forgets-reply",
    "scan-cancels-deadline",
    "unconfirmed-claim-taken-over",
    "pin-ignored",
    "quarantine-ignored",
    "handoff-failure-ends-session",
    "handoff-never-expires",
    "ended-handoff-kept",
    "moved-handoff-has-no-timer",
    "move-forgets-handoffs",
    "late-report-lowers-progress",
    "stall-blames-other-side",
    "heartbeat-counts-for-both",
    "account-recovery-skips-wait",
    "replacement-without-events",
    "sign-out-ends-companions",
    "reregistration-reuses-seq",
    "revoked-login-recovers",
    "quarantined-device-approves",
    "sign-out-waives-wait",
    "undated-login-skips-wait",
    "lock-not-published",
    "rotation-not-published",
    "outage-extends-lifetime",
    "recovery-survives-revocation",
    "deletion-forgets-revocation",
    "webhook-forgets-refused",
    "webhook-hides-restore",
    "webhook-saves-unsent",
    "account-recovery-ignores-objection",
    "policy-limit-evicts",
    "rollback-keeps-candidate",
    "join-evicts-oldest",
    "join-skips-quarantine",
    "join-skips-approval",
    "old-login-rejoins",
    "ended-key-rejoins",
    "session-expires-early",
    "session-never-expires",
    "moved-session-never-expires",
    "session-outlives-approver",
    "code-changes-account",
    // store
    "tombstone-key-truncated",
    "suspended-read-as-ended",
    "ack-before-sync",
    // replica
    "apply-local-clock",
    "apply-local-entropy",
    "sweep-unchecked",
    "read-from-role",
    "read-index-reused",
    "lease-read-in-transfer",
    "lease-from-reply",
    "read-joins-round-in-flight",
    "read-falls-back-to-local",
    "forwarded-read-cached",
    "vote-rides-on-append",
    "vote-ignores-log",
    "failover-without-majority",
    "poll-ignores-connection",
    "pre-vote-ignores-lease",
    "election-claims-transfer",
    "read-skips-apply",
    "applied-index-apart",
    "founds-again",
    "replica-id-reused",
    "snapshot-without-tombstones",
    "snapshot-without-replies",
    "snapshot-label-late",
    "cache-outlives-install",
    "suspension-lost",
    "roll-outlives-a-change",
    "append-behind-a-full-disk",
    "older-copy-accepted",
    "rebuild-without-quorum",
    "checksums-not-compared",
    "checksums-of-any-index",
    "leader-keeps-a-full-disk",
    "bootstrap-ignores-versions",
    "settings-task-panics",
    "cut-off-replica-reopened",
    "saga-never-resumed",
    "handover-drops-tickets",
    "cancel-overtakes-scan",
    "effect-acknowledged-undelivered",
    "deferred-settlement-undelivered",
    "timer-floor-passes-timers",
    "follower-age-halved",
    "leader-age-is-zero",
    "age-ignores-leader",
    "age-omits-transit",
    "backup-reads-stale-replica",
    "backup-drops-moving-account",
    "restore-skips-other-shards",
    "restore-ignores-archive",
    "archive-only-from-leader",
    "archive-ignores-failed-upload",
    "archive-gap-never-repaired",
    "replay-drops-moving-account",
    // frontend
    "finalize-ignores-versions",
    "approved-device-survives",
    "suspension-is-signed-out",
    "suspension-over-reaches",
    "unknown-is-signed-out",
    "failure-is-signed-out",
    "account-reads-locally",
    "token-unknown-is-signed-out",
    "renewal-voids-siblings",
    "renewal-interval-ignored",
    "reconcile-drops-missing",
    "watch-resumes-from-latest",
    "watch-out-of-order",
    "feed-skips",
    "feed-reorders",
    "feed-set-back-by-clock",
    "feed-resumes-from-latest",
    "watch-withholds-refusal",
    "watch-trusts-local-absence",
    "watch-guesses-receipt",
    "monitor-stays-confirmed",
    "watch-polls-own-replica",
    "idle-watch-never-polls",
    "heartbeat-without-freshness",
    "outage-blamed-on-source",
    "budget-blocks-renewal",
    "budget-blocks-approval",
    "refused-open-commits",
    "stranger-spends-budget",
    "failure-spends-budget",
    "started-pairing-shed",
    "listing-overtakes-pairing",
    "credit-never-returns",
    "rollback-ends-sessions",
    "scan-reports-own-context",
    "incident-blocks-unlink",
    // placement
    "stale-route",
    "replica-dropped-early",
    "feed-skips-at-new-source",
    "moves-unlimited",
    "balancer-oscillates",
    "idle-balancer-replans",
    "region-unannounced",
    // client
    "token-cache-outlives-key",
    "snapshot-removes",
    "filter-unconfirmed",
    "gateway-ignores-floors",
    "start-trusts-stale-node",
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_one_listed_mutant_can_be_enabled() {
        assert_eq!(choose("no-such-bug"), Err(Error::Unknown("no-such-bug".into())));
        assert!(ALL.iter().all(|mutant| !is(mutant)));
        let first = ALL[0];
        let second = ALL[1];
        assert_eq!((choose(first), choose(first)), (Ok(()), Ok(())));
        assert_eq!(choose(second), Err(Error::Chosen(first)));
        assert!(is(first) && !is(second));
    }
}
