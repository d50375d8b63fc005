//! Authentication, the leader's check before it proposes: answers retries, verifies signatures and checks nonces.
//!
//! `authenticate` rejects on the leader's applied state, which may be stale. Before returning a rejection, the leader
//! must confirm with ReadIndex and run `authenticate` again. A stored reply can be returned immediately. So can
//! NonceStale, which decides nothing, except for an Unlink: without a confirmed leader, another region turns that into
//! a suspension.

use std::sync::Arc;

use crate::account::permissions::{self, Action};
use crate::code::Code;
use crate::crypto::canonical::{DeviceProof, approval_bytes, proof_bytes};
use crate::crypto::nonce::issued_at_ms;
use crate::crypto::signatures::{SignedMessage, verify_all};
use crate::crypto::ticket_keys::TicketKeys;
use crate::disaster_recovery::incarnation;
use crate::id::{AccountId, ClusterId, Digest, PublicKey, SessionId, ShardId, Signature, TicketId};
use crate::limits::OPEN_NONCE_TTL_MS;
use crate::migration::account::redirect_for;
use crate::model::{Method, Rejection, Scan, Ticket, TicketState};
use crate::outcome::{CommitResult, Outcome};
use crate::request_hash;
use crate::state::{Key, ReadError, Record, Shard, View, record};
use crate::state_machine::apply::{rejection_for, reply_key, stored_reply, ticket_of};
use crate::state_machine::command::{Command, Invocation, Principal, Submission};
use crate::state_machine::properties::{Properties, Signer};
use crate::state_machine::query::window;
use crate::state_machine::signed_request;

/// Leader state that authentication needs besides the shard's records.
#[derive(Clone, Copy)]
pub struct AuthenticationContext<'a> {
    pub cluster: &'a ClusterId,
    pub shard: ShardId,
    /// The region's ticket keys. No proof is authenticated without an active key. Directory shards have none and take
    /// no proofs.
    pub keys: &'a TicketKeys,
    /// The leader's estimate of shard time.
    pub now_ms: u64,
}

impl AuthenticationContext<'_> {
    /// The nonce for the caller's next proof; empty if the submission has no proof or there is no key.
    pub fn next_nonce(&self, submission: &Submission) -> Vec<u8> {
        let has_proof = submission.proof.is_some() || submission.possession.is_some();
        if has_proof { self.keys.nonce(self.shard, self.now_ms) } else { Vec::new() }
    }

    /// Rejects a proof whose nonce is missing or stale. An Unlink forwarded from a suspension is exempt: the suspending
    /// shard checked its nonce, under a key that this region may not have.
    fn check_nonce(&self, submission: &Submission, proof: &DeviceProof) -> Result<(), Rejection> {
        let command = &submission.envelope.command;
        let is_fresh = is_from_suspension(submission) || self.keys.accepts_nonce(&proof.nonce, self.shard, self.now_ms);
        // A ticket with terms may be removed soon after it ends, and its stored reply no longer stops a replay then.
        let is_too_old_to_open = matches!(command, Command::Open { terms: Some(_), .. })
            && issued_at_ms(&proof.nonce).is_some_and(|at_ms| self.now_ms.saturating_sub(at_ms) > OPEN_NONCE_TTL_MS);
        let is_fresh = is_fresh && !is_too_old_to_open;
        if is_fresh { Ok(()) } else { Err(Rejection::NonceStale { nonce: self.next_nonce(submission) }) }
    }
}

/// Checks a submission on the leader. Returns `Ok(Ok(invocation))` to propose, with the verified principal, or
/// `Ok(Err(result))` to reply without proposing; its `log_index` is 0 for a rejection and nonzero for a stored reply.
///
/// Combines [`examine`] and [`PendingAuthentication::decide`], for callers that do not batch signatures across
/// submissions.
pub fn authenticate(
    view: &dyn View,
    context: &AuthenticationContext<'_>,
    submission: &Submission,
) -> Result<Result<Invocation, CommitResult>, ReadError> {
    Ok(match examine(view, context, submission)? {
        Ok(pending) => {
            let valid = verify_all(pending.signatures());
            pending.decide(&valid).map_err(|rejected| *rejected)
        }
        Err(stored) => Err(stored),
    })
}

