//! Admission, the leader's check before it proposes: answers retries, verifies signatures and checks nonces.
//!
//! `admit` rejects on the leader's applied state, which may be stale. Before returning a rejection, the leader must
//! confirm with ReadIndex and run `admit` again. A stored reply can be returned immediately. So can NonceStale, which
//! decides nothing, except for an Unlink: without a confirmed leader, another region turns that into a suspension.

use crate::apply::{closed, fingerprint, repeat, reply_key};
use crate::arguments;
use crate::canonical::{DeviceProof, approval_bytes, proof_bytes};
use crate::code::Code;
use crate::command::{Command, Committed, Envelope, Outcome, Proven, Submission};
use crate::id::{AccountId, ClusterId, DeviceKey, Digest, ShardId, Signature, TicketId};
use crate::model::{Method, Rejection, Ticket, TicketState};
use crate::moving::elsewhere;
use crate::query::window;
use crate::rules::{self, Act};
use crate::signatures::{Signed, verify_all};
use crate::state::{Key, ReadError, Record, Shard, View};
use crate::ticket_keys::TicketKeys;

/// Leader state that admission needs besides the shard's records.
#[derive(Clone, Copy)]
pub struct Gate<'a> {
    pub cluster: &'a ClusterId,
    pub shard: ShardId,
    /// The region's ticket keys. No proof is admitted without an active key. Directory shards have none and take no
    /// proofs.
    pub keys: &'a TicketKeys,
    /// The leader's estimate of shard time.
    pub now_ms: u64,
}

impl Gate<'_> {
    /// The nonce for the caller's next proof; empty if the submission has no proof or there is no key.
    pub fn next_nonce(&self, submission: &Submission) -> Vec<u8> {
        let is_asked = submission.proof.is_some() || submission.possession.is_some();
        if is_asked { self.keys.nonce(self.shard, self.now_ms) } else { Vec::new() }
    }

    /// An Unlink forwarded from a suspension ([`crate::account::suspension`]) is exempt: the suspending shard checked
    /// its nonce, under a key that this region may not have.
    fn fresh(&self, submission: &Submission, proof: &DeviceProof) -> Result<(), Rejection> {
        let Envelope { proven, command, .. } = &submission.envelope;
        let was_held = *proven == Proven::Cluster && matches!(command, Command::Unlink { .. });
        let good = was_held || self.keys.made(&proof.nonce, self.shard, self.now_ms);
        if good { Ok(()) } else { Err(Rejection::NonceStale { nonce: self.next_nonce(submission) }) }
    }
}

/// Returns `Ok(Ok(envelope))` to propose, with the verified principal, or `Ok(Err(result))` to reply without proposing.
/// In the latter, `log_index` is 0 for a rejection and nonzero for a stored reply.
///
/// Combines [`examine`] and [`PendingAdmission::decide`], for callers that do not batch signatures across submissions.
pub fn admit(
    view: &dyn View,
    gate: &Gate<'_>,
    submission: &Submission,
) -> Result<Result<Envelope, Committed>, ReadError> {
    Ok(match examine(view, gate, submission)? {
        Ok(pending) => {
            let hold = verify_all(pending.signatures());
            pending.decide(&hold).map_err(|refused| *refused)
        }
        Err(kept) => Err(kept),
    })
}

/// A submission that only awaits signature verification. It does not borrow the state, so verification blocks nothing.
pub struct Pending {
    envelope: Envelope,
    signatures: Vec<Signed>,
    /// The rejection for each signature, should it be invalid.
    refusals: Vec<Rejection>,
    /// The result if all signatures are valid.
    then: Result<Proven, Rejection>,
    /// Template for a rejection.
    answer: Committed,
}

impl Pending {
    pub fn signatures(&self) -> &[Signed] {
        &self.signatures
    }

    /// Completes admission, given the validity of each of [`Self::signatures`].
    pub fn decide(self, hold: &[bool]) -> Result<Envelope, Box<Committed>> {
        let broken = (0..self.signatures.len()).find(|at| hold.get(*at) != Some(&true));
        let proven = match broken.and_then(|at| self.refusals.get(at)) {
            Some(refusal) => Err(refusal.clone()),
            None => self.then,
        };
        match proven {
            Ok(proven) => Ok(Envelope { proven, ..self.envelope }),
            Err(refusal) => Err(Box::new(Committed { reply: Err(refusal), ..self.answer })),
        }
    }
}

