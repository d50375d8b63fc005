//! The leader's check before it proposes: repeats are answered, signatures are verified, once, and their nonces are fresh.
//!
//! What `admit` refuses it refuses on the state that the leader has applied. A leader must therefore confirm by a read
//! index that this state is current, and ask again, before it passes a rejection on; a kept reply may go out at once, and
//! so may NonceStale, which decides nothing (but not to an Unlink, which another region holds where no leader is confirmed).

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

/// What the leader of a shard knows beside its state.
#[derive(Clone, Copy)]
pub struct Gate<'a> {
    /// The cluster that signatures are for.
    pub cluster: &'a ClusterId,
    /// The shard.
    pub shard: ShardId,
    /// Its region's ticket keys. Without a present one no proof can be admitted; the directory has none, and takes none.
    pub keys: &'a TicketKeys,
    /// Its estimate of shard time.
    pub now_ms: u64,
}

impl Gate<'_> {
    /// The nonce for the caller's next proof here; empty where no proof came, or without a key.
    pub fn next_nonce(&self, submission: &Submission) -> Vec<u8> {
        let is_asked = submission.proof.is_some() || submission.possession.is_some();
        if is_asked { self.keys.nonce(self.shard, self.now_ms) } else { Vec::new() }
    }

    /// An unlink that the cluster itself brings was held ([`crate::suspension`]): its nonce was good where it was taken, and the key
    /// that made it may be in no node of this region.
    fn fresh(&self, submission: &Submission, proof: &DeviceProof) -> Result<(), Rejection> {
        let Envelope { proven, command, .. } = &submission.envelope;
        let was_held = *proven == Proven::Cluster && matches!(command, Command::Unlink { .. });
        let good = was_held || self.keys.made(&proof.nonce, self.shard, self.now_ms);
        if good { Ok(()) } else { Err(Rejection::NonceStale { nonce: self.next_nonce(submission) }) }
    }
}

/// `Ok(Ok(envelope))`: propose this; its `proven` is what was verified. `Ok(Err(committed))`: answer this instead;
/// `log_index` 0 marks a rejection made here, any other a kept reply.
///
/// [`examine`] and [`Pending::decide`] in one, for who has no other signatures to verify at the same time.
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

/// A submission that is good if its signatures are. Needs the state no longer, so that nothing waits while they are verified.
pub struct Pending {
    envelope: Envelope,
    signatures: Vec<Signed>,
    /// What a signature that does not hold is answered with, one for each.
    refusals: Vec<Rejection>,
    /// What follows if all of them hold.
    then: Result<Proven, Rejection>,
    /// Goes with a refusal.
    answer: Committed,
}

impl Pending {
    /// To be verified.
    pub fn signatures(&self) -> &[Signed] {
        &self.signatures
    }

    /// The result of [`admit`], once it is known which of [`Self::signatures`] hold.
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

/// Everything that [`admit`] does but for verifying signatures.
///
/// The caller's `proven` is a claim: for commands of an account and for Approve and Deny its key is ignored and taken
/// from the state; for Scan and ScanCode it is the key that the frontend read at the account's home. Whether a ScanCode has
/// the right code, and from which key an Open's ticket follows, is found out here, and what the caller claims of it is
/// ignored. An operator is believed, for it was the frontend that saw its certificate, and so is whoever showed a token.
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

/// Signatures in the order in which they count: what comes behind one is only said if it holds.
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

/// The submission with what only a leader can say: the key that an Open's ticket follows from, and the verdict on the code that
/// a ScanCode brings. `None` for any other command, and for a ScanCode without a code, which is refused by what follows.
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
            // Without the key nobody can tell whether this is the code, nor whether it is the one that was typed before.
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

/// Who the author of the command is, if all that went into `checks` holds.
fn proven(
    view: &dyn View,
    gate: &Gate<'_>,
    submission: &Submission,
    checks: &mut Checks,
) -> Result<Result<Proven, Rejection>, ReadError> {
    let Envelope { command, proven, .. } = &submission.envelope;
    let act = Act::of(command);
    if act == Act::Bookkeeping {
        // From the cluster's nodes only.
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

/// The proof, then the approval if there is one, then the nonce: who holds the key is told first whether its nonce is old,
/// and nobody else is told anything of it.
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

/// A command that brings in a new device key needs a second proof, by that key, over the same arguments.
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

/// What a verified proof makes of the command's author.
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
        // What is written down is what was verified.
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
                // A ref that has left the screen, or was never on one.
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
                        // An ended session may learn of its own end, if it proves that it was that session.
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

/// True if it is a CODE ticket of this account.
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
