//! The specification. [`Model::apply`] takes one command and returns its reply.
//!
//! The order of the checks in each rule is part of the specification, because replicas of different releases must
//! reject a command for the same reason.
//!
//! | Module | Rules |
//! |---|---|
//! | `account` | An account's state, and the one way in which its session set changes |
//! | `registration` | Creating an account, also under a deleted id |
//! | `join` | Adding a companion by a login |
//! | `lifetime` | Sessions that end by themselves |
//! | `access` | Voiding an id's earlier logins |
//! | `permissions` | Who may do what |
//! | `sign_out` | Every command that ends a session by name |
//! | `manage` | Commands that change no membership |
//! | `ticket`, `link` | A pairing, at the ticket and at the account |
//! | `handoff` | History handoffs |
//! | `account_recovery` | Replacing a lost primary |
//! | `directory` | Reserving account ids |
//! | `event_log` | Events for an app's backend, and the progress of webhooks |
//! | `retries` | Request ids |
//! | `time` | Shard time, and all that happens because it passes |
//! | `repair` | Imports, and the effects of a disaster recovery |
//!
//! Not specified: the limits of fields, the index of typed codes, suspensions, region keys, the node registry, the
//! token floors of a disaster recovery, held events, and where records are stored. Signatures are verified before a
//! command is committed, so its principal is trusted.

mod access;
mod account;
mod account_recovery;
mod directory;
mod event_log;
mod handoff;
mod hashes;
mod join;
mod lifetime;
mod link;
mod manage;
mod permissions;
mod registration;
mod repair;
mod retries;
mod sign_out;
mod ticket;
mod time;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use kindred_core::account::event_log::{AccountEvent, Webhooks};
use kindred_core::id::{AccountId, Digest, RegionIndex, RequestId, SessionId, TicketId};
use kindred_core::migration::account::MoveStep;
use kindred_core::model::{Actor, DirectoryEntry, Rejection, Stub};
use kindred_core::outcome::{Outcome, Reply};
use kindred_core::state::HistoryPiece;
use kindred_core::state_machine::command::{Command, Invocation, Principal};

pub use self::account::{Account, Ended, Status};
pub use self::event_log::number_after;
pub use self::registration::deletion_before;
pub use self::retries::{Replies, StoredReply};
pub use self::ticket::Pairing;
pub use self::time::{Clock, Retention, Timeout};

/// The state of a whole cluster.
#[derive(Clone, Debug, Default)]
pub struct Model {
    pub accounts: BTreeMap<AccountId, Account>,
    pub pairings: BTreeMap<TicketId, Pairing>,
    pub directory: BTreeMap<AccountId, DirectoryEntry>,
    /// What each stored reply answers, by the log index of its command.
    requests: BTreeMap<(Subject, RequestId, u64), Command>,
    /// The typed codes of which each account has had a notice.
    pub(crate) noted_codes: BTreeSet<(AccountId, TicketId)>,
    /// The handoffs, by account and companion, whose next stall must have an event.
    pub(crate) unannounced_stalls: BTreeSet<(AccountId, SessionId)>,
}

/// A part of the state that is always in one shard, and whose commands are therefore totally ordered.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Subject {
    Account(AccountId),
    Ticket(TicketId),
    Directory(AccountId),
}

/// What the rules need to know about the shard that decides a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Shard {
    pub region: RegionIndex,
    pub clock: Clock,
    /// Sign-outs that a disaster recovery lost and a gateway has reported.
    pub lost_sign_outs: BTreeMap<SessionId, Stub>,
    /// Empty except in the metadata shard.
    pub webhooks: Webhooks,
}

/// One committed command, with everything that its result may depend on.
pub struct Step<'a> {
    pub invocation: &'a Invocation,
    pub shard: &'a mut Shard,
    pub log_index: u64,
    /// The command's position in its entry.
    pub position: u64,
    pub entropy: Digest,
    pub wall_ms: u64,
    /// Whether the entry was written at cluster version 2 or later.
    pub is_compact: bool,
    pub has_revocation_rules: bool,
    pub has_removal_rules: bool,
    pub steady_wall_ms: u64,
    pub has_lock_events: bool,
    /// Receives the command's events. `None` if its entry records none, as before cluster version 3.
    pub events: Option<&'a RefCell<Vec<AccountEvent>>>,
    /// For an import, the staged pieces that its account names.
    pub pieces: Vec<&'a HistoryPiece>,
    /// Whether this shard has the subject, and no migration has made it read-only.
    pub is_writable: &'a dyn Fn(&Subject) -> bool,
}

impl Step<'_> {
    fn now(&self) -> u64 {
        self.shard.clock.now_ms
    }

    fn actor(&self) -> Actor {
        match &self.invocation.principal {
            Principal::Session { session, .. } | Principal::Token(session) => Actor::Session(*session),
            Principal::Operator(name) => Actor::Operator(name.clone()),
            Principal::Cluster | Principal::Key(_) => Actor::Operator(String::new()),
        }
    }
}

impl Model {
    /// Applies a command. Returns its reply and the log index of the command that produced it, which is an earlier one
    /// for a retry.
    ///
    /// `invalid_field` names a field that the shard found out of range. The command then has no effect.
    pub fn apply(&mut self, step: &mut Step<'_>, invalid_field: Option<&'static str>) -> (Reply, u64) {
        if let Some(retried) = self.reply_to_retry(step) {
            return retried;
        }
        let reply = invalid_field.map_or_else(|| self.decide(step), |field| Err(Rejection::InvalidRequest(field)));
        if !(step.has_revocation_rules && reply == Err(access::OLD_LOGIN)) {
            self.store_reply(step, &reply);
        }
        (reply, step.log_index)
    }