/// Runs every check of [`admit`] except signature verification.
///
/// The submitted `principal` is only a claim. For account commands, Approve and Deny, the key is taken from the state.
/// For Scan and ScanCode, it is the key that the frontend read in the account's home region. The code check of a
/// ScanCode and the ticket key of an Open are computed here, overriding the submitted values. Operator and token
/// principals are trusted, because the frontend verified the certificate or token.
pub fn examine(
    view: &dyn View,
    gate: &Gate<'_>,
    submission: &Submission,
) -> Result<Result<Pending, Committed>, ReadError> {
    let nonce = gate.next_nonce(submission);
    let answer = |reply, log_index| Committed { reply, log_index, shard_time_ms: gate.now_ms, nonce, shard: None };
    if !Shard::of(view)?.changes(|| submission.envelope.command.slot()) {
        return Ok(Err(answer(Err(Rejection::WrongShard), 0)));
    }
    let completed = match completed(view, gate, submission)? {
        Ok(completed) => completed,
        Err(rejection) => return Ok(Err(answer(Err(rejection), 0))),
    };
    let submission = completed.as_ref().unwrap_or(submission);
    let envelope = &submission.envelope;
    if let Some((key, _)) = reply_key(envelope)
        && let Some(Record::Reply(kept)) = view.get(&key)?
    {
        let (reply, log_index) = repeat(&kept, &fingerprint(&envelope.command), &envelope.command, |k| view.get(k))?;
        return Ok(Err(Committed { shard: kept.shard, ..answer(reply, log_index) }));
    }
    if let Some(account) = envelope.command.at_home()
        && let Some(whereabouts) = elsewhere(view, account, true)?
    {
        return Ok(Err(answer(Err(Rejection::AccountElsewhere(whereabouts)), 0)));
    }
    let mut checks = Checks::default();
    let then = proven(view, gate, submission, &mut checks)?;
    Ok(Ok(Pending {
        envelope: envelope.clone(),
        signatures: checks.signatures,
        refusals: checks.refusals,
        then,
        answer: answer(Ok(Outcome::Done), 0),
    }))
}

/// Signatures in order of precedence: a later rejection is revealed only if all earlier signatures are valid.
#[derive(Default)]
struct Checks {
    signatures: Vec<Signed>,
    refusals: Vec<Rejection>,
}

impl Checks {
    fn push(&mut self, key: &DeviceKey, message: Vec<u8>, signature: &Signature, refusal: Rejection) {
        self.signatures.push(Signed { key: *key, message, signature: *signature });
        self.refusals.push(refusal);
    }
}

/// Fills in the fields that only a leader can compute: the ticket key of an Open and the code check of a ScanCode.
/// `None` for other commands, and for a ScanCode without a code, which is rejected later.
fn completed(
    view: &dyn View,
    gate: &Gate<'_>,
    submission: &Submission,
) -> Result<Result<Option<Submission>, Rejection>, ReadError> {
    let command = match &submission.envelope.command {
        Command::Open { ticket, device_key, method, requester, .. } => Command::Open {
            ticket: *ticket,
            device_key: *device_key,
            method: method.clone(),
            requester: requester.clone(),
            key: gate.keys.present(),
        },
        Command::ScanCode { ticket: id, scan, .. } => {
            let Some(typed) = submission.reference.as_deref().and_then(Code::from_letters) else { return Ok(Ok(None)) };
            let ticket = ticket(view, id)?;
            // Without the key, the code can be neither checked nor recognized as a retry.
            let Some(key) = ticket.as_ref().and_then(|ticket| gate.keys.of(ticket)) else {
                return Ok(Err(Rejection::TicketNotFound));
            };
            let (tried, right) = (key.tried(id, &typed), key.code(id).matches(&typed));
            Command::ScanCode { ticket: *id, scan: scan.clone(), tried, right }
        }
        _ => return Ok(Ok(None)),
    };
    let envelope = Envelope { command, ..submission.envelope.clone() };
    Ok(Ok(Some(Submission { envelope, ..submission.clone() })))
}

