//! A test account whose primary links companions through the public RPCs.

use kindred_client::{Approve, Client, Device, LinkedDevice, Qr, request_id};
use kindred_core::env::Env;
use kindred_core::id::{AccountId, SessionId};
use kindred_core::model::{Device as DeviceInfo, Receipt, Requester};
use kindred_wire::convert;
use kindred_wire::pb::pairing::v1::watch_ticket_reply::Event;
use kindred_wire::pb::session::v1 as pb;

use crate::SimError;
use crate::trace::line;

pub struct Owner {
    pub phone: LinkedDevice,
    /// Every session that the account has had.
    pub sessions: Vec<SessionId>,
    env: Env,
}

impl Owner {
    pub async fn register(client: &Client, env: Env, name: &str, home: &str) -> Result<Self, SimError> {
        let (cluster, _) = client.cluster().await?;
        let device = Device::new(&env.random(), cluster);
        let account = AccountId::new(name.as_bytes()).ok_or("account id")?;
        let device_info = DeviceInfo { platform: "android".into(), ..DeviceInfo::default() };
        let (phone, _) = client.register(&device, &account, &device_info, home, request_id(&env)).await?;
        Ok(Self { sessions: vec![phone.session], phone, env })
    }

    /// Links one companion. The ticket is opened through `companion`, and scanned and approved through `phone`.
    pub async fn link(&mut self, companion: &Client, phone: &Client) -> Result<Receipt, SimError> {
        let device = Device::new(&self.env.random(), self.phone.device.cluster());
        self.link_device(&device, companion, phone).await
    }

    /// Like [`Self::link`], for a device that the caller keeps.
    pub async fn link_device(
        &mut self,
        device: &Device,
        companion: &Client,
        phone: &Client,
    ) -> Result<Receipt, SimError> {
        let opened = companion.open(device, &Requester::default(), request_id(&self.env)).await?;
        let qr = Qr::parse(&opened.qr_payload).ok_or("QR payload")?;
        let ticket = qr.ticket().ok_or("ticket")?;
        phone.scan(&mut self.phone, &qr.reference, request_id(&self.env)).await?;
        let approval = Approve { ticket, device_key: qr.device_key, replaces: None, envelope: b"for you".to_vec() };
        line("the phone approves");
        let receipt = phone.approve(&self.phone, &approval, request_id(&self.env)).await?;
        line("the phone has its receipt");
        self.sessions.push(receipt.session);
        let mut watch = companion.watch_ticket_as(device, &ticket, request_id(&self.env));
        while let Some(reply) = watch.next().await? {
            if let Some(Event::Linked(linked)) = reply.event {
                if linked.session != convert::raw(receipt.session.as_bytes()) {
                    return Err("the primary and the companion received different sessions".into());
                }
                return Ok(receipt);
            }
        }
        Err("the companion was not linked".into())
    }

    /// Validates a session linearizably and returns the verdict in `Debug` format.
    pub async fn verdict(&self, client: &Client, session: SessionId) -> Result<String, SimError> {
        let request = pb::ValidateRequest {
            account: convert::raw(self.phone.account.as_bytes()),
            session: convert::raw(session.as_bytes()),
            level: pb::Level::Linearizable.into(),
            home_region: self.phone.home_region.clone(),
            ..pb::ValidateRequest::default()
        };
        Ok(format!("{:?}", client.validate(request).await?.verdict))
    }
}
