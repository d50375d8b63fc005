//! Requests to `kindred.session.v1.Nonces`.

use kindred_core::limits::ACCOUNT_ID_BYTES_MAX;
use kindred_wire::convert::raw;
use kindred_wire::pb::session::v1::GetNonceRequest;
use kindred_wire::pb::session::v1::get_nonce_request::Subject;
use prost::Message as _;

use super::table::Case;

pub fn request(case: Case) -> Vec<u8> {
    let subject = match case {
        Case::Oversized => Subject::Account(raw(&[b'a'; ACCOUNT_ID_BYTES_MAX + 1])),
        Case::WrongLength => Subject::Ticket(raw(&[0; 15])),
        Case::ForeignAccount => Subject::Account(raw(b"nobody")),
        _ => Subject::Account(raw(b"ann")),
    };
    let home_region = match case {
        Case::WrongRegion => "east",
        Case::UnknownRegion => "atlantis",
        _ => "",
    };
    GetNonceRequest { subject: Some(subject), home_region: home_region.into() }.encode_to_vec()
}
