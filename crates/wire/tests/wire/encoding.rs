//! Checks the documented signing test vectors against the code. A change to any vector breaks every deployed device.

use std::fmt::Display;
use std::sync::LazyLock;

use ed25519_dalek::{Signer as _, SigningKey};
use kindred_core::account::{account_recovery, set_digest};
use kindred_core::code::MatchNumber;
use kindred_core::crypto::canonical::{DeviceProof, TicketKey, approval_bytes, proof_bytes, sha256};
use kindred_core::crypto::device_key::SecretKey;
use kindred_core::crypto::nonce::nonce;
use kindred_core::crypto::signatures::verify;
use kindred_core::id::{
    AccountId, AccountRecoveryId, ClusterId, Digest, KeyType, PublicKey, RegionIndex, RequestId, SessionId, ShardId,
    Signature, Slot, TicketId, hex, unhex,
};
use kindred_core::model::{Approval, ApprovalKind, Device, Requester};
use kindred_core::reconcile::{ClientView, Set};
use kindred_core::request_hash;
use kindred_wire::convert;
use kindred_wire::token::signing::{KeySet, Signer, kid, thumbprint};
use kindred_wire::token::{Audience, Claims, sign, verify as verify_token};

/// Labels and values, as in the file of vectors.
type Vectors = Vec<(String, String)>;

const CLUSTER: ClusterId = ClusterId([0xC1; 16]);
const REQUEST: RequestId = RequestId([0x22; 16]);
const SESSION: SessionId = SessionId([0x33; 16]);

fn account() -> AccountId {
    AccountId::new(b"ann").unwrap()
}

fn phone() -> SigningKey {
    SigningKey::from_bytes(&[0x01; 32])
}

fn companion() -> PublicKey {
    PublicKey::ed25519(SigningKey::from_bytes(&[0x02; 32]).verifying_key().to_bytes())
}

fn ticket() -> TicketId {
    TicketId::compose(RegionIndex(1), Slot::of(companion().as_bytes()), &companion(), &REQUEST)
}

fn device() -> Device {
    Device { platform: "web".into(), app_version: "1.2.3".into(), display_name: b"Ann's laptop".to_vec() }
}

fn approval(kind: ApprovalKind) -> Approval {
    let mut approval = Approval {
        kind,
        account: account(),
        auth_epoch: 1,
        ticket: ticket(),
        device_key_hash: sha256(&[companion().as_bytes()]),
        approver: SESSION,
        envelope_hash: sha256(&[b"hello"]),
        lifetime_ms: 160_000,
        signature: Signature([0; 64]),
    };
    approval.signature = Signature(phone().sign(&approval_bytes(&CLUSTER, &approval)).to_bytes());
    approval
}

fn proof(method: &str, arguments: &Digest) -> DeviceProof {
    proof_by(&phone(), Some(SESSION), 1, &[], method, arguments)
}

fn vectors() -> Vectors {
    let mut vectors = Vectors::new();
    let mut line = |name: &str, bytes: &[u8]| vectors.push((name.to_owned(), hex(bytes)));
    let key = TicketKey([0x44; 32]);
    let reference = key.reference(&ticket(), 3);
    let requester = Requester { device: device(), location: "Lyon".into() };
    let phone_key = PublicKey::ed25519(phone().verifying_key().to_bytes());
    let link = approval(ApprovalKind::Link);
    let replacing = approval(ApprovalKind::LinkReplacing(SessionId([0x55; 16])));
    let unlink = request_hash::unlink(&account(), &SessionId([0x55; 16]));
    let proof = proof(request_hash::METHOD_UNLINK, &unlink);

    line("phone public key", phone_key.as_bytes());
    line("companion public key", companion().as_bytes());
    line("slot", &Slot::of(companion().as_bytes()).0.to_be_bytes());
    line("ticket id", ticket().as_bytes());
    line("ref, window 3", &reference);
    line("watch secret", key.watch_secret(&ticket()).as_bytes());
    line("arguments Register", request_hash::register(&account(), &phone_key, &device()).as_bytes());
    line("arguments SetLimit 5", request_hash::set_limit(&account(), 5).as_bytes());
    line("arguments OpenTicket", request_hash::open(&companion(), &requester).as_bytes());
    line("arguments WatchTicket", request_hash::watch(&ticket()).as_bytes());
    line("arguments ScanTicket", request_hash::scan(&reference).as_bytes());
    line("arguments ApproveTicket", request_hash::approve(&link).as_bytes());
    line("arguments DenyTicket", request_hash::deny(&ticket()).as_bytes());
    line("arguments CancelTicket", request_hash::cancel(&ticket()).as_bytes());
    line("arguments Unlink", unlink.as_bytes());
    line("arguments UnlinkOthers", request_hash::unlink_others(&account(), &SESSION).as_bytes());
    line("approval bytes", &approval_bytes(&CLUSTER, &link));
    line("approval signature", link.signature.as_bytes());
    line("approval bytes, replacing", &approval_bytes(&CLUSTER, &replacing));
    line("approval signature, replacing", replacing.signature.as_bytes());
    line("proof bytes, Unlink", &proof_bytes(&CLUSTER, request_hash::METHOD_UNLINK, &proof, &unlink));
    line("proof signature, Unlink", proof.signature.as_bytes());
    [vectors, nonce_and_manage_vectors()].concat()
}