/// A submission that only awaits signature verification. It does not borrow the state, so verification blocks nothing.
pub struct PendingAuthentication {
    invocation: Invocation,
    signatures: Vec<SignedMessage>,
    /// The rejection for each signature, should it be invalid.
    rejections: Vec<Rejection>,
    /// The result if all signatures are valid.
    result: Result<Principal, Rejection>,
    /// Template for a rejection.
    answer: CommitResult,
}

impl PendingAuthentication {
    pub fn signatures(&self) -> &[SignedMessage] {
        &self.signatures
    }

    /// Completes authentication, given the validity of each of [`Self::signatures`].
    pub fn decide(self, valid: &[bool]) -> Result<Invocation, Box<CommitResult>> {
        let invalid = (0..self.signatures.len()).find(|at| valid.get(*at) != Some(&true));
        let principal = match invalid.and_then(|at| self.rejections.get(at)) {
            Some(rejection) => Err(rejection.clone()),
            None => self.result,
        };
        match principal {
            Ok(principal) => Ok(Invocation { principal, ..self.invocation }),
            Err(rejection) => Err(Box::new(CommitResult { reply: Err(rejection), ..self.answer })),
        }
    }
}

/// Runs every check of [`authenticate`] except signature verification.
///
/// The submitted `principal` is only a claim. For account commands, Approve and Deny, the key is taken from the state.
/// For Scan and ScanCode, it is the key that the frontend read in the account's home region. The code check of a
/// ScanCode and the ticket key of an Open are computed here, overriding the submitted values. Operator and token
/// principals are trusted, because the frontend verified the certificate or token.
pub fn examine(
    view: &dyn View,
    context: &AuthenticationContext<'_>,
    submission: &Submission,
) -> Result<Result<PendingAuthentication, CommitResult>, ReadError> {
    let nonce = context.next_nonce(submission);
    let answer =
        |reply, log_index| CommitResult { reply, log_index, shard_time_ms: context.now_ms, nonce, shard: None };
    if !Shard::of(view)?.accepts_writes(|| submission.envelope.command.slot()) {
        return Ok(Err(answer(Err(Rejection::WrongShard), 0)));
    }
    let mut invocation = submission.envelope.clone();
    if let Err(rejection) = fill_leader_fields(view, context, &mut invocation.command, submission.reference.as_deref())?
    {
        return Ok(Err(answer(Err(rejection), 0)));
    }
    if let Some(key) = reply_key(&invocation) {
        let ticket = ticket_of(&key, |key| view.get(key))?;
        // At cluster version 2, an Open that left no ticket has no stored reply.
        let is_new = ticket.is_none() && matches!(invocation.command, Command::Open { terms: Some(_), .. });
        if !is_new && let Some(stored) = stored_reply(&invocation, &key, ticket, |key| view.get(key))? {
            return Ok(Err(CommitResult { shard: stored.shard, ..answer(stored.reply, stored.log_index) }));
        }
    }
    if let Some(account) = invocation.command.home_account()
        && let Some(redirect) = redirect_for(view, account, true)?
    {
        return Ok(Err(answer(Err(Rejection::AccountElsewhere(redirect)), 0)));
    }
    let mut checks = SignatureChecks::default();
    let result = verified_principal(view, context, submission, &mut checks)?;
    Ok(Ok(PendingAuthentication {
        invocation,
        signatures: checks.signatures,
        rejections: checks.rejections,
        result,
        answer: answer(Ok(Outcome::Done), 0),
    }))
}

/// Signatures in order of precedence: a later rejection is revealed only if all earlier signatures are valid.
#[derive(Default)]
struct SignatureChecks {
    signatures: Vec<SignedMessage>,
    rejections: Vec<Rejection>,
}

impl SignatureChecks {
    fn push(&mut self, key: &PublicKey, message: Vec<u8>, signature: &Signature, rejection: Rejection) {
        self.signatures.push(SignedMessage { key: *key, message, signature: *signature });
        self.rejections.push(rejection);
    }
}

