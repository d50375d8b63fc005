//! A short version of `make kill-loops` that injects every kind of fault. The checkers must accept its history and
//! reject altered copies.

use std::time::Duration;

use kindred_check::{Answer, Body, Event, Level, Operation, Outcome, Report, Verdict, judge};
use serde_json::Value;

/// Covers startup, about 30 s of faults and a final restart on a busy machine.
const TAKES_AT_MOST: Duration = Duration::from_secs(400);

const FAULTS: [&str; 13] = [
    "follower",
    "leader",
    "frontend",
    "power_loss",
    "freeze",
    "ticket.approved",
    "link.proposed",
    "link.appended",
    "link.synced",
    "link.committed",
    "link.applied",
    "link.answered",
    "ticket.settled",
];

#[tokio::test]
async fn thirty_kills_of_every_kind_lose_nothing_and_their_history_could_tell() {
    let dir = tempfile::Builder::new().prefix("kindred-test-").tempdir().unwrap();
    let history = dir.path().join("history.jsonl");
    let arguments = ["chaos", "--kills", "30", "--accounts", "4", "--history", history.to_str().unwrap()];
    let (_, line) = super::run(&arguments, dir.path(), TAKES_AT_MOST).await;
    assert_eq!((&line["ok"], &line["violations"]), (&Value::from(true), &Value::from(Vec::<Value>::new())), "{line}");
    assert!(line["kills"].as_u64().unwrap() >= 30, "{line}");
    let faults = line["faults"].as_array().unwrap();
    let struck = |name: &str| faults.iter().find(|fault| fault["fault"] == name).unwrap()["strikes"].as_u64().unwrap();
    for name in FAULTS {
        assert!(struck(name) > 0, "no {name} in {line}");
    }

    // Checking the history file independently gives the same result, and the checkers detect altered replies.
    let events = kindred_check::read_file(&history).unwrap();
    let report = judge(&events);
    assert!(report.is_clean(), "{:?}", report.violations);
    assert_eq!(report.durable_after_power_loss, Some(true));
    let told_otherwise = |change: fn(&Body, &mut Answer) -> bool| judge(&retold(&events, change));
    let lost: Report = told_otherwise(without_the_latest_session);
    assert!(lost.siblings_lost > 0 && lost.durability_lost > 0, "{lost:?}");
    assert!(told_otherwise(signed_out).signed_out_without_tombstone > 0);
    assert!(told_otherwise(another_session).duplicate_sessions > 0);
}

/// Returns a copy of the history with `change` applied to the last reply that it matches.
fn retold(events: &[Event], change: fn(&Body, &mut Answer) -> bool) -> Vec<Event> {
    let mut events = events.to_vec();
    for at in (0..events.len()).rev() {
        let Some(call) = events.iter().take(at).rev().find(|call| call.id == events[at].id).cloned() else { continue };
        if let Body::Return { outcome: Outcome::Ok(answer), .. } = &mut events[at].body
            && change(&call.body, answer)
        {
            return events;
        }
    }
    panic!("the history has no reply that can be altered");
}

/// Removes the newest session from a list of several.
fn without_the_latest_session(call: &Body, answer: &mut Answer) -> bool {
    match (call, &mut answer.sessions) {
        (Body::Call(Operation::List { level: Level::Linearizable, .. }), Some(sessions)) if sessions.len() > 1 => {
            let youngest = (0..sessions.len()).max_by_key(|at| sessions[*at].seq).unwrap();
            sessions.remove(youngest);
            true
        }
        _ => false,
    }
}

/// Turns a VALID verdict into SIGNED_OUT.
fn signed_out(_: &Body, answer: &mut Answer) -> bool {
    let is_valid = answer.verdict == Some(Verdict::Valid);
    if is_valid {
        answer.verdict = Some(Verdict::SignedOut);
    }
    is_valid
}

/// Gives the companion a different session than the primary received.
fn another_session(call: &Body, answer: &mut Answer) -> bool {
    let is_link = matches!(call, Body::Call(Operation::WatchLinked { .. })) && answer.session.is_some();
    if is_link {
        answer.session = Some("another".into());
    }
    is_link
}
