//! A typed code without an account finds its ticket in any region, and stays with the first account (I54).

use std::time::Duration;

use kindred_check::{Body, Operation};
use kindred_client::{Approve, Device, LinkedDevice, request_id};
use kindred_core::code::{CODE_LEN, Code, MatchNumber};
use kindred_core::id::TicketId;
use kindred_core::model::Requester;
use kindred_recorder::RecordingClient;
use kindred_recorder::driver::{Reply, Route, TestAccount, device_info};
use kindred_wire::pb::pairing::v1::ScanTicketReply;
use kindred_wire::reason::Reason;
use kindred_wire::status::{WHY, metadata};
use rand::RngExt as _;

use super::SideAccount;
use crate::workload::operations::codes::wrong_code;

pub(super) const RULE: &str = "code_without_account";

pub(super) struct TypedCode {
    code: Code,
    requester: Device,
    approver: LinkedDevice,
    link: Approve,
}

impl SideAccount<'_> {
    /// A stranger types the code after the owner, who then tries to approve without the match number.
    pub(super) async fn contest_code(&mut self) -> Option<()> {
        let name = format!("{}.stranger", self.account.name);
        let stranger = TestAccount::register(self.driver, &name, self.account.home + 1).await?.primary();
        let typed = self.open_and_type(&self.account.primary(), 0).await?;
        let wrong = wrong_code(&typed.code, self.rng.random_range(0..CODE_LEN));
        for guess in [(&wrong, true), (&typed.code, false)] {
            let reply = self.call(async |it, request| it.scan_code(&stranger, guess, request).await).await;
            self.expect_refusal(RULE, &reply, "a second account has scanned the ticket");
        }
        let reply = self.call(async |it, request| it.client.approve(&typed.approver, &typed.link, request).await).await;
        self.expect_refusal(RULE, &reply, "a typed code was approved without the match number");
        let linked = self.approve_code(typed, 0).await?;
        self.account.add(linked);
        Some(())
    }

    /// `lifetime_ms` is the requester's own bound.
    pub(super) async fn open_and_type(&mut self, approver: &LinkedDevice, lifetime_ms: u64) -> Option<TypedCode> {
        let device = self.driver.device();
        let requester = Requester { device: device_info("desktop", "typed"), location: "somewhere".into() };
        let open = self.call(async |caller, request| {
            let client = &caller.client.clone().with_session_lifetime(Duration::from_millis(lifetime_ms));
            RecordingClient { client, ..caller }.open_code_without_account(&device, &requester, request).await
        });
        let opened = open.await.ok()?;
        let code = Code::parse(&opened.code)?;
        let (approver, scanned) = self.type_correct_code(approver, &code).await?;
        let is_as_opened = scanned.ticket == opened.ticket && scanned.session_lifetime_ms == lifetime_ms;
        self.expect(RULE, is_as_opened, "a scan reports another ticket or lifetime than its code's");
        let ticket = TicketId::from_slice(&opened.ticket)?;
        let link = Approve { ticket, device_key: device.key(), replaces: None, envelope: Vec::new() };
        Some(TypedCode { code, requester: device, approver, link })
    }

    pub(super) async fn approve_code(&mut self, typed: TypedCode, lifetime_ms: u64) -> Option<LinkedDevice> {
        let TypedCode { requester, approver, link, .. } = typed;
        let number = MatchNumber::of(&link.device_key, &link.ticket);
        let approve = self.call(async |caller, request| {
            let client = caller.client.clone().with_session_lifetime(Duration::from_millis(lifetime_ms));
            client.approve_with_number(&approver, &link, number, request).await
        });
        let session = approve.await.ok()?.session;
        Some(LinkedDevice { device: requester, session, ..approver })
    }

    /// A node may miss the code if it says that a region is silent, or has yet to learn the cluster version. The owner
    /// then types it again, and it cannot be unknown to all nodes.
    async fn type_correct_code(
        &mut self,
        approver: &LinkedDevice,
        code: &Code,
    ) -> Option<(LinkedDevice, ScanTicketReply)> {
        let actor = self.account.actor("typist");
        let first = self.node();
        let mut is_excused = false;
        for node in first..first + self.clients.node_count() {
            let request = request_id(&self.driver.env);
            let mut attempts = 0;
            let scan = self.driver.retry(&actor, Route::write(node), async |caller| {
                attempts += 1;
                caller.scan_code(approver, (code, false), request).await
            });
            match Box::pin(scan).await {
                Reply::Refused(error) if error.reason() == Some(Reason::TicketNotFound) => {
                    let why = error.status().and_then(|status| metadata(status).remove(WHY)).unwrap_or_default();
                    is_excused |= attempts > 1 || why.contains("does not answer");
                }
                reply => return reply.ok(),
            }
        }
        self.expect(RULE, is_excused || self.has_retired_key(), "every node has refused a correct code as wrong");
        None
    }

    /// Retiring a ticket key voids its codes.
    fn has_retired_key(&self) -> bool {
        let events = self.clients.run_state.recorder.events();
        events.iter().any(|event| matches!(event.body, Body::Call(Operation::TurnKey { retires: true, .. })))
    }
}
