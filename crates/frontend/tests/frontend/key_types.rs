//! P-256 device keys beside Ed25519 ones, through every call that carries a key or a signature.

use bytes::Bytes;
use kindred_client::gateway::Options;
use kindred_client::{Approve, Client, Device, Gateway, LinkedDevice, Qr, Verdict as GatewayVerdict, View};
use kindred_core::id::{AccountId, KeyType, PublicKey, RequestId};
use kindred_core::model::Requester;
use kindred_core::request_hash;
use kindred_wire::convert::bundle::import_request_id;
use kindred_wire::convert::raw;
use kindred_wire::pb::admin::v1::ImportItem;
use kindred_wire::pb::pairing::v1::ApproveTicketRequest;
use kindred_wire::pb::session::v1::session_client::SessionClient;
use kindred_wire::pb::session::v1::validate_reply::Verdict;
use kindred_wire::pb::session::v1::why_signed_out_reply::Answer as Why;
use kindred_wire::pb::session::v1::why_signed_out_request::Which;
use kindred_wire::pb::session::v1::{TokenProblem, UnlinkRequest, ValidateRequest};
use kindred_wire::reason::Reason;
use kindred_wire::token::{Audience, TokenError};
use p256::ecdsa::Signature;

use crate::support::{CLUSTER, Cluster, Summary, refusal_reason, summarize, verdict};

/// An account whose home is the west region, and a client in the east.
struct Fixture {
    cluster: Cluster,
    client: Client,
    phone: LinkedDevice,
}

impl Fixture {
    async fn new(primary: KeyType) -> Self {
        let cluster = Cluster::start().await;
        let client = cluster.client(&["east"]);
        let account = AccountId::new(b"ann").unwrap();
        let device = Device::with_key_type(primary, &cluster.env.random(), CLUSTER);
        let phone = client.register(&device, &account, &Default::default(), "west", cluster.request()).await.unwrap().0;
        Self { cluster, client, phone }
    }

    fn device(&self, key_type: KeyType) -> Device {
        Device::with_key_type(key_type, &self.cluster.env.random(), CLUSTER)
    }

    /// Written with the types of release 0.1.0, as an approver that was only recompiled.
    async fn scan(&mut self, companion: &Device) -> Approve {
        let opened = self.client.open(companion, &Requester::default(), self.cluster.request()).await.unwrap();
        let qr = Qr::parse(&opened.qr_payload).unwrap();
        let scanned = self.client.scan(&mut self.phone, &qr.reference, self.cluster.request()).await.unwrap();
        let device_key: PublicKey = qr.device_key;
        assert_eq!((PublicKey::from_slice(&scanned.device_key), device_key), (Some(device_key), companion.key()));
        Approve { ticket: qr.ticket().unwrap(), device_key, replaces: None, envelope: Vec::new() }
    }

    async fn link(&mut self, key_type: KeyType) -> LinkedDevice {
        let device = self.device(key_type);
        let approve = self.scan(&device).await;
        let receipt = self.client.approve(&self.phone, &approve, self.cluster.request()).await.unwrap();
        LinkedDevice { device, session: receipt.session, ..self.phone.clone() }
    }

    async fn renew(&self, device: &LinkedDevice) -> Result<String, kindred_client::Error> {
        let renew = self.client.renew_token(device, Audience::Edge, || 0, self.cluster.request());
        Ok(renew.await?.token.unwrap().jwt)
    }

    async fn validate(&self, token: &str, holder: &[u8]) -> Summary {
        let request = ValidateRequest { token: token.into(), holder: raw(holder), ..Default::default() };
        summarize(self.client.validate(request).await.unwrap().verdict)
    }

    async fn session_count(&self) -> usize {
        self.client.sessions(&self.phone.account, "").await.unwrap().sessions.len()
    }
}

/// The four encodings of one signature that anyone can derive: s or its negation, raw or DER.
fn forms(signature: &[u8]) -> [Bytes; 4] {
    let signature = Signature::from_slice(signature).unwrap();
    let negated = Signature::from_scalars(signature.r(), -signature.s()).unwrap();
    [signature.to_der().as_bytes(), &negated.to_bytes(), negated.to_der().as_bytes(), &signature.to_bytes()].map(raw)
}

/// Every combination of the forms of the proof's and the approval's signature.
fn malleated(request: &ApproveTicketRequest) -> Vec<ApproveTicketRequest> {
    let mut all = Vec::new();
    for proof in forms(&request.proof.as_ref().unwrap().signature) {
        for approval in forms(&request.approval.as_ref().unwrap().signature) {
            let mut request = request.clone();
            request.proof.as_mut().unwrap().signature = proof.clone();
            request.approval.as_mut().unwrap().signature = approval;
            all.push(request);
        }
    }
    all
}