/// The command's principal, provided that every signature added to `checks` is valid.
fn proven(
    view: &dyn View,
    gate: &Gate<'_>,
    submission: &Submission,
    checks: &mut Checks,
) -> Result<Result<Proven, Rejection>, ReadError> {
    let Envelope { command, proven, .. } = &submission.envelope;
    let act = Act::of(command);
    if act == Act::Bookkeeping {
        // Only cluster nodes may submit these.
        let is_cluster = *proven == Proven::Cluster;
        return Ok(if is_cluster { Ok(Proven::Cluster) } else { Err(Rejection::CallerNotAllowed) });
    }
    if let Proven::Token(shown) = proven {
        let is_its_own = matches!(
            command,
            Command::Unlink { session, .. } | Command::Connect { session, .. } if session == shown
        );
        return Ok(if is_its_own { Ok(Proven::Token(*shown)) } else { Err(Rejection::CallerNotAllowed) });
    }
    let signed = arguments::of_command(command, submission.reference.as_deref());
    if let Proven::Operator(name) = proven {
        if !rules::is_for_operators(act) {
            return Ok(Err(Rejection::CallerNotAllowed));
        }
        let possessed = signed.map_or(Ok(()), |(method, hash)| possesses(gate, submission, (method, &hash), checks));
        return Ok(possessed.map(|()| Proven::Operator(name.clone())));
    }
    let Some((method, hash)) = signed else {
        return Ok(Err(match command {
            Command::Scan { .. } => Rejection::InvalidRequest("ref"),
            Command::ScanCode { .. } => Rejection::InvalidRequest("code"),
            _ => Rejection::CallerNotAllowed,
        }));
    };
    let Some(proof) = &submission.proof else { return Ok(Err(Rejection::ProofInvalid)) };
    let key = match key_for(view, gate, submission)? {
        Ok(key) => key,
        Err(rejection) => return Ok(Err(rejection)),
    };
    let asked = (method, &hash);
    Ok(signed_by(gate, submission, asked, (proof, &key), checks)
        .and_then(|()| possesses(gate, submission, asked, checks))
        .and_then(|()| proven_by(command, proof, key)))
}

/// Checks the proof, then any approval, then the nonce. Only the key's holder learns that a nonce is stale.
fn signed_by(
    gate: &Gate<'_>,
    submission: &Submission,
    (method, hash): (&str, &Digest),
    (proof, key): (&DeviceProof, &DeviceKey),
    checks: &mut Checks,
) -> Result<(), Rejection> {
    let envelope = &submission.envelope;
    if proof.request != envelope.request {
        return Err(Rejection::ProofInvalid);
    }
    checks.push(key, proof_bytes(gate.cluster, method, proof, hash), &proof.signature, Rejection::ProofInvalid);
    if let Command::Approve { approval, .. } = &envelope.command {
        let bytes = approval_bytes(gate.cluster, approval);
        checks.push(key, bytes, &approval.signature, Rejection::ApprovalInvalid);
    }
    gate.fresh(submission, proof)
}

/// A command that introduces a device key needs a second proof, by that key, over the same arguments.
fn possesses(
    gate: &Gate<'_>,
    submission: &Submission,
    asked: (&str, &Digest),
    checks: &mut Checks,
) -> Result<(), Rejection> {
    let (account, key): (&AccountId, &DeviceKey) = match &submission.envelope.command {
        Command::ReplacePrimary { account, device_key, .. } | Command::RotateDeviceKey { account, device_key, .. } => {
            (account, device_key)
        }
        _ => return Ok(()),
    };
    let Some(proof) = &submission.possession else { return Err(Rejection::ProofInvalid) };
    if proof.account.as_ref() != Some(account) || proof.session.is_some() {
        return Err(Rejection::ProofInvalid);
    }
    signed_by(gate, submission, asked, (proof, key), checks)
}

/// The principal that a verified proof establishes.
fn proven_by(command: &Command, proof: &DeviceProof, key: DeviceKey) -> Result<Proven, Rejection> {
    match command {
        Command::Open { .. } | Command::Register { .. } | Command::Cancel { .. } => Ok(Proven::Key(key)),
        _ => {
            let session = proof.session.ok_or(Rejection::ProofInvalid)?;
            Ok(Proven::Session { session, key, auth_epoch: proof.auth_epoch })
        }
    }
}

