//! Log entries and their commands.

use bytes::Bytes;
use kindred_core::code::MatchNumber;
use kindred_core::state_machine::command::{Command, Decision, Entry, Invocation, Principal};

use super::Malformed;
use super::account::account_recovery::{recovery_step_from_proto, recovery_step_to_proto};
use super::account::activity::{activity_to_proto, connect_from_proto, sessions_from_proto};
use super::account::bundle::{install_from_proto, install_to_proto};
use super::account::handoff;
use super::account::manage::{manage_from_proto, manage_to_proto};
use super::account::suspension::{lift_from_proto, suspend_from_proto, suspension_to_proto};
use super::convert::{
    UNIT, account, decode_all, decode_required, encode_all, id, ids, optional_id, raw, raw_account, raws, region,
    required,
};
use super::pairing::code::{attach_to_proto, code_ref_to_proto, match_number_from_proto};
use super::pairing::ticket::{method_from_proto, method_to_proto};
use crate::codec::convert::enum_codec;
use crate::proto::storage::v1 as pb;
use crate::proto::storage::v1::command::Command as Arm;

impl From<&Entry> for pb::Entry {
    fn from(entry: &Entry) -> Self {
        Self {
            elapsed_ms: entry.elapsed_ms,
            wall_ms: entry.wall_ms,
            entropy: Bytes::copy_from_slice(&entry.entropy),
            commands: encode_all(&entry.commands),
            gives_places: entry.assigns_status_indexes,
            is_compact: entry.is_compact,
        }
    }
}

impl TryFrom<pb::Entry> for Entry {
    type Error = Malformed;
    fn try_from(entry: pb::Entry) -> Result<Self, Malformed> {
        Ok(Self {
            elapsed_ms: entry.elapsed_ms,
            wall_ms: entry.wall_ms,
            entropy: entry.entropy.as_ref().try_into().map_err(|_| Malformed("width of an entry's entropy"))?,
            commands: decode_all(entry.commands)?,
            assigns_status_indexes: entry.gives_places,
            is_compact: entry.is_compact,
        })
    }
}

impl From<&Invocation> for pb::Envelope {
    fn from(invocation: &Invocation) -> Self {
        Self {
            request: raw(&invocation.request),
            policy_version: invocation.policy_version,
            proven: Some((&invocation.principal).into()),
            command: Some((&invocation.command).into()),
        }
    }
}

impl TryFrom<pb::Envelope> for Invocation {
    type Error = Malformed;
    fn try_from(invocation: pb::Envelope) -> Result<Self, Malformed> {
        Ok(Self {
            request: id(&invocation.request)?,
            policy_version: invocation.policy_version,
            principal: decode_required(invocation.proven, "principal of a command")?,
            command: decode_required(invocation.command, "command")?,
        })
    }
}

impl From<&Principal> for pb::Proven {
    fn from(principal: &Principal) -> Self {
        use pb::proven::Proven as Kind;
        let principal = match principal {
            Principal::Cluster => Kind::Cluster(UNIT),
            Principal::Key(key) => Kind::Key(raw(key)),
            Principal::Session { session, key, auth_epoch } => {
                Kind::Session(pb::ProvenSession { session: raw(session), key: raw(key), auth_epoch: *auth_epoch })
            }
            Principal::Operator(name) => Kind::Operator(name.clone()),
            Principal::Token(session) => Kind::Token(raw(session)),
        };
        Self { proven: Some(principal) }
    }
}

impl TryFrom<pb::Proven> for Principal {
    type Error = Malformed;
    fn try_from(principal: pb::Proven) -> Result<Self, Malformed> {
        use pb::proven::Proven as Kind;
        Ok(match required(principal.proven, "variant of a principal")? {
            Kind::Cluster(_) => Self::Cluster,
            Kind::Key(key) => Self::Key(id(&key)?),
            Kind::Session(by) => {
                Self::Session { session: id(&by.session)?, key: id(&by.key)?, auth_epoch: by.auth_epoch }
            }
            Kind::Operator(name) => Self::Operator(name),
            Kind::Token(session) => Self::Token(id(&session)?),
        })
    }
}

