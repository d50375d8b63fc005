//! Fuzzes the decoders of public messages, statuses, tokens and certificates.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use kindred_core::id::{AccountId, Digest, PublicKey, RegionIndex, SessionId, TicketId};
use kindred_core::migration::bundle::Bundle;
use kindred_core::model::{ApprovalKind, Requester};
use kindred_core::reconcile::{ClientView, Set};
use kindred_core::state::{HistoryPiece, Key, PieceSet, Record};
use kindred_test_support::allocation::{bounded, within};
use kindred_test_support::fuzz;
use kindred_wire::codec::read;
use kindred_wire::convert::bundle::{bundle, decode_bundle, decode_cursor, decode_history_piece, history_piece};
use kindred_wire::convert::reconcile::{client_view, decode_client_view};
use kindred_wire::convert::{self, Decoded};
use kindred_wire::pb::{admin::v1 as admin, pairing::v1 as pairing, session::v1 as session};
use kindred_wire::reason::Reason;
use kindred_wire::status::{Failure, metadata, retry_after, tombstone};
use kindred_wire::tls::{Identity, Pattern, Tls};
use kindred_wire::token::signing::{KeySet, Signer};
use kindred_wire::token::{
    self, Audience, Claims, SubjectSpan, account, sign, subject, unverified_ids, verify, verify_with_details,
};
use prost::Message;
use tonic::{Code, Status};

#[path = "../../../store/tests/store/samples.rs"]
#[allow(dead_code)]
mod samples;
use crate::support;

const ROUNDS: usize = 3_000;

/// Each fuzzed input must fail to parse, name an invalid field, or decode to a value that round-trips.
fn fuzz_round_trip<M: Message + Default, T: PartialEq + std::fmt::Debug>(
    seed: u64,
    messages: &[M],
    read: impl Fn(M) -> Decoded<T>,
    encode: impl Fn(&T) -> M,
) {
    let samples = messages.iter().map(Message::encode_to_vec).collect();
    let valid = messages.iter().filter(|message| read(M::decode(message.encode_to_vec().as_slice()).unwrap()).is_ok());
    assert_eq!(valid.count(), messages.len(), "a sample does not decode");
    fuzz::run(seed, samples, ROUNDS, |bytes| {
        let shared = Bytes::copy_from_slice(bytes);
        let value = bounded(bytes, || M::decode(shared).ok().map(&read));
        match value {
            None => {}
            Some(Err(invalid)) => assert!(!invalid.0.is_empty()),
            Some(Ok(value)) => assert_eq!(read(encode(&value)), Ok(value)),
        }
    });
}

#[test]
fn proofs_and_devices() {
    let proof = |without_account: bool| {
        let submission = samples::submissions().into_iter().find_map(|submission| submission.proof).unwrap();
        let account = submission.account.clone().filter(|_| !without_account);
        convert::proof(
            &kindred_core::crypto::canonical::DeviceProof { account, ..submission },
            &PublicKey::ed25519([3; 32]),
        )
    };
    fuzz_round_trip(
        1,
        &[proof(true), proof(false)],
        |p| convert::decode_proof(Some(p)),
        |(p, key)| convert::proof(p, key),
    );
    let device = samples::session(1).device;
    fuzz_round_trip(2, &[convert::device(&device)], |d| convert::decode_device(Some(d)), convert::device);
    let requester = Requester { device, location: "Lyon".into() };
    fuzz_round_trip(3, &[convert::requester(&requester)], |r| convert::decode_requester(Some(r)), convert::requester);
}

#[test]
fn approvals_and_receipts() {
    let kinds = [ApprovalKind::Link, ApprovalKind::LinkReplacing(SessionId([5; 16]))];
    let approvals = kinds.map(|kind| convert::approval(&samples::approval(kind)));
    fuzz_round_trip(4, &approvals, |a| convert::decode_approval(Some(a)), convert::approval);
    let receipts = [convert::receipt(&samples::receipt())];
    fuzz_round_trip(5, &receipts, |r| convert::decode_receipt(Some(r)), convert::receipt);
}

#[test]
fn views() {
    let list = Set::Sessions(vec![(SessionId([8; 16]), 9), (SessionId([1; 16]), 0)]);
    let converted = |b: &ClientView| session::ReconcileRequest {
        set_version: b.set_version,
        view: Some(client_view(b)),
        ..session::ReconcileRequest::default()
    };
    let views = [Set::Digest(Digest([7; 32])), list].map(|set| converted(&ClientView { set_version: 6, set }));
    fuzz_round_trip(6, &views, |r| decode_client_view(r.set_version, r.view), converted);
}

