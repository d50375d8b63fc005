//! The model's states, with the times at which each was current.

use std::collections::BTreeSet;

use kindred_check::timeline::Op;
use kindred_core::id::{AccountId, TicketId, unhex};
use kindred_core::model::Ticket;
use kindred_model::conformance::{Conformance, State};
use kindred_model::spec::{Account, Pairing, Subject};

pub struct Past<'a> {
    incarnations: &'a [(u64, &'a Conformance)],
}

/// When a call began and returned, on the history's clock.
#[derive(Clone, Copy)]
pub struct Span {
    pub called_us: u64,
    pub done_us: u64,
}

impl From<&Op<'_>> for Span {
    fn from(op: &Op<'_>) -> Self {
        Self { called_us: op.called_us, done_us: op.done_us }
    }
}

/// Which states a reply may reflect.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum When {
    /// Those that were current between the call and the return.
    During,
    /// Those that were current at any time before the return.
    Before,
    /// Those from the call until the next disaster recovery, or the end of the run.
    After,
}

impl<'a> Past<'a> {
    pub fn new(incarnations: &'a [(u64, &'a Conformance)]) -> Self {
        Self { incarnations }
    }

    /// The states of the operation's account, latest first. `None` stands for one that does not exist.
    pub fn accounts(&self, op: &Op<'_>, when: When) -> Vec<Option<&'a Account>> {
        let Some(id) = op.account.and_then(AccountId::parse) else { return Vec::new() };
        let account =
            |state: Option<&'a State>| if let Some(State::Account(account)) = state { Some(&**account) } else { None };
        self.states(&Subject::Account(id), op.into(), when).into_iter().map(account).collect()
    }

    pub fn any_account(&self, op: &Op<'_>, when: When, is_match: impl Fn(&Account) -> bool) -> bool {
        self.accounts(op, when).into_iter().flatten().any(is_match)
    }

    pub fn any_pairing(&self, ticket: &str, op: &Op<'_>, when: When, is_match: impl Fn(&Pairing) -> bool) -> bool {
        let Some(id) = ticket_id(ticket) else { return false };
        let mut states = self.states(&Subject::Ticket(id), op.into(), when).into_iter();
        states.any(|state| matches!(state, Some(State::Ticket(pairing)) if is_match(pairing)))
    }

    /// Every account that a command has named.
    pub fn account_ids(&self) -> BTreeSet<&'a AccountId> {
        let subjects = self.incarnations.iter().flat_map(|(_, model)| model.histories());
        subjects.filter_map(|(subject, _)| if let Subject::Account(id) = subject { Some(id) } else { None }).collect()
    }

    /// Every ticket that was opened before this time.
    pub fn tickets(&self, until_us: u64) -> impl Iterator<Item = &'a Ticket> {
        let histories = self.incarnations.iter().flat_map(|(_, model)| model.histories());
        histories.filter_map(move |(_, versions)| {
            versions
                .iter()
                .filter(|it| it.since.at_us <= until_us)
                .find_map(|it| if let State::Ticket(pairing) = &it.state { pairing.ticket.as_ref() } else { None })
        })
    }

    /// How many fenced copies of the subject existed between the call and the return.
    pub fn fenced_copies(&self, subject: &Subject, op: Span) -> usize {
        let ends_us = self.incarnations.iter().skip(1).map(|(began_us, _)| *began_us).chain([u64::MAX]);
        let current = self.incarnations.iter().zip(ends_us).filter(|(_, end_us)| op.called_us <= *end_us);
        current.map(|((_, model), _)| model.fenced_copies(subject, op.called_us, op.done_us)).sum()
    }

    /// Times are those of simulation steps, so a state counts as current in the steps in which it begins and ends.
    pub fn states(&self, subject: &Subject, op: Span, when: When) -> Vec<Option<&'a State>> {
        let mut states = Vec::new();
        let mut until_us = u64::MAX;
        for (began_us, model) in self.incarnations.iter().rev() {
            let versions = model.history(subject).iter().rev().map(|it| (it.since.at_us, Some(&it.state)));
            for (from_us, state) in versions.chain([(*began_us, None)]) {
                let is_included = match when {
                    When::During => from_us <= op.done_us && op.called_us <= until_us,
                    When::Before => from_us <= op.done_us,
                    When::After => *began_us <= op.called_us && op.called_us <= until_us,
                };
                states.extend(is_included.then_some(state));
                until_us = from_us;
            }
        }
        states
    }
}

pub fn ticket_id(text: &str) -> Option<TicketId> {
    TicketId::from_slice(&unhex(text)?)
}
