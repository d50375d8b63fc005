//! The counts of one group of users. Sums saturate, because the counts may come from another node or from a file.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{Labels, LossReason, Step, Users};
use crate::latency;
use crate::limits::{SAMPLE_TICKETS_MAX, USER_HASHES_MAX};
use crate::merge::add;
use crate::sources::{Sources, is_address};

/// How an attempt at a step ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StepResult {
    /// With the duration in ms, if it is known.
    Succeeded(Option<u64>),
    /// The duration in ms of a success that is counted elsewhere.
    Took(u64),
    Lost(LossReason),
    /// The client told Diagnose of this error.
    Reported(&'static str),
    /// A sign-out for this reason that loses no user, however many come at once.
    Routine(&'static str),
}

/// Who made an attempt.
#[derive(Clone, Copy, Debug, Default)]
pub struct Attempt {
    /// See [`crate::sources`]. The user is the account or, if that is not known, the address.
    account: Option<u32>,
    address: Option<u32>,
    ticket: Option<[u8; 16]>,
}

impl Attempt {
    /// Either argument may be empty.
    pub fn new(sources: &[u32], ticket: &[u8]) -> Self {
        let source = |of_address| sources.iter().copied().find(|source| is_address(*source) == of_address);
        Self { account: source(false), address: source(true), ticket: ticket.try_into().ok() }
    }

    pub fn sources(&self) -> impl Iterator<Item = u32> {
        self.account.into_iter().chain(self.address)
    }
}

/// The users who have the same labels.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct UserGroup {
    pub labels: Labels,
    pub steps: Vec<StepCount>,
}

impl UserGroup {
    pub fn step(&self, step: Step) -> Option<&StepCount> {
        self.steps.iter().find(|count| count.step == step)
    }
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct StepCount {
    pub step: Step,
    pub succeeded: u64,
    /// Ordered by reason, as are the reports.
    pub losses: Vec<Loss>,
    /// A histogram of [`crate::latency`].
    pub durations: Vec<u64>,
    pub reports: Vec<Loss>,
    pub last_success_ms: u64,
    pub routine: BTreeMap<String, u64>,
}

impl StepCount {
    /// The users who did not succeed, for any reason.
    pub fn lost(&self) -> u64 {
        Loss::users_of(&self.losses)
    }

    pub fn attempts(&self) -> u64 {
        self.succeeded.saturating_add(self.lost())
    }

    pub(crate) fn record(&mut self, now_ms: u64, result: StepResult, attempt: &Attempt) {
        match result {
            StepResult::Succeeded(ms) => {
                add(&mut self.succeeded, 1);
                self.last_success_ms = now_ms;
                ms.into_iter().for_each(|ms| latency::record(&mut self.durations, ms));
            }
            StepResult::Routine(reason) => add(self.routine.entry(reason.to_owned()).or_default(), 1),
            StepResult::Took(ms) => latency::record(&mut self.durations, ms),
            StepResult::Lost(reason) => {
                let loss = loss_entry(&mut self.losses, reason.name());
                add(&mut loss.declined, reason.is_declined().into());
                loss.record(now_ms, attempt);
            }
            StepResult::Reported(error) => loss_entry(&mut self.reports, error).record(now_ms, attempt),
        }
    }

    /// The times that are known.
    pub(crate) fn times_mut(&mut self) -> impl Iterator<Item = &mut u64> {
        let losses = self.losses.iter_mut().chain(&mut self.reports).flat_map(|it| [&mut it.first_ms, &mut it.last_ms]);
        losses.chain([&mut self.last_success_ms]).filter(|ms| **ms > 0)
    }

    pub(crate) fn losses_mut(&mut self) -> impl Iterator<Item = &mut Loss> {
        self.losses.iter_mut().chain(&mut self.reports)
    }
}

/// The attempts at a step that did not succeed for one reason. `kindred.status.v1.Loss` describes the fields.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Loss {
    pub reason: String,
    pub count: u64,
    pub user_hashes: Users,
    pub other_users: u64,
    pub sources: Sources,
    pub tickets: Vec<String>,
    pub first_ms: u64,
    pub last_ms: u64,
    pub declined: u64,
}

