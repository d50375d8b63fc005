//! The table of command properties: where a command is decided, who may send it, and what it costs.
//!
//! Every command and every nested step has its own row, and a row has no defaults, so a new variant does not compile
//! until its author has chosen each property.
#![deny(clippy::wildcard_enum_match_arm, clippy::match_wildcard_for_single_variants)]

use self::Retry::{Idempotent, StoredReply};
use self::Scope::{Account, Home, Shard, Ticket};
use self::Urgency::{Heartbeat, Routine, SignOut, Urgent};
use crate::account::account_recovery::AccountRecoveryStep;
use crate::account::permissions::Action as A;
use crate::account::suspension::SignedUnlink;
use crate::cluster::archive::ArchiveStep;
use crate::cluster::registry::RegistryStep;
use crate::cluster::version::ClusterVersion;
use crate::crypto::region_keys::KeyStep;
use crate::disaster_recovery::repair::Repair;
use crate::handoff::{HandoffStep, Report};
use crate::id::{AccountId, PublicKey, SessionId, Slot, TicketId};
use crate::limits::HANDOFF_REFERENCE_BYTES_MAX;
use crate::linking::LinkingStep;
use crate::migration::account::MoveStep;
use crate::migration::slots::SlotMigrationStep;
use crate::model::Scan;
use crate::mutant;
use crate::outcome::Aggregate;
use crate::state_machine::command::Command;

/// One row of the table.
#[derive(Clone, Copy, Debug)]
pub struct Properties<'a> {
    pub scope: Scope<'a>,
    pub retry: Retry,
    /// The command's rows in the permission table, which also say whether an operator may send it.
    pub action: A,
    pub signer: Signer<'a>,
    pub urgency: Urgency,
    /// An upper bound on the encoded size, in bytes.
    pub weight: usize,
}