#[test]
fn bundles_and_cursors() {
    let valid = Bundle {
        account: samples::account(),
        tombstones: vec![samples::tombstone(4), samples::tombstone(5)],
        stubs: vec![(&samples::tombstone(6)).into()],
        key_hashes: vec![(Digest([3; 32]), SessionId([6; 16]))],
        linked: vec![(TicketId([1; 16]), samples::receipt())],
        time_ms: 99,
        idle_ms: 98,
        pieces: None,
    };
    let encode = |b: &Bundle| bundle(b, "west".into());
    let read = |b: admin::AccountBundle| {
        let read = decode_bundle(b, RegionIndex(2))?;
        // The consistency checks must not panic on any input.
        let _ = read.check();
        let _ = read.size_estimate();
        Ok(read)
    };
    let head = Bundle { pieces: Some(PieceSet { id: Digest([4; 32]), count: 2 }), ..valid.clone() };
    fuzz_round_trip(7, &[encode(&valid), encode(&head)], read, encode);
    let id = samples::account_id();
    let records = vec![
        (Key::Tombstone(id.clone(), SessionId([4; 16])), Record::Tombstone(samples::tombstone(4))),
        (Key::Stub(id.clone(), SessionId([6; 16])), Record::Stub(valid.stubs[0])),
        (Key::KeyIndex(id.clone(), Digest([3; 32])), Record::KeyIndex(SessionId([6; 16]))),
    ];
    let piece = HistoryPiece { account: id, set: Digest([4; 32]), number: 1, time_ms: 99, idle_ms: 98, records };
    let encode = |piece: &HistoryPiece| history_piece(piece, "west".into());
    fuzz_round_trip(87, &[encode(&piece)], decode_history_piece, encode);
    let cursor = |(shard, account): &(u32, Option<kindred_core::id::AccountId>)| admin::Cursor {
        map_epoch: 0,
        shard: *shard,
        account: account.as_ref().map(|id| convert::raw(id.as_bytes())).unwrap_or_default(),
    };
    fuzz_round_trip(8, &[cursor(&(100, Some(samples::account_id())))], |c| decode_cursor(Some(c)), cursor);
}

/// Encodes a length-delimited field.
fn field(number: u8, contents: &[u8]) -> Vec<u8> {
    let mut bytes = vec![number << 3 | 2];
    prost::encode_length_delimiter(contents.len(), &mut bytes).unwrap();
    [&bytes, contents].concat()
}

#[test]
fn empty_list_elements_use_proportional_memory() {
    // The codec's expansion limit, tripled for vector growth. The input bytes are shared, not copied.
    let factor = 3 * 18;
    for (outer, inner) in (1..16_u8).flat_map(|outer| (1..16).map(move |inner| (outer, inner))) {
        let list = [inner << 3 | 2, 0].repeat(8_000);
        let nested = field(outer, &list);
        for bytes in [&list, &nested, &field(1, &nested), &field(1, &field(2, &nested))] {
            let shared = Bytes::from(bytes.clone());
            let _ = within(factor, bytes, || read::<session::ReconcileRequest>(shared.clone()));
            let _ = within(factor, bytes, || read::<session::ValidateStreamRequest>(shared.clone()));
            let _ = within(factor, bytes, || read::<pairing::ApproveTicketRequest>(shared.clone()));
            let _ = within(factor, bytes, || read::<pairing::OpenTicketRequest>(shared.clone()));
            let _ = within(factor, bytes, || read::<pairing::ApproveStreamRequest>(shared.clone()));
            let _ = within(factor, bytes, || read::<admin::ImportAccountsRequest>(shared.clone()));
        }
    }
    // Approvals with an empty request, which decodes to its full size; also with trailing garbage.
    let approvals = field(1, &field(2, &[])).repeat(4_000);
    for bytes in [approvals.clone(), [approvals, vec![0xFF]].concat()] {
        let shared = Bytes::from(bytes.clone());
        let refused = within(1, &bytes, || read::<pairing::ApproveStreamRequest>(shared)).unwrap_err();
        assert_eq!(metadata(&refused).get("field").map(String::as_str), Some("size"));
    }
}

