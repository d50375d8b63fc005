//! Receipts, with two lists of sessions or, in a compact ticket, with one.

use kindred_core::id::SessionId;
use kindred_core::model::Receipt;

use crate::codec::{Codec, Decoded, Malformed};
use crate::proto as pb;

impl Codec<pb::Receipt> for Receipt {
    fn to_proto(&self) -> pb::Receipt {
        let sessions_before = self.sessions_before.to_proto();
        let sessions_after = self.sessions_after.to_proto();
        pb::Receipt { sessions_before, sessions_after, ..without_sessions(self) }
    }

    fn from_proto(receipt: pb::Receipt, what: &'static str) -> Decoded<Self> {
        let pb::Receipt { seq, version_before, version_after, log_index, .. } = receipt;
        let session = Codec::from_proto(receipt.session, what)?;
        let digest_after = Codec::from_proto(receipt.digest_after, what)?;
        let replaced = receipt.replaced_position.map(|position| usize::try_from(position).unwrap_or(usize::MAX));
        let has_lists = !receipt.sessions_before.is_empty() || !receipt.sessions_after.is_empty();
        let (sessions_before, sessions_after) = match receipt.packed_before.as_deref().map(<[u8]>::as_chunks) {
            None if replaced.is_none() => {
                (Codec::from_proto(receipt.sessions_before, what)?, Codec::from_proto(receipt.sessions_after, what)?)
            }
            Some((packed, [])) if !has_lists && replaced.is_none_or(|position| position < packed.len()) => {
                let before: Vec<_> = packed.iter().copied().map(SessionId).collect();
                let after = sessions_after(&before, replaced, session).collect();
                (before, after)
            }
            _ => return Err(Malformed("sessions of a receipt")),
        };
        Ok(Self {
            session,
            seq,
            version_before,
            version_after,
            digest_after,
            sessions_before,
            sessions_after,
            log_index,
        })
    }
}

required!(Receipt = pb::Receipt);

/// Encodes only `sessions_before`, provided that `sessions_after` follows from it.
pub(super) fn packed_receipt(receipt: &Receipt) -> pb::Receipt {
    let Receipt { session, sessions_before: before, sessions_after: after, .. } = receipt;
    let replaced = before.iter().zip(after).position(|(before, after)| before != after);
    if !sessions_after(before, replaced, *session).eq(after.iter().copied()) {
        return receipt.to_proto();
    }
    let mut packed = Vec::with_capacity(before.len() * SessionId::LEN);
    before.iter().for_each(|session| packed.extend_from_slice(session.as_bytes()));
    let replaced_position = replaced.map(|position| u32::try_from(position).unwrap_or(u32::MAX));
    pb::Receipt { packed_before: Some(packed.into()), replaced_position, ..without_sessions(receipt) }
}

fn sessions_after(before: &[SessionId], replaced: Option<usize>, new: SessionId) -> impl Iterator<Item = SessionId> {
    let kept = before.iter().enumerate().filter(move |(position, _)| Some(*position) != replaced);
    kept.map(|(_, session)| *session).chain([new])
}

fn without_sessions(receipt: &Receipt) -> pb::Receipt {
    let Receipt { seq, version_before, version_after, log_index, .. } = *receipt;
    let session = receipt.session.to_proto();
    let digest_after = receipt.digest_after.to_proto();
    pb::Receipt { session, seq, version_before, version_after, digest_after, log_index, ..pb::Receipt::default() }
}
