//! The demo's harness, with the sessions that the demo has created.

use std::cell::RefCell;
use std::ops::Deref;
use std::time::Duration;

use kindred_core::id::{AccountId, SessionId};
use kindred_recorder::driver::Timing;

use crate::harness::Harness;

/// Every request must be answered within this time, over all its attempts.
pub(super) const REQUEST_DEADLINE: Duration = Duration::from_secs(30);
/// The demo's retry timing. The delays are short because they add to the failover times that it reports.
pub(super) const TIMING: Timing = Timing {
    deadline: REQUEST_DEADLINE,
    attempt: Duration::from_secs(3),
    backoff: Duration::from_millis(40),
    skip: Duration::from_millis(10),
};

pub(super) struct DemoHarness {
    harness: Harness,
    demo_sessions: RefCell<Vec<DemoSession>>,
}

impl Deref for DemoHarness {
    type Target = Harness;

    fn deref(&self) -> &Harness {
        &self.harness
    }
}

#[derive(Clone, Debug)]
pub(super) struct DemoSession {
    pub(super) account: AccountId,
    pub(super) session: SessionId,
    /// The device's name in the narration.
    pub(super) name: String,
    pub(super) is_unlinked: bool,
}

impl DemoHarness {
    pub(super) fn new(harness: Harness) -> Self {
        Self { harness, demo_sessions: RefCell::default() }
    }

    /// Adds a session to those that are validated continuously.
    pub(super) fn track_session(&self, account: AccountId, session: SessionId, name: String) {
        let mut all = self.demo_sessions.borrow_mut();
        if all.iter().all(|known| known.session != session) {
            all.push(DemoSession { account, session, name, is_unlinked: false });
        }
    }

    pub(super) fn mark_unlinked(&self, session: &SessionId) {
        for tracked in self.demo_sessions.borrow_mut().iter_mut().filter(|known| known.session == *session) {
            tracked.is_unlinked = true;
        }
    }

    pub(super) fn demo_sessions(&self) -> Vec<DemoSession> {
        self.demo_sessions.borrow().clone()
    }
}
