//! Replies that the history has no operation for. The workload states what each reply claims about the model.

use std::collections::BTreeSet;

use kindred_core::id::{AccountId, RegionIndex, TicketId};
use kindred_model::conformance::State;
use kindred_model::spec::{Status, Subject};

use super::RULE;
use super::past::{Past, Span, When};
use crate::summary::Violation;

/// Bound on how long before and after the change of its home an account is in the middle of a migration.
const MIGRATION_US: u64 = 30_000_000;

pub struct Expectation {
    pub span: Span,
    /// The call and its reply.
    pub text: String,
    pub claim: Claim,
}

pub enum Claim {
    /// The reply is right for a state of the subject. `None` stands for a subject that does not exist.
    State { subject: Subject, when: When, is_match: Box<StateTest> },
    /// Like `State`, unless the ticket was in memory in the named state.
    Ticket { id: TicketId, state: String, when: When, is_match: Box<StateTest> },
    /// The subject has no such state from the call on. The workload counts the cases of `rule`.
    Never { rule: &'static str, subject: Subject, is_match: Box<StateTest> },
    /// The reply has each selected account that existed throughout the call, once, and no other id twice.
    Listing(Listing),
}

type StateTest = dyn Fn(Option<&State>) -> bool + Send;

#[derive(Default)]
pub struct Listing {
    pub ids: Vec<AccountId>,
    pub prefix: &'static str,
    pub region: Option<RegionIndex>,
    /// Whether the call reads one region after another, so that it may miss or repeat a migrating account.
    pub is_by_region: bool,
}

impl Expectation {
    pub(super) fn check(&self, past: &Past<'_>) -> Option<Violation> {
        let problem = match &self.claim {
            Claim::State { subject, when, is_match } => {
                let is_met = past.states(subject, self.span, *when).into_iter().any(is_match);
                (!is_met).then(|| format!("{subject:?} had no such state at the time"))
            }
            Claim::Ticket { id, when, is_match, .. } => {
                let is_met = past.states(&Subject::Ticket(*id), self.span, *when).into_iter().any(is_match);
                (!is_met).then(|| format!("ticket {id} had no such state at the time"))
            }
            Claim::Never { subject, is_match, .. } => {
                let is_broken = past.states(subject, self.span, When::After).into_iter().any(is_match);
                is_broken.then(|| format!("it took effect on {subject:?}"))
            }
            Claim::Listing(listing) => past.account_ids().into_iter().find_map(|id| listing.check(past, id, self.span)),
        };
        let detail = format!("{}, but {}", self.text, problem?);
        Some(Violation { at_us: Some(self.span.done_us), ..Violation::new(self.rule(), detail) })
    }

    pub(super) fn rule(&self) -> &'static str {
        match self.claim {
            Claim::Never { rule, .. } => rule,
            Claim::State { .. } | Claim::Ticket { .. } | Claim::Listing(_) => RULE,
        }
    }
}

impl Listing {
    fn check(&self, past: &Past<'_>, id: &AccountId, span: Span) -> Option<String> {
        let homes = |span: Span| -> BTreeSet<Option<RegionIndex>> {
            let home = |state: Option<&State>| match state {
                Some(State::Account(account)) if account.status == Status::Live => Some(account.home),
                _ => None,
            };
            past.states(&Subject::Account(id.clone()), span, When::During).into_iter().map(home).collect()
        };
        let around =
            Span { called_us: span.called_us.saturating_sub(MIGRATION_US), done_us: span.done_us + MIGRATION_US };
        if self.is_by_region && homes(around).into_iter().flatten().count() > 1 {
            return None;
        }
        let is_selected = |home: &Option<RegionIndex>| {
            id.as_bytes().starts_with(self.prefix.as_bytes())
                && home.is_some()
                && self.region.is_none_or(|it| *home == Some(it))
        };
        let homes = homes(span);
        let allowed = usize::from(homes.iter().all(is_selected))..=usize::from(homes.iter().any(is_selected));
        let times = self.ids.iter().filter(|listed| *listed == id).count();
        (!allowed.contains(&times)).then(|| format!("it has account {id} {times} times instead of {allowed:?}"))
    }
}