    #[rustfmt::skip]
    fn decide(&mut self, step: &mut Step<'_>) -> Reply {
        use Command as C;
        match &step.invocation.command {
            C::Claim { account, claim, home } => self.claim(account, *claim, *home),
            C::ConfirmClaim { account, claim, home_epoch } => self.confirm_claim(step, account, *claim, *home_epoch),
            C::MarkDeleted { account, claim } => self.mark_deleted(step, account, *claim),
            C::Move(MoveStep::Commit { account, from, to, home_epoch }) =>
                self.change_home(account, *from, *to, *home_epoch),

            C::Register { account, claim, device_key, device, login, .. } =>
                self.account(account).register(step, *claim, *device_key, device, *login),
            C::Join(join) => self.join(step, join),
            C::RevokeAccess { account, end_companions, set_version } =>
                self.revoke_access(step, account, *end_companions, *set_version),
            C::RevokeUnclaimed { account } => self.revoke_unclaimed(step, account),
            C::Install { bundle, claim, .. } => self.account(&bundle.account.id).import(step, bundle, *claim),

            C::Open { ticket, .. } => self.pairing(ticket).open(step),
            C::StoreTicket(ticket) => self.pairing(&ticket.id).store(step, ticket),
            C::Scan { ticket, scan } => self.pairing(ticket).scan(step, scan),
            C::ScanCode { ticket, scan, is_correct, .. } => self.pairing(ticket).type_code(step, scan, *is_correct),
            C::Approve { ticket, approval, envelope, number, session_lifetime_ms } =>
                self.approve(step, ticket, approval, envelope, *number, *session_lifetime_ms),
            C::Deny { ticket } => self.pairing(ticket).deny(step),
            C::Cancel { ticket } => self.pairing(ticket).cancel(step),
            C::Expire { tickets } => self.expire(step, tickets),
            C::Link { ticket, approval, .. } => self.decide_ticket(step, &approval.account, ticket),
            C::DecideTicket { account, ticket, .. } => self.decide_ticket(step, account, ticket),
            C::Settle { ticket, outcome } => self.pairing(ticket).settle(step, outcome),

            C::Unlink { account, session } => self.live(account)?.unlink(step, *session),
            C::Revoke { account, session } => self.live(account)?.revoke(step, *session),
            C::UnlinkOthers { account, keep, set_version } =>
                self.live(account)?.unlink_others(step, *keep, *set_version),
            C::ReplacePrimary { account, device_key, device, keep_companions, ends } =>
                self.live(account)?.replace_primary(step, *device_key, device, *keep_companions, ends),
            C::SignOutPrimary { account, end_companions, set_version, keeps_wait } =>
                self.live(account)?.sign_out_primary(step, *end_companions, *set_version, *keeps_wait),
            C::Delete { account, set_version } => self.live(account)?.delete(step, *set_version),
            C::Sweep { sessions } => self.sweep(step, sessions),
            C::AccountRecovery { account, step: what } => self.live(account)?.recover(step, what),

            C::SetLimit { account, limit } => self.live(account)?.set_limit(step, *limit),
            C::SetName { account, name } => self.set_name(step, account, name),
            C::Lock { account, locked } => self.live(account)?.lock(step, *locked),
            C::Pin { account, session, pinned } => self.live(account)?.pin(step, *session, *pinned),
            C::RotateDeviceKey { account, session, device_key } =>
                self.live(account)?.rotate_key(step, *session, *device_key),
            C::Connect { account, session, gateway, continues } =>
                self.connect(step, account, *session, gateway, *continues),
            C::Touch { seen } => self.touch(step, seen),

            C::Handoff { account, companion, step: what } => self.watching_for_stall(
                step, (account, *companion), |model| model.live(account)?.hand_off(step, *companion, what)),
            C::ReportHandoffs(reports) => self.report_handoffs(step, reports),

            C::Repair(repair) => self.repair(step, repair),

            C::AttachCode { account, ticket, requester, .. } => self.note_code(step, account, *ticket, Some(requester)),
            C::DetachCode { account, ticket } => self.note_code(step, account, *ticket, None),
            C::SaveWebhook { name, progress } | C::HoldEvents { name, progress, .. } =>
                event_log::save_webhook(step, name, progress),

            C::Tick | C::AckEffects { .. } | C::HoldCode { .. }
            | C::Suspend { .. } | C::Lift { .. } | C::RegionKeys(_) | C::Registry(_)
            | C::MoveHome { .. } | C::Move(_) | C::Transfer(_) => Ok(Outcome::Done),
        }
    }

    /// The account with this id, which may be unregistered or deleted.
    fn account(&mut self, id: &AccountId) -> &mut Account {
        self.accounts.entry(id.clone()).or_insert_with(|| Account::unregistered(id.clone()))
    }

    fn live(&mut self, id: &AccountId) -> Result<&mut Account, Rejection> {
        self.accounts.get_mut(id).filter(|account| account.status == Status::Live).ok_or(Rejection::AccountNotFound)
    }

    /// For commands about many accounts, which skip those that this shard cannot change.
    fn writable(&mut self, step: &Step<'_>, id: &AccountId) -> Option<&mut Account> {
        self.live(id).ok().filter(|_| (step.is_writable)(&Subject::Account(id.clone())))
    }

    fn pairing(&mut self, id: &TicketId) -> &mut Pairing {
        self.pairings.entry(*id).or_default()
    }
}

fn require(condition: bool, otherwise: Rejection) -> Result<(), Rejection> {
    if condition { Ok(()) } else { Err(otherwise) }
}
