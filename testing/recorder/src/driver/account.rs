//! A test account: its devices as the clients know them, and the operations on its sessions.

use std::collections::VecDeque;
use std::sync::Arc;

use kindred_client::{Error, LinkedDevice, request_id};
use kindred_core::id::{AccountId, RequestId, SessionId, TicketId};
use kindred_core::model::Device as DeviceInfo;
use kindred_wire::pb::session::v1::{Tombstone, UnlinkReply};
use kindred_wire::reason::Reason;
use parking_lot::{Mutex, MutexGuard};

use super::{Actor, Driver, Reply, Route, WriteTarget};
use crate::{DisplayedTicket, PreparedApproval, RecordingClient};

/// How many past requests of each kind are kept for replay.
const REPLAY_ITEMS_MAX: usize = 16;
const REGISTER_ROUNDS: usize = 5;

pub struct TestAccount {
    pub name: String,
    pub account: AccountId,
    /// The index of the home region.
    pub home: usize,
    pub(super) driver: Arc<Driver>,
    state: Mutex<State>,
}

pub(super) struct State {
    /// The primary device, with the highest `auth_epoch` seen for the account.
    primary: LinkedDevice,
    companions: Vec<LinkedDevice>,
    companions_created: u64,
    ended: Vec<SessionId>,
    unlinks: VecDeque<(LinkedDevice, SessionId, RequestId)>,
    pub(super) approvals: VecDeque<PreparedApproval>,
    pub(super) tickets: VecDeque<DisplayedTicket>,
}

impl TestAccount {
    /// Registers an account in the region with index `home`. Returns `None` if the registration is not acknowledged.
    pub async fn register(driver: &Arc<Driver>, name: &str, home: usize) -> Option<Self> {
        let device = driver.device();
        let account = AccountId::new(name.as_bytes())?;
        let region = driver.regions.get(home % driver.regions.len())?;
        let request = request_id(&driver.env);
        let info = device_info("phone", name);
        let actor = Actor::new(format!("{name}/phone"));
        let mut reply = Reply::Unknown;
        for _ in 0..REGISTER_ROUNDS {
            let target = WriteTarget { account: account.clone(), home, ticket: None };
            let register =
                async |client: RecordingClient<'_>| client.register(&device, &account, (&info, region), request).await;
            reply = driver.attempts(&actor, Route::write(home), Some(target), register).await.0;
            if !matches!(reply, Reply::Unknown) {
                break;
            }
        }
        Some(Self::new(driver, name, home, reply.ok()?.0))
    }

    /// An account that already exists, with no known companions.
    pub fn new(driver: &Arc<Driver>, name: &str, home: usize, primary: LinkedDevice) -> Self {
        let account = primary.account.clone();
        driver.add_session(&account, primary.session);
        let (companions, ended, unlinks, approvals, tickets) = Default::default();
        let state = State { primary, companions, companions_created: 0, ended, unlinks, approvals, tickets };
        Self { name: name.to_owned(), account, home, driver: driver.clone(), state: Mutex::new(state) }
    }

    /// An actor named `account/role`.
    pub fn actor(&self, role: &str) -> Actor {
        Actor::new(format!("{}/{role}", self.name))
    }

    /// The primary, at the latest known `auth_epoch`.
    pub fn primary(&self) -> LinkedDevice {
        self.state().primary.clone()
    }

    /// Replaces the primary, or its key.
    pub fn set_primary(&self, primary: LinkedDevice) {
        self.driver.add_session(&self.account, primary.session);
        let mut state = self.state();
        state.primary = LinkedDevice { auth_epoch: state.primary.auth_epoch.max(primary.auth_epoch), ..primary };
    }

    /// A copy of `device` at the latest known `auth_epoch`.
    pub fn with_epoch(&self, device: &LinkedDevice) -> LinkedDevice {
        LinkedDevice { auth_epoch: self.state().primary.auth_epoch, ..device.clone() }
    }

    pub fn observe_epoch(&self, epoch: u64) {
        let primary = &mut self.state().primary;
        primary.auth_epoch = primary.auth_epoch.max(epoch);
    }

    /// Takes the current `auth_epoch` from an `EPOCH_CHANGED` error.
    pub fn observe_refusal(&self, refusal: &Error) {
        if refusal.reason() == Some(Reason::EpochChanged)
            && let Some(epoch) = refusal.number("auth_epoch")
        {
            self.observe_epoch(epoch);
        }
    }

    /// The companions believed to be linked, oldest first.
    pub fn companions(&self) -> Vec<LinkedDevice> {
        self.state().companions.clone()
    }

    pub fn ended(&self) -> Vec<SessionId> {
        self.state().ended.clone()
    }

    pub fn next_companion(&self) -> String {
        let mut state = self.state();
        state.companions_created += 1;
        format!("{}/web {}", self.name, state.companions_created)
    }

