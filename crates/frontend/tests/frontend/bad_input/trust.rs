//! Requests to `kindred.admin.v1.Trust`.

use bytes::Bytes;
use kindred_wire::pb::admin::v1 as pb;
use prost::Message as _;

use super::table::Case;

/// The outline of an X.509 certificate. A node reads only the key of a trusted CA.
const CERTIFICATE: &[u8] =
    &[0x30, 21, 0x30, 14, 2, 1, 1, 0x30, 0, 0x30, 0, 0x30, 0, 0x30, 0, 0x30, 1, 7, 0x30, 0, 3, 1, 0];

pub fn request(name: &str, case: Case) -> Vec<u8> {
    let missing = usize::from(case == Case::WrongLength);
    let certificate = Bytes::from_static(&CERTIFICATE[..CERTIFICATE.len() - missing]);
    let id = format!("sha256:{}", "ab".repeat(32 - missing));
    let text = "a".repeat(if case == Case::Oversized { 513 } else { 1 });
    match name {
        "GetTrust" => Vec::new(),
        "AdmitMachine" => {
            pb::AdmitMachineRequest { name: "a".into(), certificate, address: text + ":1" }.encode_to_vec()
        }
        "RemoveMachine" => pb::RemoveMachineRequest { name: text, certificate }.encode_to_vec(),
        "RefuseCertificate" => pb::RefuseCertificateRequest { id, note: text }.encode_to_vec(),
        "AllowCertificate" => {
            pb::AllowCertificateRequest { id: if case == Case::Oversized { text } else { id } }.encode_to_vec()
        }
        _ => panic!("no request builder for {name}"),
    }
}
