//! The limit or valid values of every field that INVALID_REQUEST can name.
//!
//! A stored rejection holds only the field's name, so the text is looked up when the error is sent. A caller that knows
//! more, such as the names of the regions, uses [`crate::status::Failure::expecting`].

use std::fmt::Display;

use kindred_core::code::{ALPHABET, CODE_LEN};
use kindred_core::crypto::canonical::REF_LEN;
use kindred_core::id::{Digest, PublicKey, SessionId, Signature};
use kindred_core::limits::*;

use crate::pb::pairing::v1::Method;
use crate::pb::session::v1::{Audience, EndReason, Level, Role};

/// Length at which a list of valid values is cut. It is sent in a header, and gRPC clients accept only 8 KiB of those.
const LIST_BYTES_MAX: usize = 512;

/// The start of every list of valid values.
pub(crate) const ONE_OF: &str = "one of: ";

/// Describes the valid values of `field`, as a phrase that follows "expected". A nested field such as `proof.account`
/// has the rule of its last component, unless it has its own.
pub fn for_field(field: &str) -> Option<String> {
    let rule = |name| size(name).or_else(|| request(name)).or_else(|| operation(name)).or_else(|| bundle(name));
    let rule = |name| rule(name).or_else(|| handoff(name));
    rule(field).or_else(|| rule(field.rsplit_once('.')?.1))
}

/// Formats a list of valid values: `one of: eu, us`.
pub fn one_of(values: impl IntoIterator<Item = impl Display>) -> String {
    let mut values = values.into_iter();
    let mut list = String::new();
    while list.len() < LIST_BYTES_MAX
        && let Some(value) = values.next()
    {
        list += &format!("{}{value}", if list.is_empty() { "" } else { ", " });
    }
    match values.count() {
        0 => format!("{ONE_OF}{list}"),
        more => format!("{ONE_OF}{list} and {more} more"),
    }
}

/// Lists the names of a protobuf enum, except the unspecified value 0.
fn variants<E: TryFrom<i32>>(name: fn(&E) -> &'static str) -> String {
    one_of((1..64).filter_map(|number| E::try_from(number).ok()).map(|value| name(&value)))
}

/// Fields that are limited only by their length.
fn size(field: &str) -> Option<String> {
    let exactly = |bytes: usize| format!("exactly {bytes} bytes");
    let at_most = |bytes: usize| format!("at most {bytes} bytes");
    Some(match field {
        "session" | "ticket" | "request_id" | "keep" | "replaces" | "approver" | "claim" | "linked_by"
        | "actor_session" | "tombstone.command" | "sessions_before" | "sessions_after" => exactly(SessionId::LEN),
        "device_key_hash" | "envelope_hash" | "set_digest" | "digest" | "digest_after" | "mark" => exactly(Digest::LEN),
        "platform" | "app_version" | "location" | "nonce" | "actor_operator" => at_most(LABEL_BYTES_MAX),
        "error" | "scope" => at_most(LABEL_BYTES_MAX),
        "message" => "one short line".to_owned(),
        "search" => "a short text".to_owned(),
        "facts" => "a log within its size limit".to_owned(),
        "display_name" => at_most(DISPLAY_NAME_BYTES_MAX),
        "envelope" => at_most(ENVELOPE_BYTES_MAX),
        "sealed" => at_most(SEALED_KEY_BYTES_MAX),
        "value" => at_most(SETTING_BYTES_MAX),
        _ => return None,
    })
}

