//! Users who arrive independently of the cluster's replies. Each has a device key that no ticket has had, asks for a
//! ticket and, if it gets one, completes the pairing.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use kindred_client::{Approve, Client, Device, Qr, request_id};
use kindred_core::limits::COMPANION_LIMIT_DEFAULT;
use kindred_core::model::{self, Requester};
use kindred_wire::pb::pairing::v1::OpenTicketReply;
use kindred_wire::reason::{Reason, Retry};
use tokio::time::{Instant, sleep_until, timeout};
use tonic::transport::Channel;

use super::ticket_request::TicketRequest;
use crate::harness::fixtures::{Owner, device_info};
use crate::harness::{Harness, open_channels};
use crate::loadgen::driver::{Pace, RunLength, drive};
use crate::loadgen::schedule::{Arrivals, Schedule};
use crate::loadgen::stats::error_label;
use crate::workloads::pairing::linked_session;

/// A pairing that has a ticket must finish within this time.
const FINISH_WITHIN: Duration = Duration::from_secs(30);
/// Connections to each node for new users, and as many for admitted ones. One carries at most 1,024 calls, and a node
/// holds no refusals on one that is nearly full.
const CONNECTIONS: usize = 64;
/// Users at once. Further arrivals are counted as not offered.
const USERS_MAX: usize = 48_000;
const CAPACITY_IN_FLIGHT: usize = 64;
const LINKS_PER_ACCOUNT: usize = COMPANION_LIMIT_DEFAULT as usize;

#[derive(Clone, Copy)]
pub(super) struct Behaviour {
    pub(super) per_second: f64,
    /// Users have these app versions in turn.
    pub(super) versions: &'static [&'static str],
    /// A user retries OpenTicket at once, ignoring the retry delay, for this long.
    pub(super) retry_for: Duration,
}

#[derive(Default)]
pub(super) struct Tally {
    pub(super) duration: Duration,
    /// Users who started within the duration.
    pub(super) offered: u64,
    /// Attempts to open a ticket, including retries.
    pub(super) attempts: u64,
    pub(super) admitted: u64,
    /// Admitted pairings that finished within [`FINISH_WITHIN`].
    pub(super) finished: u64,
    /// Pairings that finished within the duration.
    pub(super) linked: u64,
    /// Users who did not link, by their last error.
    pub(super) errors: BTreeMap<String, u64>,
}

pub(super) struct Users<'a> {
    harness: &'a Harness<'a>,
    /// Both are indexed by connection number, then node.
    channels: Vec<Vec<Channel>>,
    clients: Vec<Vec<Client>>,
    /// Keys that were derived in advance, and those of refused users, of whom a node remembers nothing.
    unused_keys: RefCell<Vec<Device>>,
    /// By home region: one entry for each link that an account has room for.
    vacancies: RefCell<Vec<Vec<Owner>>>,
    count: Cell<usize>,
}

impl<'a> Users<'a> {
    pub(super) fn new(harness: &'a Harness<'a>) -> anyhow::Result<Self> {
        let clients = (0..CONNECTIONS).map(|_| harness.single_attempt_clients()).collect::<anyhow::Result<_>>()?;
        let vacancies = RefCell::new(vec![Vec::new(); harness.fixtures.homes]);
        let channels = open_channels(&harness.net, &harness.cluster.gateways(), CONNECTIONS)?;
        Ok(Self { harness, channels, clients, unused_keys: RefCell::default(), vacancies, count: Cell::new(0) })
    }

    /// Derives the keys of `users` who are present at once, because that costs as much as their signatures.
    pub(super) fn prepare_keys(&self, users: f64) {
        self.unused_keys.borrow_mut().resize_with(USERS_MAX.min(users as usize), || self.new_key());
    }

    fn new_key(&self) -> Device {
        Device::new(&self.harness.fixtures.env.random(), self.harness.fixtures.cluster)
    }

    /// Registers accounts until there is room for `per_second` links over `duration`.
    pub(super) async fn reserve(&self, per_second: f64, duration: Duration) -> anyhow::Result<()> {
        let vacant: usize = self.vacancies.borrow().iter().map(Vec::len).sum();
        let missing = ((per_second * duration.as_secs_f64()) as usize).saturating_sub(vacant);
        let accounts = missing.div_ceil(LINKS_PER_ACCOUNT).next_multiple_of(self.harness.fixtures.homes);
        let owners = self.harness.register_owners(accounts).await?;
        // The links of one account are far apart.
        for owner in std::iter::repeat_n(&owners, LINKS_PER_ACCOUNT).flatten() {
            self.vacancies.borrow_mut()[owner.home].push(owner.clone());
        }
        Ok(())
    }

