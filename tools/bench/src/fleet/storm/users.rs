//! Users who arrive independently of the replies, and try until their browser is linked.
//!
//! The generator must be cheaper than the servers. So the users are behind a load balancer, their browsers have
//! Ed25519 keys that are derived in advance, and neither device watches its account.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use kindred_client::{Device, KeyType, LinkedDevice};
use kindred_core::limits::COMPANION_LIMIT_MAX;
use tokio::task::spawn_local;
use tokio::time::{Instant, sleep, timeout};

use crate::fleet::meter::{Timings, arrivals};
use crate::fleet::network::Network;
use crate::fleet::population::{SESSIONS_DIFFER, link};
use crate::fleet::report::{Counts, Figure, Round};
use crate::fleet::sdk::{Failure, Session};
use crate::loadgen::driver::{Pace, RunLength, drive};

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

pub(super) struct Users {
    network: Network,
    phones: Vec<Session>,
    keys: RefCell<Vec<Device>>,
    count: Cell<usize>,
    failures: RefCell<Counts>,
}

/// The users of one phase.
pub(super) struct Crowd {
    arrived: Cell<usize>,
    /// How late the generator started each user.
    pub(super) start_delays: Timings,
    /// Of those who are served.
    waits: RefCell<Vec<Duration>>,
    served_reloaders: Cell<usize>,
}

impl Users {
    pub(super) fn new(network: Network, phones: Vec<LinkedDevice>) -> Self {
        let phones =
            phones.into_iter().map(|phone| Session::new(network.client(phone.device.clone()), phone)).collect();
        Self { network, phones, keys: RefCell::default(), count: Cell::new(0), failures: RefCell::default() }
    }

    /// The retries and the failures since the previous call.
    pub(super) fn take_counts(&self) -> (Counts, Counts) {
        (self.network.context.retries.take(), self.failures.take())
    }

    pub(super) fn requests(&self) -> u64 {
        self.network.context.requests.get()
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
        let call = async |_: usize, ()| self.pair(None).await.map(|()| None).map_err(|Failure(cause)| cause);
        let started = Instant::now();
        let pace = Pace::Closed(in_flight);
        let run = drive(&pace, RunLength::Time(length), || Some(()), call);
        let stats = timeout(length + FINISH_TIMEOUT, run).await.context("pairings at capacity did not finish")??;
        ensure!(stats.failed() == 0, "pairings at capacity failed: {:?}", stats.errors);
        // In a very short phase, no pairing may finish within the window.
        Ok(stats.per_second().max(stats.completed as f64 / started.elapsed().as_secs_f64()))
    }

    /// Starts users for `length`. They go on afterwards, until the round ends.
    pub(super) async fn arrive(self: &Rc<Self>, per_second: f64, length: Duration) -> anyhow::Result<Rc<Crowd>> {
        let crowd = Rc::new(Crowd {
            arrived: Cell::new(0),
            start_delays: Timings::new()?,
            waits: RefCell::default(),
            served_reloaders: Cell::new(0),
        });
        let start = async |scheduled| {
            let reloads = crowd.arrived.replace(crowd.arrived.get() + 1).is_multiple_of(USERS_PER_RELOADER);
            spawn_local(self.clone().visit(crowd.clone(), scheduled, reloads));
        };
        futures::join!(arrivals(per_second, 2, |at| at < length, start), sleep(length));
        Ok(crowd)
    }

    async fn visit(self: Rc<Self>, crowd: Rc<Crowd>, scheduled: Instant, reloads: bool) {
        crowd.start_delays.record_since(scheduled);
        while let Err(Failure(cause)) = self.pair(reloads.then_some(RELOAD_AFTER)).await {
            let counts = if cause == SESSIONS_DIFFER { &self.failures } else { &self.network.context.retries };
            counts.borrow_mut().add(format!("a user started over after {cause}"));
            sleep(ERROR_PAUSE).await;
        }
        crowd.waits.borrow_mut().push(scheduled.elapsed());
        crowd.served_reloaders.update(|count| count + usize::from(reloads));
    }

    async fn pair(&self, reload_after: Option<Duration>) -> Result<(), Failure> {
        let phone = &self.phones[self.count.replace(self.count.get() + 1) % self.phones.len()];
        let key = self.keys.borrow_mut().pop().unwrap_or_else(|| self.network.new_key(KeyType::Ed25519));
        link(self.network.client(key), phone, reload_after).await.map(drop)
    }
}

impl Crowd {
    pub(super) fn served(&self) -> f64 {
        self.waits.borrow().len() as f64
    }

    pub(super) async fn wait_served(&self) {
        while self.served() < self.arrived.get() as f64 {
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Records who has been served so far, and after how long.
    pub(super) fn record(&self, round: &mut Round) {
        let arrived = self.arrived.get().max(1);
        let reloaders = arrived.div_ceil(USERS_PER_RELOADER);
        round.record(Figure::GatewayServed, self.served() / arrived as f64);
        round.record(Figure::GatewayReloadersServed, self.served_reloaders.get() as f64 / reloaders as f64);
        let mut waits = self.waits.borrow_mut();
        waits.sort_unstable();
        if let Some(longest) = waits.last() {
            round.record(Figure::GatewayWaitP50, waits[waits.len() / 2].as_secs_f64());
            round.record(Figure::GatewayWaitMax, longest.as_secs_f64());
        }
    }
}