/// Which shard may decide a command.
#[derive(Clone, Copy, Debug)]
pub enum Scope<'a> {
    /// The shard that it is sent to. The command is about the shard itself, or about many accounts or tickets.
    Shard,
    /// The owner of the account's slot, in any region or in the account directory.
    Account(&'a AccountId),
    /// The owner of the account's slot in its home region. Other regions redirect the command.
    Home(&'a AccountId),
    /// The owner of the ticket's slot.
    Ticket(&'a TicketId),
}

/// What makes it safe to send a command again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Retry {
    /// The reply is stored under the request id, with the account or ticket of the command's scope.
    StoredReply,
    /// Applying the command again changes nothing.
    Idempotent,
}

/// The device that may send a command.
#[derive(Clone, Copy, Debug)]
pub enum Signer<'a> {
    /// No device. Only an operator or the cluster sends the command.
    None,
    /// A key that the command introduces.
    NewKey(&'a PublicKey),
    /// A key without a session that wants to become the primary of an existing account, or to join it.
    NewPrimary(&'a AccountId, &'a PublicKey),
    /// The key that opened the ticket.
    Requester(&'a TicketId),
    /// The session named in the scan, which must also present the ticket's current QR code.
    QrScanner(&'a TicketId, &'a Scan),
    /// The session named in the scan, for a CODE ticket of its account or of none.
    CodeScanner(&'a TicketId, &'a Scan),
    /// The session that scanned the ticket.
    Approver(&'a TicketId),
    /// A session of the account.
    Session(&'a AccountId),
    /// A session of the account. The new key must sign too, even if an operator sends the command.
    SessionAndKey(&'a AccountId, &'a PublicKey),
    /// A session of the account, or the bearer of this session's token.
    SessionOrToken(&'a AccountId, &'a SessionId),
    /// The bearer of this session's token.
    Token(&'a SessionId),
    /// The key that signed this unlink, which the command stores.
    StoredUnlink(&'a AccountId, &'a PublicKey, &'a SignedUnlink),
}

/// How a command is treated when a node is short of disk space or overloaded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Urgency {
    /// Refused when disk space is low.
    Routine,
    /// May use the disk space that is reserved for ending sessions and repairing the cluster.
    Urgent,
    /// Like `Urgent`, and admission control queues it ahead of other writes.
    SignOut,
    /// Never refused for lack of disk space. It adds few records. Without it, healthy devices would be reported as
    /// stalled, and webhooks sent again.
    Heartbeat,
}

/// The weight of a command whose fields are all small.
const BASE: usize = 4 * 1024;

impl Command {
    /// The command's row of the table.
    #[rustfmt::skip]
    pub fn properties(&self) -> Properties<'_> {
        use Signer as S;
        match self {
            // The account directory. These commands are idempotent by their claim.
            Self::Claim { account, .. } | Self::ConfirmClaim { account, .. } =>
                row(Account(account), Idempotent, A::Bookkeeping, S::None, Routine, BASE),
            Self::MarkDeleted { account, .. } =>
                row(Account(account), Idempotent, A::Bookkeeping, S::None, Urgent, BASE),
            // A repeat only voids the logins since the first attempt too.
            Self::RevokeUnclaimed { account } =>
                row(Account(account), Idempotent, A::Bookkeeping, S::None, Urgent, BASE),

            // Accounts and their sessions.
            Self::Register { account, device_key, .. } =>
                row(Home(account), StoredReply, A::Begin, S::NewKey(device_key), Routine, BASE),
            // Idempotent by device key, which is remembered after its session has ended.
            Self::Join(join) => {
                let key = &join.device_key;
                let signer = if join.claim.is_some() { S::NewKey(key) } else { S::NewPrimary(&join.account, key) };
                row(Home(&join.account), Idempotent, A::Join, signer, Routine, BASE)
            }
            Self::SetName { account, .. } =>
                row(Home(account), StoredReply, A::SetName, S::None, Routine, BASE),
            Self::RevokeAccess { account, .. } =>
                row(Home(account), StoredReply, A::RevokeAccess, S::None, SignOut, BASE),
            Self::SetLimit { account, .. } =>
                row(Home(account), StoredReply, A::SetLimit, S::Session(account), Routine, BASE),
            Self::Unlink { account, session } => {
                let signer = S::SessionOrToken(account, session);
                row(Home(account), StoredReply, A::Unlink, signer, SignOut, BASE)
            }
            Self::UnlinkOthers { account, .. } =>
                row(Home(account), StoredReply, A::UnlinkOthers, S::Session(account), SignOut, BASE),
            Self::SignOutPrimary { account, .. } =>
                row(Home(account), StoredReply, A::SignOutPrimary, S::Session(account), SignOut, BASE),
            Self::Revoke { account, .. } =>
                row(Home(account), StoredReply, A::Revoke, S::None, SignOut, BASE),
            Self::Lock { account, .. } =>
                row(Home(account), StoredReply, A::Lock, S::None, Urgent, BASE),
            Self::Pin { account, .. } =>
                row(Home(account), StoredReply, A::Pin, S::Session(account), Routine, BASE),
            Self::RotateDeviceKey { account, device_key, .. } => {
                let signer = S::SessionAndKey(account, device_key);
                row(Home(account), StoredReply, A::RotateDeviceKey, signer, Routine, BASE)
            }
            Self::ReplacePrimary { account, device_key, .. } => {
                let signer = S::SessionAndKey(account, device_key);
                row(Home(account), StoredReply, A::ReplacePrimary, signer, Urgent, BASE)
            }
            Self::Delete { account, .. } =>
                row(Home(account), StoredReply, A::Delete, S::Session(account), Urgent, BASE),
            Self::Connect { account, session, .. } =>
                row(Home(account), StoredReply, A::Connect, S::Token(session), Routine, BASE),
            // Idempotent by its claim, for as long as the account exists.
            Self::Install { bundle, .. } => {
                let weight = bundle.size_estimate();
                row(Home(&bundle.account.id), Idempotent, A::Install, S::None, Routine, weight)
            }
            // MoveHome handles redirects itself.
            Self::MoveHome { account, .. } =>
                row(Account(account), StoredReply, A::MoveHome, S::None, Routine, BASE),

            // Suspensions are idempotent by session. The request id is reserved for the Unlink in the home region.
            Self::Suspend { account, key, unlink, .. } => {
                let signer = S::StoredUnlink(account, key, unlink);
                row(Account(account), Idempotent, A::Suspend, signer, Urgent, BASE)
            }
            Self::Lift { account, .. } =>
                row(Account(account), Idempotent, A::Bookkeeping, S::None, Urgent, BASE),

            // The steps of a ticket that devices take.
            Self::Open { ticket, device_key, .. } =>
                row(Ticket(ticket), StoredReply, A::Begin, S::NewKey(device_key), Routine, BASE),
            Self::Scan { ticket, scan } =>
                row(Ticket(ticket), StoredReply, A::Decide, S::QrScanner(ticket, scan), Routine, BASE),
            Self::ScanCode { ticket, scan, .. } =>
                row(Ticket(ticket), StoredReply, A::Decide, S::CodeScanner(ticket, scan), Routine, BASE),
            Self::Approve { ticket, envelope, .. } => {
                let weight = BASE + envelope.len();
                row(Ticket(ticket), StoredReply, A::Decide, S::Approver(ticket), Routine, weight)
            }
            Self::Deny { ticket } =>
                row(Ticket(ticket), StoredReply, A::Decide, S::Approver(ticket), Routine, BASE),
            Self::Cancel { ticket } =>
                row(Ticket(ticket), StoredReply, A::Begin, S::Requester(ticket), Routine, BASE),

            // The steps of a ticket that the cluster takes. They are idempotent by ticket, whose outcome is retained
            // far longer than a stored reply. `Action::Link` is checked against the approver when the link is applied.
            Self::Link { approval, .. } =>
                row(Home(&approval.account), Idempotent, A::Bookkeeping, S::None, Routine, BASE),
            Self::AttachCode { account, .. } | Self::DecideTicket { account, .. }
            | Self::HoldCode { account, .. } | Self::DetachCode { account, .. } =>
                row(Home(account), Idempotent, A::Bookkeeping, S::None, Routine, BASE),
            Self::StoreTicket(ticket) =>
                row(Ticket(&ticket.id), Idempotent, A::Bookkeeping, S::None, Routine, BASE),
            Self::Settle { ticket, .. } =>
                row(Ticket(ticket), Idempotent, A::Bookkeeping, S::None, Routine, BASE),

            // Periodic work. A repeat finds nothing due.
            Self::Tick | Self::AckEffects { .. } | Self::Touch { .. } =>
                row(Shard, Idempotent, A::Bookkeeping, S::None, Routine, BASE),
            Self::Expire { tickets } =>
                row(Shard, Idempotent, A::Bookkeeping, S::None, Routine, BASE + 20 * tickets.len()),
            Self::Sweep { .. } =>
                row(Shard, Idempotent, A::Sweep, S::None, Routine, BASE),
            // Reports commute and may be repeated.
            Self::ReportHandoffs(reports) => {
                let weight = BASE + 160 * reports.len();
                row(scope_of_reports(reports), Idempotent, A::Bookkeeping, S::None, Heartbeat, weight)
            }

            Self::SaveWebhook { progress, .. } =>
                row(Shard, Idempotent, A::Bookkeeping, S::None, Heartbeat, BASE + progress.weight()),
            Self::HoldEvents { progress, events, .. } => {
                let weight = BASE + progress.weight() + events.iter().map(|it| 24 + it.1.len()).sum::<usize>();
                row(Shard, Idempotent, A::Bookkeeping, S::None, Heartbeat, weight)
            }

            Self::AccountRecovery { account, step } => of_account_recovery(account, step),
            Self::Handoff { account, step, .. } => of_handoff(account, step),
            Self::RegionKeys(step) => of_region_keys(step),
            Self::Registry(step) => of_registry(step),
            Self::Move(step) => of_account_migration(step),
            Self::Transfer(step) => of_slot_migration(step),
            Self::Repair(repair) => of_repair(repair),
        }
    }

    /// The scope of the command's request id; `None` if its reply is not stored.
    pub fn aggregate(&self) -> Option<Aggregate> {
        let Properties { scope, retry, .. } = self.properties();
        match (retry, scope) {
            (StoredReply, Account(account) | Home(account)) => Some(Aggregate::Account(account.clone())),
            (StoredReply, Ticket(ticket)) => Some(Aggregate::Ticket(*ticket)),
            (StoredReply, Shard) | (Idempotent, _) => None,
        }
    }

    /// The slot whose owner decides the command; `None` for [`Scope::Shard`].
    pub fn slot(&self) -> Option<Slot> {
        mutant! { if crate::mutants::claim_ignores_slot(self) { return None } }
        match self.properties().scope {
            Shard => None,
            Account(account) | Home(account) => Some(account.slot()),
            Ticket(ticket) => Some(ticket.slot()),
        }
    }

    /// The account whose home region must decide this command.
    pub fn home_account(&self) -> Option<&AccountId> {
        match self.properties().scope {
            Home(account) => Some(account),
            Shard | Account(_) | Ticket(_) => None,
        }
    }

    /// The cluster version that a node must have reached before it proposes this command (I25).
    /// `crates/store/tests/store/command_versions.rs` checks it against the storage schema of the last release.
    #[expect(clippy::wildcard_enum_match_arm, reason = "the last release has all other commands")]
    pub fn required_version(&self) -> ClusterVersion {
        match self {
            Self::Join(join) if join.is_login_undated => ClusterVersion::REMOVALS,
            Self::SignOutPrimary { keeps_wait: true, .. }
            | Self::AccountRecovery { step: AccountRecoveryStep::StartAfterLogin { is_undated: true, .. }, .. } => {
                ClusterVersion::REMOVALS
            }
            Self::Registry(RegistryStep::Archive(_)) => ClusterVersion::ARCHIVE,
            Self::Install { bundle, .. } => bundle.required_version(),
            Self::Move(MoveStep::StagePiece(_)) => ClusterVersion::WHOLE_ACCOUNTS,
            Self::Move(MoveStep::Stage(payload)) if payload.pieces.is_some() => ClusterVersion::WHOLE_ACCOUNTS,
            _ => ClusterVersion::PREVIOUS,
        }
    }

    /// Whether `next` may follow this command in a log entry. A command that copies an account's device key index would
    /// hide a session that a later command of the same entry ends, and an import ends none.
    pub fn may_precede(&self, next: &Self) -> bool {
        match (self, next) {
            // The weight of a bundle does not include its pieces.
            (Self::Install { bundle, .. }, Self::Install { .. }) => bundle.pieces.is_none(),
            (Self::Install { .. } | Self::Move(MoveStep::Activate { .. }) | Self::Transfer(_), _) => false,
            _ => true,
        }
    }
}

#[rustfmt::skip]
fn of_account_recovery<'a>(account: &'a AccountId, step: &'a AccountRecoveryStep) -> Properties<'a> {
    let new_primary = |key| Signer::NewPrimary(account, key);
    let session = Signer::Session(account);
    match step {
        AccountRecoveryStep::Start { device_key: key, .. }
        | AccountRecoveryStep::StartAfterLogin { device_key: key, .. } =>
            row(Home(account), StoredReply, A::RecoverAccount, new_primary(key), Routine, BASE),
        // Idempotent by device key, for as long as that is the primary's.
        AccountRecoveryStep::Complete { device_key: key, .. } =>
            row(Home(account), Idempotent, A::RecoverAccount, new_primary(key), Routine, BASE),
        AccountRecoveryStep::Cancel { .. } =>
            row(Home(account), StoredReply, A::ObjectToRecovery, session, Urgent, BASE),
        AccountRecoveryStep::Approve { .. } =>
            row(Home(account), StoredReply, A::ApproveRecovery, session, Routine, BASE),
    }
}

fn of_handoff<'a>(account: &'a AccountId, step: &HandoffStep) -> Properties<'a> {
    match step {
        HandoffStep::Begin { .. } | HandoffStep::Skip | HandoffStep::Fail { .. } => {
            let weight = BASE + HANDOFF_REFERENCE_BYTES_MAX;
            row(Home(account), StoredReply, A::Handoff, Signer::Session(account), Routine, weight)
        }
    }
}

fn scope_of_reports(reports: &[Report]) -> Scope<'_> {
    match reports {
        [first, rest @ ..] if rest.iter().all(|report| report.account == first.account) => Home(&first.account),
        [] | [_, ..] => Shard,
    }
}

// The remaining steps are sent by an operator or the cluster, and each is idempotent by what it names.

#[rustfmt::skip]
fn of_region_keys(step: &KeyStep) -> Properties<'static> {
    match step {
        KeyStep::Publish { .. } | KeyStep::Advance =>
            row(Shard, Idempotent, A::Bookkeeping, Signer::None, Urgent, BASE),
        KeyStep::Rotate { .. } | KeyStep::Retire(_) =>
            row(Shard, Idempotent, A::RotateKeys, Signer::None, Urgent, BASE),
    }
}