impl Loss {
    /// The users who have any of the losses.
    pub fn users_of<'a>(losses: impl IntoIterator<Item = &'a Self>) -> u64 {
        let mut all = Self::default();
        for loss in losses {
            add(&mut all.count, loss.count);
            add(&mut all.other_users, loss.other_users);
            all.user_hashes.add(&loss.user_hashes);
        }
        all.users()
    }

    pub fn total<'a>(losses: impl IntoIterator<Item = &'a Self>) -> Self {
        let mut all = Self::default();
        losses.into_iter().for_each(|loss| all.add(loss));
        all
    }

    pub fn users(&self) -> u64 {
        self.user_hashes.count().saturating_add(self.other_users).min(self.count)
    }

    /// The hash of each user, with the attempts that are known to have it.
    pub fn attempts_by_user(&self) -> impl Iterator<Item = (u32, u64)> {
        self.user_hashes.0.iter().map(|user| (*user, self.sources.count(Some(*user)).max(1)))
    }

    fn record(&mut self, now_ms: u64, attempt: &Attempt) {
        add(&mut self.count, 1);
        match attempt.account.or(attempt.address) {
            Some(user) => self.user_hashes.insert(user),
            None => add(&mut self.other_users, 1),
        }
        self.sources.add(&Sources::of(attempt.address.as_slice()));
        let ticket = attempt.ticket.filter(|_| self.tickets.is_empty());
        self.tickets.extend(ticket.map(|id| format!("{:032x}", u128::from_be_bytes(id))));
        self.widen(now_ms, now_ms);
    }

    pub(crate) fn add(&mut self, other: &Self) {
        add(&mut self.count, other.count);
        add(&mut self.declined, other.declined);
        add(&mut self.other_users, other.other_users);
        self.user_hashes.add(&other.user_hashes);
        self.sources.add(&other.sources);
        // The latest tickets are the most likely to belong to a fault, and to still exist.
        let at = if other.last_ms >= self.last_ms { 0 } else { self.tickets.len() };
        let new: Vec<_> = other.tickets.iter().filter(|ticket| !self.tickets.contains(ticket)).cloned().collect();
        self.tickets.splice(at..at, new);
        self.tickets.truncate(SAMPLE_TICKETS_MAX);
        self.widen(other.first_ms, other.last_ms);
    }

    fn widen(&mut self, first_ms: u64, last_ms: u64) {
        self.first_ms = [self.first_ms, first_ms].into_iter().filter(|ms| *ms > 0).min().unwrap_or_default();
        self.last_ms = self.last_ms.max(last_ms);
    }

    /// Counts each attempt from the address of a `proxy` as another user.
    pub(crate) fn split_proxy(&mut self, proxy: u32) {
        let hashes = &mut self.user_hashes.0;
        // A full sketch would lose its estimate.
        if let Some(at) = hashes.binary_search(&proxy).ok().filter(|_| hashes.len() < USER_HASHES_MAX) {
            hashes.remove(at);
            add(&mut self.other_users, self.sources.count(Some(proxy)).max(1));
        }
    }

    /// Keeps only the numbers.
    pub(crate) fn anonymize(&mut self) {
        let reason = std::mem::take(&mut self.reason);
        *self =
            Self { reason, count: self.count, declined: self.declined, other_users: self.users(), ..Self::default() };
    }
}

pub(crate) fn step_entry(steps: &mut Vec<StepCount>, step: Step) -> &mut StepCount {
    let at = steps.binary_search_by_key(&step, |count| count.step).unwrap_or_else(|at| {
        steps.reserve_exact(1);
        steps.insert(at, StepCount { step, ..StepCount::default() });
        at
    });
    &mut steps[at]
}

pub(crate) fn loss_entry<'a>(losses: &'a mut Vec<Loss>, reason: &str) -> &'a mut Loss {
    let at = losses.binary_search_by(|loss| loss.reason.as_str().cmp(reason)).unwrap_or_else(|at| {
        losses.reserve_exact(1);
        losses.insert(at, Loss { reason: reason.to_owned(), ..Loss::default() });
        at
    });
    &mut losses[at]
}

pub(crate) fn add_steps(sum: &mut Vec<StepCount>, steps: &[StepCount]) {
    for other in steps {
        let sum = step_entry(sum, other.step);
        add(&mut sum.succeeded, other.succeeded);
        sum.last_success_ms = sum.last_success_ms.max(other.last_success_ms);
        latency::add(&mut sum.durations, &other.durations);
        other.routine.iter().for_each(|(reason, count)| add(sum.routine.entry(reason.clone()).or_default(), *count));
        other.losses.iter().for_each(|loss| loss_entry(&mut sum.losses, &loss.reason).add(loss));
        other.reports.iter().for_each(|report| loss_entry(&mut sum.reports, &report.reason).add(report));
    }
}
