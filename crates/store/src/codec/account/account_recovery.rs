//! Account recovery: its state and its command.

use kindred_core::account::account_recovery::{AccountRecovery, AccountRecoveryStep};
use kindred_core::id::AccountId;
use kindred_core::state_machine::command::Command;

use crate::codec::Malformed;
use crate::codec::convert::{account, decode_required, id, ids, raw, raw_account, raws, required, struct_codec};
use crate::proto::storage::v1 as pb;
use crate::proto::storage::v1::account_recovery_step::Step;

struct_codec! {
    AccountRecovery = pb::AccountRecovery {
        id: id, device_key: id, device: required("device of an account recovery"), end_companions, started_wall_ms,
        ready_at_ms, expires_at_ms, has_objection
    }
}

pub(crate) fn recovery_from_proto(
    recovery: Option<pb::AccountRecovery>,
) -> Result<Option<Box<AccountRecovery>>, Malformed> {
    recovery.map(|recovery| recovery.try_into().map(Box::new)).transpose()
}

pub(crate) fn recovery_step_to_proto(of: &AccountId, step: &AccountRecoveryStep) -> pb::AccountRecoveryStep {
    let step = match step {
        AccountRecoveryStep::Start { device_key, device, end_companions, wait_ms } => Step::Start(pb::StartRecovery {
            device_key: raw(device_key),
            device: Some(device.into()),
            end_companions: *end_companions,
            wait_ms: *wait_ms,
        }),
        AccountRecoveryStep::Complete { device_key, ends } => {
            Step::Complete(pb::CompleteRecovery { device_key: raw(device_key), ends: raws(ends) })
        }
        AccountRecoveryStep::Cancel { recovery } => Step::Cancel(raw(recovery)),
    };
    pb::AccountRecoveryStep { account: raw_account(of), step: Some(step) }
}

pub(crate) fn recovery_step_from_proto(message: pb::AccountRecoveryStep) -> Result<Command, Malformed> {
    let step = match required(message.step, "step of an account recovery")? {
        Step::Start(start) => AccountRecoveryStep::Start {
            device_key: id(&start.device_key)?,
            device: decode_required(start.device, "device of a StartRecovery")?,
            end_companions: start.end_companions,
            wait_ms: start.wait_ms,
        },
        Step::Complete(complete) => {
            AccountRecoveryStep::Complete { device_key: id(&complete.device_key)?, ends: ids(&complete.ends)? }
        }
        Step::Cancel(recovery) => AccountRecoveryStep::Cancel { recovery: id(&recovery)? },
    };
    Ok(Command::AccountRecovery { account: account(&message.account)?, step })
}
