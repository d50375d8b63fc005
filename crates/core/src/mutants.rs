//! Deliberate bugs that test the checkers. They are compiled only under `--cfg kindred_mutants`, and a process enables
//! one at run time. `simulations/mutants/*.toml` says what each breaks and which scenario detects it.
//!
//! Each bug is a few lines under `#[cfg(kindred_mutants)]`, at the place where the mistake could really be made. This
//! module is absent from ordinary builds, so a call site without the `cfg` does not compile.
//! `simulations/tests/mutants.rs` checks that this list, the call sites and the TOML files agree.

use std::sync::OnceLock;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Mutant {
    /// Unique, in kebab case.
    pub name: &'static str,
    /// One-line description.
    pub bug: &'static str,
}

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
    let found = ALL.iter().find(|mutant| mutant.name == name).ok_or_else(|| Error::Unknown(name.to_owned()))?;
    let chosen = *CHOSEN.get_or_init(|| found.name);
    if chosen == found.name { Ok(()) } else { Err(Error::Chosen(chosen)) }
}

/// Whether the named mutant is enabled.
pub fn is(name: &str) -> bool {
    CHOSEN.get().is_some_and(|chosen| *chosen == name)
}

const fn mutant(name: &'static str, bug: &'static str) -> Mutant {
    Mutant { name, bug }
}

