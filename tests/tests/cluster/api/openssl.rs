//! Links a device whose P-256 key only the `openssl` program holds, as a hardware keystore would: the public key is
//! uncompressed, and every signature is randomized DER.

use std::path::{Path, PathBuf};
use std::process::Command;

use bytes::Bytes;
use kindred_client::Qr;
use kindred_core::crypto::canonical::{DeviceProof, approval_bytes, proof_bytes, sha256};
use kindred_core::id::{AccountId, ClusterId, Digest, KeyType, PublicKey, RequestId, SessionId, Signature};
use kindred_core::model::{Approval, ApprovalKind, Device, Requester};
use kindred_core::request_hash::{self, METHOD_APPROVE, METHOD_OPEN, METHOD_REGISTER, METHOD_RENEW, METHOD_SCAN};
use kindred_tests::run_test;
use kindred_wire::convert::{self, raw};
use kindred_wire::pb::account::v1::{RegisterRequest, account_client::AccountClient};
use kindred_wire::pb::pairing::v1::{self as pairing, pairing_client::PairingClient};
use kindred_wire::pb::session::v1::{self as session, session_client::SessionClient};
use kindred_wire::{net, nonce};
use tonic::transport::Channel;
use tonic::{Response, Status};

use crate::support::{start_with_users, temp_dir, wait_for};

/// A device whose private key is a PEM file.
struct OpenSslDevice {
    pem: PathBuf,
    cluster: ClusterId,
    channel: Channel,
    /// The account and session that its proofs name.
    caller: (Option<AccountId>, Option<SessionId>),
}

fn openssl(args: &str, file: &Path, input: Option<&Path>) -> Bytes {
    let output = Command::new("openssl").args(args.split(' ')).arg(file).args(input).output();
    let output = output.expect("this test needs the openssl program");
    assert!(output.status.success(), "{output:?}");
    output.stdout.into()
}

impl OpenSslDevice {
    fn new(pem: PathBuf, cluster: ClusterId, channel: Channel) -> Self {
        openssl("ecparam -name prime256v1 -genkey -noout -out", &pem, None);
        Self { pem, cluster, channel, caller: (None, None) }
    }

    /// The uncompressed point at the end of the SubjectPublicKeyInfo.
    fn point(&self) -> Bytes {
        let info = openssl("ec -pubout -outform DER -in", &self.pem, None);
        info.slice(info.len() - PublicKey::P256_UNCOMPRESSED_LEN..)
    }

    fn key(&self) -> PublicKey {
        PublicKey::from_slice(&self.point()).unwrap()
    }

    fn sign(&self, message: &[u8]) -> Bytes {
        let file = self.pem.with_extension("message");
        std::fs::write(&file, message).unwrap();
        openssl("dgst -sha256 -sign", &self.pem, Some(&file))
    }

    /// Sends a call until it succeeds, each time with a new signature and the latest nonce.
    async fn call<T>(
        &self,
        method: &str,
        request: u8,
        arguments: Digest,
        send: impl AsyncFn(Channel, Option<session::DeviceProof>) -> Result<Response<T>, Status>,
    ) -> T {
        let (account, session) = self.caller.clone();
        let request = RequestId([request; 16]);
        let auth_epoch = session.is_some().into();
        let signature = Signature([0; 64]);
        let mut proof = DeviceProof { account, session, request, auth_epoch, nonce: Vec::new(), signature };
        wait_for(method, async || {
            let signature = self.sign(&proof_bytes(&self.cluster, method, &proof, &arguments));
            let signed =
                session::DeviceProof { signature, device_key: self.point(), ..convert::proof(&proof, &self.key()) };
            send(self.channel.clone(), Some(signed)).await.map(Response::into_inner).map_err(|status| {
                proof.nonce = nonce::from_status(&status).unwrap_or_default();
                status.to_string()
            })
        })
        .await
    }

    async fn register(&mut self, account: &AccountId) {
        self.caller.0 = Some(account.clone());
        let hash = request_hash::register(account, &self.key(), &Device::default());
        let send = async |channel, proof| {
            let account = raw(account.as_bytes());
            let device_key = self.point();
            let request = RegisterRequest { proof, account, device_key, ..Default::default() };
            AccountClient::new(channel).register(request).await
        };
        self.caller.1 = SessionId::from_slice(&self.call(METHOD_REGISTER, 1, hash, send).await.session);
    }

