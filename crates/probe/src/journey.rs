//! What the probe's user does, with a phone and a browser.
//!
//! Nothing is kept between rounds, and every probe with the same secret is the same phone. The probe never starts a
//! recovery or replaces a primary, so it has no power over an account that another device registered.

use std::time::Duration;

use kindred_client::{AccountRecoveryProgress, Approve, Client, Device, Error, LinkedDevice, request_id};
use kindred_core::code::{Code, MatchNumber};
use kindred_core::handoff::{Manifest, Timeouts};
use kindred_core::id::{RequestId, SessionId, TicketId};
use kindred_core::model::{self, Requester};
use kindred_wire::convert::{self, Invalid};
use kindred_wire::labels::PROBE_PLATFORM;
use kindred_wire::pb::handoff::v1::State;
use kindred_wire::pb::pairing::v1::watch_ticket_reply::Event;
use kindred_wire::pb::session::v1::Role;
use kindred_wire::reason::Reason;
use kindred_wire::status::metadata;
use kindred_wire::token::Audience;
use tokio::time::{Instant, sleep};

use super::flags::Config;
use super::limits::ROUND_SECONDS_MAX;
use super::login::Login;
use super::problem::{CHECK_CLUSTER, Problem};
use super::transport::{Credential, Transport};

/// How long to wait for another probe to free a place in the account.
const FULL_ACCOUNT_PAUSE: Duration = Duration::from_millis(500);
/// A code that arrives before its account has learned of it counts as wrong.
const TYPING_TIME: Duration = Duration::from_secs(1);

#[derive(Clone)]
pub(super) struct Journey<'a> {
    config: &'a Config,
    phone: LinkedDevice,
    transport: Transport,
    /// The phone's client.
    app: Client,
    /// The companion's client.
    browser: Client,
}

impl<'a> Journey<'a> {
    /// Registers in every round, because that is where the gateway checks the login.
    pub(super) async fn sign_in(config: &'a Config, transport: Transport, login: Credential) -> Result<Self, Problem> {
        let app = transport.client()?;
        let (cluster, _) = app.cluster().await?;
        let device = Device::new(&config.phone_seed, cluster);
        let phone = match config.login {
            Login::Registered => None,
            _ => register(&transport.with(login).client()?, &device, config).await?,
        };
        let phone = match phone {
            Some(phone) => phone,
            None => find_session(&app, &device, config).await?,
        };
        let browser = transport.in_page(&config.origin).client()?;
        Ok(Self { config, phone, transport, app, browser })
    }

    /// In a full account, waits for other probes, and takes the place of one that has probably been killed.
    pub(super) async fn link(&self) -> Result<LinkedDevice, Problem> {
        let started = Instant::now();
        let is_full = |problem: &Problem| problem.reason == Reason::CompanionLimitReached.name();
        let mut may_reopen = true;
        loop {
            match self.link_once().await {
                // A browser also opens a new ticket if a leader fails before the scan.
                Err(problem) if may_reopen && problem.reason == Reason::TicketNotFound.name() => may_reopen = false,
                Err(problem) if is_full(&problem) && started.elapsed() < self.config.timeout * 2 / 3 => {
                    sleep(FULL_ACCOUNT_PAUSE).await;
                    self.remove_leftovers(self.config.timeout / 3).await?;
                }
                result => return result,
            }
        }
    }

    async fn link_once(&self) -> Result<LinkedDevice, Problem> {
        let device = Device::new(&self.config.env.random(), self.phone.device.cluster());
        let requester = Requester { device: device_info(), location: String::new() };
        let opened = match self.browser.open(&device, &requester, self.request()).await {
            Err(error) if has_detail(&error, "allowed_methods") => {
                self.browser.open_code(&device, &requester, &self.phone.account, self.request()).await?
            }
            result => result?,
        };
        let ticket = TicketId::from_slice(&opened.ticket).ok_or(Invalid("ticket"))?;
        let mut watch = self.browser.watch_ticket_as(&device, &ticket, self.request());
        // The stream cannot end before the scan, so a proxy that buffers it never delivers this event.
        watch.next().await?;

        let mut phone = self.phone.clone();
        let scanned = match Code::parse(&opened.code) {
            Some(code) => {
                sleep(TYPING_TIME).await;
                self.app.scan_code(&mut phone, &code, self.request()).await?
            }
            None => self.app.scan_payload(&mut phone, &opened.qr_payload, self.request()).await?,
        };
        let number = scanned.number_match.then(|| MatchNumber::of(&device.key(), &ticket));
        let link = Approve { ticket, device_key: device.key(), replaces: None, envelope: Vec::new() };
        let (receipt, _) = self.app.approve_with_policy_version(&phone, &link, number, self.request()).await?;
        while let Some(reply) = watch.next().await? {
            if matches!(reply.event, Some(Event::Linked(_))) {
                return Ok(LinkedDevice { device, session: receipt.session, ..phone });
            }
        }
        Err(Problem::unexpected("the phone linked the browser, but the browser was told otherwise"))
    }

