//! The values that are derived by hashing. `docs/reference/encoding.md` specifies those that clients compute.

use kindred_core::id::{AccountId, AccountRecoveryId, Digest, PublicKey, SessionId, TicketId};
use kindred_core::model::{EndReason, Session, Tombstone};
use sha2::{Digest as _, Sha256};

use super::Step;

pub(super) fn of_bytes(bytes: &[u8]) -> Digest {
    Digest(Sha256::digest(bytes).into())
}

pub(super) fn session_id(step: &Step<'_>, account: &AccountId, seq: u64) -> SessionId {
    SessionId(head(of_bytes(&[b"session", &randomness(step)[..], account.as_bytes(), &seq.to_be_bytes()].concat())))
}

pub(super) fn recovery_id(step: &Step<'_>) -> AccountRecoveryId {
    AccountRecoveryId(head(of_bytes(&[b"account recovery", &randomness(step)[..]].concat())))
}

pub(super) fn ended_key(account: &AccountId, key: &PublicKey) -> Digest {
    of_fields(&[b"kindred/key-mark/v1", account.as_bytes(), key.as_bytes()])
}

pub(super) fn match_number(key: &PublicKey, ticket: &TicketId) -> u64 {
    u64::from_be_bytes(head(of_fields(&[b"kindred/number/v1", key.as_bytes(), &ticket.0]))) % 10_000
}

pub(super) fn first_set_digest(account: &AccountId) -> Digest {
    of_fields(&[b"kindred/change/v1", account.as_bytes()])
}

pub(super) fn next_set_digest(before: &Digest, version: u64, added: &[Session], ended: &[Tombstone]) -> Digest {
    let mut bytes = encode(&[b"kindred/change/v1", &before.0, &version.to_be_bytes()]);
    for Session { id, seq, device_key, .. } in added {
        bytes.extend(encode(&[b"+", &id.0, &seq.to_be_bytes(), device_key.as_bytes()]));
    }
    for Tombstone { session: Session { id, seq, .. }, reason, .. } in ended {
        bytes.extend(encode(&[b"-", &id.0, &seq.to_be_bytes(), &number_of(*reason).to_be_bytes()]));
    }
    of_bytes(&bytes)
}

fn number_of(reason: EndReason) -> u64 {
    match reason {
        EndReason::UserUnlinkedFromPrimary => 1,
        EndReason::UserUnlinkedFromSibling => 2,
        EndReason::SelfLogout | EndReason::SessionExpired => 3,
        EndReason::LogoutOthers => 4,
        EndReason::ReplacedByLink => 5,
        EndReason::PrimaryReplaced => 6,
        EndReason::CompanionIdle => 8,
        EndReason::AdminRevoked => 9,
        EndReason::AccountDeleted => 10,
        EndReason::CredentialCompromised => 11,
    }
}

fn randomness(step: &Step<'_>) -> [u8; 32] {
    of_bytes(&[&step.entropy.0[..], &step.log_index.to_be_bytes(), &step.position.to_be_bytes()].concat()).0
}

fn of_fields(fields: &[&[u8]]) -> Digest {
    of_bytes(&encode(fields))
}

fn encode(fields: &[&[u8]]) -> Vec<u8> {
    fields.iter().flat_map(|field| [&(field.len() as u32).to_be_bytes(), *field].concat()).collect()
}

fn head<const N: usize>(digest: Digest) -> [u8; N] {
    std::array::from_fn(|at| digest.0[at])
}
