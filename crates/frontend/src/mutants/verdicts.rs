//! Bugs that give a wrong answer about a session or a handoff.

use std::collections::BTreeMap;

use kindred_core::cluster::renewal::RenewalInterval;
use kindred_core::id::AccountId;
use kindred_core::mutants;
use kindred_core::state_machine::query::SessionStatus;
use kindred_wire::pb::session::v1 as pb;
use kindred_wire::pb::session::v1::validate_reply::Verdict;
use kindred_wire::shards::Consistency;
use kindred_wire::status::Failure;
use kindred_wire::token::{Claims, TokenError};
use parking_lot::Mutex;

/// Each account's token generation, for the bug in which a renewal voids the tokens of other sessions.
static GENERATIONS: Mutex<BTreeMap<AccountId, u64>> = Mutex::new(BTreeMap::new());

/// Tokens have the interval of a new cluster, whatever the setting is.
pub(crate) fn ignore_renewal_interval(interval: RenewalInterval) -> RenewalInterval {
    if mutants::is("renewal-interval-ignored") { RenewalInterval::MAX } else { interval }
}

/// An account is read from a replica that may be stale.
pub(crate) fn read_account_locally(level: Consistency) -> Consistency {
    if mutants::is("account-reads-locally") { Consistency::Local } else { level }
}

/// A shard that does not answer gives SIGNED_OUT.
pub(crate) fn sign_out_on_failure<T>(answer: &Result<T, Failure>) -> Option<pb::ValidateReply> {
    (answer.is_err() && mutants::is("failure-is-signed-out")).then(|| signed_out(None))
}

/// A session that the replica does not know gives SIGNED_OUT.
pub(crate) fn sign_out_unknown(status: &SessionStatus) -> Option<pb::ValidateReply> {
    (*status == SessionStatus::Unknown && mutants::is("unknown-is-signed-out")).then(|| signed_out(None))
}

/// A token that names an unknown key gives SIGNED_OUT.
pub(crate) fn sign_out_unknown_key(error: TokenError) -> Option<pb::ValidateReply> {
    (error == TokenError::Key && mutants::is("token-unknown-is-signed-out")).then(|| signed_out(None))
}

/// A suspension gives SIGNED_OUT, with an invented tombstone.
pub(crate) fn sign_out_suspended(suspension: &pb::Suspension) -> Option<pb::ValidateReply> {
    let tombstone = || pb::Tombstone {
        session: Some(pb::SessionRecord { session: suspension.session.clone(), ..pb::SessionRecord::default() }),
        reason: pb::EndReason::UserUnlinkedFromPrimary.into(),
        command: suspension.request_id.clone(),
        set_version: 1,
        ..pb::Tombstone::default()
    };
    mutants::is("suspension-is-signed-out").then(|| signed_out(Some(tombstone())))
}

fn signed_out(tombstone: Option<pb::Tombstone>) -> pb::ValidateReply {
    let verdict = Some(Verdict::SignedOut(pb::SignedOut { tombstone }.into()));
    pb::ValidateReply { verdict, ..pb::ValidateReply::default() }
}

/// One session's suspension applies to all sessions of the account.
pub(crate) fn suspends_all() -> bool {
    mutants::is("suspension-over-reaches")
}

/// A renewal raises a token generation that all sessions of the account share. Returns the new token's generation.
pub(crate) fn void_sibling_tokens(account: &AccountId, key_generation: u64) -> u64 {
    key_generation.max(shared_generation(account, true))
}

/// A token is stale once another session of the account has renewed its own.
pub(crate) fn is_voided_by_sibling(claims: &Claims) -> bool {
    shared_generation(&claims.account, false) > claims.key_generation
}

fn shared_generation(account: &AccountId, is_renewal: bool) -> u64 {
    if !mutants::is("renewal-voids-siblings") {
        return 0;
    }
    let mut generations = GENERATIONS.lock();
    let generation = generations.entry(account.clone()).or_insert(1_000);
    *generation += u64::from(is_renewal);
    *generation
}

/// A handoff that stalls because of an outage is blamed on the source device.
pub(crate) fn blames_source() -> bool {
    mutants::is("outage-blamed-on-source")
}