#[tokio::test]
async fn either_type_approves_either_type_and_the_digest_chain_verifies() {
    for primary in KeyType::ALL {
        let mut fixture = Fixture::new(primary).await;
        for companion in KeyType::ALL {
            let linked = fixture.link(companion).await;
            let Verdict::Valid(valid) = verdict(&fixture.client, &linked).await else { panic!("not live") };
            assert_eq!(valid.session.unwrap().device_key, linked.device.key().as_bytes());
        }
        let mut view = View::empty(&fixture.phone.account);
        let changes = fixture.client.reconcile(&fixture.phone.account, &view.by_digest(), "").await.unwrap();
        view.apply_reconcile(&changes).unwrap();
        assert_eq!(view.version(), 3);
    }
}

#[tokio::test]
async fn malleated_approvals_are_one_request() {
    let mut fixture = Fixture::new(KeyType::P256).await;
    let approve = fixture.scan(&fixture.device(KeyType::P256)).await;
    let client = &fixture.client;
    let request = fixture.cluster.request();
    // These share one ApproveStream, so some are admitted before the first is applied.
    let sent = malleated(&client.approval(&fixture.phone, &approve, request));
    let receipts =
        futures::future::try_join_all(sent.iter().map(|one| client.send_approval(one.clone()))).await.unwrap();
    assert!(receipts.iter().all(|receipt| *receipt == receipts[0]));
    for retry in sent {
        assert_eq!(client.send_approval(retry).await.unwrap(), receipts[0]);
    }
    for replay in malleated(&client.approval(&fixture.phone, &approve, fixture.cluster.request())) {
        assert_eq!(refusal_reason(client.send_approval(replay).await), Reason::TicketAlreadyUsed);
    }
    let other = Approve { envelope: vec![1], ..approve };
    assert_eq!(refusal_reason(client.approve(&fixture.phone, &other, request).await), Reason::RequestIdReused);
    assert_eq!(fixture.session_count().await, 2);
}

#[tokio::test(start_paused = true)]
async fn approval_signed_again_under_a_new_request_id_resumes_the_link() {
    let mut fixture = Fixture::new(KeyType::P256).await;
    let approve = fixture.scan(&fixture.device(KeyType::Ed25519)).await;
    let cluster = &fixture.cluster;
    let client = fixture.cluster.no_retry("east");
    let home = cluster.groups.account_shard("west", &fixture.phone.account);
    cluster.groups.set_leaderless(home, Some(1));
    assert!(client.approve(&fixture.phone, &approve, cluster.request()).await.is_err());
    cluster.groups.set_leaderless(home, None);
    assert_eq!(fixture.session_count().await, 1, "the ticket is approved but not linked");

    let again = malleated(&client.approval(&fixture.phone, &approve, cluster.request())).swap_remove(1);
    client.send_approval(again).await.unwrap();
    assert_eq!(fixture.session_count().await, 2);
}

