//! `kindred ctl account ID timeline`: prints an account's retained changes and verifies their digest chain.

use kindred_cli::connect::RpcContext as _;
use kindred_cli::output::{self, Exit, Output, table, timestamp};
use kindred_cli::records::{actor, json_list, printable, session_device, session_json, tombstone_json};
use kindred_client::{ChainError, Client, chain};
use kindred_core::account::set_digest;
use kindred_core::id::{AccountId, Digest, hex};
use kindred_core::limits::{CHANGES_KEPT, RECORD_CHANGES_KEPT};
use kindred_wire::convert;
use kindred_wire::pb::account::v1::MoveDone;
use kindred_wire::pb::session::v1 as pb;
use kindred_wire::pb::session::v1::record_change::Actor;
use kindred_wire::pb::session::v1::watch_account_reply::Event;
use serde_json::{Value, json};

use super::account_migration;

struct Timeline {
    /// Version and digest after the last change.
    end: (u64, Digest),
    /// Whether the chain was verified from the account's creation, rather than from the oldest retained change.
    is_complete: bool,
    changes: Vec<pb::SetChange>,
    /// Audit events other than links and sign-outs.
    audit_events: Vec<pb::RecordChange>,
    moved: Option<MoveDone>,
}

pub(super) async fn run(client: &Client, account: &AccountId, output: Output) -> anyhow::Result<()> {
    let listed = client.sessions(account, "").await.rpc_context("timeline")?;
    let account_reply = client.account(account, &listed.home_region).await.rpc_context("timeline")?;
    let moved = account_migration::latest(&account_reply).cloned();
    let timeline = Timeline { audit_events: account_reply.past, moved, ..read(client, account, &listed).await? };
    let reported = convert::digest(&listed.set_digest, "set_digest").map_err(|error| chain_error(&error.into()))?;
    if timeline.end.0 == listed.set_version && timeline.end.1 != reported {
        let (version, expected) = timeline.end;
        return Err(chain_error(&ChainError::OtherDigest { version, expected, told: reported }));
    }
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

/// Reads and verifies the changes from the oldest retained one up to the listed version.
async fn read(client: &Client, account: &AccountId, listed: &pb::ListSessionsReply) -> anyhow::Result<Timeline> {
    let from = listed.set_version.saturating_sub(CHANGES_KEPT);
    let mut at = (from == 0).then(|| (0, set_digest::empty(account)));
    let (mut is_complete, mut changes) = (from == 0, Vec::new());
    let mut watch = client.watch_account(account, from, &listed.home_region);
    while at.is_none_or(|(version, _)| version < listed.set_version) {
        match watch.next().await.rpc_context("timeline")? {
            Event::Change(change) => {
                at = Some(match &at {
                    Some((version, digest)) => chain::verify(*version, digest, std::slice::from_ref(&change)),
                    None => digest_of(&change.digest).map(|digest| (change.version, digest)),
                })
                .transpose()
                .map_err(|error| chain_error(&error))?;
                changes.push(change);
            }
            // Earlier changes are gone: the account was imported, or it changes faster than this loop reads.
            Event::Snapshot(all) => {
                (is_complete, changes) = (false, Vec::new());
                at = Some((all.set_version, digest_of(&all.set_digest).map_err(|error| chain_error(&error))?));
            }
            Event::Deleted(_) => {
                return Err(Exit::refused("timeline: the account was deleted while it was being read"));
            }
            Event::Heartbeat(_) | Event::Records(_) | Event::LinkRequested(_) | Event::LinkRequestOver(_) => {}
        }
    }
    let end = at.unwrap_or_else(|| (0, set_digest::empty(account)));
    Ok(Timeline { end, is_complete, changes, audit_events: Vec::new(), moved: None })
}

fn digest_of(bytes: &[u8]) -> Result<Digest, ChainError> {
    Ok(convert::digest(bytes, "digest")?)
}

fn chain_error(error: &ChainError) -> anyhow::Error {
    let message = format!("timeline: {error}; query another node with --address and keep both outputs for comparison");
    Exit::failed(message)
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
    json!({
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
    })
}

type Row = [String; 9];

/// Merges both kinds of change in chronological order, keeping the order within each kind. They are compared by log
/// index, or by wall clock if the account has moved, because each home region has its own log.
fn rows(timeline: &Timeline) -> Vec<Row> {
    let sort_key = |log_index: u64, wall_ms: u64| (timeline.moved.as_ref().map(|_| wall_ms), log_index);
    let changes =
        timeline.changes.iter().map(|change| (sort_key(change.log_index, change.wall_ms), membership_rows(change)));
    let mut steps: Vec<_> = changes.collect();
    if let Some(moved) = &timeline.moved {
        let at = timeline.changes.partition_point(|change| change.version <= moved.set_version);
        steps.insert(at, (sort_key(0, moved.wall_ms), vec![move_row(moved)]));
    }
    let (mut rows, mut audit_events) = (Vec::new(), timeline.audit_events.iter().peekable());
    for (at, step) in steps {
        while let Some(earlier) = audit_events.next_if(|change| sort_key(change.log_index, change.wall_ms) < at) {
            rows.push(audit_row(earlier));
        }
        rows.extend(step);
    }
    rows.extend(audit_events.map(audit_row));
    rows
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

fn membership_rows(change: &pb::SetChange) -> Vec<Row> {
    let row = |what: &str, session: &pb::SessionRecord, by: String, policy: u64| {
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
    };
    let ended = change.ended.iter().map(|tombstone| {
        let session = tombstone.session.clone().unwrap_or_default();
        row(tombstone.reason().as_str_name(), &session, actor(tombstone), tombstone.policy_version)
    });
    let added = change.added.iter().map(|session| {
        let (what, by) = match session.linked_by.is_empty() {
            true => ("registered", "itself".to_owned()),
            false => ("linked", format!("session {}", hex(&session.linked_by))),
        };
        row(what, session, by, session.policy_version)
    });
    ended.chain(added).collect()
}

/// Formats an audit event. It has no set version because it does not change the session set.
fn audit_row(change: &pb::RecordChange) -> Row {
    let value = change.value;
    let what = match change.what() {
        pb::Changed::Locked => "locked".to_owned(),
        pb::Changed::Unlocked => "unlocked".to_owned(),
        pb::Changed::Limit => format!("limit set to {value}"),
        pb::Changed::Pinned => "pinned".to_owned(),
        pb::Changed::Unpinned => "unpinned".to_owned(),
        pb::Changed::KeyRotated => format!("key rotated (generation {value})"),
        pb::Changed::IdleWarned => format!("idle warning {value}"),
        pb::Changed::Imported => "imported".to_owned(),
        pb::Changed::Unspecified => match change.recovery() {
            pb::RecoveryChange::Started => format!("recovery started (waits {})", output::duration(value)),
            pb::RecoveryChange::Objected => "recovery objected to".to_owned(),
            pb::RecoveryChange::Cancelled => "recovery cancelled".to_owned(),
            pb::RecoveryChange::Completed => "recovery completed".to_owned(),
            pb::RecoveryChange::Unspecified => "unknown change".to_owned(),
        },
    };
    let by = match &change.actor {
        Some(Actor::ActorSession(id)) => format!("session {}", hex(id)),
        Some(Actor::ActorOperator(name)) => format!("operator {}", printable(name)),
        None => "an unknown actor".to_owned(),
    };
    let (time, policy, index) =
        (timestamp(change.wall_ms), change.policy_version.to_string(), change.log_index.to_string());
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