#[test]
fn largest_import_of_stubs_decodes() {
    // The smallest possible stubs, and the maximum number per account.
    let stub = |number: u64| session::Tombstone {
        session: Some(session::SessionRecord {
            session: vec![7; 16].into(),
            seq: number,
            ..session::SessionRecord::default()
        }),
        reason: session::EndReason::SelfLogout.into(),
        log_index: 1,
        stub: true,
        ..session::Tombstone::default()
    };
    let account = admin::AccountBundle { tombstones: (1..=2_048).map(stub).collect(), ..Default::default() };
    let item = admin::ImportItem { account: Some(account), ..Default::default() };
    let most = 4 * 1_024 * 1_024 / item.encoded_len();
    let request = admin::ImportAccountsRequest { items: vec![item; most] };
    let converted = read::<admin::ImportAccountsRequest>(Bytes::from(request.encode_to_vec())).unwrap();
    assert!(most > 50 && converted == request);
}

#[test]
fn codes_numbers_methods_and_ids() {
    fuzz::run_text(9, &["BCDF-GHJK", "0042", ""], ROUNDS, |text| {
        let _ = bounded(text.as_bytes(), || (convert::decode_code(text), convert::decode_match_number(text)));
        let id = text.as_bytes();
        let number = i32::try_from(text.len()).unwrap();
        assert_eq!(convert::decode_method(number + 3, id), Err(convert::Invalid("method")));
        assert_eq!(convert::session_id(id, "session").is_ok(), id.len() == 16);
        assert_eq!(convert::account_id(id, "account").is_ok(), (1..=64).contains(&id.len()));
    });
}

#[test]
fn status_details() {
    let failures = [
        Failure::new(Reason::InvalidRequest).with("field", "proof"),
        Failure::new(Reason::Overloaded).after(7),
        Failure::signed_out(convert::tombstone(&samples::tombstone(4))),
    ];
    let samples = failures.into_iter().map(|failure| Status::from(failure).details().to_vec()).collect();
    fuzz::run(10, samples, ROUNDS, |bytes| {
        let status = Status::with_details(Code::Unauthenticated, "", Bytes::copy_from_slice(bytes));
        let reason = bounded(bytes, || {
            let _ = (metadata(&status), retry_after(&status));
            Reason::of(&status)
        });
        // No input may produce SIGNED_OUT without a tombstone.
        assert!(reason != Some(Reason::SignedOut) || tombstone(&status).is_some());
    });
}

/// Signs each mutation of the claims of `valid`, since no mutation of a token gets past the signature.
fn fuzz_signed_claims(valid: &str, signer: &Signer, keys: &KeySet) {
    let parts: Vec<_> = valid.split('.').collect();
    fuzz::run(19, vec![URL_SAFE_NO_PAD.decode(parts[1]).unwrap()], ROUNDS / 10, |claims| {
        let unsigned = format!("{}.{}", parts[0], URL_SAFE_NO_PAD.encode(claims));
        // Signing is slow, so skip claims that do not parse.
        let Some(parsed) = token::claims(&format!("{unsigned}.{}", parts[2])) else { return };
        let signature = signer.sign(unsigned.as_bytes());
        let signed = token::signed(unsigned, &signature);
        let Ok(verified) = verify_with_details(&signed, keys) else { return };
        assert_eq!(verified.claims, parsed);
        if let Some(subject) = verified.subject {
            assert_eq!(subject.read(&signed), Some(parsed.account), "a token cache would read another account");
        }
    });
}

#[test]
fn tokens_and_subjects() {
    let signer = Signer::new(&[7; 32]);
    let issuer = "https://x".to_owned();
    let claims = Claims {
        audience: Audience::Edge,
        client: "\"web\"".into(),
        id: [1; 16],
        account: samples::account_id(),
        session: SessionId([2; 16]),
        region: "eu".into(),
        set_version: 3,
        key_generation: 4,
        issued_s: 5,
        expires_s: 6,
        renew_s: 7,
        holder: Digest([8; 32]),
        status: None,
    };
    let token = sign(&claims, &issuer, &signer);
    let keys = KeySet::new(issuer, 1, [("eu".to_owned(), signer.id())]);
    assert_eq!(verify(&token, &keys), Ok(claims.clone()));
    fuzz::run_text(16, &[&token, "a.b.c", ".."], ROUNDS, |text| {
        let verified = bounded(text.as_bytes(), || verify(text, &keys));
        assert_eq!(verified.is_ok(), text == token);
        let _ = bounded(text.as_bytes(), || unverified_ids(text));
        let _ = (token::unverified_kid(text), token::session_part(text), token::status_list::parse_path(text));
    });
    fuzz_signed_claims(&token, &signer, &keys);
    for bytes in (1..=64).flat_map(|len| [vec![b'a'; len], vec![b'/'; len]]) {
        let account = AccountId::new(&bytes).unwrap();
        let token = sign(&Claims { account: account.clone(), ..claims.clone() }, &keys.issuer, &signer);
        let subject = verify_with_details(&token, &keys).unwrap().subject.unwrap();
        assert_eq!(SubjectSpan::unpack(subject.pack()).read(&token), Some(account));
        fuzz::run_text(18, &[&token], 10, |text| _ = bounded(text.as_bytes(), || subject.read(text)));
    }
    fuzz::run_text(17, &["ann", "%00a%2Fb", "a%3Ab@c"], ROUNDS, |text| {
        if let Some(id) = bounded(text.as_bytes(), || account(text)) {
            assert_eq!(subject(&id), text);
        }
    });
}