    /// Pairings per second in a closed loop of `count` pairings.
    pub(super) async fn capacity(&self, count: usize) -> anyhow::Result<f64> {
        self.reserve(count as f64, Duration::from_secs(1)).await?;
        let tally = RefCell::default();
        let now = Instant::now();
        let behaviour = Behaviour { per_second: 0.0, versions: &["2.0.0"], retry_for: FINISH_WITHIN };
        let call = async |_: usize, ()| self.pair(behaviour, &tally, now).await.map(|()| None);
        let stats = drive(&Pace::Closed(CAPACITY_IN_FLIGHT), RunLength::Calls(count as u64), || Some(()), call).await?;
        anyhow::ensure!(stats.succeeded() > 0, "no pairing succeeded: {:?}", stats.errors);
        Ok(stats.per_second())
    }

    /// Starts users for `duration`, and returns once all have finished.
    pub(super) async fn arrive(&self, behaviour: Behaviour, duration: Duration) -> Tally {
        let from = Instant::now();
        let tally = RefCell::new(Tally { duration, ..Tally::default() });
        let user = async || {
            if let Err(label) = self.pair(behaviour, &tally, from + duration).await {
                *tally.borrow_mut().errors.entry(label).or_default() += 1;
            }
        };
        let starts = Schedule::new(Arrivals::Poisson, behaviour.per_second, self.count.get() as u64).starts();
        let mut starts = starts.take_while(|at| *at < duration).peekable();
        let mut pending = FuturesUnordered::new();
        while let Some(next) = starts.peek().filter(|_| from.elapsed() < duration) {
            tokio::select! {
                biased;
                () = sleep_until(from + *next) => {}
                Some(()) = pending.next() => continue,
            }
            while starts.next_if(|at| *at <= from.elapsed()).is_some() {
                if pending.len() < USERS_MAX {
                    tally.borrow_mut().offered += 1;
                    pending.push(user());
                }
            }
        }
        while pending.next().await.is_some() {}
        drop(pending);
        tally.into_inner()
    }

    async fn pair(&self, behaviour: Behaviour, tally: &RefCell<Tally>, until: Instant) -> Result<(), String> {
        let number = self.count.replace(self.count.get() + 1);
        let fixtures = &self.harness.fixtures;
        let home = number % fixtures.homes;
        let turn = number / fixtures.homes;
        let connection = turn / behaviour.versions.len() % CONNECTIONS;
        let channel = &self.channels[connection][home];
        let client = &self.clients[connection][home];
        let app_version = behaviour.versions[turn % behaviour.versions.len()].to_owned();
        let requester = Requester { device: model::Device { app_version, ..device_info("web") }, location: "".into() };
        let companion = self.unused_keys.borrow_mut().pop().unwrap_or_else(|| self.new_key());
        let mut request = TicketRequest::new(channel, &companion, requester, request_id(fixtures.env));
        let open = async || {
            tally.borrow_mut().attempts += 1;
            request.send().await.map_err(kindred_client::Error::from)
        };
        let opened = retry(behaviour.retry_for, open).await;
        if opened.as_ref().is_err_and(|label| label == Reason::Overloaded.name()) {
            self.unused_keys.borrow_mut().push(companion);
        }
        let opened = opened?;
        tally.borrow_mut().admitted += 1;
        // Boxed, so that the many users who are refused stay small.
        let finish = timeout(FINISH_WITHIN, Box::pin(self.finish(client, home, opened)));
        finish.await.map_err(|_| "admitted but too slow".to_owned())??;
        let mut tally = tally.borrow_mut();
        tally.finished += 1;
        tally.linked += u64::from(Instant::now() < until);
        Ok(())
    }

    async fn finish(&self, client: &Client, home: usize, opened: OpenTicketReply) -> Result<(), String> {
        let owner = self.vacancies.borrow_mut()[home].pop().ok_or("the benchmark ran out of accounts")?;
        let qr = Qr::parse(&opened.qr_payload).ok_or("malformed QR code")?;
        let ticket = qr.ticket().ok_or("malformed QR code")?;
        let scan = request_id(self.harness.fixtures.env);
        let approve = request_id(self.harness.fixtures.env);
        let approved = async {
            retry(FINISH_WITHIN, async || client.scan(&mut owner.primary.clone(), &qr.reference, scan).await).await?;
            let approval = Approve { ticket, device_key: qr.device_key, replaces: None, envelope: Vec::new() };
            retry(FINISH_WITHIN, async || client.approve(&owner.primary, &approval, approve).await).await
        };
        futures::try_join!(approved, linked_session(client, &ticket, opened.watch_secret)).map(drop)
    }
}

/// Repeats a call without backoff while it fails for a temporary reason.
async fn retry<T>(
    within: Duration,
    mut call: impl AsyncFnMut() -> Result<T, kindred_client::Error>,
) -> Result<T, String> {
    let started = Instant::now();
    loop {
        let error = match call().await {
            Ok(reply) => return Ok(reply),
            Err(error) => error,
        };
        let is_temporary = error.reason().is_none_or(|r| matches!(r.retry(), Retry::After | Retry::SameRequestId));
        if !is_temporary || started.elapsed() >= within {
            return Err(error_label(error));
        }
        // A call on a broken connection fails without ever yielding.
        tokio::task::yield_now().await;
    }
}