/// Fields of the calls that devices and gateways make.
fn request(field: &str) -> Option<String> {
    let id = SessionId::LEN;
    Some(match field {
        "account" => format!("1 to {ACCOUNT_ID_BYTES_MAX} bytes"),
        "account_name" => {
            format!("at most {ACCOUNT_NAME_BYTES_MAX} bytes, without control or bidi-override characters")
        }
        "session_lifetime_ms" => format!("{SESSION_LIFETIME_MS_MIN} to {SESSION_LIFETIME_MS_MAX}, or 0 for no limit"),
        "limit" | "companion_limit" => format!("{COMPANION_LIMIT_MIN} to {COMPANION_LIMIT_MAX}"),
        "device_key" | "holder" => format!(
            "an Ed25519 key of {} bytes, or a SEC1 point on the P-256 curve of {} or {} bytes",
            PublicKey::LEN,
            PublicKey::P256_LEN,
            PublicKey::P256_UNCOMPRESSED_LEN
        ),
        "signature" => format!("exactly {} bytes, or strict DER if the key is P-256", Signature::LEN),
        "proof" => "a device proof".into(),
        "possession" => "a well-formed device proof by the new key".into(),
        "approval" => "a signed approval".into(),
        "approvals" => format!("1 to {APPROVALS_MAX} approvals per message"),
        "questions" => format!("1 to {SESSIONS_PER_QUERY_MAX} questions per message"),
        "revocations" => format!("at most {SESSIONS_PER_QUERY_MAX} revocations"),
        "reference" | "ref" => format!("the {REF_LEN} bytes of a QR code's reference, or else a code"),
        "code" => format!("{CODE_LEN} letters of {}, and no reference", String::from_utf8_lossy(ALPHABET)),
        "number" => "4 digits".into(),
        "method" => variants(Method::as_str_name),
        "level" => variants(Level::as_str_name),
        "stage" => variants(crate::pb::status::v1::Stage::as_str_name),
        "audience" => variants(Audience::as_str_name),
        "access" => "a device proof or a watch secret".into(),
        "subject" => "a device key, a ticket id or an account id".into(),
        "keep_companions" => "true or false; there is no default".into(),
        "compromised" => "false, unless an operator calls without a proof".into(),
        "token" => "a Kindred token, and no account, session or proof beside it".into(),
        "which" => "a session id, a device key or a token".into(),
        "view" => "a set digest or a session list".into(),
        "sessions" => format!("at most {VIEW_SESSIONS_MAX} sessions in Reconcile and {SWEEP_MAX} in SweepSessions"),
        "sessions.session" => format!("exactly {id} bytes, and no session twice"),
        "gateway" => format!("1 to {LABEL_BYTES_MAX} bytes in AcquireConnection; empty or {id} bytes in Follow"),
        "follow" => "Follow as the first message of the stream".into(),
        "id" => "a number above that of every earlier watch on the stream".into(),
        "applied" => "Applied in every message after the first".into(),
        "after" => "a cursor from an earlier reply, or at most one position for each followed shard".into(),
        "position" => "the position from a reply that ended a session".into(),
        "positions" => "positions that this stream has delivered".into(),
        "shards" => "shards that hold accounts".into(),
        "login" => "a login that is later than the sign-out of all the account's sessions".into(),
        "size" => "a message with fewer list entries".into(),
        _ => return None,
    })
}

/// Fields of the handoff calls.
fn handoff(field: &str) -> Option<String> {
    Some(match field {
        "companion" => format!("a session id of exactly {} bytes; in BeginHandoff, not the caller's", SessionId::LEN),
        "manifest" => "a manifest".into(),
        "manifest.chunks" => format!("1 to {HANDOFF_CHUNKS_MAX}"),
        "manifest.references" => {
            format!("at most {HANDOFF_REFERENCES_MAX} references of at most {HANDOFF_REFERENCE_BYTES_MAX} bytes in all")
        }
        "timeouts.first_heartbeat_ms" | "timeouts.stall_ms" | "timeouts.total_ms" => {
            format!("{HANDOFF_TIMEOUT_MS_MIN} to {HANDOFF_TIMEOUT_MS_MAX}, or 0 for the default")
        }
        "chunks_sent" => "at most the manifest's number of chunks from the source, and 0 from the companion".into(),
        "chunks_acked" => "at most the manifest's number of chunks".into(),
        "failure" => format!("at most {HANDOFF_FAILURE_BYTES_MAX} bytes"),
        _ => return None,
    })
}