#[rustfmt::skip]
fn of_registry(step: &RegistryStep) -> Properties<'static> {
    match step {
        RegistryStep::Announce { .. } | RegistryStep::FinishDecommission { .. } =>
            row(Shard, Idempotent, A::Bookkeeping, Signer::None, Urgent, BASE),
        RegistryStep::SetState { .. } | RegistryStep::Policy { .. } | RegistryStep::Place { .. } =>
            row(Shard, Idempotent, A::PlaceNodes, Signer::None, Urgent, BASE),
        RegistryStep::Finalize { .. } =>
            row(Shard, Idempotent, A::Bookkeeping, Signer::None, Urgent, BASE),
        RegistryStep::SetSetting { .. } =>
            row(Shard, Idempotent, A::PlaceNodes, Signer::None, Urgent, BASE),
        RegistryStep::Assign { .. } | RegistryStep::PinLeader { .. } =>
            row(Shard, Idempotent, A::Bookkeeping, Signer::None, Urgent, BASE),
        RegistryStep::ReplicaPolicy { .. } =>
            row(Shard, Idempotent, A::PlaceNodes, Signer::None, Urgent, BASE),
        RegistryStep::Archive(step @ ArchiveStep::Saved { .. }) =>
            row(Shard, Idempotent, A::Bookkeeping, Signer::None, Urgent, BASE + step.weight()),
        RegistryStep::Archive(step) =>
            row(Shard, Idempotent, A::PlaceNodes, Signer::None, Urgent, BASE + step.weight()),
        RegistryStep::Trust(_) =>
            row(Shard, Idempotent, A::PlaceNodes, Signer::None, Urgent, BASE),
        RegistryStep::Linking(step) => match step {
            LinkingStep::Advance { .. } | LinkingStep::Abort { .. } =>
                row(Shard, Idempotent, A::Bookkeeping, Signer::None, Urgent, BASE),
            LinkingStep::Start { .. } | LinkingStep::Change { .. }
            | LinkingStep::OpenIncident { .. } | LinkingStep::CloseIncident { .. }
            | LinkingStep::UpdateIncident { .. } =>
                row(Shard, Idempotent, A::PlaceNodes, Signer::None, Urgent, BASE),
        },
    }
}