/// The key that must have signed.
fn key_for(
    view: &dyn View,
    gate: &Gate<'_>,
    submission: &Submission,
) -> Result<Result<DeviceKey, Rejection>, ReadError> {
    let proof_account = submission.proof.as_ref().and_then(|p| p.account.as_ref());
    Ok(match &submission.envelope.command {
        Command::Open { device_key, .. } | Command::Register { device_key, .. } => Ok(*device_key),
        // The stored unlink must be the proof that is verified.
        Command::Suspend { account, key, unlink, .. } if submission.proof == Some(unlink.proof(account)) => Ok(*key),
        Command::Suspend { .. } => Err(Rejection::ProofInvalid),
        Command::ScanCode { ticket, scan, .. } if !is_for(view, ticket, &scan.account)? => {
            Err(Rejection::TicketNotFound)
        }
        Command::ScanCode { scan, .. } if proof_account != Some(&scan.account) => Err(Rejection::ProofInvalid),
        Command::ScanCode { scan, .. } => Ok(scan.approver_key),
        Command::Scan { ticket: id, scan } => {
            let Some(ticket) = ticket(view, id)?.filter(|ticket| ticket.method == Method::Qr) else {
                return Ok(Err(Rejection::TicketNotFound));
            };
            let reference = submission.reference.as_deref().unwrap_or_default();
            let key = gate.keys.of(&ticket);
            let shown = key.is_some_and(|key| key.accepts(id, reference, window(&ticket, gate.now_ms).0));
            if !shown {
                // The ref has expired or was never valid.
                Err(if gate.now_ms >= ticket.deadline_ms {
                    Rejection::TicketExpired
                } else {
                    Rejection::TicketNotFound
                })
            } else if proof_account != Some(&scan.account) {
                Err(Rejection::ProofInvalid)
            } else {
                Ok(scan.approver_key)
            }
        }
        Command::Approve { ticket: id, .. } | Command::Deny { ticket: id } => {
            let Some(ticket) = ticket(view, id)? else { return Ok(Err(Rejection::TicketNotFound)) };
            match &ticket.state {
                TicketState::Scanned(scan) | TicketState::Approved { scan, .. } => {
                    if proof_account == Some(&scan.account) {
                        Ok(scan.approver_key)
                    } else {
                        Err(Rejection::ProofInvalid)
                    }
                }
                other => Err(closed(other)),
            }
        }
        Command::Cancel { ticket: id } => {
            ticket(view, id)?.map(|ticket| ticket.device_key).ok_or(Rejection::TicketNotFound)
        }
        Command::Unlink { account, .. }
        | Command::UnlinkOthers { account, .. }
        | Command::SetLimit { account, .. }
        | Command::ReplacePrimary { account, .. }
        | Command::Delete { account, .. }
        | Command::Pin { account, .. }
        | Command::RotateDeviceKey { account, .. } => {
            if proof_account != Some(account) {
                return Ok(Err(Rejection::ProofInvalid));
            }
            let session = submission.proof.as_ref().and_then(|p| p.session);
            match (view.get(&Key::Account(account.clone()))?, session) {
                (Some(Record::Account(found)), Some(session)) => {
                    match found.sessions.iter().find(|s| s.id == session) {
                        Some(actor) => Ok(actor.device_key),
                        // An ended session may still authenticate, to learn why it ended.
                        None => match view.get(&Key::Tombstone(account.clone(), session))? {
                            Some(Record::Tombstone(tombstone)) => Ok(tombstone.session.device_key),
                            _ => Err(Rejection::ProofInvalid),
                        },
                    }
                }
                (Some(_), None) => Err(Rejection::ProofInvalid),
                _ => Err(Rejection::AccountNotFound),
            }
        }
        _ => Err(Rejection::CallerNotAllowed),
    })
}

/// Whether this is a CODE ticket of the account.
fn is_for(view: &dyn View, id: &TicketId, scanning: &AccountId) -> Result<bool, ReadError> {
    let of_account = |t: Ticket| matches!(t.method, Method::Code { account, .. } if account == *scanning);
    Ok(ticket(view, id)?.is_some_and(of_account))
}

fn ticket(view: &dyn View, id: &TicketId) -> Result<Option<Ticket>, ReadError> {
    Ok(match view.get(&Key::Ticket(*id))? {
        Some(Record::Ticket(ticket)) => Some(ticket),
        _ => None,
    })
}