/// Fields of operator calls, and of commands that only nodes build.
fn operation(field: &str) -> Option<String> {
    Some(match field {
        "home" | "home_region" | "region" => "a region that `kindred ctl region list` shows".into(),
        "shard" => format!("a shard that `kindred ctl shard list` shows, and at most {PLACED_MAX} placed manually"),
        "node" => format!("a node that `kindred ctl node list` shows; a name has 1 to {NODE_NAME_BYTES_MAX} bytes"),
        "voters" => format!("at most {VOTERS_MAX} different active nodes"),
        "learners" => format!("0 to {LEARNERS_MAX}, or absent for one in each region without a voter"),
        "state" => "one of: NODE_STATE_ACTIVE, NODE_STATE_DRAINING, NODE_STATE_LEAVING".into(),
        "survives" => variants(crate::pb::admin::v1::Survival::as_str_name),
        "map_epoch" => "the current map_epoch from GetTopology".into(),
        "name" => "a key name that `kindred ctl keys list` shows".into(),
        "key" => one_of(kindred_core::cluster::settings::SETTABLE),
        "cluster_version" => "a version that every node supports".into(),
        "action" => variants(crate::pb::admin::v1::RolloutAction::as_str_name),
        "cursor" => "the cursor of an earlier reply".into(),
        "since_wall_ms" => "a time in the past, in ms since the Unix epoch".into(),
        "window_seconds" => "10 to 3600, or 0 for 300".into(),
        "page_size" => format!("1 to {ACCOUNTS_SCANNED_MAX}, or 0 for 100"),
        "prefix" => format!("at most {ACCOUNT_ID_BYTES_MAX} bytes"),
        "items" => "fewer accounts per request".into(),
        "recovery" => format!("no disaster recovery in the last {} h", REVOCATION_TTL_MS / 3_600_000),
        "command" | "request" => "a request that the account's or ticket's shard can apply".into(),
        _ => return None,
    })
}

/// Fields of an imported account.
fn bundle(field: &str) -> Option<String> {
    Some(match field {
        "role" => variants(Role::as_str_name),
        "reason" => variants(EndReason::as_str_name),
        "actor" => "the session or operator that ended the session".into(),
        "receipt" => "the receipt of the link".into(),
        "idle_warnings" => format!("at most {}", u8::MAX),
        "tombstone.region" => format!("at most {}", u16::MAX),
        "tombstone.session" => format!("a session record with an id of exactly {} bytes", SessionId::LEN),
        "epoch" => format!("an auth_epoch and a home_epoch of 1 to {COUNTER_MAX}"),
        "record_version" => format!("record versions and key generations of at most {COUNTER_MAX}"),
        "device" => format!("labels of at most {LABEL_BYTES_MAX} bytes and a name of at most {DISPLAY_NAME_BYTES_MAX}"),
        "seq" => "1 to next_session_seq - 1, with no seq or session id used twice".into(),
        "next_session_seq" => "one more than the highest seq, with a session or tombstone for every lower seq".into(),
        "set_version" => "at least the number of sessions ever linked, and at most that plus the number ended".into(),
        "tombstones.set_version" => "2 to the account's set_version".into(),
        "tombstones" => "ascending order of seq".into(),
        "key_marks" => "ascending order of mark, each naming a stub".into(),
        "linked" => "ascending order of ticket, each with the receipt of one of the account's sessions".into(),
        "expires_at_ms" => format!("0, or the end of a companion's lifetime_ms of 1 to {SESSION_LIFETIME_MS_MAX}"),
        "time_ms" => "no time later than shard_time_ms".into(),
        "history_id" => "exactly 32 bytes".into(),
        "piece" => format!("at most {HISTORY_PIECE_RECORDS_MAX} tombstones and key marks"),
        "pieces" => "every piece of the account's history, imported less than an hour before the account".into(),
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nested_field_has_its_own_rule_or_that_of_its_last_component() {
        assert_eq!(for_field("proof.account").unwrap(), "1 to 64 bytes");
        assert_eq!(for_field("tombstone.region").unwrap(), "at most 65535");
        assert_eq!(for_field("session.role").unwrap(), "one of: PRIMARY, COMPANION");
        assert_eq!(for_field("proof.colour"), None);
    }

    #[test]
    fn long_list_is_cut() {
        assert_eq!(one_of(["eu", "us"]), "one of: eu, us");
        let nodes = one_of(vec!["n".repeat(NODE_NAME_BYTES_MAX); NODES_MAX]);
        assert!(nodes.len() < 2 * LIST_BYTES_MAX && nodes.ends_with(" and 248 more"), "{nodes}");
    }
}
