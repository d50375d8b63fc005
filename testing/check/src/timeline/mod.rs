//! A history indexed for the checkers: calls paired with returns, and the facts derived from them.
//!
//! Order is the *position* of an event in the history: `a` finished before `b` began if and only if `a.done < b.call`.
//! The timeline uses timestamps only to bound which sessions a command can name (`commands`).

mod commands;
pub(crate) mod healthy_periods;
pub(crate) mod linking_views;
pub(crate) mod recovery;
pub mod watch_views;
pub mod watch_waits;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use crate::history::{
    Answer, Body, Event, Note, Operation, Outcome, SetMember, Throttle, Tombstone, Verdict, WatchEvent,
};
use crate::timeline::commands::Commands;
use crate::timeline::recovery::RecoveryLosses;
use crate::timeline::watch_views::{Gap, View};
use crate::{CheckerCounts, Error};

pub type Position = usize;

#[derive(Debug)]
pub struct Timeline<'a> {
    /// All operations, in call order.
    pub operations: Vec<Op<'a>>,
    /// Each note with its time in µs and its position.
    pub notes: Vec<(u64, Position, &'a Note)>,
    /// The sessions whose creation a reply reported.
    pub origins: BTreeMap<&'a str, SessionOrigin<'a>>,
    /// Each account's operations, as indexes into [`Self::operations`].
    pub accounts: BTreeMap<&'a str, Vec<usize>>,
    /// Watch events that skipped, repeated or went back a version.
    pub gaps: Vec<Gap>,
    pub end_us: u64,
    /// The sets derived from watches, per account.
    views: BTreeMap<&'a str, Vec<View>>,
    commands: Commands<'a>,
    pub(crate) losses: RecoveryLosses<'a>,
    pub(crate) counts: RefCell<CheckerCounts>,
}

#[derive(Clone, Debug)]
pub struct Op<'a> {
    pub id: u64,
    pub client: &'a str,
    pub call: Position,
    pub called_us: u64,
    /// Position of the operation's return; `None` if the history has none.
    pub done: Option<Position>,
    pub done_us: u64,
    pub op: &'a Operation,
    /// The operation's result; unknown if there is no return, or if it was throttled.
    pub outcome: &'a Outcome,
    /// The refusal by a rate limit or a full queue, if there was one.
    pub throttle: Option<&'a Throttle>,
    /// The operation's account, taken from the call, the reply, or an approval of the same ticket.
    pub account: Option<&'a str>,
    /// Whether this is an unlink that the home region has yet to decide. Its outcome is unknown.
    pub is_held: bool,
}

#[derive(Clone, Debug)]
pub struct SessionOrigin<'a> {
    pub account: &'a str,
    /// The version that the session's creation produced, if reported.
    pub version: Option<u64>,
    pub seq: Option<u64>,
    pub log_index: Option<u64>,
    /// Position of the first reply that reported the session.
    pub acknowledged: Position,
    /// Earliest call of the operation that created the session.
    pub requested: Position,
    pub requested_us: u64,
    /// Id of the operation that first reported the session.
    pub reported_by: u64,
    pub device_key: &'a str,
    pub is_primary: bool,
}

/// A full session set that a reply showed.
#[derive(Clone, Debug)]
pub struct SetObservation<'a> {
    pub op: &'a Op<'a>,
    pub done: Position,
    /// The set's version, if reported.
    pub version: Option<u64>,
    pub sessions: &'a [SetMember],
    /// True for a linearizable read. Local reads, receipts and watches may arrive long after the set was current.
    pub is_current: bool,
}

/// A reply stating that a session has ended.
#[derive(Clone, Debug)]
pub struct SignOut<'a> {
    pub op: &'a Op<'a>,
    pub done: Position,
    /// The ended session; `None` for a refusal without a tombstone.
    pub session: Option<&'a str>,
    pub tombstone: Option<&'a Tombstone>,
}

const NO_ANSWER: &Outcome = &Outcome::Unknown;

