//! Corruptions that each make a valid history invalid. A corruption applies only where the result contradicts something
//! else in the history.

use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;

use crate::history::{
    Answer, Body, Event, Note, Operation, Outcome, Refusal, SetMember, Tombstone, Verdict, WatchEvent,
};
use crate::timeline::{Op, Timeline, ids};

type Applies = fn(&Timeline<'_>, &Op<'_>) -> bool;
type Corrupt = fn(&Timeline<'_>, &Op<'_>, &mut Outcome);

pub(super) struct Corruption {
    pub(super) name: &'static str,
    applies: Applies,
    corrupt: Corrupt,
}

const fn corruption(name: &'static str, applies: Applies, corrupt: Corrupt) -> Corruption {
    Corruption { name, applies, corrupt }
}

impl Corruption {
    /// Corrupts one randomly chosen operation. `None` if there is no suitable one.
    pub(super) fn apply(&self, events: &[Event], rng: &mut StdRng) -> Option<Vec<Event>> {
        let timeline = Timeline::new(events).unwrap();
        let candidates: Vec<_> = timeline.operations.iter().filter(|op| (self.applies)(&timeline, op)).collect();
        let op = candidates.choose(rng)?;
        let mut changed = events.to_vec();
        if let Body::Return { outcome, .. } = &mut changed[op.done?].body {
            (self.corrupt)(&timeline, op, outcome);
        }
        Some(changed)
    }
}

pub(super) const ALL: &[Corruption] = &[
    corruption("a list drops a sibling", |t, op| sibling(t, op).is_some(), drop_sibling),
    corruption("a receipt drops a sibling", |t, op| in_receipt(t, op).is_some(), drop_in_receipt),
    corruption("a list shows an unlinked session", |t, op| ended_session(t, op).is_some(), resurrect),
    corruption("a list shows a session that was never linked", all_explained, add_unlinked_session),
    corruption("a list changes a session's seq", has_comparable_seq, renumber),
    corruption("a read goes back by one version", reads_reported_version, |_, _, o| shift(o, -1)),
    corruption("a read is far ahead", reads_reported_version, |_, _, o| shift(o, 50)),
    corruption("VALID becomes SIGNED_OUT, forged", valid, forge),
    corruption("SIGNED_OUT without a tombstone", signed_out, |_, _, o| answer(o).tombstones.clear()),
    corruption("a tombstone cites an unrelated command", signed_out, cite_unrelated),
    corruption("a tombstone changes its reason", shown_twice, other_reason),
    corruption("SIGNED_OUT becomes VALID", is_known_ended, revive),
    corruption("a ticket reports a second session", is_reported_twice, second_session),
    corruption("two links swap their versions", linked_late, |_, _, o| shift(o, -1)),
    corruption("a refused unlink takes effect", unlink_shown, refuse),
    corruption("a watch skips a change", has_several_events, |_, _, o| drop(answer(o).told.remove(0))),
    corruption("a watch repeats a change", starts_with_change, repeat_event),
    corruption("a watch ends a sibling", has_watched_sibling, end_watched_sibling),
    corruption(
        "a gateway rejects a token it accepted",
        |t, op| repeats_verdict(t, op, Verdict::Valid),
        make_undetermined,
    ),
    corruption("a gateway accepts a signed-out session", |t, op| repeats_verdict(t, op, Verdict::SignedOut), revive),
    corruption(
        "a gateway receives a revocation twice",
        |_, op| matches!(op.op, Operation::Revocations) && op.answer().is_some(),
        |_, _, o| answer(o).tombstones.extend_from_within(..1),
    ),
    corruption("an account is lost", registered, lose_account),
    corruption("a request is never answered after healing", is_final_list, |_, _, o| *o = Outcome::Unknown),
];

pub(super) fn add_second_leader(events: &[Event]) -> Option<Vec<Event>> {
    let note = events.iter().find_map(|event| match event.body {
        Body::Note(Note::Leader { shard, term, .. }) => Some(Note::Leader { shard, node: "n9".into(), term }),
        _ => None,
    })?;
    let second = Event { id: 1_000_000, body: Body::Note(note), ..events.last()?.clone() };
    Some([events, &[second]].concat())
}

fn answer(outcome: &mut Outcome) -> &mut Answer {
    let Outcome::Ok(answer) = outcome else { panic!("expected a reply") };
    answer
}

