//! Injects the plan's client faults. Each is recorded in the history and counted.

use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use kindred_check::{Level, Note, Operation};
use kindred_client::{LinkedDevice, request_id};
use kindred_core::id::TicketId;
use kindred_recorder::driver::{LinkOptions, Route, SignedApproval};
use kindred_recorder::record;
use kindred_wire::convert::raw;
use kindred_wire::pb::session::v1 as session;
use rand::RngExt as _;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;

use crate::faults::Fault;
use crate::summary::Violation;
use crate::workload::clients::account::SimAccount;
use crate::workload::plan::ClientFault;

impl SimAccount {
    pub async fn inject_fault(&self, (index, client_fault): (usize, ClientFault), rng: &mut StdRng) {
        let run_state = &self.clients.run_state;
        let fault = client_fault.fault.as_str().to_owned();
        let detail = Some(format!("#{index}, {}", client_fault.amount));
        run_state.recorder.note(&self.name, Note::Fault { fault, node: None, peer: None, detail });
        let at = rng.random_range(0..self.clients.node_count());
        let took_effect = match client_fault.fault {
            Fault::Stampede => self.stampede(client_fault.amount, rng).await,
            Fault::RetryStorm => self.retry_storm(client_fault.amount, at).await,
            Fault::Replay => self.replay(client_fault.amount, rng).await,
            Fault::WrongPhone => self.wrong_phone(at, rng).await,
            Fault::BrokenWatch => self.break_watches(at, Duration::from_millis(client_fault.amount)).await,
            Fault::AbandonedTicket => self.abandon_ticket(at, rng).await,
            Fault::SwappedKey => self.swap_key(at).await,
            Fault::Malformed => self.send_malformed(at).await,
            Fault::Oversized => self.send_oversized(at).await,
            Fault::ForeignToken => self.present_foreign_token(at, rng).await,
            Fault::SlowReader => self.read_slowly(at, Duration::from_millis(client_fault.amount)).await,
            Fault::StreamFlood => self.flood_streams(at, client_fault.amount).await,
            Fault::StrangerCodes => {
                Box::pin(self.request_strangers_codes(index, client_fault.amount, at)).await.is_some()
            }
            Fault::HotAccount => {
                self.make_hot(client_fault);
                true
            }
            _ => false,
        };
        // Count only faults that took effect: there may be nothing to replay, or opening a ticket may fail.
        if took_effect {
            run_state.count_fault(client_fault.fault);
        }
    }

    async fn stampede(&self, pairings: u64, rng: &mut StdRng) -> bool {
        let nodes = self.clients.node_count();
        let mut all: FuturesUnordered<_> = (0..pairings)
            .map(|number| {
                let companion_at = rng.random_range(0..nodes);
                let primary_at = rng.random_range(0..nodes);
                let delay = Duration::from_millis(rng.random_range(0..400));
                async move {
                    tokio::time::sleep(delay).await;
                    let actor = self.actor(&format!("stampede {number}"));
                    self.link(&actor, &LinkOptions::via(companion_at, primary_at)).await.is_some()
                }
            })
            .collect();
        let mut linked = false;
        while let Some(one) = all.next().await {
            linked |= one;
        }
        linked
    }

    /// Watches a new ticket through every node, some of which have not applied it yet, and then links it. Every first
    /// watch breaks after `breaks`.
    async fn break_watches(&self, at: usize, breaks: Duration) -> bool {
        let Some(displayed) = self.open(at).await else { return false };
        let watches = (0..self.clients.node_count()).map(|node| {
            let name = format!("{} tab {node}", displayed.name);
            let request = request_id(&self.clients.env);
            let watched = (&displayed.device, &displayed.ticket);
            async move { self.clients.recording(node, &name).watch_linked(watched, request, breaks).await.is_ok() }
        });
        futures::future::join_all(watches).await;
        let actor = self.actor("phone w");
        let options = LinkOptions { watch_breaks_after: Some(breaks), ..LinkOptions::via(at, at + 1) };
        let Some(signed) = self.sign(&actor, displayed, &options).await else { return false };
        self.finish(&actor, &signed, &options).await.is_some()
    }

    /// Sends one approval `times` times concurrently through different frontends, then completes the link.
    async fn retry_storm(&self, times: u64, at: usize) -> bool {
        let actor = self.actor("phone r");
        let Some(displayed) = self.open(at).await else { return false };
        let options = LinkOptions::via(at, at);
        let Some(signed) = self.sign(&actor, displayed, &options).await else { return false };
        let mut all: FuturesUnordered<_> = (0..times)
            .map(|number| {
                let name = format!("{}/storm {number}", self.name);
                let approval = &signed.approval;
                let node = at + number as usize;
                async move { self.clients.recording(node, &name).approve(approval).await.is_ok() }
            })
            .collect();
        while all.next().await.is_some() {}
        self.finish(&actor, &signed, &options).await;
        true
    }