/// Fills in the fields that only a leader can compute: the ticket key and code digest of an Open, and the code check
/// of a ScanCode. No proof covers them. A ScanCode without a code is left as it is, and rejected later.
fn fill_leader_fields(
    view: &dyn View,
    context: &AuthenticationContext<'_>,
    command: &mut Command,
    reference: Option<&[u8]>,
) -> Result<Result<(), Rejection>, ReadError> {
    match command {
        Command::Open { ticket, method, key, terms, code_digest, .. } => {
            *key = context.keys.active();
            *code_digest = match (&*method, &*terms, context.keys.active_key()) {
                (Method::Code { account, .. }, Some(_), Some(key)) => Some(key.code(ticket).lookup_digest(account)),
                (Method::UnboundCode, _, Some(key)) => Some(key.unbound_code(ticket).unbound_digest()),
                _ => None,
            };
        }
        Command::ScanCode { ticket: id, attempt_digest, is_correct, .. } => {
            let Some(typed) = reference.and_then(Code::from_letters) else { return Ok(Ok(())) };
            let Some(ticket) = ticket(view, id)? else { return Ok(Err(Rejection::TicketNotFound)) };
            // Without the key, the code can be neither checked nor recognized as a retry.
            let Some(key) = context.keys.of(&ticket) else {
                return Ok(Err(Rejection::TicketNotFound));
            };
            (*attempt_digest, *is_correct) = (key.attempt_digest(id, &typed), key.code_of(&ticket).matches(&typed));
        }
        _ => {}
    }
    Ok(Ok(()))
}

/// The command's principal, provided that every signature added to `checks` is valid.
fn verified_principal(
    view: &dyn View,
    context: &AuthenticationContext<'_>,
    submission: &Submission,
    checks: &mut SignatureChecks,
) -> Result<Result<Principal, Rejection>, ReadError> {
    let Invocation { command, principal, .. } = &submission.envelope;
    let Properties { action, signer, .. } = command.properties();
    if action == Action::Bookkeeping {
        // Only cluster nodes may submit these.
        let is_cluster = *principal == Principal::Cluster;
        return Ok(if is_cluster { Ok(Principal::Cluster) } else { Err(Rejection::CallerNotAllowed) });
    }
    if let Principal::Token(presented) = principal {
        let is_own_session =
            matches!(signer, Signer::SessionOrToken(_, session) | Signer::Token(session) if session == presented);
        return Ok(if is_own_session { Ok(Principal::Token(*presented)) } else { Err(Rejection::CallerNotAllowed) });
    }
    let signed = signed_request::of_command(command, submission.reference.as_deref());
    if let Principal::Operator(name) = principal {
        if !permissions::is_for_operators(action) {
            return Ok(Err(Rejection::CallerNotAllowed));
        }
        let possessed =
            signed.map_or(Ok(()), |(method, hash)| check_possession(context, submission, method, &hash, checks));
        return Ok(possessed.map(|()| Principal::Operator(name.clone())));
    }
    let Some((method, hash)) = signed else {
        return Ok(Err(match signer {
            Signer::QrScanner(..) => Rejection::InvalidRequest("ref"),
            Signer::CodeScanner(..) => Rejection::InvalidRequest("code"),
            _ => Rejection::CallerNotAllowed,
        }));
    };
    let Some(proof) = &submission.proof else { return Ok(Err(Rejection::ProofInvalid)) };
    let key = match signing_key(view, context, submission, signer)? {
        Ok(key) => key,
        Err(rejection) => return Ok(Err(rejection)),
    };
    let hash = match command {
        Command::Approve { approval, number, session_lifetime_ms, .. } if !key.key_type().has_stable_signatures() => {
            request_hash::approve_with_lifetime(key.key_type(), approval, *number, *session_lifetime_ms)
        }
        _ => hash,
    };
    let auth_epoch = acting_epoch(view, submission, proof)?;
    Ok(check_proof(context, submission, method, &hash, proof, &key, checks)
        .and_then(|()| check_possession(context, submission, method, &hash, checks))
        .and_then(|()| principal_of(signer, proof, key, auth_epoch)))
}