impl<'a> Timeline<'a> {
    /// Pairs calls with returns. Fails if the events are inconsistent.
    pub fn new(events: &'a [Event]) -> Result<Self, Error> {
        let mut operations: Vec<Op<'a>> = Vec::new();
        let mut notes = Vec::new();
        let mut by_id: BTreeMap<u64, usize> = BTreeMap::new();
        let mut last_us = 0;
        for (position, event) in events.iter().enumerate() {
            let inconsistent = |what| Error::Order { position, id: event.id, what };
            if event.at_us < last_us {
                return Err(inconsistent("timestamp is earlier than the previous event's"));
            }
            last_us = event.at_us;
            match &event.body {
                Body::Note(note) => notes.push((event.at_us, position, note)),
                Body::Call(op) => {
                    if by_id.insert(event.id, operations.len()).is_some() {
                        return Err(inconsistent("duplicate call id"));
                    }
                    operations.push(Op {
                        id: event.id,
                        client: &event.client,
                        call: position,
                        called_us: event.at_us,
                        done: None,
                        done_us: 0,
                        op,
                        outcome: NO_ANSWER,
                        throttle: None,
                        account: op.account(),
                        is_held: false,
                    });
                }
                Body::Return { op, outcome } => {
                    let index = *by_id.get(&event.id).ok_or_else(|| inconsistent("return without a matching call"))?;
                    let called = &mut operations[index];
                    if called.done.is_some() {
                        return Err(inconsistent("duplicate return id"));
                    }
                    if called.op.name() != op || called.client != event.client {
                        return Err(inconsistent("return has a different operation or client than its call"));
                    }
                    called.done = Some(position);
                    called.done_us = event.at_us;
                    let is_unlink = matches!(called.op, Operation::Unlink { .. });
                    called.is_held = matches!(outcome, Outcome::Ok(answer) if answer.held && is_unlink);
                    match outcome {
                        Outcome::Throttled(throttle) => called.throttle = Some(throttle),
                        _ if called.is_held => {}
                        _ => called.outcome = outcome,
                    }
                }
            }
        }
        let commands = Commands::new(&operations);
        let (views, gaps) = watch_views::replay(&operations);
        let origins = BTreeMap::new();
        let accounts = BTreeMap::new();
        let end_us = last_us;
        let losses = RecoveryLosses::default();
        let counts = RefCell::default();
        let mut timeline = Self { operations, notes, origins, accounts, gaps, end_us, views, commands, losses, counts };
        timeline.find_accounts();
        timeline.find_origins();
        timeline.losses = RecoveryLosses::new(&timeline);
        Ok(timeline)
    }

    /// Counts a case of the checker. Returns whether the checker must judge it.
    pub fn judges(&self, checker: &str, is_excused: bool) -> bool {
        self.counts.borrow_mut().judges(checker, is_excused)
    }

    /// Counts a case for which the checker has no excuse.
    pub(crate) fn judge(&self, checker: &str) {
        self.judges(checker, false);
    }

