//! A new user's calls until it has a ticket: those of [`kindred_client::Client::open`], at less cost. Tens of thousands
//! of users wait for a refusal at once, and the client's large futures for them would saturate the generator.

use std::time::Duration;

use bytes::Bytes;
use kindred_client::Device;
use kindred_core::crypto::canonical::DeviceProof;
use kindred_core::crypto::request_hash::{self, METHOD_OPEN};
use kindred_core::id::{RequestId, Signature};
use kindred_core::model::Requester;
use kindred_wire::convert::{self, raw};
use kindred_wire::pb::pairing::v1::{OpenTicketReply, OpenTicketRequest};
use kindred_wire::pb::session::v1::get_nonce_request::Subject;
use kindred_wire::pb::session::v1::{GetNonceReply, GetNonceRequest};
use prost::Message as _;
use tokio::time::timeout;
use tonic::Status;
use tonic::transport::Channel;

use crate::harness::raw_rpc::unary;

const GET_NONCE: &str = "/kindred.session.v1.Nonces/GetNonce";
const OPEN_TICKET: &str = "/kindred.pairing.v1.Pairing/OpenTicket";
/// These two limits are the client's.
const NONCE_TIMEOUT: Duration = Duration::from_secs(1);
const RESIGNS_MAX: u32 = 2;

pub(super) struct TicketRequest<'a> {
    channel: &'a Channel,
    device: &'a Device,
    requester: Requester,
    id: RequestId,
    /// The message, once it was signed with a nonce. Signatures are deterministic, so a retry would sign it alike.
    signed: Option<Bytes>,
}

impl<'a> TicketRequest<'a> {
    pub(super) fn new(channel: &'a Channel, device: &'a Device, requester: Requester, id: RequestId) -> Self {
        Self { channel, device, requester, id, signed: None }
    }

    /// Makes one attempt.
    pub(super) async fn send(&mut self) -> Result<OpenTicketReply, Status> {
        let mut message = match self.signed.clone() {
            Some(message) => message,
            None => {
                let nonce = self.nonce().await;
                self.sign(nonce)
            }
        };
        let mut resigns = 0;
        loop {
            let result = unary(self.channel, OPEN_TICKET, message).await;
            match result.as_ref().err().and_then(kindred_wire::nonce::from_status) {
                Some(nonce) if resigns < RESIGNS_MAX => message = self.sign(nonce),
                _ => return result,
            }
            resigns += 1;
        }
    }

    /// Empty after a failure. An admitted request then gets its nonce with NONCE_STALE.
    async fn nonce(&self) -> Vec<u8> {
        let subject = Some(Subject::DeviceKey(raw(self.device.key().as_bytes())));
        let request = GetNonceRequest { subject, ..GetNonceRequest::default() }.encode_to_vec();
        match timeout(NONCE_TIMEOUT, unary::<GetNonceReply>(self.channel, GET_NONCE, request.into())).await {
            Ok(Ok(reply)) => reply.nonce.to_vec(),
            _ => Vec::new(),
        }
    }

    fn sign(&mut self, nonce: Vec<u8>) -> Bytes {
        let key = self.device.key();
        let has_nonce = !nonce.is_empty();
        let signature = Signature([0; 64]);
        let proof = DeviceProof { account: None, session: None, request: self.id, auth_epoch: 0, nonce, signature };
        let request = OpenTicketRequest {
            proof: Some(self.device.sign(METHOD_OPEN, proof, &request_hash::open(&key, &self.requester))),
            device_key: raw(key.as_bytes()),
            requester: Some(convert::requester(&self.requester)),
            ..OpenTicketRequest::default()
        };
        let message = Bytes::from(request.encode_to_vec());
        self.signed = has_nonce.then(|| message.clone());
        message
    }
}
