//! A [`TestAccount`] with the state that only the simulator's workload needs.

use std::collections::VecDeque;
use std::ops::Deref;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use kindred_client::{Device, Member};
use kindred_core::id::{RequestId, SessionId, TicketId};
use kindred_recorder::Token;
use kindred_recorder::driver::{TestAccount, push_bounded};
use tokio::time::Instant;

use super::people::People;
use super::plan::Trouble;

/// Everybody of one account.
pub struct Household {
    /// The way to the cluster.
    pub people: Arc<People>,
    /// Its place among the households.
    pub index: usize,
    base: TestAccount,
    inner: Mutex<Inner>,
}

impl Deref for Household {
    type Target = TestAccount;

    fn deref(&self) -> &TestAccount {
        &self.base
    }
}

#[derive(Default)]
struct Inner {
    pending: Option<Pending>,
    is_locked: bool,
    tokens: VecDeque<(SessionId, Token)>,
    abandoned: Vec<Abandoned>,
    hot_until: Option<(Instant, u64)>,
    /// Latest version that its watch was told; none without a watch.
    heard: Option<u64>,
}

/// A ticket to which nobody comes back before it is over.
#[derive(Clone)]
pub struct Abandoned {
    /// Name of its companion in the history.
    pub name: String,
    /// The companion's key.
    pub device: Device,
    /// The ticket.
    pub ticket: TicketId,
}

/// A change of the phone itself of which nobody knows whether it happened; nothing can be signed before that is known.
#[derive(Clone)]
pub enum Pending {
    /// Another phone in its place.
    Replace {
        /// The new one.
        device: Device,
        /// Whether the companions stay.
        keep: bool,
        /// Request id.
        request: RequestId,
    },
    /// Another key for it.
    Rotate {
        /// The new one.
        device: Device,
        /// Request id.
        request: RequestId,
    },
}

impl Pending {
    /// Under which request id it was asked for.
    pub fn request(&self) -> RequestId {
        match self {
            Self::Replace { request, .. } | Self::Rotate { request, .. } => *request,
        }
    }
}

impl Household {
    /// A phone makes an account at home in the region of this index; none if nobody answers.
    pub async fn register(people: &Arc<People>, name: &str, home: usize, index: usize) -> Option<Arc<Self>> {
        let base = TestAccount::register(&people.driver, name, home).await?;
        Some(Arc::new(Self { people: people.clone(), index, base, inner: Mutex::default() }))
    }

    /// Replaces the primary or its key, which settles any pending change.
    pub fn take_phone(&self, phone: Member) {
        self.set_primary(phone);
        self.set_pending(None);
    }

    /// What is not known of the phone itself.
    pub fn pending(&self) -> Option<Pending> {
        self.lock().pending.clone()
    }

    /// From here on, until it is answered, nobody knows who the phone is.
    pub fn set_pending(&self, pending: Option<Pending>) {
        self.lock().pending = pending;
    }

    /// Whether an operator has locked it, or may have.
    pub fn is_locked(&self) -> bool {
        self.lock().is_locked
    }

    /// It was locked, or unlocked.
    pub fn set_locked(&self, is_locked: bool) {
        self.lock().is_locked = is_locked;
    }

    /// A token of one of its sessions; it may be shown again, whatever has become of the session.
    pub fn keep_token(&self, session: SessionId, token: Token) {
        push_bounded(&mut self.lock().tokens, (session, token));
    }

    /// Old tokens, and of which session each is.
    pub fn old_tokens(&self) -> Vec<(SessionId, Token)> {
        self.lock().tokens.iter().cloned().collect()
    }

    /// A ticket is left to itself.
    pub fn keep_abandoned(&self, name: String, device: Device, ticket: TicketId) {
        self.lock().abandoned.push(Abandoned { name, device, ticket });
    }

    /// Tickets that were left.
    pub fn abandoned(&self) -> Vec<Abandoned> {
        self.lock().abandoned.clone()
    }

    /// Its watch was told of this version.
    pub fn hears(&self, version: u64) {
        self.lock().heard = Some(version);
    }

    /// What its watch was told last, if it has one.
    pub fn heard(&self) -> Option<u64> {
        self.lock().heard
    }

    /// It is so many times busier for a while, from now on.
    pub fn heat_up(&self, trouble: Trouble) {
        self.lock().hot_until = Some((Instant::now() + Duration::from_millis(trouble.for_ms), trouble.amount));
    }

    /// How many times busier it is just now.
    pub fn heat(&self) -> u64 {
        self.lock().hot_until.filter(|(until, _)| Instant::now() < *until).map_or(1, |(_, times)| times)
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
