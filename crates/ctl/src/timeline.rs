//! `kindred ctl account ID timeline`: prints an account's retained changes and verifies their digest chain.

use kindred_client::Client;
use kindred_connect::rpc_error;
use kindred_core::id::{AccountId, hex};
use kindred_core::limits::RECORD_CHANGES_KEPT;
use kindred_process::output::{self, Exit, Output, table, timestamp};
use kindred_process::text::printable;
use kindred_reports::records::{
    actor, describe_operator, json_list, lifetime, session_device, session_json, tombstone_json,
};
use kindred_reports::sessions::known_sessions;
use kindred_reports::timeline::{Entry, Timeline, TimelineError, describe_audit_event, is_approval};
use kindred_wire::convert::tombstone_reason_name;
use kindred_wire::pb::account::v1::MoveDone;
use kindred_wire::pb::session::v1 as pb;
use kindred_wire::pb::session::v1::record_change::Actor;
use serde_json::{Value, json};

use super::account_migration;

pub(super) async fn run(client: &Client, account: &AccountId, output: Output) -> anyhow::Result<()> {
    let timeline = Timeline::read(client, account).await.map_err(to_exit)?;
    match output {
        Output::Json => output::json(&json!({
            "account": account.to_string(),
            "set_version": timeline.end.0,
            "set_digest": timeline.end.1.to_string(),
            "verified_from": if timeline.is_complete { "BEGINNING" } else { "FIRST_KEPT" },
            "changes": json_list(&timeline.changes, change_json),
            "moved": timeline.moved.as_ref().map(account_migration::latest_json),
            "record_changes": json_list(&timeline.audit_events, audit_json),
        }))?,
        Output::Table => print(&timeline),
    }
    Ok(())
}

/// The id, in hex, of the only known session whose id begins with `start`.
pub(super) async fn complete_session_id(client: &Client, account: &AccountId, start: &[u8]) -> anyhow::Result<String> {
    let timeline = Timeline::read(client, account).await.map_err(to_exit)?;
    let listed = client.sessions(account, "").await.map_err(|error| rpc_error("sessions", &error))?;
    let mut found = known_sessions(Some(&listed), Some(&timeline)).filter(|it| it.session.starts_with(start));
    match (found.next(), found.next()) {
        (Some(only), None) => Ok(hex(&only.session)),
        (first, _) => Err(Exit::usage(format!(
            "the timeline has {} whose id begins with {}; pass all 32 hex digits",
            if first.is_some() { "more than one session" } else { "no session" },
            hex(start)
        ))),
    }
}

fn to_exit(error: TimelineError) -> anyhow::Error {
    match error {
        TimelineError::Rpc(error) => rpc_error("timeline", &error),
        TimelineError::Chain(error) => Exit::failed(format!(
            "timeline: {error}; query another node with --address and keep both outputs for comparison"
        )),
        TimelineError::Deleted => Exit::refused(format!("timeline: {error}")),
    }
}

fn change_json(change: &pb::SetChange) -> Value {
    json!({
        "set_version": change.version,
        "set_digest": hex(&change.digest),
        "wall_ms": change.wall_ms,
        "log_index": change.log_index,
        "command": hex(&change.command),
        "added": json_list(&change.added, session_json),
        "ended": json_list(&change.ended, tombstone_json),
    })
}

fn audit_json(change: &pb::RecordChange) -> Value {
    let actor = match &change.actor {
        Some(Actor::ActorSession(id)) => json!({ "session": hex(id) }),
        Some(Actor::ActorOperator(name)) => json!({ "operator": name }),
        None => Value::Null,
    };
    let mut value = json!({
        "record_version": change.version,
        "what": match change.recovery() {
            pb::RecoveryChange::Unspecified => change.what().as_str_name(),
            step => step.as_str_name(),
        },
        "session": hex(&change.session),
        "value": change.value,
        "actor": actor,
        "wall_ms": change.wall_ms,
        "log_index": change.log_index,
        "command": hex(&change.command),
        "policy_version": change.policy_version,
    });
    if is_approval(change) {
        value["approval"] = true.into();
    }
    value
}

type Row = [String; 9];