#[rustfmt::skip]
fn of_account_migration(step: &MoveStep) -> Properties<'_> {
    match step {
        MoveStep::StagePiece(piece) => {
            let weight = piece.size_estimate();
            row(Account(&piece.account), Idempotent, A::Bookkeeping, Signer::None, Routine, weight)
        }
        MoveStep::Stage(payload) => {
            let weight = payload.size_estimate().max(BASE);
            row(Account(&payload.account), Idempotent, A::Bookkeeping, Signer::None, Routine, weight)
        }
        MoveStep::Fence { account, .. } | MoveStep::Abort { account, .. } | MoveStep::Commit { account, .. }
        | MoveStep::Activate { account, .. } | MoveStep::Release { account, .. }
        | MoveStep::DiscardStaged { account, .. } =>
            row(Account(account), Idempotent, A::Bookkeeping, Signer::None, Routine, BASE),
        MoveStep::RevokeStatusIndexes { .. } =>
            row(Shard, Idempotent, A::Bookkeeping, Signer::None, Urgent, BASE),
    }
}

#[rustfmt::skip]
fn of_slot_migration(step: &SlotMigrationStep) -> Properties<'static> {
    match step {
        SlotMigrationStep::Decide(map) => {
            let urgency = if map.transfer.is_none() { Urgent } else { Routine };
            row(Shard, Idempotent, A::Bookkeeping, Signer::None, urgency, BASE)
        }
        SlotMigrationStep::Learn { shard, map } => {
            // Once the destination has this map, the source freezes slots, which stay frozen while `Stage` is refused.
            // The source itself must learn it, or it could not abort.
            let is_destination = map.moving().is_some_and(|transfer| transfer.to == *shard);
            let urgency = if is_destination && !map.remaining_slots().is_empty() { Routine } else { Urgent };
            row(Shard, Idempotent, A::Bookkeeping, Signer::None, urgency, BASE)
        }
        SlotMigrationStep::Freeze { .. } | SlotMigrationStep::Fence { .. } | SlotMigrationStep::Finish { .. } =>
            row(Shard, Idempotent, A::Bookkeeping, Signer::None, Routine, BASE),
        SlotMigrationStep::Stage(batch) =>
            row(Shard, Idempotent, A::Bookkeeping, Signer::None, Routine, batch.size_estimate()),
        SlotMigrationStep::Clear { keys, .. } =>
            row(Shard, Idempotent, A::Bookkeeping, Signer::None, Urgent, BASE + 200 * keys.len()),
        SlotMigrationStep::Abort { .. } =>
            row(Shard, Idempotent, A::Bookkeeping, Signer::None, Urgent, BASE),
        SlotMigrationStep::InheritClock { .. } =>
            row(Shard, Idempotent, A::Bookkeeping, Signer::None, Routine, BASE),
    }
}

#[rustfmt::skip]
fn of_repair(repair: &Repair) -> Properties<'_> {
    match repair {
        Repair::Record(_) | Repair::Revoke { .. } | Repair::Publish(_) =>
            row(Shard, Idempotent, A::Bookkeeping, Signer::None, Routine, BASE),
        Repair::RequireRenewal(_) =>
            row(Shard, Idempotent, A::Bookkeeping, Signer::None, Urgent, BASE),
        Repair::Readmit(lost) =>
            row(Home(&lost.account), Idempotent, A::Bookkeeping, Signer::None, Routine, BASE),
    }
}

fn row<'a>(
    scope: Scope<'a>,
    retry: Retry,
    action: A,
    signer: Signer<'a>,
    urgency: Urgency,
    weight: usize,
) -> Properties<'a> {
    Properties { scope, retry, action, signer, urgency, weight }
}
