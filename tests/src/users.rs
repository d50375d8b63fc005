//! Test devices with real keys that register, pair and validate sessions.

use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::Context as _;
use kindred_client::{Approve, Client, Device, Error, LinkedDevice, Qr};
use kindred_core::crypto::canonical::sha256;
use kindred_core::id::{AccountId, ClusterId, RequestId, SessionId};
use kindred_core::model::{Device as DeviceInfo, Receipt, Requester};
use kindred_wire::convert::raw;
use kindred_wire::pb::session::v1 as session;
use kindred_wire::pb::session::v1::validate_reply::Verdict;

use crate::{WAIT_TIMEOUT, eventually};

pub use kindred_wire::pb::session::v1::Level;

/// Creates the devices of one cluster. Keys and request ids derive from a counter: unique, but not secret.
pub struct TestUsers {
    cluster: ClusterId,
    counter: AtomicU64,
}

pub struct PendingTicket {
    pub device: Device,
    pub qr: Qr,
}

pub struct LinkResult {
    /// The receipt that the primary received.
    pub receipt: Receipt,
    pub companion: LinkedDevice,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ValidationResult {
    Valid,
    SignedOut,
    /// The node could not decide. Holds the name of the reason.
    Undetermined(String),
    /// An error or any other verdict, as text.
    NoVerdict(String),
}

impl TestUsers {
    pub async fn new(client: &Client) -> anyhow::Result<Self> {
        let (cluster, _) = client.cluster().await.context("get cluster info")?;
        Ok(Self { cluster, counter: AtomicU64::new(0) })
    }

    pub fn cluster(&self) -> ClusterId {
        self.cluster
    }

    pub fn request_id(&self) -> RequestId {
        let bytes = self.unique_bytes("request");
        let mut id = [0; RequestId::LEN];
        id.copy_from_slice(&bytes[..RequestId::LEN]);
        RequestId(id)
    }

    pub fn new_device(&self) -> Device {
        Device::new(&self.unique_bytes("device"), self.cluster)
    }

    fn unique_bytes(&self, label: &str) -> [u8; 32] {
        let number = self.counter.fetch_add(1, Ordering::Relaxed);
        sha256(&[label.as_bytes(), self.cluster.as_bytes(), &number.to_be_bytes()]).0
    }

    /// Registers an account with this home region and returns its primary.
    pub async fn register(&self, client: &Client, account: &str, region: &str) -> anyhow::Result<LinkedDevice> {
        let id = AccountId::new(account.as_bytes()).context("account id")?;
        let (member, _) = client
            .register(&self.new_device(), &id, &device_info("phone"), region, self.request_id())
            .await
            .with_context(|| format!("register {account} in {region}"))?;
        Ok(member)
    }

    pub async fn open(&self, client: &Client) -> Result<PendingTicket, Error> {
        let device = self.new_device();
        let requester = Requester { device: device_info("web"), location: "test".into() };
        let reply = client.open(&device, &requester, self.request_id()).await?;
        let qr = Qr::parse(&reply.qr_payload).ok_or(kindred_wire::convert::Invalid("qr_payload"))?;
        Ok(PendingTicket { device, qr })
    }

    /// Links a new companion. The first client opens the ticket; the second scans and approves it.
    pub async fn link(
        &self,
        phone: &mut LinkedDevice,
        companion: &Client,
        approver: &Client,
    ) -> anyhow::Result<LinkResult> {
        let pending = self.open(companion).await.context("open a ticket")?;
        approver.scan(phone, &pending.qr.reference, self.request_id()).await.context("scan the ticket")?;
        let receipt =
            approver.approve(phone, &pending.approve()?, self.request_id()).await.context("approve the ticket")?;
        let member = LinkedDevice { device: pending.device, session: receipt.session, ..phone.clone() };
        Ok(LinkResult { receipt, companion: member })
    }
}

impl PendingTicket {
    pub fn approve(&self) -> anyhow::Result<Approve> {
        let ticket = self.qr.ticket().context("the QR reference has no ticket id")?;
        let envelope = b"opaque to the cluster".to_vec();
        Ok(Approve { ticket, device_key: self.qr.device_key, replaces: None, envelope })
    }
}

/// Validates one session. Any RPC error becomes `ValidationResult::NoVerdict`.
pub async fn validate(client: &Client, account: &AccountId, session: &SessionId, level: Level) -> ValidationResult {
    let request = session::ValidateRequest {
        account: raw(account.as_bytes()),
        session: raw(session.as_bytes()),
        level: level.into(),
        ..session::ValidateRequest::default()
    };
    match client.validate(request).await {
        Ok(session::ValidateReply { verdict: Some(Verdict::Valid(_)), .. }) => ValidationResult::Valid,
        Ok(session::ValidateReply { verdict: Some(Verdict::SignedOut(_)), .. }) => ValidationResult::SignedOut,
        Ok(session::ValidateReply { verdict: Some(Verdict::Undetermined(undetermined)), .. }) => {
            ValidationResult::Undetermined(undetermined.reason().as_str_name().to_owned())
        }
        Ok(reply) => ValidationResult::NoVerdict(format!("{:?}", reply.verdict)),
        Err(error) => ValidationResult::NoVerdict(error.to_string()),
    }
}

/// Validates linearizably, retrying on SHARD_UNAVAILABLE, which is expected during leader changes.
pub async fn wait_verdict(
    client: &Client,
    account: &AccountId,
    session: &SessionId,
) -> anyhow::Result<ValidationResult> {
    eventually("a verdict", WAIT_TIMEOUT, async || {
        match validate(client, account, session, Level::Linearizable).await {
            ValidationResult::Undetermined(reason) if reason == "SHARD_UNAVAILABLE" => Err(reason),
            result => Ok(result),
        }
    })
    .await
}

pub fn device_info(platform: &str) -> DeviceInfo {
    DeviceInfo { platform: platform.to_owned(), app_version: "1.0".into(), display_name: platform.as_bytes().to_vec() }
}
