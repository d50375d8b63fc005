//! Injects the plan's client faults. Each is recorded in the history and counted.

use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use kindred_check::{Level, Note, Operation};
use kindred_client::Member;
use kindred_core::id::DeviceKey;
use kindred_recorder::driver::{LinkOptions, Route, SignedApproval};
use kindred_recorder::record;
use kindred_wire::convert::raw;
use kindred_wire::pb::session::v1 as session;
use rand::RngExt as _;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;

use super::household::Household;
use super::plan::Trouble;
use crate::faults::Fault;

impl Household {
    pub async fn bring_about(&self, (index, trouble): (usize, Trouble), chance: &mut StdRng) {
        let stage = &self.people.stage;
        let (fault, detail) = (trouble.fault.word().to_owned(), Some(format!("#{index}, {}", trouble.amount)));
        stage.recorder.note(&self.name, Note::Fault { fault, node: None, peer: None, detail });
        let at = chance.random_range(0..self.people.node_count());
        let struck = match trouble.fault {
            Fault::Stampede => self.stampede(trouble.amount, chance).await,
            Fault::RetryStorm => self.retry_storm(trouble.amount, at).await,
            Fault::Replay => self.replay(trouble.amount, chance).await,
            Fault::WrongPhone => self.wrong_phone(at, chance).await,
            Fault::BrokenWatch => {
                let breaks = Some(Duration::from_millis(trouble.amount));
                let way = LinkOptions {
                    companion_at: at,
                    primary_at: at + 1,
                    watch_breaks: breaks,
                    ..LinkOptions::default()
                };
                self.link(&self.actor("phone w"), &way).await.is_some()
            }
            Fault::AbandonedTicket => self.abandon(at, chance).await,
            Fault::SwappedKey => self.swap_key(at).await,
            Fault::Malformed => self.send_malformed(at).await,
            Fault::Oversized => self.send_oversized(at).await,
            Fault::ForeignToken => self.show_foreign_token(at, chance).await,
            Fault::SlowReader => self.read_slowly(at, Duration::from_millis(trouble.amount)).await,
            Fault::StreamFlood => self.flood(at, trouble.amount).await,
            Fault::HotAccount => {
                self.heat_up(trouble);
                true
            }
            _ => false,
        };
        // Count only faults that took effect: there may be nothing to replay, or opening a ticket may fail.
        if struck {
            stage.fired(trouble.fault);
        }
    }

    async fn stampede(&self, pairings: u64, chance: &mut StdRng) -> bool {
        let nodes = self.people.node_count();
        let mut all: FuturesUnordered<_> = (0..pairings)
            .map(|number| {
                let (companion_at, primary_at) = (chance.random_range(0..nodes), chance.random_range(0..nodes));
                let begins = Duration::from_millis(chance.random_range(0..400));
                async move {
                    tokio::time::sleep(begins).await;
                    let who = self.actor(&format!("stampede {number}"));
                    self.link(&who, &LinkOptions::via(companion_at, primary_at)).await.is_some()
                }
            })
            .collect();
        let mut linked = false;
        while let Some(one) = all.next().await {
            linked |= one;
        }
        linked
    }

    /// Sends one approval `times` times concurrently through different frontends, then completes the link.
    async fn retry_storm(&self, times: u64, at: usize) -> bool {
        let who = self.actor("phone r");
        let Some(shown) = self.open(at).await else { return false };
        let way = LinkOptions::via(at, at);
        let Some(signed) = self.sign(&who, shown, &way).await else { return false };
        let mut all: FuturesUnordered<_> = (0..times)
            .map(|number| {
                let (name, asked, node) =
                    (format!("{}/storm {number}", self.name), &signed.asked, at + number as usize);
                async move { self.people.ask(node, &name).approve(asked).await.is_ok() }
            })
            .collect();
        while all.next().await.is_some() {}
        self.finish(&who, &signed, &way).await;
        true
    }

    async fn replay(&self, times: u64, chance: &mut StdRng) -> bool {
        let who = self.actor("replay");
        let mut replayed = false;
        for _ in 0..times {
            let at = chance.random_range(0..self.people.node_count());
            let name = who.name();
            let ask = self.people.ask(at, &name);
            if let Some(asked) = self.past_approvals().choose(chance) {
                let _ = ask.approve(asked).await;
                replayed = true;
            }
            if let Some((by, target, request)) = self.past_unlinks().choose(chance) {
                let _ = ask.unlink(&self.with_epoch(by), target, *request).await;
                replayed = true;
            }
            if let Some(shown) = self.past_tickets().choose(chance) {
                let request = kindred_client::request_id(&self.people.env);
                let _ = ask.scan(&self.primary(), (&shown.ticket, &shown.qr.reference), request).await;
                replayed = true;
            }
        }
        replayed
    }

