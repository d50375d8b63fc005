//! The users of the rollout, who link devices at a steady pace, and the gateway that validates their sessions.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use kindred_check::Level;
use kindred_client::{Device, Error, Qr, request_id};
use kindred_core::id::TicketId;
use kindred_core::model::{Device as DeviceInfo, Requester};
use kindred_health::diagnosis::Report;
use kindred_health::snapshot::Stage;
use kindred_recorder::DisplayedTicket;
use kindred_recorder::driver::{Actor, LinkOptions, Reply, Route, TestAccount};
use kindred_wire::reason::Reason;
use tokio::time::{MissedTickBehavior, interval, sleep};

use crate::harness::Harness;

/// The platform and version of consecutive companions.
pub(super) const APPS: [(&str, &str); 7] = [
    ("web", "5.2.0"),
    ("android", "3.8.1"),
    ("web", "5.3.1"),
    ("desktop", "1.14.0"),
    ("web", "5.3.1"),
    ("android", "3.9.0"),
    ("desktop", "1.14.0"),
];
/// Users who link at the same time. Each waits for its link, so a slow machine gets less traffic.
const USERS: usize = 6;
const LINK_INTERVAL: Duration = Duration::from_millis(700);
/// Below the default companion limit, even if a refused device is added later.
const LINKS_PER_ACCOUNT: usize = 3;
const VALIDATE_INTERVAL: Duration = Duration::from_millis(100);

/// A device that wants to link.
#[derive(Clone)]
pub(super) struct Companion {
    device: Device,
    name: String,
    app: (&'static str, &'static str),
    region: usize,
}

pub(super) struct Traffic<'a> {
    harness: &'a Harness,
    accounts: Cell<usize>,
    companions: Cell<usize>,
    pub(super) linked: Cell<u64>,
    pub(super) linked_since_refusal: Cell<u64>,
    /// The devices that the policy refused, each with what it would send to Diagnose.
    pub(super) refused: RefCell<Vec<(Companion, Report)>>,
}

impl<'a> Traffic<'a> {
    pub(super) fn new(harness: &'a Harness) -> Self {
        let (accounts, companions, linked, linked_since_refusal, refused) = Default::default();
        Self { harness, accounts, companions, linked, linked_since_refusal, refused }
    }

    /// Runs until the harness ends.
    pub(super) async fn run(&self) {
        let users = futures::future::join_all((0..USERS).map(|user| self.run_user(user % self.harness.node_count())));
        tokio::join!(users, self.run_gateway());
    }

    async fn run_user(&self, region: usize) {
        let mut pace = interval(LINK_INTERVAL);
        pace.set_missed_tick_behavior(MissedTickBehavior::Delay);
        while !self.harness.is_over() {
            let account = self.register(region).await;
            for _ in 0..LINKS_PER_ACCOUNT {
                pace.tick().await;
                let Some(account) = account.as_ref().filter(|_| !self.harness.is_over()) else { break };
                let number = self.companions.replace(self.companions.get() + 1);
                let name = format!("companion {number}");
                let app = APPS[number % APPS.len()];
                let companion = Companion { device: self.harness.device(), name, app, region };
                match self.link(account, &companion).await {
                    Reply::Refused(error) if error.reason() == Some(Reason::ClientOutdated) => {
                        let report = self.report(&companion, &error);
                        self.refused.borrow_mut().push((companion, report));
                        self.linked_since_refusal.set(0);
                    }
                    // The cluster counts every other outcome, and the history has it.
                    _ => {}
                }
            }
        }
    }

    /// Validates one session after another. The checkers judge the verdicts from the history.
    async fn run_gateway(&self) {
        for turn in (0_usize..).take_while(|_| !self.harness.is_over()) {
            if let Some(known) = self.harness.recent_session(turn * 7 % self.harness.session_count().max(1)) {
                let client = self.harness.recording(turn, "gateway");
                let _ = client.validate((&known.account, known.session), Level::Linearizable).await;
            }
            sleep(VALIDATE_INTERVAL).await;
        }
    }

    /// Links a device that was refused earlier, with the same key and so the same hash bucket.
    pub(super) async fn retry(&self, companion: &Companion) -> bool {
        let Some(account) = self.register(companion.region).await else { return false };
        self.link(&account, companion).await.ok().is_some()
    }

    async fn register(&self, region: usize) -> Option<TestAccount> {
        let number = self.accounts.replace(self.accounts.get() + 1);
        TestAccount::register(&self.harness.driver, &format!("user-{number}"), region).await
    }

    async fn link(&self, account: &TestAccount, companion: &Companion) -> Reply<()> {
        let Companion { device, name, app: (platform, app_version), region } = companion.clone();
        let info = DeviceInfo {
            platform: platform.into(),
            app_version: app_version.into(),
            display_name: name.clone().into(),
        };
        let requester = Requester { device: info, location: self.harness.regions[region].clone() };
        let request = request_id(&self.harness.env);
        let actor = Actor::new(&name);
        let route = Route { is_pinned: true, ..Route::write(region) };
        let opening = self.harness.retry(&actor, route, async |client| client.open(&device, &requester, request).await);
        let opened = match opening.await {
            Reply::Ok(opened) => opened,
            Reply::Refused(error) => return Reply::Refused(error),
            Reply::Unknown => return Reply::Unknown,
        };
        let Some((ticket, qr)) = TicketId::from_slice(&opened.ticket).zip(Qr::parse(&opened.qr_payload)) else {
            return Reply::Unknown;
        };
        let phone = account.actor(&format!("phone for {name}"));
        let options = LinkOptions::via(region, region);
        let displayed = DisplayedTicket { name, device, ticket, qr, payload: opened.qr_payload };
        let Some(signed) = account.sign(&phone, displayed, &options).await else { return Reply::Unknown };
        if account.finish(&phone, &signed, &options).await.is_none() {
            return Reply::Unknown;
        }
        self.linked.set(self.linked.get() + 1);
        self.linked_since_refusal.set(self.linked_since_refusal.get() + 1);
        Reply::Ok(())
    }

    fn report(&self, companion: &Companion, error: &Error) -> Report {
        Report {
            stage: Stage::Open,
            error: error.reason().map(Reason::name).unwrap_or_default().to_owned(),
            region: self.harness.regions[companion.region].clone(),
            platform: companion.app.0.to_owned(),
            app_version: companion.app.1.to_owned(),
            policy_version: error.number("policy_version"),
            ..Report::default()
        }
    }
}