fn shift(outcome: &mut Outcome, by: i64) {
    let version = answer(outcome).set_version.as_mut().unwrap();
    *version = version.checked_add_signed(by).unwrap();
}

fn is_list(op: &Op<'_>) -> bool {
    matches!(op.op, Operation::List { .. }) && op.op.is_linearizable_read() && op.answer().is_some()
}

/// A listed session that was acknowledged before the call and that no command named before the reply.
fn sibling(timeline: &Timeline<'_>, op: &Op<'_>) -> Option<String> {
    let done = op.done.filter(|_| is_list(op))?;
    ids(op.answer()?.sessions.as_deref()?)
        .into_iter()
        .map(str::to_owned)
        .find(|session| must_be_live(timeline, session, op.call, done))
}

fn must_be_live(timeline: &Timeline<'_>, session: &str, call: usize, done: usize) -> bool {
    let origin = timeline.origins.get(session);
    origin.is_some_and(|origin| origin.acknowledged < call && done < timeline.named_from(origin.account, session))
}

fn drop_sibling(timeline: &Timeline<'_>, op: &Op<'_>, outcome: &mut Outcome) {
    let session = sibling(timeline, op).unwrap();
    answer(outcome).sessions.as_mut().unwrap().retain(|member| member.id != session);
}

fn in_receipt(timeline: &Timeline<'_>, op: &Op<'_>) -> Option<String> {
    let Operation::Approve { .. } = op.op else { return None };
    let reported = op.answer()?;
    let done = op.done?;
    let is_safe = |session: &String| {
        let origin = timeline.origins.get(session.as_str());
        Some(session) != reported.session.as_ref()
            && origin
                .is_some_and(|b| b.version < reported.set_version && done < timeline.named_from(b.account, session))
    };
    reported.sessions.as_ref()?.iter().map(|member| member.id.clone()).find(is_safe)
}

fn drop_in_receipt(timeline: &Timeline<'_>, op: &Op<'_>, outcome: &mut Outcome) {
    let session = in_receipt(timeline, op).unwrap();
    answer(outcome).sessions.as_mut().unwrap().retain(|member| member.id != session);
}

/// A session whose end was acknowledged before the list was called.
fn ended_session(timeline: &Timeline<'_>, op: &Op<'_>) -> Option<String> {
    let account = op.account.filter(|_| is_list(op))?;
    let before = |other: &&Op<'_>| other.done.is_some_and(|done| done < op.call);
    timeline.of_account(account).filter(before).find_map(|other| Some((*timeline.ended_by(other).first()?).to_owned()))
}

fn resurrect(timeline: &Timeline<'_>, op: &Op<'_>, outcome: &mut Outcome) {
    let id = ended_session(timeline, op).unwrap();
    answer(outcome).sessions.as_mut().unwrap().push(SetMember { id, seq: None });
}

fn all_explained(timeline: &Timeline<'_>, op: &Op<'_>) -> bool {
    let makes = |other: &&Op<'_>| matches!(other.op, Operation::Approve { .. } | Operation::ReplacePrimary { .. });
    let account = op.account.unwrap_or_default();
    let reported = |ticket: &str| {
        timeline.operations.iter().any(|other| other.op.link_ticket() == Some(ticket) && other.answer().is_some())
    };
    is_list(op)
        && timeline.of_account(account).filter(makes).all(|other| match other.op {
            Operation::Approve { ticket, .. } => other.is_refused() || reported(ticket),
            _ => other.is_refused() || other.answer().is_some(),
        })
}

fn add_unlinked_session(_: &Timeline<'_>, _: &Op<'_>, outcome: &mut Outcome) {
    answer(outcome).sessions.as_mut().unwrap().push(SetMember { id: "ghost".into(), seq: None });
}

fn has_comparable_seq(timeline: &Timeline<'_>, op: &Op<'_>) -> bool {
    let first = op.answer().and_then(|answer| answer.sessions.as_deref()?.first());
    let reported = |id: &str| {
        let shows = |other: &&Op<'_>| {
            is_list(other) && other.answer().is_some_and(|a| a.sessions.iter().flatten().any(|m| m.id == id))
        };
        timeline.operations.iter().filter(shows).count() > 1
    };
    is_list(op) && first.is_some_and(|member| member.seq.is_some() && reported(&member.id))
}

