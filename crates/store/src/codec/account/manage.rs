//! Account management commands: revoke, lock, pin, rotate key, replace primary and delete.

use kindred_core::state_machine::command::Command;

use crate::codec::Malformed;
use crate::codec::convert::{account, decode_required, id, ids, raw, raw_account, raws};
use crate::proto::storage::v1 as pb;
use crate::proto::storage::v1::command::Command as Arm;

/// Encodes an account management command. Returns `None` for any other.
pub(crate) fn manage_to_proto(command: &Command) -> Option<Arm> {
    Some(match command {
        Command::Revoke { account, session } => {
            Arm::Revoke(pb::Unlink { account: raw_account(account), session: raw(session) })
        }
        Command::Lock { account, locked } => Arm::Lock(pb::Lock { account: raw_account(account), locked: *locked }),
        Command::Pin { account, session, pinned } => {
            Arm::Pin(pb::Pin { account: raw_account(account), session: raw(session), pinned: *pinned })
        }
        Command::RotateDeviceKey { account, session, device_key } => Arm::RotateDeviceKey(pb::RotateDeviceKey {
            account: raw_account(account),
            session: raw(session),
            device_key: raw(device_key),
        }),
        Command::ReplacePrimary { account, device_key, device, keep_companions, ends } => {
            Arm::ReplacePrimary(pb::ReplacePrimary {
                account: raw_account(account),
                device_key: raw(device_key),
                device: Some(device.into()),
                keep_companions: *keep_companions,
                ends: raws(ends),
            })
        }
        Command::Delete { account, set_version } => {
            Arm::Delete(pb::Delete { account: raw_account(account), set_version: *set_version })
        }
        Command::MarkDeleted { account, claim } => {
            Arm::MarkDeleted(pb::MarkDeleted { account: raw_account(account), claim: raw(claim) })
        }
        _ => return None,
    })
}

/// Decodes an account management command. Any other is malformed.
pub(crate) fn manage_from_proto(arm: Arm) -> Result<Command, Malformed> {
    Ok(match arm {
        Arm::Revoke(c) => Command::Revoke { account: account(&c.account)?, session: id(&c.session)? },
        Arm::Lock(c) => Command::Lock { account: account(&c.account)?, locked: c.locked },
        Arm::Pin(c) => Command::Pin { account: account(&c.account)?, session: id(&c.session)?, pinned: c.pinned },
        Arm::RotateDeviceKey(c) => Command::RotateDeviceKey {
            account: account(&c.account)?,
            session: id(&c.session)?,
            device_key: id(&c.device_key)?,
        },
        Arm::ReplacePrimary(c) => Command::ReplacePrimary {
            account: account(&c.account)?,
            device_key: id(&c.device_key)?,
            device: decode_required(c.device, "device of a ReplacePrimary")?,
            keep_companions: c.keep_companions,
            ends: ids(&c.ends)?,
        },
        Arm::Delete(c) => Command::Delete { account: account(&c.account)?, set_version: c.set_version },
        Arm::MarkDeleted(c) => Command::MarkDeleted { account: account(&c.account)?, claim: id(&c.claim)? },
        _ => return Err(Malformed("variant of a command")),
    })
}