fn is_from_suspension(submission: &Submission) -> bool {
    let Invocation { principal, command, .. } = &submission.envelope;
    *principal == Principal::Cluster && matches!(command, Command::Unlink { .. })
}

/// The epoch that the proof names, unless it has waited in a suspension. The suspended session could otherwise void its
/// own unlink, by raising the epoch with UnlinkOthers. A disaster recovery still voids it, because the signer may have
/// lost its rights in a write that is gone.
fn acting_epoch(view: &dyn View, submission: &Submission, proof: &DeviceProof) -> Result<u64, ReadError> {
    let Some(id) = proof.account.as_ref().filter(|_| is_from_suspension(submission)) else {
        return Ok(proof.auth_epoch);
    };
    let current = record!(Account, view.get(&Key::Account(id.clone()))?).map(|account| account.auth_epoch);
    let is_same_incarnation = |current: &u64| incarnation::of(*current) == incarnation::of(proof.auth_epoch);
    Ok(current.filter(is_same_incarnation).unwrap_or(proof.auth_epoch))
}

/// Checks the proof, then any approval, then the nonce. Only the key's holder learns that a nonce is stale.
fn check_proof(
    context: &AuthenticationContext<'_>,
    submission: &Submission,
    method: &str,
    hash: &Digest,
    proof: &DeviceProof,
    key: &PublicKey,
    checks: &mut SignatureChecks,
) -> Result<(), Rejection> {
    let invocation = &submission.envelope;
    if proof.request != invocation.request {
        return Err(Rejection::ProofInvalid);
    }
    checks.push(key, proof_bytes(context.cluster, method, proof, hash), &proof.signature, Rejection::ProofInvalid);
    if let Command::Approve { approval, .. } = &invocation.command {
        let bytes = approval_bytes(context.cluster, approval);
        checks.push(key, bytes, &approval.signature, Rejection::ApprovalInvalid);
    }
    context.check_nonce(submission, proof)
}

/// Checks the second proof that a command with a new device key needs: one by that key, over the same arguments.
fn check_possession(
    context: &AuthenticationContext<'_>,
    submission: &Submission,
    method: &str,
    hash: &Digest,
    checks: &mut SignatureChecks,
) -> Result<(), Rejection> {
    let Signer::SessionAndKey(account, key) = submission.envelope.command.properties().signer else { return Ok(()) };
    let Some(proof) = &submission.possession else { return Err(Rejection::ProofInvalid) };
    if proof.account.as_ref() != Some(account) || proof.session.is_some() {
        return Err(Rejection::ProofInvalid);
    }
    check_proof(context, submission, method, hash, proof, key, checks)
}

/// The principal that a verified proof establishes.
fn principal_of(
    signer: Signer<'_>,
    proof: &DeviceProof,
    key: PublicKey,
    auth_epoch: u64,
) -> Result<Principal, Rejection> {
    match signer {
        Signer::None | Signer::Token(_) => Err(Rejection::CallerNotAllowed),
        Signer::NewKey(_) | Signer::NewPrimary(..) | Signer::Requester(_) => Ok(Principal::Key(key)),
        Signer::QrScanner(..)
        | Signer::CodeScanner(..)
        | Signer::Approver(_)
        | Signer::Session(_)
        | Signer::SessionAndKey(..)
        | Signer::SessionOrToken(..)
        | Signer::StoredUnlink(..) => {
            let session = proof.session.ok_or(Rejection::ProofInvalid)?;
            Ok(Principal::Session { session, key, auth_epoch })
        }
    }
}

