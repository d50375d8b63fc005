//! A [`TestAccount`] with the state that only the simulator's workload needs.

use std::collections::VecDeque;
use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use kindred_client::{Device, LinkedDevice};
use kindred_core::id::{RequestId, SessionId, TicketId};
use kindred_recorder::Token;
use kindred_recorder::driver::{TestAccount, push_bounded};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::Clients;
use crate::summary::Violation;
use crate::workload::plan::ClientFault;

pub struct SimAccount {
    pub clients: Arc<Clients>,
    pub index: usize,
    base: TestAccount,
    inner: Mutex<Inner>,
}

impl Deref for SimAccount {
    type Target = TestAccount;

    fn deref(&self) -> &TestAccount {
        &self.base
    }
}

#[derive(Default)]
struct Inner {
    pending: Option<PendingChange>,
    is_locked: bool,
    tokens: VecDeque<(SessionId, Token)>,
    abandoned: Vec<AbandonedTicket>,
    hot_until: Option<(Instant, u64)>,
    /// Latest set version that the account's watch received, or `None` if it has no watch.
    watched_version: Option<u64>,
}

/// A ticket that its companion leaves to expire.
#[derive(Clone)]
pub struct AbandonedTicket {
    /// The companion's actor name in the history.
    pub name: String,
    pub device: Device,
    pub ticket: TicketId,
}

/// A change of the primary whose outcome is unknown. The primary cannot sign until it is resolved.
#[derive(Clone)]
pub enum PendingChange {
    Replace {
        device: Device,
        /// Whether the companions stay linked.
        keep: bool,
        request: RequestId,
    },
    /// Rotates the primary's key to that of `device`.
    Rotate { device: Device, request: RequestId },
}

impl PendingChange {
    pub fn request(&self) -> RequestId {
        match self {
            Self::Replace { request, .. } | Self::Rotate { request, .. } => *request,
        }
    }
}

impl SimAccount {
    /// Registers an account in the region with index `home`. Returns `None` if no node responds.
    pub async fn register(clients: &Arc<Clients>, name: &str, home: usize, index: usize) -> Option<Arc<Self>> {
        let base = TestAccount::register(&clients.driver, name, home).await?;
        Some(Arc::new(Self { clients: clients.clone(), index, base, inner: Mutex::default() }))
    }

    /// Replaces the primary or its key, which settles any pending change.
    pub fn adopt_primary(&self, primary: LinkedDevice) {
        self.set_primary(primary);
        self.set_pending(None);
    }

    pub fn report_liveness_violation(&self, text: impl Into<String>) {
        let violation = Violation { account: Some(self.name.clone()), ..Violation::new("liveness", text) };
        self.clients.run_state.report_violation(violation);
    }

    pub fn pending(&self) -> Option<PendingChange> {
        self.inner.lock().pending.clone()
    }

    pub fn set_pending(&self, pending: Option<PendingChange>) {
        self.inner.lock().pending = pending;
    }

    /// Whether the account is or may be locked.
    pub fn is_locked(&self) -> bool {
        self.inner.lock().is_locked
    }

    pub fn set_locked(&self, is_locked: bool) {
        self.inner.lock().is_locked = is_locked;
    }

    /// Retains a token so that it can be presented again, even after its session ends.
    pub fn keep_token(&self, session: SessionId, token: Token) {
        push_bounded(&mut self.inner.lock().tokens, (session, token));
    }

    pub fn old_tokens(&self) -> Vec<(SessionId, Token)> {
        self.inner.lock().tokens.iter().cloned().collect()
    }

    pub fn keep_abandoned(&self, name: String, device: Device, ticket: TicketId) {
        self.inner.lock().abandoned.push(AbandonedTicket { name, device, ticket });
    }

    pub fn abandoned(&self) -> Vec<AbandonedTicket> {
        self.inner.lock().abandoned.clone()
    }

    pub fn set_watched_version(&self, version: u64) {
        self.inner.lock().watched_version = Some(version);
    }

    pub fn watched_version(&self) -> Option<u64> {
        self.inner.lock().watched_version
    }

    /// Multiplies the account's request rate for the duration of the fault.
    pub fn make_hot(&self, fault: ClientFault) {
        self.inner.lock().hot_until = Some((Instant::now() + Duration::from_millis(fault.for_ms), fault.amount));
    }

    pub fn rate_multiplier(&self) -> u64 {
        self.inner.lock().hot_until.filter(|(until, _)| Instant::now() < *until).map_or(1, |(_, times)| times)
    }
}