    pub fn of_account<'t>(&'t self, account: &str) -> impl Iterator<Item = &'t Op<'a>> + use<'t, 'a> {
        self.accounts.get(account).into_iter().flatten().map(|&index| &self.operations[index])
    }

    /// Whether `op` names `session` as one to end. A refused operation names none.
    pub fn names(&self, op: &Op<'_>, session: &str) -> bool {
        if op.is_refused() {
            return false;
        }
        self.commands.names(op, session, self.origins.get(session))
    }

    /// Position of the earliest call that may have ended `session`; `Position::MAX` if there is none.
    pub fn named_from(&self, account: &str, session: &str) -> Position {
        self.of_account(account).find(|op| self.names(op, session)).map_or(Position::MAX, |op| op.call)
    }

    /// The sessions whose end the reply to `op` acknowledges, including any that had already ended.
    pub fn ended_by(&self, op: &Op<'a>) -> Vec<&'a str> {
        let Some(answer) = op.answer() else { return Vec::new() };
        match op.op {
            Operation::Unlink { session, .. } => vec![session],
            Operation::Approve { replaces: Some(target), .. } => vec![target],
            Operation::UnlinkOthers { .. } | Operation::ReplacePrimary { .. } | Operation::Delete { .. } => {
                answer.tombstones.iter().map(|t| t.session.as_str()).collect()
            }
            _ => Vec::new(),
        }
    }

    /// Every session set shown for `account`, including those derived from watches.
    pub fn sets<'t>(&'t self, account: &str) -> impl Iterator<Item = SetObservation<'t>> + use<'t, 'a> {
        let watched = self.views.get(account).into_iter().flatten().map(|view| SetObservation {
            op: &self.operations[view.op],
            done: view.done,
            version: Some(view.version),
            sessions: &view.sessions,
            is_current: false,
        });
        let answered = self.of_account(account).filter_map(|op| {
            let answer = op.answer()?;
            Some(SetObservation {
                op,
                done: op.done?,
                version: answer.set_version,
                sessions: answer.sessions.as_deref()?,
                is_current: op.op.is_linearizable_read(),
            })
        });
        answered.chain(watched)
    }

    /// Every SIGNED_OUT verdict of a node or gateway, and every refusal due to an ended session.
    pub fn sign_outs(&self) -> impl Iterator<Item = SignOut<'_>> {
        self.operations.iter().filter_map(|op| {
            let done = op.done?;
            match (op.op, op.outcome) {
                (Operation::Validate { session, .. } | Operation::Check { session, .. }, Outcome::Ok(answer))
                    if answer.verdict == Some(Verdict::SignedOut) =>
                {
                    Some(SignOut { op, done, session: Some(session), tombstone: answer.tombstones.first() })
                }
                (_, Outcome::Refused(refusal)) if matches!(refusal.reason.as_str(), "SIGNED_OUT" | "SESSION_ENDED") => {
                    let tombstone = refusal.tombstone.as_ref();
                    Some(SignOut { op, done, session: tombstone.map(|t| t.session.as_str()), tombstone })
                }
                _ => None,
            }
        })
    }

    /// For each ended session, the operation that first showed its tombstone and the time in µs.
    pub fn ends(&self) -> BTreeMap<&str, (u64, u64)> {
        let mut ends: BTreeMap<&str, (u64, u64)> = BTreeMap::new();
        for (op, _, tombstone) in self.tombstones() {
            let first = ends.entry(&tombstone.session).or_insert((op.id, op.done_us));
            if op.done_us < first.1 {
                *first = (op.id, op.done_us);
            }
        }
        ends
    }

    /// Every tombstone in any reply, refusal or watch event.
    pub fn tombstones(&self) -> impl Iterator<Item = (&Op<'a>, Position, &Tombstone)> {
        self.operations.iter().flat_map(|op| {
            let shown: Vec<&Tombstone> = match op.outcome {
                Outcome::Ok(answer) => answer.tombstones.iter().chain(answer.told.iter().flat_map(ended)).collect(),
                Outcome::Refused(refusal) => refusal.tombstone.iter().collect(),
                Outcome::Throttled(_) | Outcome::Unknown => Vec::new(),
            };
            shown.into_iter().filter_map(move |tombstone| Some((op, op.done?, tombstone)))
        })
    }

    /// Whether a node's wall clock had jumped before this position. A skew or drift moves it by seconds at most.
    pub(crate) fn has_clock_jump_before(&self, position: Position) -> bool {
        let mut earlier = self.notes.iter().take_while(|(_, at, _)| *at < position);
        earlier.any(|(.., note)| matches!(note, Note::Fault { fault, .. } if fault == "clock_jump"))
    }

    /// Whether a disaster recovery, which may undo acknowledged writes, lies between two positions.
    pub(crate) fn has_recovery(&self, from: Position, until: Position) -> bool {
        self.notes.iter().any(|(_, at, note)| matches!(note, Note::Recovered { .. }) && (from..until).contains(at))
    }

    /// Whether the node was killed or paused, and has not run since.
    pub(crate) fn is_down_at_end(&self, name: &str) -> bool {
        let is_down = self.notes.iter().rev().find_map(|(.., note)| match note {
            Note::Kill { node, .. } | Note::Freeze { node } if node == name => Some(true),
            Note::Restart { node } | Note::Thaw { node } if node == name => Some(false),
            _ => None,
        });
        is_down.unwrap_or(false)
    }

    fn find_accounts(&mut self) {
        let mut by_ticket: BTreeMap<&'a str, &'a str> = BTreeMap::new();
        for op in &self.operations {
            if let Operation::Approve { ticket, account, .. } = op.op
                && !op.is_refused()
            {
                by_ticket.insert(ticket, account);
            }
        }
        for (index, op) in self.operations.iter_mut().enumerate() {
            if let Operation::WatchLinked { ticket, .. } = op.op {
                let reported = op.answer().and_then(|answer| answer.account.as_deref());
                op.account = reported.or_else(|| by_ticket.get(ticket.as_str()).copied());
            }
            if let Some(account) = op.account {
                self.accounts.entry(account).or_default().push(index);
            }
        }
    }

    fn find_origins(&mut self) {
        let mut requested: BTreeMap<&'a str, (Position, u64)> = BTreeMap::new();
        for op in &self.operations {
            if let Operation::Approve { ticket, .. } = op.op {
                requested.entry(ticket).or_insert((op.call, op.called_us));
            }
        }
        for op in &self.operations {
            let (ticket, key) = match op.op {
                Operation::Register { device_key, .. } | Operation::ReplacePrimary { device_key, .. } => {
                    (None, device_key)
                }
                Operation::Approve { ticket, device_key, .. } | Operation::WatchLinked { ticket, device_key } => {
                    (Some(ticket.as_str()), device_key)
                }
                _ => continue,
            };
            let (Some(answer), Some(done), Some(account)) = (op.answer(), op.done, op.account) else { continue };
            let Some(session) = answer.session.as_deref() else { continue };
            let (requested, requested_us) =
                ticket.and_then(|ticket| requested.get(ticket).copied()).unwrap_or((op.call, op.called_us));
            let origin = self.origins.entry(session).or_insert_with(|| SessionOrigin {
                account,
                version: None,
                seq: None,
                log_index: None,
                acknowledged: done,
                requested,
                requested_us,
                reported_by: op.id,
                device_key: key,
                is_primary: ticket.is_none(),
            });
            if done < origin.acknowledged {
                (origin.acknowledged, origin.reported_by) = (done, op.id);
            }
            origin.version = origin.version.or(answer.set_version);
            origin.seq = origin.seq.or(answer.seq);
            origin.log_index = origin.log_index.or(answer.log_index);
        }
    }
}