    /// Chunks travel through the app's own storage, so this is only Kindred's part of a handoff.
    pub(super) async fn transfer_history(&self, companion: &LinkedDevice) -> Result<(), Problem> {
        let session = &companion.session;
        let manifest = Manifest { chunks: 1, total_bytes: 1, references: vec![PROBE_PLATFORM.into()] };
        let begun =
            self.app.begin_handoff(&self.phone, session, &manifest, Timeouts::default(), self.request()).await?;
        let mut watch = self.browser.watch_handoff(companion, session, self.request());
        watch.next().await?;
        self.app.handoff_heartbeat(&self.phone, session, begun.attempt, manifest.chunks, self.request()).await?;
        self.browser.ack_chunks(companion, begun.attempt, manifest.chunks, self.request()).await?;
        while let Some(status) = watch.next().await? {
            if status.state() == State::Completed {
                return Ok(());
            }
        }
        Err(Problem::unexpected("the handoff did not complete, although every chunk was acknowledged"))
    }

    /// Gets a token, and lists and watches the account with it. Returns the transport that has the token.
    pub(super) async fn call(&self, companion: &LinkedDevice) -> Result<Transport, Problem> {
        let page = self.transport.in_page(&self.config.origin).with(self.token(&self.browser, companion).await?);
        let client = page.client()?;
        let listing = client.sessions(&companion.account, &companion.home_region).await?;
        let previous_version = listing.set_version.saturating_sub(1);
        client.watch_account(&companion.account, previous_version, &companion.home_region).next().await?;
        Ok(page)
    }

    /// Unlinks the companion, and checks that its token is then refused.
    pub(super) async fn unlink(&self, companion: &LinkedDevice, page: &Transport) -> Result<(), Problem> {
        self.end_session(&companion.session).await?;
        match page.client()?.sessions(&companion.account, &companion.home_region).await {
            Err(error) if error.reason() == Some(Reason::SignedOut) => {}
            Err(error) => return Err(error.into()),
            Ok(_) => return Err(Problem::unexpected("the token of an unlinked session still works")),
        }
        self.remove_leftovers(Duration::from_secs(ROUND_SECONDS_MAX)).await
    }

    pub(super) async fn end_session(&self, session: &SessionId) -> Result<(), Problem> {
        if self.app.unlink(&self.phone, session, self.request()).await?.suspension.is_some() {
            let cause = "the account's home region is unreachable, so the session was only suspended";
            return Err(Problem::new(Reason::ShardUnavailable.name(), cause, CHECK_CLUSTER));
        }
        Ok(())
    }

    /// Unlinks the companions that probes linked at least `age` ago. Shard time is the same for all probes.
    async fn remove_leftovers(&self, age: Duration) -> Result<(), Problem> {
        let LinkedDevice { account, home_region, .. } = &self.phone;
        let client = self.transport.with(self.token(&self.app, &self.phone).await?).client()?;
        let state = client.account(account, home_region).await?;
        if state.companions == 0 {
            return Ok(());
        }
        for record in client.sessions(account, home_region).await?.sessions {
            let is_probe = record.device.as_ref().is_some_and(|device| device.platform == PROBE_PLATFORM);
            let is_old = Duration::from_millis(state.shard_time_ms.saturating_sub(record.linked_at_ms)) >= age;
            if record.role() == Role::Companion && is_probe && is_old {
                self.end_session(&convert::session_id(&record.session, "session")?).await?;
            }
        }
        Ok(())
    }

    async fn token(&self, client: &Client, linked: &LinkedDevice) -> Result<Credential, Problem> {
        let renewed = client.renew_token(linked, Audience::Edge, || 0, self.request()).await?;
        Ok(Credential::Token(Box::new(linked.device.clone()), renewed.token.ok_or(Invalid("token"))?.jwt))
    }

    fn request(&self) -> RequestId {
        request_id(&self.config.env)
    }
}

/// Returns `None` if the account exists.
async fn register(owner: &Client, device: &Device, config: &Config) -> Result<Option<LinkedDevice>, Problem> {
    match owner.register(device, &config.account, &device_info(), "", request_id(&config.env)).await {
        Ok((phone, _)) => Ok(Some(phone)),
        Err(error) if error.reason() == Some(Reason::AccountExists) && !has_detail(&error, "deleted") => Ok(None),
        Err(error) => {
            if has_detail(&error, "credential") {
                config.login.forget();
            }
            Err(error.into())
        }
    }
}

/// For a key that has started no recovery, CompleteRecovery only reads: it returns the session if it is the primary's.
async fn find_session(client: &Client, device: &Device, config: &Config) -> Result<LinkedDevice, Problem> {
    match client.complete_recovery(device, &config.account, request_id(&config.env)).await? {
        AccountRecoveryProgress::Recovered(phone) => Ok(*phone),
        _ => Err(Problem::new(
            "FOREIGN_ACCOUNT",
            "the account exists, and its primary is not this probe's phone, so the probe left it alone",
            "Pass the --key-file that registered the account, or give the probe another test user and --account.",
        )),
    }
}

fn has_detail(error: &Error, key: &str) -> bool {
    error.status().is_some_and(|status| metadata(status).contains_key(key))
}

pub(super) fn device_info() -> model::Device {
    model::Device {
        platform: PROBE_PLATFORM.to_owned(),
        app_version: env!("CARGO_PKG_VERSION").to_owned(),
        display_name: b"Kindred probe".to_vec(),
    }
}
