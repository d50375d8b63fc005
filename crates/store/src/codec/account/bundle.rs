//! Account bundles for export and import.

use kindred_core::account::bundle::{Bundle, ExportPage};
use kindred_core::state_machine::command::Command;

use crate::codec::Malformed;
use crate::codec::convert::{account, decode_all, decode_required, encode_all, id, raw, raw_account, region};
use crate::proto::shard::v1 as shard_pb;
use crate::proto::storage::v1 as pb;

impl From<&Bundle> for pb::Bundle {
    fn from(bundle: &Bundle) -> Self {
        let linked = bundle
            .linked
            .iter()
            .map(|(ticket, receipt)| pb::LinkedTicket { ticket: raw(ticket), receipt: Some(receipt.into()) });
        let key_hashes =
            bundle.key_hashes.iter().map(|(hash, session)| pb::KeyMark { mark: raw(hash), session: raw(session) });
        Self {
            account: Some((&bundle.account).into()),
            tombstones: encode_all(&bundle.tombstones),
            stubs: encode_all(&bundle.stubs),
            key_marks: key_hashes.collect(),
            linked: linked.collect(),
            time_ms: bundle.time_ms,
            idle_ms: bundle.idle_ms,
        }
    }
}

impl TryFrom<pb::Bundle> for Bundle {
    type Error = Malformed;
    fn try_from(bundle: pb::Bundle) -> Result<Self, Malformed> {
        let linked = bundle
            .linked
            .into_iter()
            .map(|linked| Ok((id(&linked.ticket)?, decode_required(linked.receipt, "receipt of a linked ticket")?)));
        let key_hashes = bundle.key_marks.iter().map(|key| Ok((id(&key.mark)?, id(&key.session)?)));
        Ok(Self {
            account: decode_required(bundle.account, "account of a bundle")?,
            tombstones: decode_all(bundle.tombstones)?,
            stubs: decode_all(bundle.stubs)?,
            key_hashes: key_hashes.collect::<Result<_, Malformed>>()?,
            linked: linked.collect::<Result<_, Malformed>>()?,
            time_ms: bundle.time_ms,
            idle_ms: bundle.idle_ms,
        })
    }
}

/// Encodes an Install command. Returns `None` for any other.
pub(crate) fn install_to_proto(command: &Command) -> Option<pb::command::Command> {
    let Command::Install { bundle, claim, home } = command else { return None };
    let install = pb::Install { bundle: Some(bundle.as_ref().into()), claim: raw(claim), home: home.0.into() };
    Some(pb::command::Command::Install(install))
}

pub(crate) fn install_from_proto(install: pb::Install) -> Result<Command, Malformed> {
    let bundle: Bundle = decode_required(install.bundle, "bundle of an Install")?;
    Ok(Command::Install { bundle: Box::new(bundle), claim: id(&install.claim)?, home: region(install.home)? })
}

impl From<&ExportPage> for shard_pb::ExportAnswer {
    fn from(page: &ExportPage) -> Self {
        Self {
            bundles: encode_all(&page.bundles),
            deleted: page.deleted.as_ref().map(|bundles| shard_pb::DeletedAccounts { bundles: encode_all(bundles) }),
            too_large: page.too_large.iter().map(raw_account).collect(),
            last: page.last.as_ref().map(raw_account),
        }
    }
}

impl TryFrom<shard_pb::ExportAnswer> for ExportPage {
    type Error = Malformed;
    fn try_from(page: shard_pb::ExportAnswer) -> Result<Self, Malformed> {
        Ok(Self {
            bundles: decode_all(page.bundles)?,
            deleted: page.deleted.map(|deleted| decode_all(deleted.bundles)).transpose()?,
            too_large: page.too_large.iter().map(account).collect::<Result<_, _>>()?,
            last: page.last.as_ref().map(account).transpose()?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn install_without_bundle_is_malformed() {
        let install = pb::Install { bundle: None, claim: vec![1; 16].into(), home: 0 };
        assert!(install_from_proto(install).is_err());
        assert!(Bundle::try_from(pb::Bundle::default()).is_err());
    }
}