impl<'a> Op<'a> {
    pub fn answer(&self) -> Option<&'a Answer> {
        match self.outcome {
            Outcome::Ok(answer) => Some(answer),
            Outcome::Refused(_) | Outcome::Throttled(_) | Outcome::Unknown => None,
        }
    }

    /// Whether the operation was refused, so that it had no effect and never will.
    pub fn is_refused(&self) -> bool {
        matches!(self.outcome, Outcome::Refused(_))
    }

    /// The reason, if the operation was refused.
    pub fn reason(&self) -> Option<&'a str> {
        match self.outcome {
            Outcome::Refused(refusal) => Some(&refusal.reason),
            Outcome::Ok(_) | Outcome::Throttled(_) | Outcome::Unknown => None,
        }
    }

    /// The limit or queue that refused the operation, if one did and the refusal names it.
    pub fn throttle_scope(&self) -> Option<&'a str> {
        self.throttle?.scope.as_deref()
    }

    /// Whether the operation returned before `position`.
    pub(crate) fn is_done_before(&self, position: Position) -> bool {
        self.done.is_some_and(|done| done < position)
    }
}

fn ended(event: &WatchEvent) -> &[Tombstone] {
    match event {
        WatchEvent::Change { ended, .. } => ended,
        WatchEvent::Snapshot { .. } | WatchEvent::Same { .. } | WatchEvent::Deleted { .. } => &[],
    }
}

pub(crate) fn ids(sessions: &[SetMember]) -> BTreeSet<&str> {
    sessions.iter().map(|member| member.id.as_str()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::history_builder::HistoryBuilder;

    #[test]
    fn call_without_return_still_names_its_target() {
        let mut history = HistoryBuilder::base();
        history.call("phone", HistoryBuilder::unlink("s2", "r9"));
        let timeline = Timeline::new(&history.events).unwrap();
        assert_eq!(timeline.named_from("a", "s2"), history.events.len() - 1);
        assert_eq!(timeline.named_from("a", "s1"), Position::MAX);
    }

    #[test]
    fn unlink_others_names_only_sessions_of_its_version() {
        let mut history = HistoryBuilder::base();
        history.call("phone", HistoryBuilder::unlink_others("s1", "r9", Some(2)));
        let timeline = Timeline::new(&history.events).unwrap();
        let others = timeline.operations.last().unwrap();
        assert!(timeline.names(others, "s2"), "linked under version 2");
        assert!(!timeline.names(others, "s3"), "linked under version 3");
        assert!(!timeline.names(others, "s1"), "kept");
    }

    #[test]
    fn unlink_others_reply_applies_to_lost_attempts() {
        let mut history = HistoryBuilder::base();
        history.unanswered("phone", HistoryBuilder::unlink_others("s1", "r9", None));
        history.end_others();
        history.link("t4", "k4", "s4", 5, &["s1", "s4"]);
        let timeline = Timeline::new(&history.events).unwrap();
        assert_eq!(timeline.named_from("a", "s4"), Position::MAX, "linked after the command");
        assert_eq!(timeline.named_from("a", "s2"), timeline.operations[3].call);
        assert_eq!(timeline.ended_by(&timeline.operations[4]), ["s2", "s3"]);
    }

    #[test]
    fn inconsistent_events_are_rejected() {
        let mut history = HistoryBuilder::base();
        let id = history.events[0].id;
        history.ret(id, Outcome::Unknown);
        assert!(matches!(Timeline::new(&history.events), Err(Error::Order { .. })));
    }
}
