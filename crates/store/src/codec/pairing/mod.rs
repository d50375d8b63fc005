//! Tickets, approvals and typed codes.

mod receipt;
mod replies;

use bytes::Bytes;
use kindred_core::code::{AttachedCode, CodeIndex, CodeLookup, CodeState, Codes, MatchNumber};
use kindred_core::model::{
    Approval, ApprovalKind, Method, Requester, RequesterContext, Scan, Ticket, TicketOutcome, TicketState, TicketTerms,
    Trial,
};

use self::receipt::packed_receipt;
use super::{Codec, Decoded, Malformed};
use crate::proto as pb;

struct_codec! {
    Requester = Requester { device, location }
    RequesterContext = RequesterContext { network, place, origin }
    Scan = Scan { account, home, approver, approver_key, auth_epoch, scanned_at_ms, location }
    Approval = Approval {
        kind, account, auth_epoch, ticket, device_key_hash, approver, envelope_hash, lifetime_ms, signature
    }
    TicketTerms = TicketTerms { policy_version, trial, ttl_ms, step_up, companions_max, code_tries_max }
    Trial = TicketTrial { rollout, stage, is_candidate }

    Codes = Codes { attached, over, until_ms }
    AttachedCode = AttachedCode { ticket, requester, attached_at_ms, standing, ttl_ms }
    CodeLookup = CodeLookup { digest, ttl_ms }
    CodeIndex = CodeIndex { ticket, until_ms }
}

oneof_codec! {
    TicketState = ticket::State, "state of a ticket" {
        Open,
        Scanned(scan),
        Approved { scan, approval, envelope, approved_at_ms, approved_by } = Approved,
        Linked { account, receipt, envelope } = Linked,
        Refused { account, reason } = Refused,
        Expired,
        Denied,
        Cancelled,
        Locked,
    }
}

oneof_codec! {
    TicketOutcome = ticket_outcome::Outcome in TicketOutcome(outcome), "outcome of a ticket" {
        Linked(receipt),
        Refused(reason),
        Cancelled,
        Expired,
    }
}

oneof_codec! {
    ApprovalKind = approval::Kind, "kind of an approval" {
        Link,
        LinkReplacing(session),
    }
}

enum_codec! { CodeState = CodeState, "status of a code" { Waiting, Held, Over } }

value_codec!(MatchNumber = u32, |number| number.number(), |number, what| Self::new(number).ok_or(Malformed(what)));

/// Declares a ticket from the pattern of its fields other than the state, which a compact ticket stores differently.
macro_rules! ticket_codec {
    ($($fields:tt)*) => {
        value_codec!(
            Ticket = pb::Ticket,
            |ticket| {
                let Self { state: _, $($fields)* } = ticket;
                to_message!(Ticket { state: Some(stored_state(ticket)) }, $($fields)*)
            },
            |ticket, _| Ok(from_message!(Ticket, ticket, Self { state, $($fields)* }, state, $($fields)*))
        );
        required!(Ticket = pb::Ticket);
    };
}

ticket_codec! {
    id, device_key, method: fields!(method, code), contested, opened_by, requester, key, terms, opened_at_ms,
    deadline_ms, version, replies, context, session_lifetime_ms, reference_salt
}

fn stored_state(ticket: &Ticket) -> pb::ticket::State {
    match &ticket.state {
        TicketState::Linked { account, receipt, envelope } if crate::legacy::packs_receipt(ticket) => {
            pb::ticket::State::Linked(to_message!(Linked { receipt: Some(packed_receipt(receipt)) }, account, envelope))
        }
        state => state.to_proto(),
    }
}

/// The method in a ticket.
impl Codec<(i32, Option<pb::CodeTicket>)> for Method {
    fn to_proto(&self) -> (i32, Option<pb::CodeTicket>) {
        match self {
            Self::Qr => (pb::Method::Qr.into(), None),
            Self::UnboundCode => (pb::Method::UnboundCode.into(), None),
            Self::Code { account, wrong_tries } => {
                (pb::Method::Code.into(), Some(to_message!(CodeTicket, account, wrong_tries)))
            }
        }
    }

    fn from_proto((method, code): (i32, Option<pb::CodeTicket>), _: &'static str) -> Decoded<Self> {
        match (pb::Method::try_from(method), code) {
            (Ok(pb::Method::Qr), None) => Ok(Self::Qr),
            (Ok(pb::Method::UnboundCode), None) => Ok(Self::UnboundCode),
            (Ok(pb::Method::Code), Some(code)) => {
                Ok(from_message!(CodeTicket, code, Self::Code { account, wrong_tries }))
            }
            _ => Err(Malformed("method of a ticket")),
        }
    }
}

/// The method in an Open command, before any code was tried.
impl Codec<(i32, Option<Bytes>)> for Method {
    fn to_proto(&self) -> (i32, Option<Bytes>) {
        let (method, code): (i32, Option<pb::CodeTicket>) = self.to_proto();
        (method, code.map(|code| code.account))
    }

    fn from_proto((method, account): (i32, Option<Bytes>), what: &'static str) -> Decoded<Self> {
        Self::from_proto((method, account.map(|account| pb::CodeTicket { account, wrong_tries: 0 })), what)
    }
}

#[cfg(test)]
mod tests {
    use kindred_core::id::AccountId;

    use super::*;

    #[test]
    fn method_must_match_code_fields() {
        let decode = |method: pb::Method, code: Option<pb::CodeTicket>| Method::from_proto((method as i32, code), "");
        let code = |wrong_tries| Some(pb::CodeTicket { account: b"ann".to_vec().into(), wrong_tries });
        let account = AccountId::new(b"ann").unwrap();
        assert_eq!(decode(pb::Method::Code, code(5)), Ok(Method::Code { account, wrong_tries: 5 }));
        assert!(decode(pb::Method::Code, None).is_err());
        assert!(decode(pb::Method::Qr, code(0)).is_err());
        assert!(decode(pb::Method::Code, code(256)).is_err());
        let nameless = pb::CodeTicket { account: Vec::new().into(), wrong_tries: 0 };
        assert!(decode(pb::Method::Code, Some(nameless)).is_err());
    }

    #[test]
    fn out_of_range_match_number_is_malformed() {
        let decode = |number: Option<u32>| Option::<MatchNumber>::from_proto(number, "");
        assert_eq!(decode(None), Ok(None));
        assert_eq!(decode(Some(9_999)), Ok(MatchNumber::new(9_999)));
        assert!(decode(Some(10_000)).is_err());
    }
}