fn nonce_and_manage_vectors() -> Vectors {
    let mut vectors = Vectors::new();
    let mut line = |name: &str, bytes: &[u8]| vectors.push((name.to_owned(), hex(bytes)));
    let ann = account();
    let new = companion();
    let victim = SessionId([0x55; 16]);
    let nonce = nonce(&TicketKey([0x44; 32]), ShardId(100), 60_000);
    let unlink = request_hash::unlink(&ann, &victim);
    let rotate = request_hash::rotate(&ann, &SESSION, &new);
    let renewed = proof_by(&phone(), Some(SESSION), 1, &nonce, request_hash::METHOD_UNLINK, &unlink);
    let seed = SigningKey::from_bytes(&[0x02; 32]);
    let possession = proof_by(&seed, None, 0, &nonce, request_hash::METHOD_ROTATE, &rotate);

    line("nonce, shard 100, 60 s", &nonce);
    line("arguments ReplacePrimary, keep", request_hash::replace_primary(&ann, &new, &device(), true).as_bytes());
    line("arguments ReplacePrimary, end", request_hash::replace_primary(&ann, &new, &device(), false).as_bytes());
    line("arguments Delete", request_hash::delete(&ann).as_bytes());
    line("arguments SignOutPrimary, keep", request_hash::sign_out_primary(&ann, false).as_bytes());
    line("arguments SignOutPrimary, end", request_hash::sign_out_primary(&ann, true).as_bytes());
    line("arguments ApproveRecovery", account_recovery::cancel_hash(&ann, &AccountRecoveryId([0x88; 16])).as_bytes());
    line("arguments Pin", request_hash::pin(&ann, &victim, true).as_bytes());
    line("arguments Pin, let go", request_hash::pin(&ann, &victim, false).as_bytes());
    line("arguments RotateDeviceKey", rotate.as_bytes());
    line("proof bytes, Unlink, nonce", &proof_bytes(&CLUSTER, request_hash::METHOD_UNLINK, &renewed, &unlink));
    line("proof signature, Unlink, nonce", renewed.signature.as_bytes());
    line("possession bytes, Rotate", &proof_bytes(&CLUSTER, request_hash::METHOD_ROTATE, &possession, &rotate));
    line("possession signature, Rotate", possession.signature.as_bytes());
    vectors
}

fn proof_by(
    key: &SigningKey,
    session: Option<SessionId>,
    auth_epoch: u64,
    nonce: &[u8],
    method: &str,
    arguments: &Digest,
) -> DeviceProof {
    let account = Some(account());
    let signature = Signature([0; 64]);
    let mut proof = DeviceProof { account, session, request: REQUEST, auth_epoch, nonce: nonce.to_vec(), signature };
    proof.signature = Signature(key.sign(&proof_bytes(&CLUSTER, method, &proof, arguments)).to_bytes());
    proof
}

/// Vectors for pairing by code, with the same devices and ticket.
fn code_vectors() -> Vectors {
    let mut vectors = Vectors::new();
    let mut line = |name: &str, value: &str| vectors.push((name.to_owned(), value.to_owned()));
    let requester = Requester { device: device(), location: "Lyon".into() };
    let code = TicketKey([0x44; 32]).code(&ticket());
    let number = MatchNumber::of(&companion(), &ticket());
    let link = approval(ApprovalKind::Link);
    line("code", &code.formatted());
    line("number to match", &number.to_string());
    line("arguments OpenTicket, code", &request_hash::open_code(&companion(), &requester, &account()).to_string());
    line("arguments ScanTicket, code", &request_hash::scan_code(&code).to_string());
    line("arguments ApproveTicket, number", &request_hash::approve_with(&link, Some(number)).to_string());
    vectors
}

