//! The connected devices and open QR pages of one round, and what their users do.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use anyhow::ensure;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use kindred_client::LinkedDevice;
use tokio::sync::oneshot;
use tokio::task::spawn_local;
use tokio::time::{Instant, sleep_until, timeout};

use super::network::Network;
use super::sdk::{Client, Failure, Session, State, show_qr_code};
use crate::harness::report::{Counts, Incidents};

/// Devices that make their first connection at the same time.
const CONNECT_CONCURRENCY: usize = 64;
/// An operation that takes longer has failed.
const OPERATION_TIMEOUT: Duration = Duration::from_secs(60);
pub(crate) const SESSIONS_DIFFER: &str = "phone and browser were told of different sessions";

pub(crate) struct Account {
    phone: Rc<Session>,
    browser: Rc<Session>,
}

pub(crate) struct Population {
    network: Rc<Network>,
    /// Accounts whose devices stay connected. Their phones also approve the pairings.
    pub(crate) fleet: Vec<Account>,
    /// Accounts whose browsers are unlinked, one after the other.
    pub(crate) spare: Vec<Account>,
    renewals: Cell<usize>,
    pairings: Cell<usize>,
    unlinks: Cell<usize>,
    failures: Rc<RefCell<Counts>>,
}

impl Population {
    pub(crate) fn new(network: Network) -> Self {
        let network = Rc::new(network);
        let failures = Rc::default();
        let [renewals, pairings, unlinks] = Default::default();
        Self { network, fleet: Vec::new(), spare: Vec::new(), renewals, pairings, unlinks, failures }
    }

    /// Those since the previous call.
    pub(crate) fn take_incidents(&self) -> Incidents {
        Incidents { retries: self.network.context.retries.take(), failures: self.failures.take() }
    }

    /// Connects each account's phone and browser, and returns when all of them watch their accounts.
    pub(crate) async fn connect(&self, accounts: Vec<[LinkedDevice; 2]>) -> anyhow::Result<Vec<Account>> {
        let connected = stream::iter(accounts).map(async |[phone, browser]: [LinkedDevice; 2]| {
            let phone = self.connect_device(phone).await?;
            let browser = self.connect_device(browser).await?;
            anyhow::Ok(Account { phone, browser })
        });
        connected.buffer_unordered(CONNECT_CONCURRENCY).try_collect().await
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
    pub(crate) async fn open_pages(&self, count: u32, length: Duration) -> anyhow::Result<()> {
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
                    match show_qr_code(network.new_browser(), None, &mut show).await {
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

    /// The fleet's device with this number, counted round and round.
    pub(crate) fn device(&self, number: usize) -> &Session {
        let Account { phone, browser } = &self.fleet[number % self.fleet.len()];
        if (number / self.fleet.len()).is_multiple_of(2) { phone } else { browser }
    }

    pub(crate) fn sessions(&self) -> impl Iterator<Item = &Session> {
        self.fleet.iter().chain(&self.spare).flat_map(|account| [&*account.phone, &*account.browser])
    }

    /// The mean time after which the server has asked the devices to renew.
    pub(crate) fn renewal_interval(&self) -> Duration {
        self.sessions().map(|session| session.renew_after.get()).sum::<Duration>() / self.sessions().count() as u32
    }

    /// Renews the next device's token. Returns whether that succeeded.
    pub(crate) async fn renew(&self) -> bool {
        self.complete("a renewal", self.device(self.renewals.replace(self.renewals.get() + 1)).renew()).await
    }

    /// Links a new browser to the next account, and calls `linked` when both devices know it. The browser leaves once
    /// it watches its account. Returns whether that succeeded.
    pub(crate) async fn pair(&self, linked: impl FnOnce()) -> bool {
        let phone = &self.fleet[self.pairings.replace(self.pairings.get() + 1) % self.fleet.len()].phone;
        let pairing = async {
            let browser = link(self.network.new_browser(), phone, None).await?;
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
    pub(crate) async fn unlink(&self, replied: impl FnOnce(), delivered: impl FnOnce()) {
        if let Some(account) = self.spare.get(self.unlinks.replace(self.unlinks.get() + 1)) {
            self.unlink_in(account, replied, delivered).await;
        }
    }

    pub(crate) async fn unlink_in(&self, account: &Account, replied: impl FnOnce(), delivered: impl FnOnce()) {
        let Account { phone, browser } = account;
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
    pub(crate) async fn wait_returned(&self, since: Instant) {
        for session in self.sessions() {
            session.wait_returned(since).await;
        }
    }

    /// Counts a failure or a timeout. Returns whether the operation succeeded.
    pub(crate) async fn complete(&self, name: &str, operation: impl Future<Output = Result<(), Failure>>) -> bool {
        let timed_out = |_| Err(Failure(format!("{name} took more than {} s", OPERATION_TIMEOUT.as_secs())));
        let result = timeout(OPERATION_TIMEOUT, operation).await.unwrap_or_else(timed_out);
        result.map_err(|Failure(cause)| self.failures.borrow_mut().add(cause)).is_ok()
    }
}

/// Shows a QR code in a new browser, and lets `phone` approve it. Returns when both have the result.
pub(crate) async fn link(browser: Client, phone: &Session, reload_after: Option<Duration>) -> Result<Session, Failure> {
    let (shown, code) = oneshot::channel::<String>();
    let expired = || Failure("a pairing's ticket expired".to_owned());
    // Boxed, so that the many users who wait in a storm stay small.
    let approve = async { Box::pin(phone.approve(&code.await.map_err(|_| expired())?)).await };
    browser.start_measuring();
    let (browser, approved) = futures::try_join!(show_qr_code(browser, reload_after, send_first(shown)), approve)?;
    let browser = browser.ok_or_else(expired)?;
    if browser.linked.session == approved { Ok(browser) } else { Err(Failure(SESSIONS_DIFFER.to_owned())) }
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