    /// How many companions were created so far, linked or not.
    pub fn companions_created(&self) -> u64 {
        self.state().companions_created
    }

    /// Adds a linked companion, unless it is already known or has ended.
    pub fn add(&self, companion: LinkedDevice) {
        self.driver.add_session(&self.account, companion.session);
        let mut state = self.state();
        let is_known = state.companions.iter().any(|known| known.session == companion.session);
        if !is_known && !state.ended.contains(&companion.session) {
            state.companions.push(companion);
        }
    }

    pub fn remove(&self, sessions: &[SessionId]) {
        let mut state = self.state();
        state.companions.retain(|companion| !sessions.contains(&companion.session));
        state.ended.extend_from_slice(sessions);
    }

    /// Stops using a companion whose current key is unknown. Its session stays live.
    pub fn forget(&self, session: &SessionId) {
        self.state().companions.retain(|companion| companion.session != *session);
    }

    pub fn rekey(&self, companion: &LinkedDevice) {
        for known in self.state().companions.iter_mut().filter(|known| known.session == companion.session) {
            known.device = companion.device.clone();
        }
    }

    pub fn past_approvals(&self) -> Vec<PreparedApproval> {
        self.state().approvals.clone().into()
    }

    /// The most recent unlinks, for replay: signer, target and request id.
    pub fn past_unlinks(&self) -> Vec<(LinkedDevice, SessionId, RequestId)> {
        self.state().unlinks.clone().into()
    }

    pub fn past_tickets(&self) -> Vec<DisplayedTicket> {
        self.state().tickets.clone().into()
    }

    /// Unlinks `target`. Returns the reply, if any, which may report only a suspension.
    pub async fn unlink(
        &self,
        actor: &Actor,
        signer: &LinkedDevice,
        target: SessionId,
        route: Route,
    ) -> Option<UnlinkReply> {
        let signer = self.with_epoch(signer);
        let request = request_id(&self.driver.env);
        push_bounded(&mut self.state().unlinks, (signer.clone(), target, request));
        let reply = self.write(actor, route, None, async |client| client.unlink(&signer, &target, request).await).await;
        // After an unknown outcome the session may have ended too.
        if !matches!(reply, Reply::Refused(_)) {
            self.remove(&[target]);
        }
        let reply = reply.ok()?;
        if reply.suspension.is_some() {
            actor.rename();
            self.driver.mark_suspended(target);
        }
        Some(reply)
    }

    pub async fn unlink_others(&self, actor: &Actor, route: Route) {
        let primary = self.primary();
        let request = request_id(&self.driver.env);
        let reply = self.write(actor, route, None, async |client| client.unlink_others(&primary, request).await).await;
        if let Reply::Ok(reply) = reply {
            self.remove(&ended_sessions(&reply.tombstones));
            self.observe_epoch(reply.auth_epoch);
        }
    }

    /// Reads the session set linearizably. Returns false if no node answered.
    pub async fn list(&self, actor: &Actor, first: usize) -> bool {
        let reply = self.driver.retry(actor, Route::read(first), async |client| client.list(&self.account).await).await;
        if let Reply::Ok(reply) = &reply {
            self.observe_epoch(reply.auth_epoch);
        }
        !matches!(reply, Reply::Unknown)
    }

    pub async fn why_signed_out(&self, actor: &Actor, target: SessionId, first: usize) {
        self.driver
            .retry(actor, Route::read(first), async |client| client.why_signed_out(&self.account, target).await)
            .await;
    }

    /// Retries a write, lists its attempts as in flight, and takes the `auth_epoch` from a refusal.
    pub(super) async fn write<T>(
        &self,
        actor: &Actor,
        route: Route,
        ticket: Option<TicketId>,
        attempt: impl AsyncFnMut(RecordingClient<'_>) -> Result<T, Error>,
    ) -> Reply<T> {
        let target = WriteTarget { account: self.account.clone(), home: self.home, ticket };
        let (reply, _) = self.driver.attempts(actor, route, Some(target), attempt).await;
        if let Reply::Refused(refusal) = &reply {
            self.observe_refusal(refusal);
        }
        reply
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }
}

pub fn push_bounded<T>(items: &mut VecDeque<T>, item: T) {
    if items.len() >= REPLAY_ITEMS_MAX {
        items.pop_front();
    }
    items.push_back(item);
}

pub fn ended_sessions(tombstones: &[Tombstone]) -> Vec<SessionId> {
    tombstones.iter().filter_map(|tombstone| SessionId::from_slice(&tombstone.session.as_ref()?.session)).collect()
}

pub fn device_info(platform: &str, name: &str) -> DeviceInfo {
    DeviceInfo {
        platform: platform.to_owned(),
        app_version: env!("CARGO_PKG_VERSION").to_owned(),
        display_name: name.as_bytes().to_vec(),
    }
}