/// Vectors for the digest chain: register, link, replacing link and unlink.
fn chain_vectors() -> Vectors {
    let mut vectors = Vectors::new();
    let mut line = |name: &str, bytes: &[u8]| vectors.push((name.to_owned(), hex(bytes)));
    let phone_key = PublicKey::ed25519(phone().verifying_key().to_bytes());
    let primary = SESSION;
    let linked = SessionId([0x55; 16]);
    let start = set_digest::empty(&account());
    let first = set_digest::next_from_parts(&start, 1, [(primary, 1, phone_key)], []);
    let second = set_digest::next_from_parts(&first, 2, [(linked, 2, companion())], []);
    let replaced = SessionId([0x66; 16]);
    let third = set_digest::next_from_parts(&second, 3, [(replaced, 3, phone_key)], [(linked, 2, 5)]);
    let fourth = set_digest::next_from_parts(&third, 4, [], [(replaced, 3, 1)]);
    line("digest, set_version 0", start.as_bytes());
    line("digest, set_version 1", first.as_bytes());
    line("bytes of change 2", &set_digest::preimage(&first, 2, [(linked, 2, companion())], []).finish());
    line("digest, set_version 2", second.as_bytes());
    line("bytes of change 3", &set_digest::preimage(&second, 3, [(replaced, 3, phone_key)], [(linked, 2, 5)]).finish());
    line("digest, set_version 3", third.as_bytes());
    line("bytes of change 4", &set_digest::preimage(&third, 4, [], [(replaced, 3, 1)]).finish());
    line("digest, set_version 4", fourth.as_bytes());

    let view = |set| ClientView { set_version: 2, set };
    let by_digest = request_hash::reconcile(&account(), &view(Set::Digest(second)));
    let by_list = request_hash::reconcile(&account(), &view(Set::Sessions(vec![(primary, 1), (linked, 2)])));
    let proof = proof(request_hash::METHOD_RECONCILE, &by_list);
    line("arguments Reconcile, digest", by_digest.as_bytes());
    line("arguments Reconcile, list", by_list.as_bytes());
    line("proof bytes, Reconcile, list", &proof_bytes(&CLUSTER, request_hash::METHOD_RECONCILE, &proof, &by_list));
    line("proof signature, Reconcile, list", proof.signature.as_bytes());
    vectors
}

/// Vectors for a complete token of the primary's session.
fn token_vectors() -> Vectors {
    let mut vectors = Vectors::new();
    let mut line = |name: &str, value: &str| vectors.push((name.to_owned(), value.to_owned()));
    let signer = Signer::new(&[0x03; 32]);
    let phone_key = PublicKey::ed25519(phone().verifying_key().to_bytes());
    let claims = Claims {
        audience: Audience::Edge,
        client: "web".into(),
        id: [0x77; 16],
        account: account(),
        session: SESSION,
        region: "eu".into(),
        set_version: 2,
        key_generation: 1,
        issued_s: 1_700_000_000,
        expires_s: 1_700_086_400,
        renew_s: 1_700_000_600,
        holder: thumbprint(&phone_key),
        status: None,
    };
    let issuer = "https://id.example";
    let token = sign(&claims, issuer, &signer);
    assert_eq!(verify_token(&token, &KeySet::new(issuer.into(), 1, [("eu".into(), signer.id())])), Ok(claims));
    let renew = request_hash::renew(&account(), &SESSION, Audience::Edge.name());
    line("arguments RenewToken", &renew.to_string());
    line("thumbprint of the phone's key", &thumbprint(&phone_key).to_string());
    line("kid", &kid("eu", &signer.id()));
    line("token", &token);
    vectors
}

