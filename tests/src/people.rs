//! Test devices with real keys that register, pair and validate sessions.

use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::Context as _;
use kindred_client::{Approve, Client, Device, Error, Member, Qr};
use kindred_core::canonical::sha256;
use kindred_core::id::{AccountId, ClusterId, RequestId, SessionId};
use kindred_core::model::{Device as DeviceInfo, Receipt, Requester};
use kindred_wire::convert::raw;
use kindred_wire::pb::session::v1 as session;
use kindred_wire::pb::session::v1::validate_reply::Verdict;

use crate::{SOON, eventually};

pub use kindred_wire::pb::session::v1::Level;

/// Creates the devices of one cluster. Keys and request ids derive from a counter: they must be unique, but need not be
/// secret.
pub struct People {
    cluster: ClusterId,
    made: AtomicU64,
}

/// An open ticket, as its companion displays it.
pub struct Shown {
    pub device: Device,
    pub qr: Qr,
}

pub struct Linked {
    /// The receipt that the primary received.
    pub receipt: Receipt,
    pub member: Member,
}

/// The result of validating a session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Told {
    Valid,
    SignedOut,
    /// Carries the reason's name.
    Undetermined(String),
    /// An error or any other verdict, as text.
    Nothing(String),
}

impl People {
    /// Fetches the cluster id.
    pub async fn new(client: &Client) -> anyhow::Result<Self> {
        let (cluster, _) = client.cluster().await.context("get cluster info")?;
        Ok(Self { cluster, made: AtomicU64::new(0) })
    }

    pub fn cluster(&self) -> ClusterId {
        self.cluster
    }

    pub fn request(&self) -> RequestId {
        let bytes = self.fresh("request");
        let mut id = [0; RequestId::LEN];
        id.copy_from_slice(&bytes[..RequestId::LEN]);
        RequestId(id)
    }

    pub fn device(&self) -> Device {
        Device::new(&self.fresh("device"), self.cluster)
    }

    fn fresh(&self, what: &str) -> [u8; 32] {
        let number = self.made.fetch_add(1, Ordering::Relaxed);
        sha256(&[what.as_bytes(), self.cluster.as_bytes(), &number.to_be_bytes()]).0
    }

    /// Registers an account with this home region and returns its primary.
    pub async fn register(&self, client: &Client, account: &str, region: &str) -> anyhow::Result<Member> {
        let id = AccountId::new(account.as_bytes()).context("account id")?;
        let (member, _) = client
            .register(&self.device(), &id, &about("phone"), region, self.request())
            .await
            .with_context(|| format!("register {account} in {region}"))?;
        Ok(member)
    }

    /// Opens a ticket for a new companion, in the region of the node that responds.
    pub async fn open(&self, client: &Client) -> Result<Shown, Error> {
        let device = self.device();
        let requester = Requester { device: about("web"), location: "test".into() };
        let reply = client.open(&device, &requester, self.request()).await?;
        let qr = Qr::parse(&reply.qr_payload).ok_or(kindred_wire::convert::Invalid("qr_payload"))?;
        Ok(Shown { device, qr })
    }

    /// Links a new companion. The first client opens the ticket; the second scans and approves it.
    pub async fn link(&self, phone: &mut Member, companion: &Client, through: &Client) -> anyhow::Result<Linked> {
        let shown = self.open(companion).await.context("open a ticket")?;
        through.scan(phone, &shown.qr.reference, self.request()).await.context("scan the ticket")?;
        let receipt = through.approve(phone, &shown.approve()?, self.request()).await.context("approve the ticket")?;
        let member = Member { device: shown.device, session: receipt.session, ..phone.clone() };
        Ok(Linked { receipt, member })
    }
}

impl Shown {
    /// Builds the approval that the primary sends after scanning.
    pub fn approve(&self) -> anyhow::Result<Approve> {
        let ticket = self.qr.ticket().context("the QR reference has no ticket id")?;
        let envelope = b"opaque to the cluster".to_vec();
        Ok(Approve { ticket, device_key: self.qr.device_key, replaces: None, envelope })
    }
}

/// Validates one session. Any RPC error becomes `ValidationResult::NoVerdict`.
pub async fn validate(client: &Client, account: &AccountId, session: &SessionId, level: Level) -> Told {
    let request = session::ValidateRequest {
        account: raw(account.as_bytes()),
        session: raw(session.as_bytes()),
        level: level.into(),
        ..session::ValidateRequest::default()
    };
    match client.validate(request).await {
        Ok(session::ValidateReply { verdict: Some(Verdict::Valid(_)), .. }) => Told::Valid,
        Ok(session::ValidateReply { verdict: Some(Verdict::SignedOut(_)), .. }) => Told::SignedOut,
        Ok(session::ValidateReply { verdict: Some(Verdict::Undetermined(doubt)), .. }) => {
            Told::Undetermined(doubt.reason().as_str_name().to_owned())
        }
        Ok(reply) => Told::Nothing(format!("{:?}", reply.verdict)),
        Err(error) => Told::Nothing(error.to_string()),
    }
}

/// Validates linearizably, retrying on SHARD_UNAVAILABLE, which is expected during leader changes.
pub async fn verdict(client: &Client, account: &AccountId, session: &SessionId) -> anyhow::Result<Told> {
    eventually("a verdict", SOON, async || match validate(client, account, session, Level::Linearizable).await {
        Told::Undetermined(why) if why == "SHARD_UNAVAILABLE" => Err(why),
        told => Ok(told),
    })
    .await
}

pub fn about(platform: &str) -> DeviceInfo {
    DeviceInfo { platform: platform.to_owned(), app_version: "1.0".into(), display_name: platform.as_bytes().to_vec() }
}
