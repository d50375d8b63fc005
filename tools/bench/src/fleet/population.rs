//! The connected devices and open QR pages of one round, and what their users do.

use std::cell::{Cell, RefCell};
use std::net::Ipv4Addr;
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use kindred_client::{Device, KeyType, LinkedDevice};
use kindred_core::env::Env;
use kindred_core::id::ClusterId;
use tokio::sync::oneshot;
use tokio::task::spawn_local;
use tokio::time::{Instant, sleep_until, timeout};

use super::args::Sdk;
use super::gateway::LOAD_BALANCER;
use super::report::Counts;
use super::sdk::{Client, Context, Failure, Session, State, show_qr_code};
use super::transport::{Connection, Endpoint};
use crate::harness::bulk_import::TestAccount;
use crate::harness::progress;

/// Devices that make their first connection at the same time.
const CONNECT_CONCURRENCY: usize = 64;
/// An operation that takes longer has failed.
const OPERATION_TIMEOUT: Duration = Duration::from_secs(60);

/// Gives each new device an address and a connection.
pub(super) struct Network {
    context: Rc<Context>,
    endpoint: Rc<Endpoint>,
    cluster: ClusterId,
    devices_per_connection: u32,
    devices: Cell<u32>,
    /// The load balancer's newest connection.
    shared: RefCell<Option<Rc<Connection>>>,
}

impl Network {
    pub(super) fn new(
        env: &Env,
        sdk: Sdk,
        endpoint: Rc<Endpoint>,
        cluster: ClusterId,
        devices_per_connection: u32,
    ) -> Self {
        let context = Rc::new(Context::new(env.clone(), sdk));
        Self { context, endpoint, cluster, devices_per_connection, devices: Cell::new(0), shared: RefCell::default() }
    }

    fn client(&self, device: Device) -> Client {
        let number = self.devices.replace(self.devices.get() + 1);
        let connect = |source| Rc::new(Connection::new(self.endpoint.clone(), source));
        if self.devices_per_connection == 1 {
            return Client::new(self.context.clone(), connect(address(number)), None, device);
        }
        let mut shared = self.shared.borrow_mut();
        shared.take_if(|_| number.is_multiple_of(self.devices_per_connection));
        let connection = shared.get_or_insert_with(|| connect(LOAD_BALANCER)).clone();
        Client::new(self.context.clone(), connection, Some(address(number).to_string()), device)
    }

    fn new_browser(&self) -> Client {
        self.client(Device::with_key_type(KeyType::P256, &self.context.env.random(), self.cluster))
    }
}

/// A loopback address outside 127.0.0.0/16. Successive numbers are in different /24 networks, which admission control
/// limits as one client.
pub(super) fn address(number: u32) -> Ipv4Addr {
    const NETWORKS: u32 = 254 * 256;
    Ipv4Addr::from_bits(Ipv4Addr::new(127, 1, 0, 1).to_bits() + ((number % NETWORKS) << 8) + number / NETWORKS)
}

pub(super) struct Account {
    phone: Rc<Session>,
    browser: Rc<Session>,
}

pub(super) struct Population {
    network: Rc<Network>,
    /// Accounts whose devices stay connected. Their phones also approve the pairings.
    pub(super) fleet: Vec<Account>,
    /// Accounts whose browsers are unlinked, one after the other.
    pub(super) spare: Vec<Account>,
    renewals: Cell<usize>,
    pairings: Cell<usize>,
    unlinks: Cell<usize>,
    failures: Rc<RefCell<Counts>>,
}

impl Population {
    pub(super) fn new(network: Network) -> Self {
        let network = Rc::new(network);
        let failures = Rc::default();
        let [renewals, pairings, unlinks] = Default::default();
        Self { network, fleet: Vec::new(), spare: Vec::new(), renewals, pairings, unlinks, failures }
    }

    /// The retries and the failures since the previous call.
    pub(super) fn take_counts(&self) -> (Counts, Counts) {
        (self.network.context.retries.take(), self.failures.take())
    }

    /// Connects each account's phone and browser, and returns when all of them watch their accounts.
    pub(super) async fn connect(&self, accounts: Vec<TestAccount>) -> anyhow::Result<Vec<Account>> {
        let bar = progress(accounts.len(), "accounts connected");
        let connected = stream::iter(accounts).map(async |mut account: TestAccount| {
            let browser = account.companions.pop().context("an imported account has no browser")?;
            let phone = self.connect_device(account.primary).await?;
            let browser = self.connect_device(browser).await?;
            bar.inc(1);
            anyhow::Ok(Account { phone, browser })
        });
        let connected = connected.buffer_unordered(CONNECT_CONCURRENCY).try_collect().await;
        bar.finish_and_clear();
        connected
    }

    async fn connect_device(&self, linked: LinkedDevice) -> anyhow::Result<Rc<Session>> {
        let session = Rc::new(Session::new(self.network.client(linked.device.clone()), linked));
        let running = session.clone();
        let failures = self.failures.clone();
        spawn_local(async move {
            if let Err(Failure(cause)) = running.run().await {
                failures.borrow_mut().add(cause);
            }
        });
        let _ = timeout(OPERATION_TIMEOUT, session.wait_until(|state| state != State::Starting)).await;
        ensure!(matches!(session.state(), State::Watching(_)), "a device could not connect; see the other causes");
        Ok(session)
    }

