//! The gateway's side of credit. It holds a few calls briefly, and gives each turn to the one whose user has the best
//! place in the line. No turn is reserved, so a user who never returns wastes none.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hasher as _};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::line::{Line, SECOND, User};
use super::{Claim, Credit};
use crate::address::AddressPrefix;
use crate::limits::{CREDIT_BUSY_TTL, CREDIT_TTL, LINE_HELD_MAX, LINE_HOLD_MAX};

/// The timer runs only while a call is held.
const TICK: Duration = Duration::from_millis(10);
/// Unused credit accumulates for this long, in microseconds.
const BURST_TIME: u64 = 50_000;
/// The cost of a turn. The balance grows by the rate in each microsecond.
const TURN: u64 = SECOND;

/// A turn, or the time after which to return.
type Decision = Result<(), Duration>;

/// Admits new pairings at the rate of the latest [`Credit`]. Without one, it admits all.
pub struct WaitingRoom {
    gateway: u64,
    state: Arc<Mutex<State>>,
}

/// Times are in microseconds since `started`.
struct State {
    started: Instant,
    now: u64,
    /// Turns per second.
    rate: u64,
    /// When a node last granted that rate. `None` for unlimited credit.
    granted: Option<u64>,
    balance: u64,
    line: Line,
    /// By rank.
    held: BTreeMap<(u64, User), Held>,
    wants_more_until: u64,
    refusals: u32,
    has_timer: bool,
}

struct Held {
    deadline: u64,
    decision: oneshot::Sender<Decision>,
}

impl WaitingRoom {
    /// `gateway` is a random number that identifies this process to the nodes.
    pub fn new(gateway: u64) -> Self {
        let state = State {
            started: Instant::now(),
            now: 0,
            rate: 1,
            granted: None,
            balance: TURN,
            line: Line::default(),
            held: BTreeMap::new(),
            wants_more_until: 0,
            refusals: 0,
            has_timer: false,
        };
        Self { gateway, state: Arc::new(Mutex::new(state)) }
    }

    /// Waits for a turn, or fails with the time after which the `device` should return. Cancel-safe.
    pub async fn enter(&self, device: &[u8], address: Option<AddressPrefix>) -> Result<(), Duration> {
        let user = user_of(device);
        let (decided, needs_timer) = {
            let mut state = self.state.lock();
            state.advance(Instant::now());
            if state.take_turn(user) {
                return Ok(());
            }
            (state.hold(user, address)?, !std::mem::replace(&mut state.has_timer, true))
        };
        if needs_timer {
            tokio::spawn(run_timer(Arc::downgrade(&self.state)));
        }
        decided.await.unwrap_or(Err(LINE_HOLD_MAX))
    }

    /// Gives up the place of a device that has its ticket.
    pub fn leave(&self, device: &[u8]) {
        self.state.lock().line.leave(user_of(device));
    }

    /// What to send with a call that got a turn.
    pub fn claim(&self) -> Claim {
        let mut state = self.state.lock();
        let wants_more = !state.held.is_empty() || state.now < state.wants_more_until;
        Claim {
            gateway: self.gateway,
            is_limited: state.is_limited(),
            wants_more,
            refusals: std::mem::take(&mut state.refusals),
        }
    }

    pub fn set_credit(&self, credit: Credit) {
        let mut state = self.state.lock();
        state.advance(Instant::now());
        match credit {
            Credit::Unlimited => state.granted = None,
            Credit::PerSecond(rate) => {
                state.rate = rate.get().into();
                state.granted = Some(state.now);
            }
        }
    }

    /// Whether a node has recently said that it is overloaded.
    pub fn is_limited(&self) -> bool {
        let mut state = self.state.lock();
        state.advance(Instant::now());
        state.is_limited()
    }
}

impl State {
    fn is_limited(&self) -> bool {
        // The replies of an overloaded node may be late, which must not let a crowd in.
        let ttl = if self.now < self.wants_more_until { CREDIT_BUSY_TTL } else { CREDIT_TTL };
        self.granted.is_some_and(|granted| self.now < granted + ttl.as_secs() * SECOND)
    }

    fn has_turn(&self) -> bool {
        !self.is_limited() || self.balance >= TURN
    }

    /// Gives the turns that have become due to the held calls. A turn is left afterwards only if no call is held.
    fn advance(&mut self, now: Instant) {
        let now = (now.saturating_duration_since(self.started).as_micros() as u64).max(self.now);
        let earned = (now - self.now).min(SECOND) * self.rate;
        self.balance = (self.balance + earned).min(TURN + BURST_TIME * self.rate);
        self.now = now;
        self.line.expire(now);
        while self.has_turn()
            && let Some(((_, user), held)) = self.held.pop_first()
        {
            if held.decision.send(Ok(())).is_ok() {
                self.take_turn(user);
            }
        }
    }

    fn take_turn(&mut self, user: User) -> bool {
        let has_turn = self.has_turn();
        if has_turn && self.is_limited() {
            self.balance -= TURN;
            self.line.take_turn(user, self.now);
        }
        has_turn
    }

    fn hold(&mut self, user: User, address: Option<AddressPrefix>) -> Result<oneshot::Receiver<Decision>, Duration> {
        let place = self.line.join(user, address, self.rate, self.now);
        if self.now < place.due {
            return Err(self.refuse(user));
        }
        let (decision, decided) = oneshot::channel();
        let held = Held { deadline: self.now + LINE_HOLD_MAX.as_secs() * SECOND, decision };
        if let Some(previous) = self.held.insert((place.rank, user), held) {
            self.dismiss(user, previous);
        }
        if self.held.len() > LINE_HELD_MAX
            && let Some(((_, user), last)) = self.held.pop_last()
        {
            self.dismiss(user, last);
        }
        Ok(decided)
    }

    fn dismiss_overdue(&mut self) {
        let overdue: Vec<_> = self.held.iter().filter(|(_, it)| it.deadline <= self.now).map(|(key, _)| *key).collect();
        for key @ (_, user) in overdue {
            if let Some(held) = self.held.remove(&key) {
                self.dismiss(user, held);
            }
        }
    }

    fn dismiss(&mut self, user: User, held: Held) {
        if !held.decision.is_closed() {
            let _ = held.decision.send(Err(self.refuse(user)));
        }
    }

    fn refuse(&mut self, user: User) -> Duration {
        self.refusals = self.refusals.saturating_add(1);
        self.wants_more_until = self.now + SECOND;
        Duration::from_millis(self.line.defer(user, self.rate, self.now).div_ceil(1_000))
    }
}

/// The key is not verified, but nobody else knows it before its QR code is shown.
fn user_of(device: &[u8]) -> User {
    let mut hasher = DefaultHasher::new();
    hasher.write(device);
    hasher.finish()
}

async fn run_timer(state: Weak<Mutex<State>>) {
    loop {
        tokio::time::sleep(TICK).await;
        let Some(state) = state.upgrade() else { return };
        let mut state = state.lock();
        state.advance(Instant::now());
        state.dismiss_overdue();
        state.has_timer = !state.held.is_empty();
        if !state.has_timer {
            return;
        }
    }
}