/// The vectors for P-256 keys. The DER and high-s signatures are checked by verifying them.
fn p256_vectors() -> Vectors {
    let mut vectors = Vectors::new();
    let mut line = |name: &str, value: &dyn Display| vectors.push((format!("P-256 {name}"), value.to_string()));
    let [phone, companion] = [0x01, 0x02].map(|seed| SecretKey::new(KeyType::P256, &[seed; 32]));
    let phone_key = phone.public_key();
    let key = companion.public_key();
    let ticket = TicketId::compose(RegionIndex(1), Slot::of(key.as_bytes()), &key, &REQUEST);
    let number = MatchNumber::of(&key, &ticket);
    let requester = Requester { device: device(), location: "Lyon".into() };
    let link = Approval { ticket, device_key_hash: sha256(&[key.as_bytes()]), ..approval(ApprovalKind::Link) };
    line("phone public key", &phone_key);
    line("phone, uncompressed", &hex(&phone_key.uncompressed().unwrap()));
    line("companion public key", &key);
    line("thumbprint, phone", &thumbprint(&phone_key));
    line("ticket id", &ticket);
    line("number to match", &number);
    line("arguments Register", &request_hash::register(&account(), &phone_key, &device()));
    line("arguments OpenTicket", &request_hash::open(&key, &requester));
    line("arguments RotateDeviceKey", &request_hash::rotate(&account(), &SESSION, &key));
    line("approval bytes", &hex(&approval_bytes(&CLUSTER, &link)));
    line("approval signature", &phone.sign(&approval_bytes(&CLUSTER, &link)));
    line("arguments ApproveTicket", &request_hash::approve_by(KeyType::P256, &link, None));
    line("arguments Approve, number", &request_hash::approve_by(KeyType::P256, &link, Some(number)));
    line("proof signature", &phone.sign(&documented("proof bytes, Unlink, nonce")));
    vectors
}

const DOCUMENT: &str = include_str!("../../../../docs/reference/encoding.md");
static VECTOR_FILE: LazyLock<serde_json::Value> =
    LazyLock::new(|| serde_json::from_str(include_str!("../../../../docs/reference/encoding-vectors.json")).unwrap());

/// The bytes of the vector with this label.
fn documented(label: &str) -> Vec<u8> {
    unhex(VECTOR_FILE["vectors"][label].as_str().unwrap()).unwrap()
}

#[test]
fn every_documented_form_of_a_p256_proof_verifies() {
    let unsigned = convert::proof(&proof(request_hash::METHOD_UNLINK, &Digest([0; 32])), &companion());
    for key in ["P-256 phone public key", "P-256 phone, uncompressed"] {
        for form in ["", ", DER", ", high s"] {
            let mut sent = unsigned.clone();
            sent.device_key = documented(key).into();
            sent.signature = documented(&format!("P-256 proof signature{form}")).into();
            let (proof, key) = convert::decode_proof(Some(sent)).unwrap();
            assert_eq!(key.as_bytes(), documented("P-256 phone public key"));
            assert!(verify(&key, &documented("proof bytes, Unlink, nonce"), &proof.signature), "{form}");
            assert!(!verify(&key, &documented("proof bytes, Unlink"), &proof.signature), "{form}");
        }
    }
}

#[test]
fn documented_vectors_match_code() {
    for (label, value) in [vectors(), code_vectors(), chain_vectors(), token_vectors(), p256_vectors()].concat() {
        assert_eq!(VECTOR_FILE["vectors"][&label], value, "`{label}` in docs/reference/encoding-vectors.json");
    }
    for method in [
        request_hash::METHOD_REGISTER,
        request_hash::METHOD_SET_LIMIT,
        request_hash::METHOD_OPEN,
        request_hash::METHOD_WATCH,
        request_hash::METHOD_SCAN,
        request_hash::METHOD_APPROVE,
        request_hash::METHOD_DENY,
        request_hash::METHOD_CANCEL,
        request_hash::METHOD_UNLINK,
        request_hash::METHOD_UNLINK_OTHERS,
        request_hash::METHOD_RECONCILE,
        request_hash::METHOD_RENEW,
        request_hash::METHOD_REPLACE_PRIMARY,
        request_hash::METHOD_DELETE,
        request_hash::METHOD_SIGN_OUT_PRIMARY,
        account_recovery::METHOD_APPROVE,
        request_hash::METHOD_PIN,
        request_hash::METHOD_ROTATE,
    ] {
        assert!(DOCUMENT.contains(method), "{method} is not documented");
    }
}

#[test]
fn signed_messages_round_trip_and_verify() {
    let key = PublicKey::ed25519(phone().verifying_key().to_bytes());
    let hash = request_hash::unlink(&account(), &SESSION);
    let proof = proof(request_hash::METHOD_UNLINK, &hash);
    let (again, by) = convert::decode_proof(Some(convert::proof(&proof, &key))).unwrap();
    assert_eq!((&again, by), (&proof, key));
    assert!(verify(&key, &proof_bytes(&CLUSTER, request_hash::METHOD_UNLINK, &again, &hash), &again.signature));
    assert!(!verify(&key, &proof_bytes(&CLUSTER, request_hash::METHOD_DENY, &again, &hash), &again.signature));
    assert!(!verify(
        &key,
        &proof_bytes(&ClusterId([0; 16]), request_hash::METHOD_UNLINK, &again, &hash),
        &again.signature
    ));
    for kind in [ApprovalKind::Link, ApprovalKind::LinkReplacing(SESSION)] {
        let approval = approval(kind);
        assert_eq!(convert::decode_approval(Some(convert::approval(&approval))).unwrap(), approval);
    }
}

