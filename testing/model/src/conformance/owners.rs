//! Compares one subject's records with the model, and follows the subject from shard to shard.
//!
//! **Invariant:** one shard at a time serves a subject, and it keeps the records until the next one does (I16, I39).

use kindred_core::code::{CodeIndex, Codes};
use kindred_core::handoff::State as HandoffState;
use kindred_core::id::ShardId;
use kindred_core::model::TicketState;
use kindred_core::state::{Key, Record};
use kindred_core::state_machine::command::Command;

use super::abstraction::{self, Access, State, access};
use super::difference::require_equal;
use super::times::{self, Shift};
use super::{Conformance, Position, RealShard, Version};
use crate::spec::{Ended, Model, Replies, Subject, Timeout};

/// A record with less time left may have expired in a destination whose clock ran while the source's stood still.
const COPY_AGE_MAX_MS: u64 = 60_000;

impl Conformance {
    /// Takes a shard's records as they are, because something other than its log has changed them.
    pub fn load(&mut self, at: Position, real: RealShard) {
        let mut subjects: Vec<_> = real.memory.records.keys().filter_map(abstraction::subject_of).collect();
        subjects.extend(self.owners.iter().filter(|(_, owner)| **owner == at.shard).map(|(it, _)| it.clone()));
        subjects.sort();
        subjects.dedup();
        // A disaster recovery applies entries that the model has not seen, which may be notices of typed codes.
        for pair in &real.memory.records {
            if let (Key::Codes(account), Record::Codes(codes)) = pair {
                let tickets = codes.attached.iter().map(|code| &code.ticket).chain(&codes.over);
                self.model.noted_codes.extend(tickets.map(|ticket| (account.clone(), *ticket)));
            }
        }
        self.shards.insert(at.shard, real);
        self.fences.end_all(at);
        for subject in subjects {
            let here = access(&self.shards[&at.shard].memory, &subject);
            self.fences.note(at, &subject, here);
            let found = match here {
                Access::None => State::of(&Model::default(), &subject),
                _ => self.read(at.shard, &subject),
            };
            let is_elsewhere = self.owners.get(&subject).is_some_and(|owner| *owner != at.shard);
            if is_elsewhere && (here == Access::Fenced || !found.exists()) {
                continue;
            }
            // An equal state in the model also knows how long its records must be kept. While a subject is being
            // copied, the model has what the copy has.
            let known = State::of(&self.model, &subject);
            self.owners.insert(subject.clone(), at.shard);
            self.accept(
                at,
                &subject,
                if known == found || (known.exists() && matches!(here, Access::Fenced | Access::Read)) {
                    known
                } else {
                    found
                },
            );
        }
    }

    /// The subject that decides the command, with its state, if `shard` may not change it.
    pub(super) fn foreign_subject(&mut self, shard: ShardId, command: &Command) -> Option<(Subject, State)> {
        let subject = abstraction::decided_by(command)?;
        if self.owners.get(&subject) != Some(&shard) && !State::of(&self.model, &subject).exists() {
            // Any shard may have refused requests about a subject that does not exist.
            let found = Some(self.read(shard, &subject)).filter(|found| !found.exists());
            found.into_iter().for_each(|found| found.store(&mut self.model, &subject));
            self.owners.insert(subject.clone(), shard);
        }
        let is_own = self.owners[&subject] == shard && access(&self.shards[&shard].memory, &subject) == Access::Write;
        (!is_own).then(|| (subject.clone(), State::of(&self.model, &subject)))
    }

    /// Notes that `shard` has received a copy of the subject. `is_staged` says that it copies an earlier copy.
    pub(super) fn note_copy(&mut self, subject: Subject, shard: ShardId, shift: Shift, is_staged: bool) {
        let copies = self.shifts.range((subject.clone(), ShardId(0))..=(subject.clone(), ShardId(u32::MAX)));
        let earlier: Vec<Vec<Shift>> = match is_staged {
            true => copies.flat_map(|(_, chains)| chains.clone()).collect(),
            false => vec![Vec::new()],
        };
        let chains = self.shifts.entry((subject, shard)).or_default();
        chains.extend(earlier.into_iter().map(|chain| [&chain[..], &[shift]].concat()));
        chains.sort();
        chains.dedup();
    }

