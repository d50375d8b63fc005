//! A retry has no effect and gets the first reply, even if that was a rejection. A request id belongs to one account or
//! ticket, and cannot be reused there for another request.

use std::collections::BTreeMap;

use kindred_core::account::account_recovery::AccountRecoveryStep;
use kindred_core::id::{PublicKey, RegionIndex, RequestId};
use kindred_core::model::{Method, Rejection, Scan, TicketState};
use kindred_core::outcome::{Outcome, Reply};
use kindred_core::state_machine::command::{Command, Invocation, Principal};

use super::ticket::as_signed;
use super::time::Retention;
use super::{Model, Step, Subject};

pub type Replies = BTreeMap<RequestId, StoredReply>;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredReply {
    /// `Done` stands for a ticket, because a retry gets the ticket as it is then.
    pub reply: Reply,
    pub log_index: u64,
    /// When it was stored.
    pub since: Retention,
}

impl Model {
    pub(super) fn reply_to_retry(&mut self, step: &Step<'_>) -> Option<(Reply, u64)> {
        let (subject, asked) = request(step.invocation)?;
        let StoredReply { reply, log_index, .. } = self.replies(step, &subject)?.get(&step.invocation.request)?.clone();
        let first = self.requests.get(&(subject.clone(), step.invocation.request, log_index));
        let reply = match (subject, reply) {
            _ if first.is_some_and(|first| *first != asked) => Err(Rejection::RequestIdReused),
            (Subject::Ticket(id), Ok(_)) => {
                let pairing = self.pairing(&id);
                match (pairing.ticket.as_ref().map(|ticket| &ticket.state), asked) {
                    (Some(TicketState::Refused { reason, .. }), Command::Approve { .. }) => Err(reason.clone()),
                    _ => pairing.reply(),
                }
            }
            (_, reply) => reply,
        };
        Some((reply, log_index))
    }

    pub(super) fn store_reply(&mut self, step: &Step<'_>, reply: &Reply) {
        let Some((subject, asked)) = request(step.invocation) else { return };
        let Some(replies) = self.replies(step, &subject) else { return };
        let reply = if matches!(reply, Ok(Outcome::Ticket(_))) { Ok(Outcome::Done) } else { reply.clone() };
        let request = step.invocation.request;
        let log_index = step.log_index;
        replies.insert(request, StoredReply { reply, log_index, since: Retention(step.now()) });
        self.requests.insert((subject, request, log_index), asked);
    }

    /// From cluster version 2, a ticket that does not exist has no replies.
    fn replies(&mut self, step: &Step<'_>, subject: &Subject) -> Option<&mut Replies> {
        match subject {
            Subject::Account(id) => Some(&mut self.account(id).replies),
            Subject::Ticket(id) => {
                let pairing = self.pairing(id);
                (pairing.ticket.is_some() || !step.is_compact).then_some(&mut pairing.replies)
            }
            Subject::Directory(_) => None,
        }
    }
}

/// The scope of the request id, and the command without what a node or gateway has added, which may differ in a retry.
/// `None` for a command that is harmless to repeat.
fn request(invocation: &Invocation) -> Option<(Subject, Command)> {
    use Command as C;
    let mut asked = invocation.command.clone();
    match &mut asked {
        C::Register { home, login, .. } => {
            *home = RegionIndex(0);
            *login = Default::default();
        }
        C::SignOutPrimary { set_version, keeps_wait, .. } => (*set_version, *keeps_wait) = (0, false),
        C::UnlinkOthers { set_version, .. } | C::RevokeAccess { set_version, .. } | C::Delete { set_version, .. } => {
            *set_version = 0
        }
        C::ReplacePrimary { ends, .. } => ends.clear(),
        C::AccountRecovery { step, .. } => {
            if let AccountRecoveryStep::Start { device_key, device, end_companions, .. }
            | AccountRecoveryStep::StartAfterLogin { device_key, device, end_companions, .. } = step.clone()
            {
                *step = AccountRecoveryStep::Start { device_key, device, end_companions, wait_ms: 0 };
            }
        }
        C::Open { method, requester, key, terms, code_digest, context, .. } => {
            (requester.location, *key, *terms, *code_digest, *context) = (String::new(), None, None, None, None);
            if let Method::Code { wrong_tries, .. } = method {
                *wrong_tries = 0;
            }
        }
        C::Scan { scan, .. } => forget_read(scan),
        C::ScanCode { scan, is_correct, .. } => {
            forget_read(scan);
            *is_correct = false;
        }
        C::Approve { approval, envelope, .. } => {
            let signer = match invocation.principal {
                Principal::Session { key, .. } | Principal::Key(key) => Some(key),
                Principal::Cluster | Principal::Operator(_) | Principal::Token(_) => None,
            };
            (*approval, *envelope) = (as_signed(approval, signer), Vec::new());
        }
        _ => {}
    }
    let subject = match &asked {
        C::AccountRecovery { step: AccountRecoveryStep::Complete { .. }, .. } => return None,
        C::Register { account, .. }
        | C::SetLimit { account, .. }
        | C::SetName { account, .. }
        | C::Unlink { account, .. }
        | C::UnlinkOthers { account, .. }
        | C::SignOutPrimary { account, .. }
        | C::RevokeAccess { account, .. }
        | C::Revoke { account, .. }
        | C::Lock { account, .. }
        | C::Pin { account, .. }
        | C::RotateDeviceKey { account, .. }
        | C::ReplacePrimary { account, .. }
        | C::Delete { account, .. }
        | C::Connect { account, .. }
        | C::Handoff { account, .. }
        | C::AccountRecovery { account, .. } => Subject::Account(account.clone()),
        C::Open { ticket, .. }
        | C::Scan { ticket, .. }
        | C::ScanCode { ticket, .. }
        | C::Approve { ticket, .. }
        | C::Deny { ticket }
        | C::Cancel { ticket } => Subject::Ticket(*ticket),
        _ => return None,
    };
    Some((subject, asked))
}

/// Keeps only who scanned.
fn forget_read(scan: &mut Scan) {
    (scan.home, scan.auth_epoch, scan.scanned_at_ms, scan.location) = (RegionIndex(0), 0, 0, None);
    scan.approver_key = PublicKey::ed25519([0; 32]);
}