#[test]
fn spiffe_ids() {
    let uris = ["spiffe://kindred/dev/node/a", "spiffe://kindred/prod.example/operator/eu-0", "spiffe://kindred///"];
    fuzz::run_text(11, &uris, ROUNDS, |uri| {
        if let Ok(identity) = bounded(uri.as_bytes(), || Identity::parse(uri)) {
            assert_eq!(identity.to_string(), uri);
        }
    });
}

#[test]
fn role_patterns() {
    let patterns = ["spiffe://example.org/ns/*/sa/{name}", "{name}.Nodes.example.", "*.a"];
    fuzz::run_text(31, &patterns, ROUNDS, |text| {
        if let Ok(pattern) = text.parse::<Pattern>() {
            assert_eq!(pattern.to_string().parse::<Pattern>(), Ok(pattern));
        }
    });
}

#[test]
fn leaf_certificates_of_any_form() {
    use base64::Engine as _;
    let authority = support::Authority::new("ca");
    let cert = authority.issue_with(&["spiffe://example.org/ns/a/sa/b"], |params| {
        params.key_usages = vec![rcgen::KeyUsagePurpose::DigitalSignature];
        params.subject_alt_names.push(rcgen::SanType::DnsName("*.a.example".try_into().unwrap()));
    });
    let dir = support::TlsDir::new(&cert, &authority.pem);
    let der = pem_body(&cert.pem);
    let load = || Tls::client(std::sync::Arc::new(kindred_wire::net::Tcp), dir.files(), &[]);
    let subject = load().unwrap().subject();
    fuzz::run(32, vec![der], ROUNDS / 10, |bytes| {
        let body = base64::engine::general_purpose::STANDARD.encode(bytes);
        let pem = format!("-----BEGIN CERTIFICATE-----\n{body}\n-----END CERTIFICATE-----\n");
        std::fs::write(dir.path().join("cert"), pem).unwrap();
        match load() {
            Ok(tls) => assert_eq!(tls.subject(), subject),
            Err(error) => assert!(!error.to_string().contains(char::is_control), "{error}"),
        }
    });
}

#[test]
fn certificates_and_pem_files() {
    let authority = support::Authority::new("ca");
    let cert = authority.issue(&["spiffe://kindred/t/node/a"]);
    let der = pem_body(&cert.pem);
    assert!(Identity::of(&der.clone().into()).is_ok());
    fuzz::run(12, vec![der], ROUNDS, |bytes| {
        let _ = bounded(bytes, || Identity::of(&bytes.into()));
    });
    let dir = support::TlsDir::new(&cert, &authority.pem);
    let net = std::sync::Arc::new(kindred_wire::net::Tcp);
    let good = [("cert", &cert.pem), ("key", &cert.key), ("trust", &authority.pem)];
    for (seed, (name, text)) in (13..).zip(good) {
        fuzz::run(seed, vec![text.clone().into_bytes()], ROUNDS / 10, |bytes| {
            std::fs::write(dir.path().join(name), bytes).unwrap();
            if let Err(error) = Tls::new(net.clone(), dir.files()) {
                assert!(!error.to_string().is_empty());
            }
        });
        std::fs::write(dir.path().join(name), text).unwrap();
    }
    assert!(Tls::new(net, dir.files()).is_ok());
}

fn pem_body(pem: &str) -> Vec<u8> {
    use rustls::pki_types::pem::PemObject as _;
    rustls::pki_types::CertificateDer::from_pem_slice(pem.as_bytes()).unwrap().to_vec()
}
