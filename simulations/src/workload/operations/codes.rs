//! Pairing by typed code: the companion names the account, the user types the code on the primary, and both show a
//! match number.

use std::time::Duration;

use kindred_client::{Approve, Device, LinkedDevice, Qr, request_id};
use kindred_core::code::{ALPHABET, CODE_LEN, Code, MatchNumber};
use kindred_core::id::{PublicKey, TicketId};
use kindred_core::model::Requester;
use kindred_recorder::driver::{Actor, LinkOptions, Reply, Route, SignedApproval, device_info};
use kindred_recorder::{DisplayedTicket, PreparedApproval};

use crate::workload::clients::account::SimAccount;

pub struct DisplayedCode {
    /// The companion's actor name in the history.
    pub name: String,
    pub device: Device,
    pub ticket: TicketId,
    pub code: Code,
}

impl SimAccount {
    /// Links a companion by code, typed after `delay` and `wrong_tries` wrong codes. Five wrong codes lock the ticket.
    /// The companion cancels a ticket that does not link, so that later codes can only be meant for the next one.
    pub async fn link_by_code(&self, actor: &Actor, delay: Duration, wrong_tries: usize, options: &LinkOptions) {
        let Some(displayed) = self.open_code(options.companion_at).await else { return };
        let name = displayed.name.clone();
        let device = displayed.device.clone();
        let ticket = displayed.ticket;
        tokio::time::sleep(delay).await;
        self.mistype(&displayed, wrong_tries, options.primary_at).await;
        if let Some((signer, key)) = self.type_code(actor, (&displayed.code, false), options.primary_at).await {
            let signed = self.sign_with_number(displayed, signer, key, options);
            if self.finish(actor, &signed, options).await.is_some() {
                return;
            }
        }
        self.cancel(&name, (&device, &ticket), options.companion_at).await;
    }

    /// Types `count` wrong codes, two at a time through different nodes.
    pub async fn mistype(&self, displayed: &DisplayedCode, count: usize, first_node: usize) {
        let typist = async |parity: usize| {
            let actor = Actor::new(format!("{} mistyped {parity}", displayed.name));
            for position in (parity..count).step_by(2) {
                let mistyped = wrong_code(&displayed.code, position % CODE_LEN);
                self.type_code(&actor, (&mistyped, true), first_node + parity).await;
            }
        };
        tokio::join!(typist(0), typist(1));
    }

    /// Opens a code ticket for this account as a new companion.
    pub async fn open_code(&self, node: usize) -> Option<DisplayedCode> {
        let clients = &self.clients;
        let name = self.next_companion();
        let device = self.clients.device();
        let requester = Requester { device: device_info("desktop", &name), location: "somewhere".into() };
        let request = request_id(&clients.env);
        let actor = Actor::new(&name);
        let result = clients.retry(&actor, Route::write(node), async |caller| {
            caller.open_code(&device, &self.account, &requester, request).await
        });
        let reply = result.await.ok()?;
        let ticket = TicketId::from_slice(&reply.ticket)?;
        let code = Code::parse(&reply.code)?;
        Some(DisplayedCode { name, device, ticket, code })
    }

    /// Submits a code as the primary. Returns the primary with its current epoch, and the companion's key as the
    /// cluster stores it.
    pub async fn type_code(
        &self,
        actor: &Actor,
        (code, is_wrong): (&Code, bool),
        first_node: usize,
    ) -> Option<(LinkedDevice, PublicKey)> {
        let phone = self.primary();
        let request = request_id(&self.clients.env);
        let result = self.clients.retry(actor, Route::write(first_node), async |caller| {
            caller.scan_code(&phone, (code, is_wrong), request).await
        });
        match result.await {
            Reply::Ok((member, reply)) => {
                self.observe_epoch(member.auth_epoch);
                Some((member, PublicKey::from_slice(&reply.device_key)?))
            }
            Reply::Refused(refused) => {
                self.observe_refusal(&refused);
                None
            }
            Reply::Unknown => None,
        }
    }

    pub fn sign_with_number(
        &self,
        displayed: DisplayedCode,
        signer: LinkedDevice,
        device_key: PublicKey,
        options: &LinkOptions,
    ) -> SignedApproval {
        let DisplayedCode { name, device, ticket, .. } = displayed;
        let request = request_id(&self.clients.env);
        let replaces = options.replaces;
        let approve = Approve { ticket, device_key, replaces, envelope: b"opaque to the cluster".to_vec() };
        let number = MatchNumber::of(&device_key, &ticket);
        let message = self.clients.client(options.primary_at).approval_with_number(&signer, &approve, number, request);
        let approval =
            PreparedApproval { account: self.account.clone(), ticket, device_key, request, replaces, message };
        let qr = Qr { reference: Vec::new(), device_key, region: String::new() };
        SignedApproval {
            displayed: DisplayedTicket { name, device, ticket, qr, payload: String::new() },
            approval,
            approver: signer,
        }
    }
}

/// Returns `code` with one letter changed.
pub fn wrong_code(code: &Code, position: usize) -> Code {
    let mut letters: [u8; CODE_LEN] = *code.letters();
    letters[position] = if letters[position] == ALPHABET[0] { ALPHABET[1] } else { ALPHABET[0] };
    Code::from_letters(&letters).unwrap_or_else(|| code.clone())
}
