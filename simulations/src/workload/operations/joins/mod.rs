//! Devices join by a login, link by a code without an account, and reach the end of their lifetimes, while their
//! account migrates (I49 to I54). Half of the accounts begin without a phone.
//!
//! An attempt without a reply may still add a session, so no check assumes that the clients know every session. An
//! account's known companions are those without a lifetime, and its `primary()` is its first device until it has a
//! phone.

mod codes;
mod lifetimes;

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use kindred_client::{Device, JoinOptions, LinkedDevice, request_id};
use kindred_core::id::AccountId;
use kindred_node::JoinMode;
use kindred_recorder::driver::{Actor, Driver, Reply, Route, TestAccount, device_info};
use kindred_wire::pb::session::v1::{ListSessionsReply, Role, SessionRecord};
use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use tokio::time::sleep;

use super::side_account::{OLD_LOGIN_AGE, SideAccount, operator, side_driver};
use crate::workload::clients::Clients;
use crate::workload::run_state::Phase;
use crate::workload::spec::WorkloadSpec;

const RULE: &str = "join";
const REJOIN_RULE: &str = "signed_out_device_rejoins";
const NAME_RULE: &str = "account_name";
pub const RULES: [&str; 5] = [RULE, REJOIN_RULE, NAME_RULE, codes::RULE, lifetimes::RULE];

/// Begins the id of each of these accounts.
pub const PREFIX: &str = "joiner";

const RNG_STREAM: u64 = 1_296;
const CONCURRENT_ACCOUNTS: u64 = 3;
const COMPANION_LIMIT: usize = 4;
const OWNER_NAME: &str = "Zoë <b>";

#[derive(Clone, Copy)]
enum Step {
    LeaveAndReturn,
    TypeCode,
    Expire,
}

/// Runs until the fault phase ends.
pub async fn run(clients: &Clients, spec: &WorkloadSpec) {
    let driver = side_driver(clients);
    let run_accounts = async |task: u64| {
        let mut rng = spec.rng(RNG_STREAM + task);
        for number in 0_u64.. {
            sleep(Duration::from_millis(rng.random_range(1_000..8_000))).await;
            let name = format!("{PREFIX}{task}.{number}");
            let home = rng.random_range(0..driver.regions.len());
            let recoveries = clients.run_state.disturbances.recoveries();
            let has_phone = (task + number).is_multiple_of(2);
            let account = match has_phone {
                true => TestAccount::register(&driver, &name, home).await,
                false => create_by_join(&driver, &name, home).await,
            };
            if let Some(account) = account {
                let account = SideAccount { clients, driver: &driver, account, rng: StdRng::from_rng(&mut rng) };
                Box::pin(account.add_devices(spec.join, has_phone, recoveries)).await;
            }
        }
    };
    tokio::select! {
        biased;
        () = clients.run_state.wait(Phase::Heal) => {}
        _ = join_all((0..CONCURRENT_ACCOUNTS).map(|task| Box::pin(run_accounts(task)))) => {}
    }
}

async fn create_by_join(driver: &Arc<Driver>, name: &str, home: usize) -> Option<TestAccount> {
    let id = AccountId::new(name.as_bytes())?;
    let device = driver.device();
    let info = device_info("web", name);
    let options = JoinOptions::default().in_region(&driver.regions[home]);
    let request = request_id(&driver.env);
    let actor = Actor::new(format!("{name}/browser"));
    let join = driver.retry(&actor, Route::write(home + 1), async |caller| {
        caller.client.clone().with_account_name(OWNER_NAME).join(&device, &id, &info, &options, request).await
    });
    let reply = Box::pin(join).await;
    let account = TestAccount::new(driver, name, home, reply.ok()?);
    account.add(account.primary());
    Some(account)
}

