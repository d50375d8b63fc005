//! Pairing codes: the account's records and the query result.

use kindred_core::code::{AttachedCode, CodeIndex, CodeLookup, CodeState, Codes, MatchNumber};
use kindred_core::id::{AccountId, TicketId};
use kindred_core::model::Requester;
use kindred_core::state_machine::query::CodeAnswer;

use crate::codec::Malformed;
use crate::codec::convert::{decode_required, enum_codec, id, ids, raw, raw_account, raws, required, struct_codec};
use crate::proto::shard::v1 as shard_pb;
use crate::proto::storage::v1 as pb;

pub(crate) fn code_ref_to_proto(account: &AccountId, ticket: &TicketId) -> pb::CodeOfAccount {
    pb::CodeOfAccount { account: raw_account(account), ticket: raw(ticket) }
}

pub(crate) fn attach_to_proto(
    account: &AccountId,
    ticket: &TicketId,
    requester: &Requester,
    lookup: Option<&CodeLookup>,
) -> pb::AttachCode {
    pb::AttachCode {
        account: raw_account(account),
        ticket: raw(ticket),
        requester: Some(requester.into()),
        lookup: lookup.map(Into::into),
    }
}

/// Decodes an approval's optional match number. One that is out of range is malformed.
pub(crate) fn match_number_from_proto(number: Option<u32>) -> Result<Option<MatchNumber>, Malformed> {
    number.map(|number| MatchNumber::new(number).ok_or(Malformed("number of an Approve"))).transpose()
}

enum_codec! {
    status_to_proto, status_from_proto, "status of a code",
    CodeState = CodeStanding { Waiting, Held, Over }
}

struct_codec! { CodeLookup = pb::CodeLookup { digest: id, ttl_ms } }

struct_codec! { CodeIndex = pb::CodeIndex { ticket: id, until_ms } }

impl From<&Codes> for pb::Codes {
    fn from(codes: &Codes) -> Self {
        let attached = codes.attached.as_ref().map(|code| pb::AttachedCode {
            ticket: raw(&code.ticket),
            requester: Some((&code.requester).into()),
            attached_at_ms: code.attached_at_ms,
            standing: status_to_proto(code.standing).into(),
            ttl_ms: code.ttl_ms,
        });
        Self { attached, over: raws(&codes.over), until_ms: codes.until_ms }
    }
}

impl TryFrom<pb::Codes> for Codes {
    type Error = Malformed;
    fn try_from(codes: pb::Codes) -> Result<Self, Malformed> {
        let attached = codes.attached.map(|code| {
            Ok(AttachedCode {
                ticket: id(&code.ticket)?,
                requester: decode_required(code.requester, "requester of an attached code")?,
                attached_at_ms: code.attached_at_ms,
                standing: status_from_proto(code.standing)?,
                ttl_ms: code.ttl_ms,
            })
        });
        Ok(Self { attached: attached.transpose()?, over: ids(&codes.over)?, until_ms: codes.until_ms })
    }
}

impl From<&CodeAnswer> for shard_pb::CodeAnswer {
    fn from(code: &CodeAnswer) -> Self {
        Self {
            ticket: Some(raw(&code.ticket)),
            requester: Some((&code.requester).into()),
            age_ms: code.age_ms,
            ttl_ms: code.ttl_ms,
            standing: status_to_proto(code.state).into(),
        }
    }
}

impl TryFrom<shard_pb::CodeAnswer> for CodeAnswer {
    type Error = Malformed;
    fn try_from(code: shard_pb::CodeAnswer) -> Result<Self, Malformed> {
        Ok(Self {
            ticket: id(&required(code.ticket, "ticket of a code")?)?,
            requester: decode_required(code.requester, "requester of a code")?,
            age_ms: code.age_ms,
            ttl_ms: code.ttl_ms,
            state: status_from_proto(code.standing)?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::pairing::ticket::method_from_proto;
    use kindred_core::model::Method;

    #[test]
    fn method_must_match_code_fields() {
        let code = |wrong_tries| Some(pb::CodeTicket { account: b"ann".to_vec().into(), wrong_tries });
        let account = AccountId::new(b"ann").unwrap();
        assert_eq!(method_from_proto(pb::Method::Code.into(), code(5)), Ok(Method::Code { account, wrong_tries: 5 }));
        assert!(method_from_proto(pb::Method::Code.into(), None).is_err());
        assert!(method_from_proto(pb::Method::Qr.into(), code(0)).is_err());
        assert!(method_from_proto(pb::Method::Code.into(), code(256)).is_err());
        let nameless = pb::CodeTicket { account: Vec::new().into(), wrong_tries: 0 };
        assert!(method_from_proto(pb::Method::Code.into(), Some(nameless)).is_err());
    }

    #[test]
    fn out_of_range_match_number_is_malformed() {
        assert_eq!(match_number_from_proto(None), Ok(None));
        assert_eq!(match_number_from_proto(Some(9_999)), Ok(MatchNumber::new(9_999)));
        assert!(match_number_from_proto(Some(10_000)).is_err());
    }
}
