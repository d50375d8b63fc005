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
    mutant("link-stale-set", "a command reads the set as it was before the entry, not as earlier commands of the entry left it"),
    mutant("limit-evicts-oldest", "a link at the limit makes room by ending the oldest companion"),
    mutant("relink-ends-platform", "a link ends the companions of the same platform, as if they were the same device"),
    mutant("link-twice", "a Link that is sent again links again"),
    mutant("link-outcome-lost", "what became of a linked ticket is not written down, so a Link that is sent again is refused"),
    mutant("link-ignores-epoch", "an approval counts whatever has raised auth_epoch since"),
    mutant("seq-from-live-set", "a session's number is one above the highest live one"),
    mutant("session-id-from-device", "a session's id follows from its device key"),
    mutant("replacing-bumps-twice", "a link that replaces raises set_version once for who goes and once for who comes"),
    mutant("replaced-without-tombstone", "who is replaced leaves without a tombstone"),
    mutant("change-without-ended", "the change that watches are told of a replacing link names only who came"),
    mutant("approval-key-unchecked", "an approval counts for whatever device key the ticket has"),
    mutant("unlink-others-unversioned", "UnlinkOthers ends whoever is there now, not whom it named"),
    mutant("replace-primary-unversioned", "ReplacePrimary ends whoever is there now, not whom it named"),
    mutant("unlink-follows-device", "an Unlink that comes late ends what its device has linked since"),
    mutant("unlink-wrong-index", "the place among the companions is taken for the place among all sessions"),
    mutant("refused-unlink-leaves-tombstone", "the tombstone is written before the table is asked"),
    mutant("connection-ends-session", "a second connection with the same session ends it, as if somebody had copied it"),
    mutant("idle-clock-uncapped", "the idle clock counts the time for which all machines stood still"),
    mutant("idle-sweep-unchecked", "a sweep ends the companions that it names, idle or not"),
    mutant("rotate-reissues-session", "a session that rotates its key goes on under another id"),
    mutant("replies-not-kept", "answers are not kept, so a repeated request runs again"),
    mutant("cancel-beats-link", "Cancel ends an approved ticket without asking the account"),
    mutant("decide-overwrites-link", "DecideTicket writes over what was decided before"),
    mutant("ghost-link", "DecideTicket leaves nothing at the account, so a Link that comes later links"),
    mutant("apply-uncapped-wall", "shard time advances by the difference of wall clocks, whoever led before, without a cap"),
    mutant("signing-key-dropped-early", "a key that signs no more is published no more, whatever it has signed"),
    mutant("move-copies-before-freeze", "an account that moves takes changes until it is fenced, and goes as it was copied before"),
    mutant("move-forgets-tombstones", "an account that moves leaves behind what is known of its ended sessions"),
    mutant("two-owners-after-a-partition", "an old home that hears nothing of the directory's decision takes the account back"),
    mutant("stale-map", "a shard answers for whatever slot the caller's map sends to it"),
    mutant("slots-copied-before-freeze", "slots take changes until they are fenced, and go as they were copied before"),
    mutant("vote-goes-first", "a vote that is to move is taken from its old node before the new one is ready for it"),
    mutant("drained-below-the-count", "a node is drained whoever is left, and its votes go though nobody takes them"),
    mutant("recovery-reuses-seq", "a recovery goes on with the session numbers that it finds, whatever was given out in what it lost"),
    mutant("ticket-key-dropped-early", "a ticket key that signs no more is gone, whatever tickets follow from it"),
    // store
    mutant("tombstone-key-truncated", "tombstones are kept by the head of the session's id"),
    mutant("suspended-read-as-ended", "a status that an older version does not know is read as the end of the session"),
    mutant("ack-before-sync", "the log writer tells of a batch once it is written, not once it is synced"),
    // replica
    mutant("apply-local-clock", "each replica advances shard time by its own clock"),
    mutant("apply-local-entropy", "each replica makes the ids of new sessions from its own random bytes"),
    mutant("sweep-unchecked", "a leader's sweep ends approved tickets as expired, and the account does not look what became of them"),
    mutant("read-from-role", "who believes to lead answers linearizable reads without asking anybody"),
    mutant("read-index-reused", "a read index serves the reads of the next five seconds as well"),
    mutant("lease-read-in-transfer", "a leader answers reads by its lease, also while it hands over"),
    mutant("lease-from-reply", "a leader reads by a lease that counts from when its followers' answers came, not from when they were asked"),
    mutant("read-falls-back-to-local", "a linearizable read that reaches no leader is answered by the replica that is here"),
    mutant("forwarded-read-cached", "what a leader answered is put into the cache that the own state is read through"),
    mutant("vote-rides-on-append", "a vote is not synced before it is given; it is written with the next append"),
    mutant("vote-ignores-log", "a vote is given to candidates whose log is shorter"),
    mutant("applied-index-apart", "what an entry changes and that it is applied are written in two batches"),
    mutant("founds-again", "empty nodes found a cluster however old their keys are, as if none could ever have lost what it had"),
    mutant("replica-id-reused", "a replica's id follows from node and shard, so a wiped one comes back as itself"),
    mutant("snapshot-without-tombstones", "snapshots leave tombstones out"),
    mutant("snapshot-without-replies", "snapshots leave kept answers out"),
    mutant("snapshot-label-late", "a snapshot is labelled with one entry more than it holds"),
    mutant("cache-outlives-install", "records stay in the cache when a snapshot has replaced the state"),
    mutant("suspension-lost", "a home that does not answer counts as one that has refused, and the suspension is lifted"),
    mutant("roll-outlives-a-change", "what streams remember of an account is kept when the account changes"),
    mutant("append-behind-a-full-disk", "behind an append that found no room, a smaller one is written"),
    // frontend
    mutant("suspension-is-signed-out", "Validate says SIGNED_OUT of a session that is only suspended"),
    mutant("suspension-over-reaches", "with one session of an account all of them are suspended"),
    mutant("unknown-is-signed-out", "Validate says SIGNED_OUT of a session that the replica does not know"),
    mutant("failure-is-signed-out", "Validate says SIGNED_OUT when the shard gives no answer"),
    mutant("account-reads-locally", "accounts are read at the nearest replica, for lists too"),
    mutant("token-unknown-is-signed-out", "Validate says SIGNED_OUT of a token whose signing key it does not find"),
    mutant("renewal-voids-siblings", "a renewal raises a generation of the whole account, and no token of an older one counts"),
    mutant("reconcile-drops-missing", "Reconcile unlinks what the primary's signed list lacks"),
    mutant("watch-resumes-from-latest", "a resumed watch goes on from the latest version, not from the one it was at"),
    mutant("watch-out-of-order", "changes that wait to be told are told last first"),
    mutant("feed-skips", "of several entries that ended sessions, gateways are not told of the first"),
    mutant("feed-reorders", "gateways are told of ended sessions last first"),
    mutant("feed-set-back-by-clock", "a node that is behind goes by its clock to call a position one of another log"),
    mutant("feed-resumes-from-latest", "a feed that is resumed goes on from the latest end, not from its position"),
    // client
    mutant("snapshot-removes", "a gateway takes a snapshot of ended sessions for all that there are"),
    mutant("filter-unconfirmed", "a gateway takes a hit in its filter of ended sessions for the end of the session"),
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_has_one_mutant_that_is_listed_or_none() {
        assert_eq!(choose("no-such-bug"), Err(Error::Unknown("no-such-bug".into())));
        assert!(ALL.iter().all(|mutant| !is(mutant.name)));
        let (first, second) = (ALL[0].name, ALL[1].name);
        assert_eq!((choose(first), choose(first)), (Ok(()), Ok(())));
        assert_eq!(choose(second), Err(Error::Chosen(first)));
        assert!(is(first) && !is(second));
    }
}
