//! Evidence that an invariant is broken.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Violation {
    /// The counter under which the violation is reported, such as `siblings_lost`.
    pub checker: String,
    /// What the violation concerns, such as a session, an account or `account@version`.
    pub subject: String,
    pub text: String,
    /// Ids of the conflicting events.
    pub events: Vec<u64>,
    /// When the violation became visible, on the recorder's or the simulation's clock.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub at_us: Option<u64>,
}

impl Violation {
    pub fn new(checker: &str, subject: &str, text: String, events: impl IntoIterator<Item = u64>) -> Self {
        let events = BTreeSet::from_iter(events).into_iter().collect();
        Self { checker: checker.to_owned(), subject: subject.to_owned(), text, events, at_us: None }
    }
}