    async fn open(&self) -> Qr {
        let hash = request_hash::open(&self.key(), &Requester::default());
        let send = async |channel, proof| {
            let request = pairing::OpenTicketRequest { proof, device_key: self.point(), ..Default::default() };
            PairingClient::new(channel).open_ticket(request).await
        };
        Qr::parse(&self.call(METHOD_OPEN, 2, hash, send).await.qr_payload).unwrap()
    }

    async fn scan(&self, qr: &Qr) -> Approval {
        let send = async |channel, proof| {
            let request = pairing::ScanTicketRequest { proof, reference: raw(&qr.reference), ..Default::default() };
            PairingClient::new(channel).scan_ticket(request).await
        };
        let scanned = self.call(METHOD_SCAN, 3, request_hash::scan(&qr.reference), send).await;
        Approval {
            kind: ApprovalKind::Link,
            account: self.caller.0.clone().unwrap(),
            auth_epoch: scanned.auth_epoch,
            ticket: qr.ticket().unwrap(),
            device_key_hash: sha256(&[qr.device_key.as_bytes()]),
            approver: self.caller.1.unwrap(),
            envelope_hash: sha256(&[]),
            lifetime_ms: scanned.ticket_ttl_ms,
            signature: Signature([0; 64]),
        }
    }

    async fn approve(&self, approval: &Approval) -> pairing::Receipt {
        let send = async |channel, proof| {
            let signature = self.sign(&approval_bytes(&self.cluster, approval));
            let approval = Some(pairing::Approval { signature, ..convert::approval(approval) });
            let request = pairing::ApproveTicketRequest { proof, approval, ..Default::default() };
            PairingClient::new(channel).approve_ticket(request).await
        };
        let hash = request_hash::approve_by(KeyType::P256, approval, None);
        self.call(METHOD_APPROVE, 4, hash, send).await.receipt.unwrap()
    }
}

#[tokio::test]
async fn p256_signatures_by_openssl_link_a_device() {
    run_test(async {
        let (cluster, client, users) = start_with_users().await;
        let dir = temp_dir();
        let channel =
            net::channel(crate::support::net(&cluster.tls_dir(), "gateway"), &cluster.nodes[0].gateway).unwrap();
        let [mut phone, mut laptop] = ["phone.pem", "laptop.pem"]
            .map(|name| OpenSslDevice::new(dir.path().join(name), users.cluster(), channel.clone()));
        assert_ne!(phone.sign(b"m"), phone.sign(b"m"), "the retries below must differ");
        let account = AccountId::new(b"ann").unwrap();
        phone.register(&account).await;

        let qr = laptop.open().await;
        assert_eq!((qr.device_key, laptop.open().await.ticket()), (laptop.key(), qr.ticket()));
        let approval = phone.scan(&qr).await;
        let receipt = phone.approve(&approval).await;
        assert_eq!(phone.approve(&approval).await, receipt, "a retry with new signatures");
        let listed = client.sessions(&account, "").await.unwrap().sessions;
        let keys: Vec<_> = listed.iter().map(|session| &session.device_key[..]).collect();
        assert_eq!(keys, [phone.key().as_bytes(), laptop.key().as_bytes()]);

        let session = SessionId::from_slice(&receipt.session).unwrap();
        laptop.caller = (Some(account.clone()), Some(session));
        let send = async |channel, proof| {
            SessionClient::new(channel).renew_token(session::RenewTokenRequest { proof, ..Default::default() }).await
        };
        let renewed = laptop.call(METHOD_RENEW, 5, request_hash::renew(&account, &session, "kindred-edge"), send).await;
        let token = renewed.token.unwrap().jwt;
        let holder = laptop.point();
        let reply = client.validate(session::ValidateRequest { token, holder, ..Default::default() }).await.unwrap();
        assert!(matches!(reply.verdict, Some(session::validate_reply::Verdict::Valid(_))), "{reply:?}");
    })
    .await;
}
