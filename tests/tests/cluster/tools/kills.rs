//! A short run of `kindred chaos` that injects every kind of fault. The checkers must accept its history and
//! reject altered copies.

use std::time::Duration;

use kindred_check::{Answer, Body, Event, Level, Operation, Outcome, Report, Verdict, check_history};
use serde_json::json;

use crate::support::temp_dir;

/// Time limit for the run: startup, about 30 s of faults and a final restart on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(400);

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
async fn kill_loop_loses_nothing_and_checkers_detect_tampering() {
    let dir = temp_dir();
    let history = dir.path().join("history.jsonl");
    let arguments = ["chaos", "--kills", "30", "--accounts", "4", "--history", history.to_str().unwrap()];
    let (_, summary) = super::run(&arguments, dir.path(), TIMEOUT).await;
    assert_eq!((&summary["ok"], &summary["violations"]), (&json!(true), &json!([])), "{summary}");
    assert!(summary["kills"].as_u64().unwrap() >= 30, "{summary}");
    let faults = summary["faults"].as_array().unwrap();
    let injection_count =
        |name: &str| faults.iter().find(|fault| fault["fault"] == name).unwrap()["strikes"].as_u64().unwrap();
    for name in FAULTS {
        assert!(injection_count(name) > 0, "no {name} in {summary}");
    }

    // Checking the history file independently gives the same result, and the checkers detect altered replies.
    let events = kindred_check::read_file(&history).unwrap();
    let report = check_history(&events);
    assert!(report.is_clean(), "{:?}", report.violations);
    assert_eq!(report.durable_after_power_loss, Some(true));
    let check_altered = |change: fn(&Body, &mut Answer) -> bool| check_history(&alter_history(&events, change));
    let lost: Report = check_altered(drop_newest_session);
    assert!(lost.siblings_lost > 0 && lost.durability_lost > 0, "{lost:?}");
    assert!(check_altered(fake_sign_out).signed_out_without_tombstone > 0);
    assert!(check_altered(swap_session).duplicate_sessions > 0);
}

/// Returns a copy of the history with `change` applied to the last reply that it matches.
fn alter_history(events: &[Event], change: fn(&Body, &mut Answer) -> bool) -> Vec<Event> {
    let mut events = events.to_vec();
    for index in (0..events.len()).rev() {
        let Some(call) = events.iter().take(index).rev().find(|call| call.id == events[index].id).cloned() else {
            continue;
        };
        if let Body::Return { outcome: Outcome::Ok(reply), .. } = &mut events[index].body
            && change(&call.body, reply)
        {
            return events;
        }
    }
    panic!("the history has no reply that can be altered");
}

fn drop_newest_session(call: &Body, reply: &mut Answer) -> bool {
    match (call, &mut reply.sessions) {
        (Body::Call(Operation::List { level: Level::Linearizable, .. }), Some(sessions)) if sessions.len() > 1 => {
            let newest = (0..sessions.len()).max_by_key(|index| sessions[*index].seq).unwrap();
            sessions.remove(newest);
            true
        }
        _ => false,
    }
}

fn fake_sign_out(_: &Body, reply: &mut Answer) -> bool {
    let is_valid = reply.verdict == Some(Verdict::Valid);
    if is_valid {
        reply.verdict = Some(Verdict::SignedOut);
    }
    is_valid
}

/// Gives the companion a different session than the primary received.
fn swap_session(call: &Body, reply: &mut Answer) -> bool {
    let is_link = matches!(call, Body::Call(Operation::WatchLinked { .. })) && reply.session.is_some();
    if is_link {
        reply.session = Some("another".into());
    }
    is_link
}