#[tokio::test]
async fn approval_signature_is_verified_although_the_proof_omits_it() {
    let mut fixture = Fixture::new(KeyType::P256).await;
    let approve = fixture.scan(&fixture.device(KeyType::P256)).await;
    let good = fixture.client.approval(&fixture.phone, &approve, fixture.cluster.request());
    let with_signature = |signature: Bytes| {
        let mut request = good.clone();
        request.approval.as_mut().unwrap().signature = signature;
        fixture.client.send_approval(request)
    };
    let of_other_bytes = good.proof.as_ref().unwrap().signature.clone();
    assert_eq!(refusal_reason(with_signature(of_other_bytes.clone()).await), Reason::ApprovalInvalid);
    let error = with_signature([&forms(&of_other_bytes)[0][..], &[0]].concat().into()).await.unwrap_err();
    assert!(error.to_string().contains("invalid approval.signature: expected exactly 64 bytes, or strict"), "{error}");
    fixture.client.send_approval(good).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn malleated_unlinks_make_one_suspension_and_one_tombstone() {
    let mut fixture = Fixture::new(KeyType::P256).await;
    let laptop = fixture.link(KeyType::P256).await;
    let cluster = &fixture.cluster;
    let phone = &fixture.phone;
    let request = RequestId([7; 16]);
    let home = cluster.groups.account_shard("west", &phone.account);
    let send_forms = async || {
        let hash = request_hash::unlink(&phone.account, &laptop.session);
        let mut proof = phone.sign(request_hash::METHOD_UNLINK, request, &hash);
        let mut replies = Vec::new();
        for signature in forms(&proof.signature) {
            proof.signature = signature;
            let proof = Some(proof.clone());
            let session = raw(laptop.session.as_bytes());
            let message = UnlinkRequest { proof, session, ..Default::default() };
            replies.push(SessionClient::new(cluster.channel("east")).unlink(message).await.unwrap().into_inner());
        }
        replies
    };
    cluster.groups.set_leaderless(home, Some(6_000));
    let first = fixture.client.unlink(phone, &laptop.session, request).await.unwrap();
    assert!(first.suspension.is_some());
    for reply in send_forms().await {
        assert_eq!(reply.suspension.unwrap().request_id, request.as_bytes());
    }
    cluster.groups.set_leaderless(home, None);
    assert_eq!(fixture.client.account(&phone.account, "").await.unwrap().suspensions.len(), 1);

    let ended = fixture.client.unlink(phone, &laptop.session, request).await.unwrap();
    assert!(ended.tombstone.is_some());
    assert!(send_forms().await.iter().all(|reply| reply.tombstone == ended.tombstone && !reply.already_ended));
}

#[tokio::test]
async fn token_follows_rotations_between_types() {
    let mut fixture = Fixture::new(KeyType::Ed25519).await;
    let gateway = Gateway::start(&fixture.client, &fixture.cluster.env, Options::default()).unwrap();
    // The gateway needs a heartbeat from after its start.
    fixture.cluster.advance(1_500);
    gateway.ready().await;
    for key_type in [KeyType::P256, KeyType::P256, KeyType::Ed25519] {
        let old = fixture.phone.clone();
        let old_token = fixture.renew(&fixture.phone).await.unwrap();
        let new = fixture.device(key_type);
        fixture.phone = fixture.client.rotate_key(&old, &new, fixture.cluster.request()).await.unwrap().0;
        assert_eq!(refusal_reason(fixture.renew(&old).await), Reason::ProofInvalid);
        assert_eq!(fixture.validate(&old_token, &[]).await, Summary::Stale(TokenProblem::TokenRotated));

        let token = fixture.renew(&fixture.phone).await.unwrap();
        let key = new.key();
        let old_key = old.device.key();
        for holder in [key.as_bytes()].into_iter().chain(key.uncompressed().as_ref().map(|point| &point[..])) {
            assert_eq!(fixture.validate(&token, holder).await, Summary::Valid);
        }
        assert_eq!(fixture.validate(&token, old_key.as_bytes()).await, Summary::Malformed(TokenProblem::TokenHolder));
        // The feed has the test's clock, but hyper sends the real date, by which the token has expired.
        let verdict = gateway.check_with_key(&token, &key);
        assert!(
            matches!(verdict, GatewayVerdict::Valid(_) | GatewayVerdict::Stale(TokenError::Expired)),
            "{verdict:?}"
        );
        assert_eq!(gateway.check_with_key(&token, &old_key), GatewayVerdict::Malformed(TokenError::Holder));
    }
}

#[tokio::test]
async fn replaced_primary_is_found_by_either_encoding_of_its_key() {
    let fixture = Fixture::new(KeyType::Ed25519).await;
    let client = &fixture.client;
    let info = Default::default();
    let mut phone = fixture.phone.clone();
    let [second, third] = [KeyType::P256, KeyType::Ed25519].map(|key_type| fixture.device(key_type));
    for next in [&second, &third] {
        phone = client.replace_primary(&phone, next, &info, true, fixture.cluster.request()).await.unwrap().0;
    }
    for key in [second.key().as_bytes(), &second.key().uncompressed().unwrap()] {
        let why = client.why(&phone.account, Which::DeviceKey(raw(key)), "").await.unwrap();
        let Some(Why::Ended(tombstone)) = why.answer else { panic!("{why:?}") };
        assert_eq!(tombstone.session.unwrap().device_key, second.key().as_bytes());
    }
    let error = client.why(&phone.account, Which::DeviceKey(raw(&[4; 65])), "").await.unwrap_err();
    assert!(error.to_string().contains("a SEC1 point on the P-256 curve of 33 or 65 bytes"), "{error}");
}

#[tokio::test]
async fn mixed_account_is_exported_and_imported() {
    let mut from = Fixture::new(KeyType::P256).await;
    let unlinked = from.link(KeyType::P256).await;
    let laptop = from.link(KeyType::Ed25519).await;
    from.client.unlink(&from.phone, &unlinked.session, from.cluster.request()).await.unwrap();
    let mut export = from.client.export_accounts(None);
    let mut items = Vec::new();
    while let Some(page) = export.next().await.unwrap() {
        items.extend(page.accounts.into_iter().map(|account| ImportItem {
            request_id: raw(import_request_id(b"export", &account.account).as_bytes()),
            account: Some(account),
            ..ImportItem::default()
        }));
    }
    let cluster = Cluster::start().await;
    let to = Fixture { client: cluster.client(&["east"]), cluster, phone: from.phone.clone() };
    to.client.import_accounts(items).await.unwrap();
    for device in [&to.phone, &laptop] {
        to.renew(device).await.unwrap();
    }
    assert_eq!(refusal_reason(to.renew(&unlinked).await), Reason::SignedOut);
}
