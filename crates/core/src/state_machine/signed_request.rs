//! The request that a device must have signed for a command.

use crate::code::Code;
use crate::id::{Digest, KeyType};
use crate::model::Requester;
use crate::request_hash::*;
use crate::state_machine::command::Command;

/// The method and argument hash that a proof for `command` must cover; `None` for cluster and operator commands. Scan
/// and ScanCode also need `reference`, the ref or the typed letters, and return `None` without it. For Approve, the
/// hash is that of an Ed25519 approver; see [`approve_by`]. For Open, `reference` is the location that the device
/// signed, if a gateway replaced it.
#[deny(clippy::wildcard_enum_match_arm, clippy::match_wildcard_for_single_variants)]
pub fn of_command(command: &Command, reference: Option<&[u8]>) -> Option<(&'static str, Digest)> {
    Some(match command {
        Command::Register { account, device_key, device, .. } => {
            (METHOD_REGISTER, register(account, device_key, device))
        }
        Command::Join(it) => (METHOD_JOIN, join(&it.account, &it.device_key, &it.device, it.session_lifetime_ms)),
        Command::SetLimit { account, limit } => (METHOD_SET_LIMIT, set_limit(account, *limit)),
        Command::Open { device_key, requester, method, session_lifetime_ms, .. } => {
            let replaced = reference.map(String::from_utf8_lossy).filter(|signed| *signed != requester.location);
            let replaced =
                replaced.map(|signed| Requester { device: requester.device.clone(), location: signed.into() });
            let signed = replaced.as_ref().unwrap_or(requester);
            (METHOD_OPEN, open_with_lifetime(device_key, signed, method, *session_lifetime_ms))
        }
        Command::Scan { .. } => (METHOD_SCAN, scan(reference?)),
        Command::ScanCode { .. } => (METHOD_SCAN, scan_code(&Code::from_letters(reference?)?)),
        Command::Approve { approval, number, session_lifetime_ms, .. } => {
            (METHOD_APPROVE, approve_with_lifetime(KeyType::Ed25519, approval, *number, *session_lifetime_ms))
        }
        Command::Deny { ticket } => (METHOD_DENY, deny(ticket)),
        Command::Cancel { ticket } => (METHOD_CANCEL, cancel(ticket)),
        Command::Unlink { account, session } | Command::Suspend { account, session, .. } => {
            (METHOD_UNLINK, unlink(account, session))
        }
        Command::UnlinkOthers { account, keep, .. } => (METHOD_UNLINK_OTHERS, unlink_others(account, keep)),
        Command::ReplacePrimary { account, device_key, device, keep_companions, .. } => {
            (METHOD_REPLACE_PRIMARY, replace_primary(account, device_key, device, *keep_companions))
        }
        Command::Delete { account, .. } => (METHOD_DELETE, delete(account)),
        Command::SignOutPrimary { account, end_companions, .. } => {
            (METHOD_SIGN_OUT_PRIMARY, sign_out_primary(account, *end_companions))
        }
        Command::Pin { account, session, pinned } => (METHOD_PIN, pin(account, session, *pinned)),
        Command::RotateDeviceKey { account, session, device_key } => {
            (METHOD_ROTATE, rotate(account, session, device_key))
        }
        Command::AccountRecovery { account, step } => step.signed_request(account),
        Command::Handoff { account, companion, step } => {
            crate::handoff::request_hash::of_step(account, companion, step)
        }
        Command::Revoke { .. }
        | Command::ReportHandoffs(_)
        | Command::Lock { .. }
        | Command::SetName { .. }
        | Command::Claim { .. }
        | Command::ConfirmClaim { .. }
        | Command::MarkDeleted { .. }
        | Command::Expire { .. }
        | Command::StoreTicket(_)
        | Command::Settle { .. }
        | Command::Link { .. }
        | Command::DecideTicket { .. }
        | Command::Tick
        | Command::AckEffects { .. }
        | Command::AttachCode { .. }
        | Command::HoldCode { .. }
        | Command::DetachCode { .. }
        | Command::Install { .. }
        | Command::RegionKeys(_)
        | Command::Registry(_)
        | Command::Repair(_)
        | Command::Touch { .. }
        | Command::Sweep { .. }
        | Command::Connect { .. }
        | Command::MoveHome { .. }
        | Command::Move(_)
        | Command::Transfer(_)
        | Command::HoldEvents { .. }
        | Command::RevokeUnclaimed { .. }
        | Command::RevokeAccess { .. }
        | Command::SaveWebhook { .. }
        | Command::Lift { .. } => return None,
    })
}