impl From<&Command> for pb::Command {
    fn from(command: &Command) -> Self {
        let special =
            ticket_command_to_proto(command).or_else(|| install_to_proto(command)).or_else(|| manage_to_proto(command));
        let special = special.or_else(|| activity_to_proto(command)).or_else(|| suspension_to_proto(command));
        let arm = special.unwrap_or_else(|| account_command_to_proto(command));
        Self { command: Some(arm) }
    }
}

/// Encodes a command that addresses a ticket. Returns `None` for any other.
fn ticket_command_to_proto(command: &Command) -> Option<Arm> {
    Some(match command {
        Command::Open { ticket, device_key, method, requester, key, terms, code_digest } => {
            let (method, code) = method_to_proto(method);
            Arm::Open(pb::Open {
                ticket: raw(ticket),
                device_key: raw(device_key),
                method: method.into(),
                requester: Some(requester.into()),
                code_account: code.map(|code| code.account),
                key: key.as_ref().map(raw),
                terms: terms.as_ref().map(Into::into),
                code_digest: code_digest.as_ref().map(raw),
            })
        }
        Command::Scan { ticket, scan } => Arm::Scan(pb::ScanTicket { ticket: raw(ticket), scan: Some(scan.into()) }),
        Command::ScanCode { ticket, scan, attempt_digest, is_correct } => Arm::ScanCode(pb::ScanCode {
            ticket: raw(ticket),
            scan: Some(scan.into()),
            tried: raw(attempt_digest),
            right: *is_correct,
        }),
        Command::Approve { ticket, approval, envelope, number } => Arm::Approve(pb::Approve {
            ticket: raw(ticket),
            approval: Some(approval.into()),
            envelope: Bytes::copy_from_slice(envelope),
            number: number.map(MatchNumber::number),
        }),
        Command::Deny { ticket } => Arm::Deny(raw(ticket)),
        Command::Cancel { ticket } => Arm::Cancel(raw(ticket)),
        Command::Expire { tickets } => Arm::Expire(pb::Expire { tickets: raws(tickets) }),
        Command::Settle { ticket, outcome } => {
            Arm::Settle(pb::Settle { ticket: raw(ticket), outcome: Some(outcome.into()) })
        }
        _ => return None,
    })
}

