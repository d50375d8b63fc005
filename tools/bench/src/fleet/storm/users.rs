//! Users who arrive independently of the replies, and try until their browser is linked.
//!
//! The generator must be cheaper than the servers. So the users are behind a load balancer, their browsers have
//! Ed25519 keys that are derived in advance, and neither device watches its account.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context as _, anyhow, ensure};
use kindred_client::{Device, KeyType, LinkedDevice};
use kindred_core::limits::COMPANION_LIMIT_MAX;
use tokio::task::spawn_local;
use tokio::time::{Instant, sleep, timeout};

use crate::devices::{Failure, Network, SESSIONS_DIFFER, Session, link};
use crate::harness::load::{Latencies, RunLength, closed_loop, open_loop};
use crate::harness::report::{Counts, Figure, Incidents, Round, Unit};

/// For the closed loop's last pairings.
const FINISH_TIMEOUT: Duration = Duration::from_secs(60);
/// One in so many users reloads a page that has shown no code for [`RELOAD_AFTER`], again and again.
const USERS_PER_RELOADER: usize = 4;
const RELOAD_AFTER: Duration = Duration::from_secs(10);
/// A user whose pairing ends in an error starts a new one after this time.
const ERROR_PAUSE: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// A waiting user takes about 10 KiB.
const USERS_MAX: usize = 500_000;
/// Leaves room for pairings that are repeated.
const LINKS_PER_ACCOUNT_MAX: usize = COMPANION_LIMIT_MAX as usize * 3 / 4;

const SERVED: Figure = Figure::new("gateway_storm_served_share", "Users who were linked in the end", Unit::Share);
const WAIT_P50: Figure = Figure::new("gateway_storm_wait_p50_s", "A user's wait, median", Unit::Seconds);
const WAIT_MAX: Figure = Figure::new("gateway_storm_wait_max_s", "A user's wait, longest", Unit::Seconds);

pub(super) struct Users {
    network: Network,
    phones: Vec<Session>,
    keys: RefCell<Vec<Device>>,
    count: Cell<usize>,
    failures: RefCell<Counts>,
}

/// The users of one phase.
#[derive(Default)]
pub(super) struct Crowd {
    arrived: Cell<usize>,
    /// How late the generator started each user.
    pub(super) start_delays: Latencies,
    /// Of those who are served.
    waits: Latencies,
}

impl Users {
    pub(super) fn new(network: Network, phones: Vec<LinkedDevice>) -> Self {
        let phones =
            phones.into_iter().map(|phone| Session::new(network.client(phone.device.clone()), phone)).collect();
        Self { network, phones, keys: RefCell::default(), count: Cell::new(0), failures: RefCell::default() }
    }

    /// Those since the previous call.
    pub(super) fn take_incidents(&self) -> Incidents {
        Incidents { retries: self.network.context.retries.take(), failures: self.failures.take() }
    }

    /// Derives the keys of `users` more users, and checks that the accounts have room for them.
    pub(super) fn prepare(&self, users: f64) -> anyhow::Result<()> {
        let users = users as usize;
        ensure!(users <= USERS_MAX, "the storm would have more than {USERS_MAX} users; lower --seconds or --factor");
        let accounts = (self.count.get() + users).div_ceil(LINKS_PER_ACCOUNT_MAX);
        ensure!(accounts <= self.phones.len(), "the storm needs more accounts; raise --stored-accounts to {accounts}");
        self.keys.borrow_mut().resize_with(users, || self.network.new_key(KeyType::Ed25519));
        Ok(())
    }

    /// Pairings per second in a closed loop.
    pub(super) async fn capacity(&self, in_flight: usize, length: Duration) -> anyhow::Result<f64> {
        let call = async |_, _| self.pair(None).await.map_err(|Failure(cause)| anyhow!(cause));
        let load = timeout(length + FINISH_TIMEOUT, closed_loop(in_flight, RunLength::Time(length), call));
        Ok(load.await.context("pairings at capacity did not finish")?.context("pair at capacity")?.per_second)
    }

    /// Starts users for `length`. They go on afterwards, until the round ends.
    pub(super) async fn arrive(self: &Rc<Self>, per_second: f64, length: Duration) -> Rc<Crowd> {
        let crowd = Rc::new(Crowd::default());
        let start = async |scheduled| {
            let reloads = crowd.arrived.replace(crowd.arrived.get() + 1).is_multiple_of(USERS_PER_RELOADER);
            spawn_local(self.clone().visit(crowd.clone(), scheduled, reloads));
        };
        futures::join!(open_loop(per_second, 2, |at| at < length, start), sleep(length));
        crowd
    }

    async fn visit(self: Rc<Self>, crowd: Rc<Crowd>, scheduled: Instant, reloads: bool) {
        crowd.start_delays.record_since(scheduled);
        while let Err(Failure(cause)) = self.pair(reloads.then_some(RELOAD_AFTER)).await {
            let counts = if cause == SESSIONS_DIFFER { &self.failures } else { &self.network.context.retries };
            counts.borrow_mut().add(format!("a user started over after {cause}"));
            sleep(ERROR_PAUSE).await;
        }
        crowd.waits.record_since(scheduled);
    }

    async fn pair(&self, reload_after: Option<Duration>) -> Result<(), Failure> {
        let phone = &self.phones[self.count.replace(self.count.get() + 1) % self.phones.len()];
        let key = self.keys.borrow_mut().pop().unwrap_or_else(|| self.network.new_key(KeyType::Ed25519));
        link(self.network.client(key), phone, reload_after).await.map(drop)
    }
}

impl Crowd {
    pub(super) fn served(&self) -> f64 {
        self.waits.count() as f64
    }

    pub(super) async fn wait_served(&self) {
        while self.served() < self.arrived.get() as f64 {
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Records who has been served so far, and after how long.
    pub(super) fn record(&self, round: &mut Round) {
        round.record(SERVED, self.served() / self.arrived.get().max(1) as f64);
        round.record_quantile(WAIT_P50, &self.waits, 0.5);
        round.record_quantile(WAIT_MAX, &self.waits, 1.0);
    }
}