/// Every mutant, grouped by crate.
#[rustfmt::skip]
pub const ALL: &[Mutant] = &[
    // core
    mutant("link-stale-set", "a command reads the session set without the changes of earlier commands in the same entry"),
    mutant("limit-evicts-oldest", "a link at the limit evicts the oldest companion"),
    mutant("relink-ends-platform", "a link ends all companions with the same platform"),
    mutant("link-twice", "a retried Link creates a second session"),
    mutant("link-outcome-lost", "a linked ticket's outcome is not stored, so a retried Link is refused"),
    mutant("link-ignores-epoch", "an approval is accepted after auth_epoch has changed"),
    mutant("seq-from-live-set", "a new session's seq is the highest live seq plus one"),
    mutant("session-id-from-device", "a session's id is derived from its device key"),
    mutant("replacing-bumps-twice", "a replacing link increments set_version twice"),
    mutant("replaced-without-tombstone", "a replaced session gets no tombstone"),
    mutant("change-without-ended", "the change that watchers receive for a replacing link omits the ended session"),
    mutant("approval-key-unchecked", "an approval is not checked against the ticket's device key"),
    mutant("unlink-others-unversioned", "UnlinkOthers ends the current sessions without checking the set version"),
    mutant("replace-primary-unversioned", "ReplacePrimary ends the current sessions instead of those that it names"),
    mutant("unlink-follows-device", "a late Unlink ends a newer session of the same device"),
    mutant("unlink-wrong-index", "Unlink uses an index among the companions as an index among all sessions"),
    mutant("refused-unlink-leaves-tombstone", "Unlink writes the tombstone before checking permissions"),
    mutant("connection-ends-session", "a second connection with the same session ends the session"),
    mutant("idle-clock-uncapped", "the idle clock keeps running through an outage"),
    mutant("idle-sweep-unchecked", "a sweep ends the named companions without checking that they are idle"),
    mutant("rotate-reissues-session", "rotating a device key gives the session a new id"),
    mutant("replies-not-kept", "replies are not stored, so a retried request runs again"),
    mutant("cancel-beats-link", "Cancel ends an approved ticket without consulting the account's shard"),
    mutant("decide-overwrites-link", "DecideTicket overwrites an existing outcome"),
    mutant("ghost-link", "DecideTicket stores no outcome, so a later Link succeeds"),
    mutant("apply-uncapped-wall", "shard time advances by the uncapped difference of wall clocks, even across leaders"),
    mutant("signing-key-dropped-early", "a token key is unpublished as soon as it stops signing"),
    mutant("move-copies-before-freeze", "a migrating account accepts changes after it is copied, until it is fenced"),
    mutant("move-forgets-tombstones", "an account migration omits the records of ended sessions"),
    mutant("two-owners-after-a-partition", "the source region takes an account back if it cannot learn the directory shard's decision"),
    mutant("stale-map", "a shard serves any slot that the caller's shard map routes to it"),
    mutant("slots-copied-before-freeze", "migrating slots accept changes after they are copied, until they are fenced"),
    mutant("vote-goes-first", "a voter is demoted before its replacement is ready"),
    mutant("drained-below-the-count", "a drain is accepted with too few nodes left and demotes voters without replacing them"),
    mutant("recovery-reuses-seq", "a recovery continues from the surviving seq, although lost entries may have used it"),
    mutant("ticket-key-dropped-early", "a ticket key is removed as soon as it stops signing, although open tickets use it"),
    // store
    mutant("tombstone-key-truncated", "tombstones are keyed by a prefix of the session id"),
    mutant("suspended-read-as-ended", "a session status that an older version does not know is decoded as ended"),
    mutant("ack-before-sync", "the log writer acknowledges a batch before it is synced"),
    // replica
    mutant("apply-local-clock", "each replica advances shard time by its own clock"),
    mutant("apply-local-entropy", "each replica generates session ids from its own random bytes"),
    mutant("sweep-unchecked", "the leader expires approved tickets, and the account's shard does not check their outcome"),
    mutant("read-from-role", "a node that believes it is leader serves linearizable reads without a quorum check"),
    mutant("read-index-reused", "a read index is reused for the reads of the next five seconds"),
    mutant("lease-read-in-transfer", "a leader serves lease reads during a leadership transfer"),
    mutant("lease-from-reply", "a leader times its read lease from the followers' replies instead of its requests"),
    mutant("read-falls-back-to-local", "a linearizable read falls back to the local replica when no leader is reachable"),
    mutant("forwarded-read-cached", "the leader's reply to a forwarded read is stored in the local replica's state cache"),
    mutant("vote-rides-on-append", "a vote is granted before it is synced, and is persisted only with the next append"),
    mutant("vote-ignores-log", "a vote is granted to a candidate with a shorter log"),
    mutant("applied-index-apart", "an entry's changes and the applied index are written in separate batches"),
    mutant("founds-again", "empty nodes bootstrap a cluster even after the bootstrap window has closed"),
    mutant("replica-id-reused", "replica ids derive from node and shard, so a wiped replica rejoins with its old id"),
    mutant("snapshot-without-tombstones", "snapshots omit tombstones"),
    mutant("snapshot-without-replies", "snapshots omit idempotency records"),
    mutant("snapshot-label-late", "a snapshot claims one more entry than it contains"),
    mutant("cache-outlives-install", "the record cache is not cleared when a snapshot is installed"),
    mutant("suspension-lost", "an unreachable home region is treated as a refusal, which lifts the suspension"),
    mutant("roll-outlives-a-change", "the cached session index is not invalidated when the account changes"),
    mutant("append-behind-a-full-disk", "after an append fails on a full disk, a later, smaller one is still written"),
    // frontend
    mutant("suspension-is-signed-out", "Validate returns SIGNED_OUT for a session that is only suspended"),
    mutant("suspension-over-reaches", "suspending one session suspends all sessions of the account"),
    mutant("unknown-is-signed-out", "Validate returns SIGNED_OUT for a session that the replica does not know"),
    mutant("failure-is-signed-out", "Validate returns SIGNED_OUT when the shard is unavailable"),
    mutant("account-reads-locally", "account reads, including ListSessions, use the nearest replica"),
    mutant("token-unknown-is-signed-out", "Validate returns SIGNED_OUT for a token with an unknown signing key"),
    mutant("renewal-voids-siblings", "a renewal increments an account-wide generation, which invalidates all older tokens"),
    mutant("reconcile-drops-missing", "Reconcile unlinks the sessions that the primary's signed list omits"),
    mutant("watch-resumes-from-latest", "a resumed watch continues from the latest version instead of the requested one"),
    mutant("watch-out-of-order", "a watch sends pending changes in reverse order"),
    mutant("feed-skips", "the feed omits the first of several entries that ended sessions"),
    mutant("feed-reorders", "the feed sends revocations in reverse order"),
    mutant("feed-set-back-by-clock", "a lagging node uses its clock to decide that a feed position belongs to another log"),
    mutant("feed-resumes-from-latest", "a resumed feed continues from the latest revocation instead of the requested position"),
    // client
    mutant("snapshot-removes", "a gateway replaces all its revocations with one snapshot"),
    mutant("filter-unconfirmed", "a gateway treats a Bloom filter hit as a revocation without confirming it"),
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_one_listed_mutant_can_be_enabled() {
        assert_eq!(choose("no-such-bug"), Err(Error::Unknown("no-such-bug".into())));
        assert!(ALL.iter().all(|mutant| !is(mutant.name)));
        let (first, second) = (ALL[0].name, ALL[1].name);
        assert_eq!((choose(first), choose(first)), (Ok(()), Ok(())));
        assert_eq!(choose(second), Err(Error::Chosen(first)));
        assert!(is(first) && !is(second));
    }
}