/// Encodes the commands without a dedicated encoder. The match is exhaustive, so a new command must get an encoding.
fn account_command_to_proto(command: &Command) -> Arm {
    match command {
        Command::Claim { account, claim, home } => {
            Arm::Claim(pb::Claim { account: raw_account(account), claim: raw(claim), home: home.0.into() })
        }
        Command::ConfirmClaim { account, claim, home_epoch } => Arm::ConfirmClaim(pb::ConfirmClaim {
            account: raw_account(account),
            claim: raw(claim),
            home_epoch: *home_epoch,
        }),
        Command::Register { account, claim, home, device_key, device } => Arm::Register(pb::Register {
            account: raw_account(account),
            claim: raw(claim),
            home: home.0.into(),
            device_key: raw(device_key),
            device: Some(device.into()),
        }),
        Command::SetLimit { account, limit } => {
            Arm::SetLimit(pb::SetLimit { account: raw_account(account), limit: *limit })
        }
        Command::Link { ticket, device_key, device, approval, approver_key, companions_max } => Arm::Link(pb::Link {
            ticket: raw(ticket),
            device_key: raw(device_key),
            device: Some(device.into()),
            approval: Some(approval.into()),
            approver_key: approver_key.as_ref().map(raw),
            companions_max: *companions_max,
        }),
        Command::DecideTicket { account, ticket, decision } => Arm::DecideTicket(pb::DecideTicket {
            account: raw_account(account),
            ticket: raw(ticket),
            decision: decision_to_proto(*decision).into(),
        }),
        Command::Unlink { account, session } => {
            Arm::Unlink(pb::Unlink { account: raw_account(account), session: raw(session) })
        }
        Command::UnlinkOthers { account, keep, set_version } => Arm::UnlinkOthers(pb::UnlinkOthers {
            account: raw_account(account),
            keep: raw(keep),
            set_version: *set_version,
        }),
        Command::AckEffects { effects } => Arm::AckEffects(pb::AckEffects { effects: effects.clone() }),
        Command::Tick => Arm::Tick(UNIT),
        Command::AttachCode { account, ticket, requester, lookup } => {
            Arm::AttachCode(attach_to_proto(account, ticket, requester, lookup.as_ref()))
        }
        Command::HoldCode { account, ticket } => Arm::HoldCode(code_ref_to_proto(account, ticket)),
        Command::DetachCode { account, ticket } => Arm::DetachCode(code_ref_to_proto(account, ticket)),
        Command::Open { .. }
        | Command::Scan { .. }
        | Command::ScanCode { .. }
        | Command::Approve { .. }
        | Command::Deny { .. }
        | Command::Cancel { .. }
        | Command::Expire { .. }
        | Command::Settle { .. } => unreachable!("ticket commands are encoded separately"),
        Command::RegionKeys(step) => Arm::RegionKeys(step.into()),
        Command::Registry(step) => Arm::Registry(step.into()),
        Command::Transfer(step) => Arm::Transfer(step.into()),
        Command::Repair(repair) => Arm::Recall(repair.into()),
        Command::MoveHome { account, to } => {
            Arm::MoveHome(pb::MoveHome { account: raw_account(account), to: to.0.into() })
        }
        Command::Handoff { account, companion, step } => Arm::Handoff(handoff::step_to_proto(account, companion, step)),
        Command::ReportHandoffs(reports) => Arm::ReportHandoffs(pb::HandoffReports { reports: encode_all(reports) }),
        Command::Move(step) => Arm::MoveStep(step.into()),
        Command::AccountRecovery { account, step } => Arm::AccountRecovery(recovery_step_to_proto(account, step)),
        Command::Install { .. }
        | Command::Touch { .. }
        | Command::Sweep { .. }
        | Command::Connect { .. }
        | Command::Suspend { .. }
        | Command::Lift { .. } => unreachable!("this command is encoded separately"),
        Command::Revoke { .. }
        | Command::Lock { .. }
        | Command::Pin { .. }
        | Command::RotateDeviceKey { .. }
        | Command::ReplacePrimary { .. }
        | Command::Delete { .. }
        | Command::MarkDeleted { .. } => unreachable!("account management commands are encoded separately"),
    }
}