fn renumber(_: &Timeline<'_>, _: &Op<'_>, outcome: &mut Outcome) {
    answer(outcome).sessions.as_mut().unwrap()[0].seq = Some(999);
}

/// Whether `op` is a linearizable read of a version that was already reported before its call.
fn reads_reported_version(timeline: &Timeline<'_>, op: &Op<'_>) -> bool {
    let Some(version) = op.answer().and_then(|answer| answer.set_version).filter(|_| op.op.is_linearizable_read())
    else {
        return false;
    };
    let reported = |other: &Op<'_>| {
        other.done.is_some_and(|done| done < op.call) && other.answer().is_some_and(|a| a.set_version == Some(version))
    };
    timeline.of_account(op.account.unwrap()).any(reported)
}

fn verdict(op: &Op<'_>) -> Option<Verdict> {
    op.answer().filter(|_| op.op.is_linearizable_read())?.verdict
}

fn valid(_: &Timeline<'_>, op: &Op<'_>) -> bool {
    verdict(op) == Some(Verdict::Valid)
}

fn forge(_: &Timeline<'_>, op: &Op<'_>, outcome: &mut Outcome) {
    let Operation::Validate { session, .. } = op.op else { panic!("expected a validate operation") };
    let answer = answer(outcome);
    let set_version = answer.set_version.unwrap_or_default();
    let reason = "SELF_LOGOUT".into();
    let command = "forged".into();
    answer.tombstones = vec![Tombstone { session: session.clone(), reason, command, log_index: 1, set_version }];
    answer.verdict = Some(Verdict::SignedOut);
}

fn signed_out(_: &Timeline<'_>, op: &Op<'_>) -> bool {
    verdict(op) == Some(Verdict::SignedOut) && op.answer().is_some_and(|a| !a.tombstones[0].is_stub())
}

fn cite_unrelated(timeline: &Timeline<'_>, op: &Op<'_>, outcome: &mut Outcome) {
    let tombstone = &mut answer(outcome).tombstones[0];
    let names = |other: &Op<'_>| timeline.names(other, &tombstone.session);
    let unrelated =
        timeline.of_account(op.account.unwrap()).filter(|other| !names(other)).find_map(|other| other.op.request());
    tombstone.command = unrelated.unwrap_or("unrelated").to_owned();
    tombstone.reason = "SELF_LOGOUT".into();
}

fn shown_twice(timeline: &Timeline<'_>, op: &Op<'_>) -> bool {
    let session = op.answer().and_then(|a| a.tombstones.first()).map(|t| t.session.clone());
    session.is_some_and(|session| timeline.tombstones().filter(|(_, _, t)| t.session == session).count() > 1)
}

fn other_reason(_: &Timeline<'_>, _: &Op<'_>, outcome: &mut Outcome) {
    answer(outcome).tombstones[0].reason = "ADMIN_REVOKED".into();
}

/// Whether `op` returned SIGNED_OUT for a session whose end was acknowledged before the call.
fn is_known_ended(timeline: &Timeline<'_>, op: &Op<'_>) -> bool {
    let Operation::Validate { session, account, .. } = op.op else { return false };
    let before = |other: &&Op<'_>| other.done.is_some_and(|done| done < op.call);
    verdict(op) == Some(Verdict::SignedOut)
        && timeline.of_account(account).filter(before).any(|o| timeline.ended_by(o).contains(&session.as_str()))
}

fn revive(_: &Timeline<'_>, _: &Op<'_>, outcome: &mut Outcome) {
    let answer = answer(outcome);
    answer.tombstones.clear();
    answer.verdict = Some(Verdict::Valid);
}

/// Whether `op` is a gateway check that repeats an earlier verdict on the same token.
fn repeats_verdict(timeline: &Timeline<'_>, op: &Op<'_>, verdict: Verdict) -> bool {
    let has_verdict = |op: &Op<'_>| op.answer().is_some_and(|answer| answer.verdict == Some(verdict));
    let before = |other: &Op<'_>| other.op == op.op && other.done < Some(op.call) && has_verdict(other);
    matches!(op.op, Operation::Check { .. }) && has_verdict(op) && timeline.operations.iter().any(before)
}

fn make_undetermined(_: &Timeline<'_>, _: &Op<'_>, outcome: &mut Outcome) {
    answer(outcome).verdict = Some(Verdict::Undetermined);
}