    /// Another account's primary scans the ticket, before or after the intended one. The second scanner also tries to
    /// approve.
    async fn wrong_phone(&self, at: usize, chance: &mut StdRng) -> bool {
        let households = self.people.households();
        let others: Vec<_> = households.iter().filter(|other| other.name != self.name).collect();
        let (Some(other), Some(shown)) = (others.choose(chance), self.open(at).await) else { return false };
        let (who, stranger) = (self.actor("phone x"), other.actor(&format!("phone strays to {}", self.name)));
        let way = LinkOptions::via(at, at);
        if chance.random_bool(0.5) {
            // The other account scans first, so the ticket is bound to it.
            let theirs = other.scan(&stranger, &shown, (&other.primary(), at)).await;
            self.scan(&who, &shown, (&self.primary(), at + 1)).await;
            let Some(by) = theirs else { return false };
            let forged = self.people.approval(&self.primary(), (shown.ticket, shown.qr.device_key), &way);
            let _ = self.people.retry(&who, Route::write(at), async |ask| ask.approve(&forged).await).await;
            let asked = other.people.approval(&by, (shown.ticket, shown.qr.device_key), &way);
            let signed = SignedApproval { shown, asked, by };
            other.finish(&stranger, &signed, &way).await;
        } else {
            let Some(signed) = self.sign(&who, shown.clone(), &way).await else { return false };
            other.scan(&stranger, &shown, (&other.primary(), at + 1)).await;
            let forged = other.people.approval(&other.primary(), (shown.ticket, shown.qr.device_key), &way);
            let _ = other.people.retry(&stranger, Route::write(at), async |ask| ask.approve(&forged).await).await;
            self.finish(&who, &signed, &way).await;
        }
        true
    }

    /// Opens a ticket and leaves it to expire.
    async fn abandon(&self, at: usize, chance: &mut StdRng) -> bool {
        if chance.random_bool(0.2) {
            let Some(shown) = self.open_code(at).await else { return false };
            self.keep_abandoned(shown.name, shown.device, shown.ticket);
            return true;
        }
        let Some(shown) = self.open(at).await else { return false };
        if chance.random_bool(0.5) {
            self.scan(&self.actor("phone y"), &shown, (&self.primary(), at)).await;
        }
        self.keep_abandoned(shown.name, shown.device, shown.ticket);
        true
    }

    /// Approves a key other than the ticket's, as after a man-in-the-middle attack.
    async fn swap_key(&self, at: usize) -> bool {
        let who = self.actor("phone z");
        let Some(shown) = self.open(at).await else { return false };
        let Some(by) = self.scan(&who, &shown, (&self.primary(), at)).await else { return false };
        let key: DeviceKey = self.people.device().key();
        let asked =
            self.people.approval(&by, (shown.ticket, key), &LinkOptions { primary_at: at, ..LinkOptions::default() });
        let told = self.people.retry(&who, Route::write(at), async |ask| ask.approve(&asked).await).await;
        if told.ok().is_some() {
            let text = format!("{}: linked a key that differs from the ticket's", self.name);
            self.people.stage.violates(crate::summary::Violation::new("binding", text));
        }
        true
    }

    /// Sends requests that the client library would never build. They must change nothing.
    async fn send_malformed(&self, at: usize) -> bool {
        let name = format!("{}/garbage", self.name);
        let ask = self.people.ask(at, &name);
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
        let _ = ask.attempt(op, ask.client.validate(short), record::validated).await;
        let phone = self.primary();
        let reference = vec![0xFF; 200];
        let request = kindred_client::request_id(&self.people.env);
        let nobody = kindred_core::id::TicketId([0xFF; 16]);
        let _ = ask.scan(&phone, (&nobody, &reference), request).await;
        let way = LinkOptions { primary_at: at, ..LinkOptions::default() };
        let mut asked = self.people.approval(&phone, (nobody, phone.device.key()), &way);
        asked.message.envelope = vec![1; 100 * 1024].into();
        let _ = ask.approve(&asked).await;
        let stranger = Member { device: self.people.device(), ..phone };
        let target = stranger.session;
        let _ = ask.unlink(&stranger, &target, kindred_client::request_id(&self.people.env)).await;
        true
    }
}
