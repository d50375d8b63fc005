//! Pairing by typed code: the companion names the account, the user types the code on the primary, and both show a
//! match number.

use kindred_client::{Approve, Device, Member, Qr, request_id};
use kindred_core::code::{ALPHABET, CODE_LEN, Code, MatchNumber};
use kindred_core::id::{DeviceKey, TicketId};
use kindred_core::model::{Receipt, Requester};
use kindred_recorder::driver::{Actor, LinkOptions, Reply, Route, SignedApproval, device_info};
use kindred_recorder::{Asked, Shown};

use super::household::Household;

/// A code displayed by a companion.
pub struct CodeShown {
    /// The companion's actor name in the history.
    pub name: String,
    pub device: Device,
    pub ticket: TicketId,
    pub code: Code,
}

impl Household {
    /// Links a companion by code after `wrong_tries` wrong codes. Five wrong codes lock the ticket.
    pub async fn link_by_code(&self, who: &Actor, wrong_tries: usize, way: &LinkOptions) -> Option<Receipt> {
        let shown = self.open_code(way.companion_at).await?;
        for place in 0..wrong_tries {
            let wrong = wrong(&shown.code, place % CODE_LEN);
            self.type_code(who, (&wrong, true), way.primary_at).await;
        }
        let (by, device_key) = self.type_code(who, (&shown.code, false), way.primary_at).await?;
        let signed = self.sign_with_number(shown, by, (device_key, way));
        self.finish(who, &signed, way).await
    }

    /// Opens a code ticket for this account as a new companion.
    pub async fn open_code(&self, at: usize) -> Option<CodeShown> {
        let (people, name, device) = (&self.people, self.next_companion(), self.people.device());
        let requester = Requester { device: device_info("desktop", &name), location: "somewhere".into() };
        let (request, who) = (request_id(&people.env), Actor::new(&name));
        let told = people.retry(&who, Route::write(at), async |ask| {
            ask.open_code(&device, (&self.account, &requester), request).await
        });
        let reply = told.await.ok()?;
        let (ticket, code) = (TicketId::from_slice(&reply.ticket)?, Code::parse(&reply.code)?);
        Some(CodeShown { name, device, ticket, code })
    }

    /// Submits a code as the primary. Returns the primary with its current epoch, and the companion's key as the
    /// cluster stores it.
    pub async fn type_code(
        &self,
        who: &Actor,
        (code, is_wrong): (&Code, bool),
        first: usize,
    ) -> Option<(Member, DeviceKey)> {
        let (phone, request) = (self.primary(), request_id(&self.people.env));
        let told = self
            .people
            .retry(who, Route::write(first), async |ask| ask.scan_code(&phone, (code, is_wrong), request).await);
        match told.await {
            Reply::Ok((member, reply)) => {
                self.observe_epoch(member.auth_epoch);
                Some((member, DeviceKey::from_slice(&reply.device_key)?))
            }
            Reply::Refused(refused) => {
                self.observe_refusal(&refused);
                None
            }
            Reply::Unknown => None,
        }
    }

    /// Signs an approval that includes the match number.
    pub fn sign_with_number(
        &self,
        shown: CodeShown,
        by: Member,
        (device_key, way): (DeviceKey, &LinkOptions),
    ) -> SignedApproval {
        let CodeShown { name, device, ticket, .. } = shown;
        let (request, replaces) = (request_id(&self.people.env), way.replaces);
        let approve = Approve { ticket, device_key, replaces, envelope: b"opaque to the cluster".to_vec() };
        let number = MatchNumber::of(&device_key, &ticket);
        let message = self.people.client(way.primary_at).approval_with_number(&by, &approve, number, request);
        let asked = Asked { account: self.account.clone(), ticket, device_key, request, replaces, message };
        let qr = Qr { reference: Vec::new(), device_key, region: String::new() };
        SignedApproval { shown: Shown { name, device, ticket, qr }, asked, by }
    }
}

/// Returns `code` with one letter changed.
pub fn wrong(code: &Code, place: usize) -> Code {
    let mut letters: [u8; CODE_LEN] = *code.letters();
    letters[place] = if letters[place] == ALPHABET[0] { ALPHABET[1] } else { ALPHABET[0] };
    Code::from_letters(&letters).unwrap_or_else(|| code.clone())
}