/// The device key that must have signed the submission's proof.
fn signing_key(
    view: &dyn View,
    context: &AuthenticationContext<'_>,
    submission: &Submission,
    signer: Signer<'_>,
) -> Result<Result<PublicKey, Rejection>, ReadError> {
    let proof = submission.proof.as_ref();
    let proof_account = proof.and_then(|p| p.account.as_ref());
    let proof_session = proof.and_then(|p| p.session);
    let scanner_key = |scan: &Scan| {
        if proof_account == Some(&scan.account) { Ok(scan.approver_key) } else { Err(Rejection::ProofInvalid) }
    };
    Ok(match signer {
        Signer::None | Signer::Token(_) => Err(Rejection::CallerNotAllowed),
        Signer::NewKey(key) => Ok(*key),
        Signer::NewPrimary(account, key) => {
            if proof_account != Some(account) || proof_session.is_some() {
                return Ok(Err(Rejection::ProofInvalid));
            }
            // Reported before the nonce, so that a request with a wrong home region is sent on to the right one.
            view.get(&Key::Account(account.clone()))?.map(|_| *key).ok_or(Rejection::AccountNotFound)
        }
        // The stored unlink must be the proof that is verified.
        Signer::StoredUnlink(account, key, unlink) if proof == Some(&unlink.proof(account)) => Ok(*key),
        Signer::StoredUnlink(..) => Err(Rejection::ProofInvalid),
        Signer::CodeScanner(id, scan) if is_code_ticket_of(view, id, &scan.account)? => scanner_key(scan),
        Signer::CodeScanner(..) => Err(Rejection::TicketNotFound),
        Signer::QrScanner(id, scan) => {
            let Some(ticket) = ticket(view, id)?.filter(|ticket| ticket.method == Method::Qr) else {
                return Ok(Err(Rejection::TicketNotFound));
            };
            let reference = submission.reference.as_deref().unwrap_or_default();
            let key = context.keys.of(&ticket).map(|key| key.salted(ticket.reference_salt));
            if key.is_some_and(|key| key.accepts(id, reference, window(&ticket, context.now_ms).0)) {
                scanner_key(scan)
            } else if context.now_ms >= ticket.deadline_ms {
                Err(Rejection::TicketExpired)
            } else {
                // The ref has expired or was never valid.
                Err(Rejection::TicketNotFound)
            }
        }
        Signer::Approver(id) => {
            let Some(ticket) = ticket(view, id)? else { return Ok(Err(Rejection::TicketNotFound)) };
            match &ticket.state {
                TicketState::Scanned(scan) | TicketState::Approved { scan, .. } => scanner_key(scan),
                other => Err(rejection_for(other)),
            }
        }
        Signer::Requester(id) => ticket(view, id)?.map(|ticket| ticket.device_key).ok_or(Rejection::TicketNotFound),
        Signer::Session(account) | Signer::SessionAndKey(account, _) | Signer::SessionOrToken(account, _) => {
            if proof_account != Some(account) {
                return Ok(Err(Rejection::ProofInvalid));
            }
            session_key(view, account, proof_session)?
        }
    })
}

/// The device key of a session. An ended session may still authenticate, to learn why it ended.
fn session_key(
    view: &dyn View,
    id: &AccountId,
    session: Option<SessionId>,
) -> Result<Result<PublicKey, Rejection>, ReadError> {
    let Some(account) = record!(Account, view.get(&Key::Account(id.clone()))?) else {
        return Ok(Err(Rejection::AccountNotFound));
    };
    let Some(session) = session else { return Ok(Err(Rejection::ProofInvalid)) };
    if let Some(live) = account.session(&session) {
        return Ok(Ok(live.device_key));
    }
    let tombstone = record!(Tombstone, view.get(&Key::Tombstone(id.clone(), session))?);
    Ok(tombstone.map(|tombstone| tombstone.session.device_key).ok_or(Rejection::ProofInvalid))
}

/// Whether this is a CODE ticket of the account, or of none.
fn is_code_ticket_of(view: &dyn View, id: &TicketId, scanning: &AccountId) -> Result<bool, ReadError> {
    let of_account = |t: Arc<Ticket>| match &t.method {
        Method::Qr => false,
        Method::Code { account, .. } => account == scanning,
        Method::UnboundCode => true,
    };
    Ok(ticket(view, id)?.is_some_and(of_account))
}

fn ticket(view: &dyn View, id: &TicketId) -> Result<Option<Arc<Ticket>>, ReadError> {
    Ok(record!(Ticket, view.get(&Key::Ticket(*id))?))
}