    /// Opens pages evenly within `length`, and returns when all show a code. They stay open until the round ends.
    pub(super) async fn open_pages(&self, count: u32, length: Duration) -> anyhow::Result<()> {
        let started = Instant::now();
        let mut pages = Vec::new();
        for number in 1..=count {
            sleep_until(started + length * number / count).await;
            let network = self.network.clone();
            let failures = self.failures.clone();
            let (shown, is_shown) = oneshot::channel();
            pages.push(is_shown);
            spawn_local(async move {
                let mut show = send_first(shown);
                let cause = loop {
                    match show_qr_code(network.new_browser(), &mut show).await {
                        Ok(None) => {}
                        Ok(Some(_)) => break "a QR page was linked without a scan".to_owned(),
                        Err(Failure(cause)) => break cause,
                    }
                };
                failures.borrow_mut().add(cause);
            });
        }
        let shown = timeout(OPERATION_TIMEOUT, futures::future::try_join_all(pages)).await;
        ensure!(matches!(shown, Ok(Ok(_))), "a QR page shows no code; see the other causes");
        Ok(())
    }

    /// Renews the next device's token. Returns whether that succeeded.
    pub(super) async fn renew(&self) -> bool {
        let number = self.renewals.replace(self.renewals.get() + 1);
        let Account { phone, browser } = &self.fleet[number % self.fleet.len()];
        let session = if (number / self.fleet.len()).is_multiple_of(2) { phone } else { browser };
        self.complete("a renewal", session.renew()).await
    }

    /// Links a new browser to the next account, and calls `linked` when both devices know it. The browser leaves once
    /// it watches its account. Returns whether that succeeded.
    pub(super) async fn pair(&self, linked: impl FnOnce()) -> bool {
        let phone = &self.fleet[self.pairings.replace(self.pairings.get() + 1) % self.fleet.len()].phone;
        let pairing = async {
            let (shown, code) = oneshot::channel::<String>();
            let expired = || Failure("a pairing's ticket expired".to_owned());
            let approve = async { phone.approve(&code.await.map_err(|_| expired())?).await };
            let client = self.network.new_browser();
            client.start_measuring();
            let (browser, approved) = futures::try_join!(show_qr_code(client, send_first(shown)), approve)?;
            let browser = browser.ok_or_else(expired)?;
            if browser.linked.session != approved {
                return Err(Failure("phone and browser were told of different sessions".to_owned()));
            }
            linked();
            tokio::select! {
                biased;
                result = browser.run() => result,
                () = browser.wait_until(|state| matches!(state, State::Watching(_))) => Ok(()),
            }
        };
        self.complete("a pairing", pairing).await
    }

    /// Lets the next spare account's phone unlink its browser. Calls `replied` when the phone has the reply, and
    /// `delivered` when the browser has its tombstone.
    pub(super) async fn unlink(&self, replied: impl FnOnce(), delivered: impl FnOnce()) {
        let Some(Account { phone, browser }) = self.spare.get(self.unlinks.replace(self.unlinks.get() + 1)) else {
            return;
        };
        browser.expect_unlink();
        let call = async { phone.unlink(browser.linked.session).await.map(|()| replied()) };
        let delivery = async {
            browser.wait_until(|state| matches!(state, State::SignedOut | State::Failed)).await;
            if browser.state() == State::Failed {
                return Err(Failure("an unlinked device got no tombstone".to_owned()));
            }
            delivered();
            Ok(())
        };
        self.complete("an unlink", async { futures::try_join!(call, delivery).map(drop) }).await;
    }

    /// Returns when every device has opened its watch after `since`, or has ended.
    pub(super) async fn wait_returned(&self, since: Instant) {
        for Account { phone, browser } in self.fleet.iter().chain(&self.spare) {
            for session in [phone, browser] {
                session.wait_until(|state| !matches!(state, State::Watching(opened) if opened < since)).await;
            }
        }
    }

    async fn complete(&self, name: &str, operation: impl Future<Output = Result<(), Failure>>) -> bool {
        let timed_out = |_| Err(Failure(format!("{name} took more than {} s", OPERATION_TIMEOUT.as_secs())));
        let result = timeout(OPERATION_TIMEOUT, operation).await.unwrap_or_else(timed_out);
        result.map_err(|Failure(cause)| self.failures.borrow_mut().add(cause)).is_ok()
    }
}

/// A display that passes on only the first QR code.
fn send_first(sender: oneshot::Sender<String>) -> impl FnMut(String) {
    let mut sender = Some(sender);
    move |code| {
        if let Some(sender) = sender.take() {
            let _ = sender.send(code);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn addresses_are_distinct_and_on_loopback() {
        let addresses: BTreeSet<_> = (0..200_000).map(address).collect();
        assert_eq!(addresses.len(), 200_000);
        assert!(addresses.iter().all(|address| address.is_loopback() && *address != LOAD_BALANCER));
        assert_eq!([address(0), address(1)], [Ipv4Addr::new(127, 1, 0, 1), Ipv4Addr::new(127, 1, 1, 1)]);
    }
}
