//! Every reply that a client got matches a state of the reference model.
//!
//! A linearizable read matches a state between its call and its return. Any other reply matches a state before its
//! return, because a local read may be stale and a retry repeats an earlier reply. A refusal that is final means that
//! the request never took effect.

mod accounts;
mod expectations;
mod held_tickets;
mod past;
mod tickets;

use kindred_check::timeline::{Op, Timeline};
use kindred_check::{CheckerCounts, Event, Operation, Outcome};
use kindred_model::conformance::Conformance;

pub use self::expectations::{Claim, Expectation, Listing};
pub use self::held_tickets::Election;
use self::held_tickets::HeldTickets;
use self::past::Past;
pub use self::past::{Span, When};
use crate::summary::Violation;
use crate::world::HeldSalts;

pub const RULE: &str = "reply_differs_from_model";

/// `histories` are the main and the side one. `incarnations` has the model of each incarnation and the time at which
/// it began.
pub fn check(
    histories: [&[Event]; 2],
    expectations: &[Expectation],
    incarnations: &[(u64, &Conformance)],
    elections: &[Election],
    salts: &HeldSalts,
    counts: &mut CheckerCounts,
) -> Vec<Violation> {
    let timelines = match histories.map(Timeline::new) {
        [Ok(main), Ok(side)] => [main, side],
        [_, Err(error)] => return vec![Violation::new(RULE, format!("the side history is inconsistent: {error:?}"))],
        // The history checkers report that.
        [Err(_), _] => return Vec::new(),
    };
    let past = Past::new(incarnations);
    let held = HeldTickets::new(&past, &timelines, elections, salts);
    let violation = |(timeline, op): (&Timeline<'_>, &Op<'_>)| {
        let unless_held = |mismatch: String| require(held.explains(op), &mismatch);
        let result = match op.outcome {
            Outcome::Ok(answer) => accounts::check_answer(&past, op, answer)
                .and(tickets::check_answer(&past, op, answer).or_else(unless_held)),
            Outcome::Refused(refusal) => accounts::check_refusal(&past, op, refusal, has_rival(timeline, op))
                .and(tickets::check_refusal(&past, &timelines[0], op, refusal).or_else(unless_held))
                .and(held.check_loss(op)),
            Outcome::Throttled(_) | Outcome::Unknown => Ok(()),
        };
        let detail = format!("{} got {:?} for {:?}, but {}", op.client, op.outcome, op.op, result.err()?);
        let account = op.account.map(str::to_owned);
        let at_us = Some(op.done_us);
        Some(Violation { account, at_us, events: vec![op.id], ..Violation::new(RULE, detail) })
    };
    // Gateways answer these from their own state, which has its own checkers.
    let all = timelines.iter().flat_map(|timeline| timeline.operations.iter().map(move |op| (timeline, op)));
    let of_nodes = all.filter(|(_, op)| !Operation::GATEWAY_LOCAL.contains(&op.op.name()));
    for (timeline, op) in of_nodes.clone().filter(|(_, op)| op.answer().is_some() || op.is_refused()) {
        counts.judges(RULE, has_rival(timeline, op));
    }
    expectations.iter().filter(|it| it.rule() == RULE).for_each(|_| _ = counts.judges(RULE, false));
    let unmet = expectations.iter().filter_map(|it| it.check(&past).filter(|_| !held.explains_lookup(it)));
    let unexplained = tickets::unexplained(&past, &timelines).into_iter().map(|text| Violation::new(RULE, text));
    of_nodes.filter_map(violation).chain(unmet).chain(unexplained).take(VIOLATIONS_MAX).collect()
}

/// Whether an incident refused the call, and another attempt at its request went unanswered or overlapped it. No shard
/// stores that refusal, so the other attempt may commit through a node that sees no incident. The refusal must then
/// still have been true at some time during the call.
fn has_rival(timeline: &Timeline<'_>, op: &Op<'_>) -> bool {
    let overlaps = |other: &Op<'_>| other.id != op.id && other.called_us < op.done_us && op.called_us < other.done_us;
    let is_rival = |other: &Op<'_>| {
        other.op.request() == op.op.request() && (*other.outcome == Outcome::Unknown || overlaps(other))
    };
    op.reason() == Some("INCIDENT_FROZEN") && timeline.operations.iter().any(is_rival)
}

const VIOLATIONS_MAX: usize = 20;

fn require(holds: bool, otherwise: &str) -> Result<(), String> {
    if holds { Ok(()) } else { Err(otherwise.to_owned()) }
}

/// Whether a variant such as `SelfLogout` has the public name `SELF_LOGOUT`.
pub fn has_name(variant: &impl std::fmt::Debug, name: &str) -> bool {
    let text = format!("{variant:?}");
    text.split([' ', '(']).next().is_some_and(|own| own.eq_ignore_ascii_case(&name.replace('_', "")))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Whether an attempt that is refused between 10 and 20 µs has a rival in one that succeeds in the given period.
    fn is_rival(reason: &str, request: &str, (called_us, done_us): (u64, u64)) -> bool {
        let events = json!([
            {"id": 1, "client": "a", "at_us": 10, "kind": "call", "op": "replace_primary", "account": "ann",
             "device_key": "k", "keep_companions": false, "request": "r1"},
            {"id": 1, "client": "a", "at_us": 20, "kind": "return", "op": "replace_primary", "outcome": "refused",
             "reason": reason},
            {"id": 2, "client": "b", "at_us": called_us, "kind": "call", "op": "replace_primary", "account": "ann",
             "device_key": "k", "keep_companions": false, "request": request},
            {"id": 2, "client": "b", "at_us": done_us, "kind": "return", "op": "replace_primary", "outcome": "ok",
             "session": "s2", "set_version": 2},
        ]);
        let mut events: Vec<Event> = serde_json::from_value(events).unwrap();
        events.sort_by_key(|event| event.at_us);
        let timeline = Timeline::new(&events).unwrap();
        has_rival(&timeline, timeline.operations.iter().find(|op| op.id == 1).unwrap())
    }

    #[test]
    fn answered_attempt_is_a_rival_only_while_it_overlaps_an_incidents_refusal_of_its_request() {
        let periods = [(1, 9), (12, 18), (21, 30)];
        assert_eq!(periods.map(|period| is_rival("INCIDENT_FROZEN", "r1", period)), [false, true, false]);
        assert!(!is_rival("INCIDENT_FROZEN", "r2", (12, 18)));
        assert!(!is_rival("ACCOUNT_LOCKED", "r1", (12, 18)));
    }
}