impl SideAccount<'_> {
    async fn add_devices(mut self, mode: JoinMode, has_phone: bool, recoveries: u64) -> Option<()> {
        let may_join = mode == JoinMode::Allowed || !has_phone;
        if has_phone {
            let id = self.account.account.clone();
            self.call(async |it, request| operator(it, &id, request).set_name(OWNER_NAME).await).await.ok()?;
        }
        // A node may drop a login's name rather than fail the login.
        let is_named = has_phone || !self.listing().await?.account_name.is_empty();
        let mut steps = [Step::LeaveAndReturn, Step::TypeCode, Step::Expire];
        steps.shuffle(&mut self.rng);
        for step in steps {
            match step {
                Step::LeaveAndReturn if may_join => _ = Box::pin(self.leave_and_return()).await,
                Step::LeaveAndReturn => Box::pin(self.join_without_approval()).await,
                Step::TypeCode => _ = Box::pin(self.contest_code()).await,
                Step::Expire => _ = Box::pin(self.use_shared_computer(may_join)).await,
            }
            let name = self.listing().await?.account_name;
            self.expect(NAME_RULE, name == OWNER_NAME || !is_named, "the account has lost its name");
        }
        if may_join {
            Box::pin(self.join_past_limit()).await;
        }
        if !has_phone {
            Box::pin(self.log_in_without_wait(recoveries)).await;
        }
        Box::pin(self.link_through_temporary_session()).await
    }

    /// A device joins, logs out, and tries to return with what it still holds.
    async fn leave_and_return(&mut self) -> Option<()> {
        let joined = self.join(0).await?;
        let again = self.send_join(&joined.device, Duration::ZERO, 0).await.ok()?;
        self.expect(RULE, again.session == joined.session, "a repeated join has added a second session");
        self.call(async |it, request| it.unlink(&joined, &joined.session, request).await).await.ok()?.tombstone?;
        self.maybe_migrate().await;
        let reply = self.send_join(&joined.device, Duration::ZERO, 0).await;
        self.expect_refusal(REJOIN_RULE, &reply, "the key of an ended session has joined");
        let reply = self.send_join(&self.driver.device(), OLD_LOGIN_AGE, 0).await;
        self.expect_refusal(REJOIN_RULE, &reply, "a login from before a sign-out has joined");
        Some(())
    }

    async fn join_without_approval(&mut self) {
        let reply = self.send_join(&self.driver.device(), Duration::ZERO, 0).await;
        self.expect_refusal(RULE, &reply, "a device has joined without the approval that the operator requires");
    }

    /// Neither a join at the limit nor the newest device can end a sibling.
    async fn join_past_limit(&mut self) -> Option<()> {
        while self.account.companions().len() <= COMPANION_LIMIT
            && let Some(joined) = self.join(0).await
        {
            self.account.add(joined);
        }
        let companions = self.account.companions();
        self.expect(RULE, companions.len() <= COMPANION_LIMIT, "a device has joined beyond the companion limit");
        if let [oldest, .., newest] = &companions[..] {
            let reply = self.call(async |it, request| it.unlink(newest, &oldest.session, request).await).await;
            self.expect_refusal(RULE, &reply, "a device in quarantine has ended a sibling");
        }
        let listing = self.listing().await?;
        let are_live = companions.iter().chain([&self.account.primary()]).all(|it| record(&listing, it).is_some());
        self.expect(RULE, are_live, "a session has ended while others joined");
        Some(())
    }

    /// Joins with a new key and a fresh login.
    async fn join(&mut self, lifetime_ms: u64) -> Option<LinkedDevice> {
        let joined = self.send_join(&self.driver.device(), Duration::ZERO, lifetime_ms).await.ok()?;
        let listing = self.listing().await?;
        let is_as_asked = record(&listing, &joined)
            .map_or(lifetime_ms > 0, |it| it.joined && it.role() == Role::Companion && it.lifetime_ms == lifetime_ms);
        self.expect(RULE, is_as_asked, "a join is not listed as a companion with the lifetime that it asked for");
        Some(joined)
    }

    async fn send_join(&mut self, device: &Device, login_age: Duration, lifetime_ms: u64) -> Reply<LinkedDevice> {
        let id = self.account.account.clone();
        let info = device_info("web", "joined");
        let lifetime = Duration::from_millis(lifetime_ms);
        self.call(async |caller, request| {
            let client = caller.client.clone().with_login_age(login_age).with_session_lifetime(lifetime);
            client.join(device, &id, &info, &JoinOptions::default(), request).await
        })
        .await
    }

    async fn listing(&mut self) -> Option<ListSessionsReply> {
        let id = self.account.account.clone();
        self.call(async |caller, _| caller.list(&id).await).await.ok()
    }

    fn expect_refusal<T>(&self, rule: &str, reply: &Reply<T>, otherwise: &str) {
        if !matches!(reply, Reply::Unknown) {
            self.expect(rule, matches!(reply, Reply::Refused(_)), otherwise);
        }
    }
}

fn record<'a>(listing: &'a ListSessionsReply, device: &LinkedDevice) -> Option<&'a SessionRecord> {
    listing.sessions.iter().find(|it| it.session[..] == device.session.0[..])
}