impl TryFrom<pb::Command> for Command {
    type Error = Malformed;
    fn try_from(command: pb::Command) -> Result<Self, Malformed> {
        Ok(match required(command.command, "variant of a command")? {
            Arm::Claim(c) => Self::Claim { account: account(&c.account)?, claim: id(&c.claim)?, home: region(c.home)? },
            Arm::ConfirmClaim(c) => {
                Self::ConfirmClaim { account: account(&c.account)?, claim: id(&c.claim)?, home_epoch: c.home_epoch }
            }
            Arm::Register(c) => Self::Register {
                account: account(&c.account)?,
                claim: id(&c.claim)?,
                home: region(c.home)?,
                device_key: id(&c.device_key)?,
                device: decode_required(c.device, "device of a Register")?,
            },
            Arm::SetLimit(c) => Self::SetLimit { account: account(&c.account)?, limit: c.limit },
            Arm::Open(c) => Self::Open {
                ticket: id(&c.ticket)?,
                device_key: id(&c.device_key)?,
                method: method_from_proto(
                    c.method,
                    c.code_account.map(|account| pb::CodeTicket { account, wrong_tries: 0 }),
                )?,
                requester: decode_required(c.requester, "requester of an Open")?,
                key: optional_id(c.key.as_ref())?,
                terms: c.terms.map(TryInto::try_into).transpose()?,
                code_digest: optional_id(c.code_digest.as_ref())?,
            },
            Arm::Scan(c) => Self::Scan { ticket: id(&c.ticket)?, scan: decode_required(c.scan, "scan of a Scan")? },
            Arm::Approve(c) => Self::Approve {
                ticket: id(&c.ticket)?,
                approval: decode_required(c.approval, "approval of an Approve")?,
                envelope: c.envelope.into(),
                number: match_number_from_proto(c.number)?,
            },
            Arm::ScanCode(c) => Self::ScanCode {
                ticket: id(&c.ticket)?,
                scan: decode_required(c.scan, "scan of a ScanCode")?,
                attempt_digest: id(&c.tried)?,
                is_correct: c.right,
            },
            Arm::Deny(ticket) => Self::Deny { ticket: id(&ticket)? },
            Arm::Cancel(ticket) => Self::Cancel { ticket: id(&ticket)? },
            Arm::Expire(c) => Self::Expire { tickets: ids(&c.tickets)? },
            Arm::Settle(c) => {
                Self::Settle { ticket: id(&c.ticket)?, outcome: decode_required(c.outcome, "outcome of a Settle")? }
            }
            Arm::Link(c) => Self::Link {
                ticket: id(&c.ticket)?,
                device_key: id(&c.device_key)?,
                device: decode_required(c.device, "device of a Link")?,
                approval: decode_required(c.approval, "approval of a Link")?,
                approver_key: optional_id(c.approver_key.as_ref())?,
                companions_max: c.companions_max,
            },
            Arm::DecideTicket(c) => Self::DecideTicket {
                account: account(&c.account)?,
                ticket: id(&c.ticket)?,
                decision: decision_from_proto(c.decision)?,
            },
            Arm::Unlink(c) => Self::Unlink { account: account(&c.account)?, session: id(&c.session)? },
            Arm::UnlinkOthers(c) => {
                Self::UnlinkOthers { account: account(&c.account)?, keep: id(&c.keep)?, set_version: c.set_version }
            }
            Arm::Tick(_) => Self::Tick,
            Arm::AckEffects(c) => Self::AckEffects { effects: c.effects },
            arm @ (Arm::Revoke(_)
            | Arm::Lock(_)
            | Arm::Pin(_)
            | Arm::RotateDeviceKey(_)
            | Arm::ReplacePrimary(_)
            | Arm::Delete(_)
            | Arm::MarkDeleted(_)) => manage_from_proto(arm)?,
            Arm::AttachCode(c) => Self::AttachCode {
                account: account(&c.account)?,
                ticket: id(&c.ticket)?,
                requester: decode_required(c.requester, "requester of an AttachCode")?,
                lookup: c.lookup.map(TryInto::try_into).transpose()?,
            },
            Arm::Install(c) => install_from_proto(c)?,
            Arm::RegionKeys(step) => Self::RegionKeys(step.try_into()?),
            Arm::Registry(step) => Self::Registry(step.try_into()?),
            Arm::Transfer(step) => Self::Transfer(step.try_into()?),
            Arm::Recall(repair) => Self::Repair(repair.try_into()?),
            Arm::MoveHome(c) => Self::MoveHome { account: account(&c.account)?, to: region(c.to)? },
            Arm::MoveStep(step) => Self::Move(step.try_into()?),
            Arm::Handoff(step) => handoff::step_from_proto(step)?,
            Arm::ReportHandoffs(c) => Self::ReportHandoffs(decode_all(c.reports)?),
            Arm::Touch(seen) => Self::Touch { seen: sessions_from_proto(&seen.sessions)? },
            Arm::Sweep(named) => Self::Sweep { sessions: sessions_from_proto(&named.sessions)? },
            Arm::Connect(c) => connect_from_proto(c)?,
            Arm::Suspend(c) => suspend_from_proto(c)?,
            Arm::Lift(c) => lift_from_proto(&c)?,
            Arm::AccountRecovery(step) => recovery_step_from_proto(step)?,
            Arm::HoldCode(c) => Self::HoldCode { account: account(&c.account)?, ticket: id(&c.ticket)? },
            Arm::DetachCode(c) => Self::DetachCode { account: account(&c.account)?, ticket: id(&c.ticket)? },
        })
    }
}

enum_codec! {
    decision_to_proto, decision_from_proto, "decision of a DecideTicket",
    Decision = Decision { Cancelled, Expired }
}
