//! The demo's harness, with the sessions that the demo has created.

use std::cell::RefCell;
use std::ops::Deref;
use std::time::Duration;

use kindred_core::id::{AccountId, SessionId};
use kindred_recorder::driver::Timing;

use crate::harness::Harness;

/// Every request must be answered within this time, over all its attempts.
pub(super) const ANSWER_WITHIN: Duration = Duration::from_secs(30);
/// The delays are short because they add to the failover times that the demo reports.
pub(super) const TIMING: Timing = Timing {
    deadline: ANSWER_WITHIN,
    attempt: Duration::from_secs(3),
    backoff: Duration::from_millis(40),
    skip: Duration::from_millis(10),
};

pub(super) struct Lab {
    harness: Harness,
    known: RefCell<Vec<Known>>,
}

impl Deref for Lab {
    type Target = Harness;

    fn deref(&self) -> &Harness {
        &self.harness
    }
}

/// An acknowledged session.
#[derive(Clone, Debug)]
pub(super) struct Known {
    pub(super) account: AccountId,
    pub(super) session: SessionId,
    /// The device's name in the narration.
    pub(super) name: String,
    /// Whether an unlink of the session was acknowledged.
    pub(super) is_unlinked: bool,
}

impl Lab {
    pub(super) fn new(harness: Harness) -> Self {
        Self { harness, known: RefCell::default() }
    }

    /// Adds a session to those that are validated continuously.
    pub(super) fn learn(&self, known: Known) {
        let mut all = self.known.borrow_mut();
        if all.iter().all(|k| k.session != known.session) {
            all.push(known);
        }
    }

    pub(super) fn unlinked(&self, session: &SessionId) {
        for known in self.known.borrow_mut().iter_mut().filter(|k| k.session == *session) {
            known.is_unlinked = true;
        }
    }

    /// Every acknowledged session, oldest first.
    pub(super) fn known(&self) -> Vec<Known> {
        self.known.borrow().clone()
    }
}
