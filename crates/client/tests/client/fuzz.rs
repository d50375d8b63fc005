//! Fuzzes a device's untrusted input: QR payloads and replies from the cluster.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use kindred_client::{Qr, View};
use kindred_core::id::{Digest, RequestId, SessionId};
use kindred_core::model::SetChange;
use kindred_test_support::allocation::bounded;
use kindred_test_support::fuzz;
use kindred_wire::convert;
use kindred_wire::pb::session::v1 as pb;
use prost::Message;

#[path = "../../../store/tests/store/samples.rs"]
#[allow(dead_code)]
mod samples;

const ROUNDS: usize = 3_000;

fn qr_payload(reference: &[u8], key: &[u8]) -> String {
    format!("kindred://link/1?r={}&k={}&g=eu", URL_SAFE_NO_PAD.encode(reference), URL_SAFE_NO_PAD.encode(key))
}

#[test]
fn fuzzed_qr_payload_is_rejected_or_well_formed() {
    let plain = qr_payload(&[1; 34], &[2; 32]);
    let escaped =
        plain.replace(':', "%3A").replace('/', "%2F").replace('?', "%3F").replace('&', "%26").replace('=', "%3D");
    let valid =
        [format!("[{plain}]({plain})"), plain.replace('&', "&amp;"), format!("https://r.example/?u={escaped}"), plain];
    assert!(valid.iter().all(|text| Qr::parse(text).is_some()));
    let samples: Vec<_> = valid.iter().map(String::as_str).chain(["kindred://link/1?&&==&r=&k"]).collect();
    fuzz::run_text(1, &samples, ROUNDS, |text| {
        if let Some(qr) = bounded(text.as_bytes(), || Qr::parse(text)) {
            assert_eq!(qr.reference.len(), 34);
            assert!(qr.ticket().is_some());
            let again = Qr::parse(&qr_payload(&qr.reference, qr.device_key.as_bytes())).unwrap();
            assert_eq!((again.reference, again.device_key), (qr.reference, qr.device_key));
        }
    });
}

#[test]
fn fuzzed_change_cannot_alter_the_membership() {
    let change = SetChange {
        version: 1,
        digest: Digest([0; 32]),
        added: vec![samples::session(3)],
        ended: vec![],
        command: RequestId([2; 16]),
        log_index: 6,
        wall_ms: 7,
    };
    let mut first = convert::change(&change);
    let start = View::empty(&samples::account_id());
    first.digest = convert::raw(kindred_client::chain::next_digest(start.digest(), &first).unwrap().as_bytes());
    assert!(start.clone().advance(std::slice::from_ref(&first)).is_ok());
    fuzz::run(2, vec![first.encode_to_vec()], ROUNDS, |bytes| {
        let Ok(change) = pb::SetChange::decode(bytes) else { return };
        let mut view = start.clone();
        if bounded(bytes, || view.advance(std::slice::from_ref(&change))).is_ok() {
            // The digest covers the membership, so an accepted mutation cannot have changed it.
            let sessions: Vec<_> = view.sessions().iter().map(|(id, seq)| (*id, *seq)).collect();
            assert_eq!((view.version(), sessions), (1, vec![(SessionId([3; 16]), 3)]));
        } else {
            assert_eq!(view.version(), 0, "a rejected change modified the view");
        }
    });
}

#[test]
fn snapshots_and_replies_apply_atomically() {
    let record = convert::session(&samples::session(3));
    let snapshot = pb::Snapshot { sessions: vec![record], set_version: 4, set_digest: convert::raw(&[7; 32]) };
    let behind = pb::Behind { snapshot: Some(snapshot.clone()), ..pb::Behind::default() };
    let reply = pb::ReconcileReply {
        result: Some(pb::reconcile_reply::Result::Behind(behind)),
        set_version: 4,
        set_digest: convert::raw(&[7; 32]),
    };
    let start = View::empty(&samples::account_id());
    fuzz::run(3, vec![snapshot.encode_to_vec(), reply.encode_to_vec()], ROUNDS, |bytes| {
        let mut view = start.clone();
        if let Ok(snapshot) = pb::Snapshot::decode(bytes)
            && bounded(bytes, || view.replace(&snapshot)).is_err()
        {
            assert_eq!(view.version(), 0);
        }
        let mut view = start.clone();
        if let Ok(reply) = pb::ReconcileReply::decode(bytes)
            && bounded(bytes, || view.apply_reconcile(&reply)).is_err()
        {
            assert_eq!(view.version(), 0);
        }
    });
}