    async fn replay(&self, times: u64, rng: &mut StdRng) -> bool {
        let actor = self.actor("replay");
        let mut replayed = false;
        for _ in 0..times {
            let at = rng.random_range(0..self.clients.node_count());
            let name = actor.name();
            let caller = self.clients.recording(at, &name);
            if let Some(approval) = self.past_approvals().choose(rng) {
                let _ = caller.approve(approval).await;
                replayed = true;
            }
            if let Some((signer, target, request)) = self.past_unlinks().choose(rng) {
                let _ = caller.unlink(&self.with_epoch(signer), target, *request).await;
                replayed = true;
            }
            if let Some(displayed) = self.past_tickets().choose(rng) {
                let request = request_id(&self.clients.env);
                let _ = caller.scan(&self.primary(), (&displayed.ticket, &displayed.qr.reference), request).await;
                replayed = true;
            }
        }
        replayed
    }

    /// Another account's primary scans the ticket, before or after the intended one. The second scanner also tries to
    /// approve.
    async fn wrong_phone(&self, at: usize, rng: &mut StdRng) -> bool {
        let sim_accounts = self.clients.sim_accounts();
        let others: Vec<_> = sim_accounts.iter().filter(|other| other.name != self.name).collect();
        let (Some(other), Some(displayed)) = (others.choose(rng), self.open(at).await) else { return false };
        let actor = self.actor("phone x");
        let stranger = other.actor(&format!("phone strays to {}", self.name));
        let options = LinkOptions::via(at, at);
        if rng.random_bool(0.5) {
            // The other account scans first, so the ticket is bound to it.
            let other_signer = other.scan(&stranger, &displayed, (&other.primary(), at)).await;
            self.scan(&actor, &displayed, (&self.primary(), at + 1)).await;
            let Some(signer) = other_signer else { return false };
            let forged = self.clients.approval(&self.primary(), (displayed.ticket, displayed.qr.device_key), &options);
            let _ = self.clients.retry(&actor, Route::write(at), async |caller| caller.approve(&forged).await).await;
            let approval = other.clients.approval(&signer, (displayed.ticket, displayed.qr.device_key), &options);
            let signed = SignedApproval { displayed, approval, approver: signer };
            other.finish(&stranger, &signed, &options).await;
        } else {
            let Some(signed) = self.sign(&actor, displayed.clone(), &options).await else { return false };
            other.scan(&stranger, &displayed, (&other.primary(), at + 1)).await;
            let forged =
                other.clients.approval(&other.primary(), (displayed.ticket, displayed.qr.device_key), &options);
            let _ =
                other.clients.retry(&stranger, Route::write(at), async |caller| caller.approve(&forged).await).await;
            self.finish(&actor, &signed, &options).await;
        }
        true
    }

    /// Opens a ticket and leaves it to expire.
    async fn abandon_ticket(&self, at: usize, rng: &mut StdRng) -> bool {
        if rng.random_bool(0.2) {
            let Some(displayed) = self.open_code(at).await else { return false };
            self.keep_abandoned(displayed.name, displayed.device, displayed.ticket);
            return true;
        }
        let Some(displayed) = self.open(at).await else { return false };
        if rng.random_bool(0.5) {
            self.scan(&self.actor("phone y"), &displayed, (&self.primary(), at)).await;
        }
        self.keep_abandoned(displayed.name, displayed.device, displayed.ticket);
        true
    }

    /// Approves a key other than the ticket's, as after a man-in-the-middle attack.
    async fn swap_key(&self, at: usize) -> bool {
        let actor = self.actor("phone z");
        let Some(displayed) = self.open(at).await else { return false };
        let Some(signer) = self.scan(&actor, &displayed, (&self.primary(), at)).await else { return false };
        let key = self.clients.device().key();
        let options = LinkOptions { primary_at: at, ..LinkOptions::default() };
        let approval = self.clients.approval(&signer, (displayed.ticket, key), &options);
        let result = self.clients.retry(&actor, Route::write(at), async |caller| caller.approve(&approval).await).await;
        if result.ok().is_some() {
            let text = format!("{}: linked a key that differs from the ticket's", self.name);
            self.clients.run_state.report_violation(Violation::new("binding", text));
        }
        true
    }

    /// Sends requests that the client library would never build. They must change nothing.
    async fn send_malformed(&self, at: usize) -> bool {
        let name = format!("{}/garbage", self.name);
        let caller = self.clients.recording(at, &name);
        let short = session::ValidateRequest {
            account: raw(self.account.as_bytes()),
            session: raw(&[7; 3]),
            ..session::ValidateRequest::default()
        };
        let op = Operation::Validate {
            account: self.account.to_string(),
            session: "070707".into(),
            level: Level::Linearizable,
            token: None,
        };
        let _ = caller.attempt(op, caller.client.validate(short), record::validated).await;
        let phone = self.primary();
        let reference = vec![0xFF; 200];
        let request = request_id(&self.clients.env);
        let unknown_ticket = TicketId([0xFF; 16]);
        let _ = caller.scan(&phone, (&unknown_ticket, &reference), request).await;
        let options = LinkOptions { primary_at: at, ..LinkOptions::default() };
        let mut approval = self.clients.approval(&phone, (unknown_ticket, phone.device.key()), &options);
        approval.message.envelope = vec![1; 100 * 1024].into();
        let _ = caller.approve(&approval).await;
        let stranger = LinkedDevice { device: self.clients.device(), ..phone };
        let target = stranger.session;
        let _ = caller.unlink(&stranger, &target, request_id(&self.clients.env)).await;
        true
    }
}