fn is_reported_twice(timeline: &Timeline<'_>, op: &Op<'_>) -> bool {
    let (Operation::Approve { .. } | Operation::WatchLinked { .. }) = op.op else { return false };
    let session = op.answer().and_then(|answer| answer.session.clone());
    let reports = |other: &&Op<'_>| other.answer().is_some_and(|answer| answer.session == session);
    session.is_some() && timeline.operations.iter().filter(reports).count() > 1
}

fn second_session(_: &Timeline<'_>, _: &Op<'_>, outcome: &mut Outcome) {
    answer(outcome).session = Some("another".into());
}

/// Whether `op` is a link that was called after the previous version was acknowledged.
fn linked_late(timeline: &Timeline<'_>, op: &Op<'_>) -> bool {
    let Operation::Approve { ticket, .. } = op.op else { return false };
    let Some(version) = op.answer().and_then(|answer| answer.set_version) else { return false };
    let before = |other: &Op<'_>| {
        let is_same = other.op.link_ticket() == Some(ticket.as_str());
        let is_change = !other.op.is_read() && !is_same;
        is_change && other.done < Some(op.call) && other.answer().is_some_and(|a| a.set_version == Some(version - 1))
    };
    timeline.of_account(op.account.unwrap()).any(before)
}

/// Whether `op` is an unlink with one attempt, whose tombstone also appears in other replies.
fn unlink_shown(timeline: &Timeline<'_>, op: &Op<'_>) -> bool {
    let Operation::Unlink { request, .. } = op.op else { return false };
    let once = timeline.operations.iter().filter(|other| other.op.request() == Some(request)).count() == 1;
    let cited = timeline.tombstones().filter(|(_, _, tombstone)| tombstone.command == *request).count() > 1;
    op.answer().is_some() && once && cited
}

fn refuse(_: &Timeline<'_>, _: &Op<'_>, outcome: &mut Outcome) {
    *outcome = Outcome::Refused(Refusal::new("QUARANTINED_ACTOR"));
}

fn starts_with_change(_: &Timeline<'_>, op: &Op<'_>) -> bool {
    op.answer().is_some_and(|answer| matches!(answer.told.first(), Some(WatchEvent::Change { .. })))
}

fn has_several_events(_: &Timeline<'_>, op: &Op<'_>) -> bool {
    op.answer().is_some_and(|answer| answer.told.len() >= 2)
}

fn repeat_event(_: &Timeline<'_>, _: &Op<'_>, outcome: &mut Outcome) {
    let events = &mut answer(outcome).told;
    events.insert(0, events[0].clone());
}

fn has_watched_sibling(timeline: &Timeline<'_>, op: &Op<'_>) -> bool {
    starts_with_change(timeline, op) && watched_sibling(timeline, op).is_some()
}

fn watched_sibling(timeline: &Timeline<'_>, op: &Op<'_>) -> Option<String> {
    let account = op.account?;
    let done = op.done?;
    let is_match =
        |session: &str| timeline.origins[session].account == account && must_be_live(timeline, session, op.call, done);
    timeline.origins.keys().find(|session| is_match(session)).map(|session| (*session).to_owned())
}

fn end_watched_sibling(timeline: &Timeline<'_>, op: &Op<'_>, outcome: &mut Outcome) {
    let session = watched_sibling(timeline, op).unwrap();
    let Some(WatchEvent::Change { set_version, ended, .. }) = answer(outcome).told.first_mut() else {
        panic!("expected a change event")
    };
    let reason = "SELF_LOGOUT".into();
    let command = "forged".into();
    let log_index = 1;
    ended.push(Tombstone { session, reason, command, log_index, set_version: *set_version });
}

fn registered(timeline: &Timeline<'_>, op: &Op<'_>) -> bool {
    let before = |other: &Op<'_>| {
        matches!(other.op, Operation::Register { .. }) && other.answer().is_some() && other.done < Some(op.call)
    };
    is_list(op) && timeline.of_account(op.account.unwrap()).any(before)
}

fn lose_account(_: &Timeline<'_>, _: &Op<'_>, outcome: &mut Outcome) {
    *outcome = Outcome::Refused(Refusal::new("ACCOUNT_NOT_FOUND"));
}

fn is_final_list(_: &Timeline<'_>, op: &Op<'_>) -> bool {
    op.client == "scan" && is_list(op)
}
