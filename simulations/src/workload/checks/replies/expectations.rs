//! Replies that the history has no operation for. The workload states what each reply claims about the model.

use std::collections::BTreeSet;

use kindred_core::id::{AccountId, RegionIndex, TicketId};
use kindred_model::conformance::State;
use kindred_model::spec::{Status, Subject};

use super::RULE;
use super::past::{Past, Span, When};
use crate::summary::Violation;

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
        let home = |state: Option<&State>| match state {
            Some(State::Account(account)) if account.status == Status::Live => Some(account.home),
            _ => None,
        };
        let subject = Subject::Account(id.clone());
        let homes: BTreeSet<_> = past.states(&subject, span, When::During).into_iter().map(home).collect();
        if self.is_by_region && homes.iter().flatten().count() > 1 {
            return None;
        }
        let has_prefix = id.as_bytes().starts_with(self.prefix.as_bytes());
        let is_selected =
            |home: &Option<RegionIndex>| has_prefix && home.is_some() && self.region.is_none_or(|it| *home == Some(it));
        // A former region lists its copy until it releases it.
        let former = if self.is_by_region && has_prefix { past.fenced_copies(&subject, span) } else { 0 };
        let copies = usize::from(homes.iter().any(is_selected)) + former;
        let most = if self.region.is_some() { copies.min(1) } else { copies };
        let allowed = usize::from(homes.iter().all(is_selected))..=most;
        let times = self.ids.iter().filter(|listed| *listed == id).count();
        (!allowed.contains(&times)).then(|| format!("it has account {id} {times} times instead of {allowed:?}"))
    }
}

#[cfg(test)]
mod tests {
    use kindred_core::id::ShardId;
    use kindred_core::state::Key;
    use kindred_model::random::Cluster;

    use super::*;

    fn copies(cluster: &Cluster, id: &AccountId) -> usize {
        let holds = |shard: &ShardId| cluster.memory(*shard).records.contains_key(&Key::Account(id.clone()));
        [ShardId(100), ShardId(200)].into_iter().filter(holds).count()
    }

    /// Judges a listing by region that has the account `times` times, and that runs an hour after the last entry.
    fn check_listing(cluster: &Cluster, id: &AccountId, times: usize) -> Option<String> {
        let listing = Listing { ids: vec![id.clone(); times], is_by_region: true, ..Listing::default() };
        let span = Span { called_us: 3_600_000_000, done_us: 3_601_000_000 };
        listing.check(&Past::new(&[(0, cluster.conformance())]), id, span)
    }

    #[test]
    fn listing_by_region_may_repeat_an_account_until_its_former_region_releases_it() {
        let mut cluster = Cluster::new(1);
        let with_two_copies = (0..100_000).find_map(|_| {
            cluster.step().unwrap();
            let incarnations = [(0, cluster.conformance())];
            Past::new(&incarnations).account_ids().into_iter().find(|id| copies(&cluster, id) == 2).cloned()
        });
        let id = with_two_copies.unwrap();
        assert_eq!([0, 1, 2, 3].map(|times| check_listing(&cluster, &id, times).is_none()), [false, true, true, false]);
        for _ in 0..100_000 {
            if copies(&cluster, &id) == 2 {
                cluster.step().unwrap();
            }
        }
        assert!(check_listing(&cluster, &id, 2).unwrap().contains("2 times"));
    }
}