#[test]
fn decoding_checks_limits_and_names_field() {
    let key = PublicKey::ed25519([9; 32]);
    let good = convert::proof(&proof(request_hash::METHOD_DENY, &Digest([0; 32])), &key);
    type Corruption = fn(&mut kindred_wire::pb::session::v1::DeviceProof);
    let corruptions: [(&str, Corruption); 6] = [
        ("proof.account", |p| p.account = vec![0; 65].into()),
        ("proof.session", |p| p.session = vec![0; 15].into()),
        ("proof.request_id", |p| p.request_id = vec![].into()),
        ("proof.nonce", |p| p.nonce = vec![0; 65].into()),
        ("proof.signature", |p| p.signature = vec![0; 63].into()),
        ("proof.device_key", |p| p.device_key = vec![0; 33].into()),
    ];
    for (field, corrupt) in corruptions {
        let mut bad = good.clone();
        corrupt(&mut bad);
        assert_eq!(convert::decode_proof(Some(bad)).unwrap_err(), convert::Invalid(field));
    }
    let long = kindred_wire::pb::session::v1::Device { display_name: vec![0; 129].into(), ..Default::default() };
    assert_eq!(convert::decode_device(Some(long)).unwrap_err().0, "device.display_name");
    assert!(convert::decode_approval(None).is_err() && convert::decode_receipt(None).is_err());
    for number in ["1", "12345", "abcd", "+123"] {
        assert_eq!(convert::decode_match_number(number), Err(convert::Invalid("number")), "{number}");
    }
    for (method, account, field) in
        [(0, &b"ann"[..], "account"), (1, b"ann", "account"), (2, &[1; 65], "account"), (3, b"", "method")]
    {
        assert_eq!(convert::decode_method(method, account), Err(convert::Invalid(field)), "{method}");
    }
    assert!(convert::decode_code("BCDF-GHJ").is_err());
}

/// The `primary` part is computed by the TypeScript SDK. These are its calls that no labelled vector covers.
#[test]
fn primary_vectors_match_code() {
    use kindred_core::handoff::{Manifest, Timeouts, request_hash as handoff};

    let ann = account();
    let other = SessionId([0x55; 16]);
    let key = SecretKey::new(KeyType::P256, &[0x01; 32]).public_key();
    let phone = Device { platform: "android".into(), display_name: "Zoë’s phone".into(), ..device() };
    let references = vec![b"blob/1".to_vec(), b"blob/2".to_vec()];
    let manifest = Manifest { chunks: 3, total_bytes: 5_000_000_000, references };
    let timeouts = Timeouts { stall_ms: 60_000, ..Timeouts::default() };
    let by_p256 = |number| request_hash::approve_by(KeyType::P256, &approval(ApprovalKind::Link), number);
    let calls = VECTOR_FILE["primary"]["calls"].as_array().unwrap();
    for (name, hash) in [
        ("Register", request_hash::register(&ann, &key, &phone)),
        ("StartRecovery", account_recovery::start_hash(&ann, &key, &phone, true)),
        ("CompleteRecovery", account_recovery::complete_hash(&ann, &key)),
        ("ApproveTicket, P-256 approver", by_p256(None)),
        ("ApproveTicket, P-256 approver, number", by_p256(Some(MatchNumber::of(&companion(), &ticket())))),
        ("BeginHandoff", handoff::begin(&ann, &other, &manifest, &timeouts)),
        ("Heartbeat", handoff::progress(&ann, &other, 1, 2)),
        ("FailHandoff", handoff::fail(&ann, &other, 1, "disk full")),
        ("WatchHandoff", handoff::of_session(&ann, &other)),
        ("ResumeHandoffs", handoff::of_session(&ann, &SESSION)),
    ] {
        let call = calls.iter().find(|call| call["name"] == name).unwrap();
        assert_eq!(call["argumentsHash"], hash.to_string(), "{name}");
    }
}