    pub(super) fn compare(&mut self, at: Position, subject: &Subject, is_after_move: bool) -> Result<(), String> {
        let mut expected = State::of(&self.model, subject);
        let found = self.read(at.shard, subject);
        let RealShard { region, memory } = &self.shards[&at.shard];
        let region = *region;
        let here = access(memory, subject);
        self.fences.note(at, subject, here);
        let now_ms = self.now_ms(at.shard);
        let owner = self.owners.get(subject).copied().filter(|owner| *owner == at.shard || expected.exists());
        match (owner, here) {
            (Some(owner), Access::None | Access::Fenced | Access::Read) if owner == at.shard => {
                // Timeouts that fire now may not reach a copy that was made earlier.
                let mut lasting = expected.clone();
                fire_timeouts(&mut lasting, &found, now_ms);
                if lasting.exists() && !found.exists() {
                    return Err("the shard deleted it before any other served it".into());
                }
                self.accept(at, subject, expected);
                return Ok(());
            }
            (_, Access::None) => return Ok(()),
            (None, _) if !found.exists() => expected = found.clone(),
            (Some(owner), _) if owner != at.shard => {
                if !found.exists() {
                    return Ok(());
                }
                match (access(&self.shards[&owner].memory, subject), here) {
                    // Its slot has moved in the middle of its own migration, whose copy has the old timestamps.
                    (Access::None, Access::Fenced) => {
                        self.owners.insert(subject.clone(), at.shard);
                        return Ok(());
                    }
                    (_, Access::Fenced) => return Ok(()),
                    (Access::Read | Access::Write, _) => return Err(format!("shard {owner} still serves it too")),
                    _ => {}
                }
                fire_timeouts(&mut expected, &found, self.now_ms(owner));
                let chains = self.shifts.remove(&(subject.clone(), at.shard)).unwrap_or_default();
                times::convert(&mut expected, &found, &chains, now_ms)?;
                self.keep_earlier_removal(at.shard, subject, &mut expected);
                self.check_codes_moved(subject, owner, at.shard)?;
                if let State::Account(account) = &mut expected
                    && account.home_epoch > 0
                {
                    account.home = region;
                }
            }
            _ => {
                fire_timeouts(&mut expected, &found, now_ms);
                if is_after_move {
                    times::convert(&mut expected, &found, &[Vec::new()], now_ms)?;
                }
            }
        }
        if let (State::Account(expected), State::Account(found)) = (&mut expected, &found) {
            expected.home_epoch = expected.home_epoch.max(found.home_epoch);
        }
        require_equal("state", &expected, &found)?;
        self.owners.insert(subject.clone(), at.shard);
        self.accept(at, subject, expected);
        Ok(())
    }

    /// A ticket that returns to a shard, and its replies, may be removed by the timers that it left there.
    fn keep_earlier_removal(&self, shard: ShardId, subject: &Subject, state: &mut State) {
        let earlier = self.history(subject).iter().rfind(|version| version.since.shard == shard).map(|it| &it.state);
        let (State::Ticket(pairing), Some(State::Ticket(earlier))) = (state, earlier) else { return };
        if earlier.ticket.as_ref().is_some_and(|ticket| ticket.state.is_terminal()) {
            pairing.retention.0 = pairing.retention.0.min(earlier.retention.0);
        }
        for (request, stored) in &mut pairing.replies {
            stored.since.0 = earlier.replies.get(request).map_or(stored.since.0, |it| it.since.0.min(stored.since.0));
        }
    }

    /// The specification has no index of typed codes, but a split or merge must take it along (I32).
    fn check_codes_moved(&self, subject: &Subject, from: ShardId, to: ShardId) -> Result<(), String> {
        let source = &self.shards[&from];
        let destination = &self.shards[&to];
        let (Subject::Account(id), true) = (subject, source.region == destination.region) else { return Ok(()) };
        let is_due = |(key, record): &(&Key, &Record)| match (key, record) {
            (Key::Codes(of), Record::Codes(Codes { until_ms, .. }))
            | (Key::CodeIndex(of, _), Record::CodeIndex(CodeIndex { until_ms, .. })) => {
                of == id && *until_ms > self.now_ms(from) + COPY_AGE_MAX_MS
            }
            _ => false,
        };
        let mut keys = source.memory.records.iter().filter(is_due).map(|(key, _)| key);
        let missing = keys.find(|key| !destination.memory.records.contains_key(key));
        missing.map_or(Ok(()), |key| Err(format!("{key:?} has stayed behind in shard {from}")))
    }

    pub(super) fn read(&self, shard: ShardId, subject: &Subject) -> State {
        State::read(&self.shards[&shard].memory, subject, &self.move_requests)
    }

    fn now_ms(&self, shard: ShardId) -> u64 {
        abstraction::shard(&self.shards[&shard]).clock.now_ms
    }

    fn accept(&mut self, at: Position, subject: &Subject, state: State) {
        let versions = self.history.entry(subject.clone()).or_default();
        if versions.last().is_none_or(|last| last.since.shard != at.shard || last.state != state) {
            versions.push(Version { since: at, state: state.clone() });
        }
        state.store(&mut self.model, subject);
    }
}

/// Fires those timeouts that are due in `expected` and whose effect `found` shows.
pub(super) fn fire_timeouts(expected: &mut State, found: &State, now_ms: u64) {
    // A timeout can make another one due.
    while let due = expected.due(now_ms).into_iter().filter(|it| has_fired(*it, found)).collect::<Vec<_>>()
        && !due.is_empty()
    {
        due.into_iter().for_each(|timeout| expected.fire(timeout, now_ms));
    }
}

fn has_fired(timeout: Timeout, found: &State) -> bool {
    let lacks = |replies: &Replies| matches!(timeout, Timeout::ReplyIsRemoved(it) if !replies.contains_key(&it));
    match (found, timeout) {
        (State::Ticket(it), Timeout::TicketExpires) => {
            it.ticket.as_ref().is_some_and(|it| it.state == TicketState::Expired)
        }
        (State::Ticket(it), Timeout::TicketIsRemoved) => it.ticket.is_none(),
        (State::Ticket(it), _) => lacks(&it.replies),
        (State::Account(it), Timeout::HandoffExpires(id)) => {
            it.handoffs.get(&id).is_some_and(|handoff| matches!(handoff.state, HandoffState::Expired(_)))
        }
        (State::Account(it), Timeout::HandoffIsRemoved(id)) => !it.handoffs.contains_key(&id),
        (State::Account(it), Timeout::TombstoneShrinks(id)) => matches!(it.ended.get(&id), Some(Ended::Stub(_))),
        (State::Account(it), Timeout::DecisionIsRemoved(ticket)) => !it.decisions.contains_key(&ticket),
        (State::Account(it), _) => lacks(&it.replies),
        (State::Directory(_), _) => false,
    }
}
