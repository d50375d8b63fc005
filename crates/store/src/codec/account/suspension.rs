//! Suspensions and their commands.

use bytes::Bytes;
use kindred_core::account::suspension::{SignedUnlink, Suspension};
use kindred_core::model::SuspensionNotice;
use kindred_core::state_machine::command::Command;

use crate::codec::Malformed;
use crate::codec::convert::{account, decode_all, decode_required, encode_all, id, raw, raw_account, struct_codec};
use crate::proto::storage::v1 as pb;
use crate::proto::storage::v1::command::Command as Arm;

/// Encodes a Suspend or Lift command. Returns `None` for any other.
pub(crate) fn suspension_to_proto(command: &Command) -> Option<Arm> {
    match command {
        Command::Suspend { account, session, key, unlink } => Some(Arm::Suspend(pb::Suspend {
            account: raw_account(account),
            session: raw(session),
            key: raw(key),
            unlink: Some(unlink.into()),
        })),
        Command::Lift { account, session, request, has_ended } => Some(Arm::Lift(pb::Lift {
            account: raw_account(account),
            session: raw(session),
            request: raw(request),
            has_ended: *has_ended,
        })),
        _ => None,
    }
}

pub(crate) fn suspend_from_proto(message: pb::Suspend) -> Result<Command, Malformed> {
    let pb::Suspend { account: of, session, key, unlink } = message;
    let unlink = decode_required(unlink, "unlink of a Suspend")?;
    Ok(Command::Suspend { account: account(&of)?, session: id(&session)?, key: id(&key)?, unlink })
}

pub(crate) fn lift_from_proto(message: &pb::Lift) -> Result<Command, Malformed> {
    let pb::Lift { account: of, session, request, has_ended } = message;
    Ok(Command::Lift { account: account(of)?, session: id(session)?, request: id(request)?, has_ended: *has_ended })
}

pub(crate) fn list_to_proto(all: &[Suspension]) -> pb::Suspensions {
    pb::Suspensions { suspensions: encode_all(all) }
}

pub(crate) fn list_from_proto(all: pb::Suspensions) -> Result<Vec<Suspension>, Malformed> {
    decode_all(all.suspensions)
}

impl From<&SignedUnlink> for pb::SignedUnlink {
    fn from(unlink: &SignedUnlink) -> Self {
        let SignedUnlink { signer, request, auth_epoch, nonce, signature } = unlink;
        Self {
            by: raw(signer),
            request: raw(request),
            auth_epoch: *auth_epoch,
            nonce: Bytes::copy_from_slice(nonce),
            signature: raw(signature),
        }
    }
}

impl TryFrom<pb::SignedUnlink> for SignedUnlink {
    type Error = Malformed;
    fn try_from(unlink: pb::SignedUnlink) -> Result<Self, Malformed> {
        let pb::SignedUnlink { by, request, auth_epoch, nonce, signature } = unlink;
        Ok(Self {
            signer: id(&by)?,
            request: id(&request)?,
            auth_epoch,
            nonce: nonce.into(),
            signature: id(&signature)?,
        })
    }
}

struct_codec! { Suspension = pb::Suspension { unlink: optional, session: id, since_ms, due_ms } }

struct_codec! { SuspensionNotice = pb::SuspensionNotice { session: id, since_ms, until_ms } }