fn rows(timeline: &Timeline) -> Vec<Row> {
    let created = timeline.changes.first().filter(|_| timeline.is_complete).map(|change| change.version);
    let row = |entry| match entry {
        Entry::Added(change, session) if session.role() == pb::Role::Primary => {
            let what = if Some(change.version) == created { "registered" } else { "became primary" };
            let by = match session.linked_by.is_empty() {
                true => "itself".to_owned(),
                false => format!("session {}", hex(&session.linked_by)),
            };
            membership_row(change, what, session, by, session.policy_version)
        }
        Entry::Added(change, session) => {
            let (what, by) = match session.joined {
                true => ("joined", "a login".to_owned()),
                false if session.linked_by.is_empty() => ("registered", "itself".to_owned()),
                false => ("linked", format!("session {}", hex(&session.linked_by))),
            };
            let limit = lifetime(session.lifetime_ms).map(|text| format!(" for {text}")).unwrap_or_default();
            membership_row(change, &format!("{what}{limit}"), session, by, session.policy_version)
        }
        Entry::Ended(change, tombstone) => {
            let what = tombstone_reason_name(tombstone);
            let session = tombstone.session.clone().unwrap_or_default();
            membership_row(change, what, &session, actor(tombstone), tombstone.policy_version)
        }
        Entry::Audit(change) => audit_row(change),
        Entry::Moved(moved) => move_row(moved),
    };
    timeline.entries().into_iter().map(row).collect()
}

fn print(timeline: &Timeline) {
    let mut output_table =
        table(&["version", "time", "event", "session", "device", "by", "policy", "command", "log index"]);
    output_table.add_rows(rows(timeline));
    println!("{output_table}");
    let (version, digest) = &timeline.end;
    let since = if timeline.is_complete { "from the account's creation" } else { "from the oldest retained change" };
    println!("digest chain verified {since} to set version {version}: {digest}");
    if timeline.audit_events.len() >= RECORD_CHANGES_KEPT {
        println!("only the latest {RECORD_CHANGES_KEPT} changes without a set version are retained");
    }
}

fn membership_row(change: &pb::SetChange, what: &str, session: &pb::SessionRecord, by: String, policy: u64) -> Row {
    [
        change.version.to_string(),
        timestamp(change.wall_ms),
        what.to_owned(),
        hex(&session.session),
        session_device(session),
        by,
        policy.to_string(),
        hex(&change.command),
        change.log_index.to_string(),
    ]
}

/// Formats an audit event. It has no set version because it does not change the session set.
fn audit_row(change: &pb::RecordChange) -> Row {
    let what = describe_audit_event(change);
    let by = match &change.actor {
        Some(Actor::ActorSession(id)) => format!("session {}", hex(id)),
        Some(Actor::ActorOperator(name)) => describe_operator(name),
        None => "an unknown actor".to_owned(),
    };
    let time = timestamp(change.wall_ms);
    let policy = change.policy_version.to_string();
    let index = change.log_index.to_string();
    [String::new(), time, what, hex(&change.session), String::new(), by, policy, hex(&change.command), index]
}

/// Formats a move. It has no log index because it spans two logs.
fn move_row(moved: &MoveDone) -> Row {
    let [what, by] = [format!("moved from {}", moved.from_region), format!("operator {}", printable(&moved.operator))];
    let none = String::new;
    [moved.set_version.to_string(), timestamp(moved.wall_ms), what, none(), none(), by, none(), none(), none()]
}

#[cfg(test)]
mod tests {
    use kindred_core::id::Digest;

    use super::*;

    #[test]
    fn rows_stay_chronological_across_move() {
        let change = |version, log_index, wall_ms| {
            let added = vec![pb::SessionRecord::default()];
            pb::SetChange { version, log_index, wall_ms, added, ..Default::default() }
        };
        let lock = |version, log_index, wall_ms| pb::RecordChange {
            version,
            what: pb::Changed::Locked.into(),
            log_index,
            wall_ms,
            ..Default::default()
        };
        let mut timeline = Timeline {
            end: (3, Digest([0; 32])),
            is_complete: true,
            changes: vec![change(1, 500, 1_000), change(2, 700, 3_000)],
            audit_events: vec![lock(1, 600, 2_000), lock(2, 700, 3_000)],
            moved: None,
        };
        let summary = |timeline: &Timeline| -> Vec<_> {
            rows(timeline).into_iter().map(|[version, _, what, .., log_index]| (version, what, log_index)).collect()
        };
        let row = |version: &str, what: &str, index: &str| (version.to_owned(), what.to_owned(), index.to_owned());
        let before = [
            row("1", "registered", "500"),
            row("", "locked", "600"),
            row("2", "registered", "700"),
            row("", "locked", "700"),
        ];
        assert_eq!(summary(&timeline), before);

        timeline.moved =
            Some(MoveDone { from_region: "eu".into(), set_version: 2, wall_ms: 4_000, operator: "ops".into() });
        timeline.changes.push(change(3, 20, 6_000));
        timeline.audit_events.push(lock(3, 10, 5_000));
        let after = [row("2", "moved from eu", ""), row("", "locked", "10"), row("3", "registered", "20")];
        assert_eq!(summary(&timeline), [&before[..], &after[..]].concat());
    }
}
