//! Turns a history into rows in time order: one per operation with its reply, and one per note.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use kindred_check::{Body, Event};
use serde::Serialize;
use serde_json::{Map, Value};

use crate::tool::format;
use crate::tool::output::Exit;
use crate::tool::summary::{HISTORY, REPLAY, Summary, Violation};

/// Maximum number of violations kept. A buggy build may produce one per operation.
const VIOLATIONS_MAX: usize = 200;

#[derive(Debug)]
pub struct RunRecord {
    /// The contents of summary.json, or the default for a bare history file.
    pub summary: Summary,
    /// The command that replays the run, if its directory records one.
    pub replay: Option<String>,
    pub rows: Vec<Row>,
    /// Violations from the summary and from checking the history again, earliest first.
    pub violations: Vec<Violation>,
    pub end_us: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Kind {
    #[default]
    Operation,
    /// A fault was injected or healed.
    Fault,
    /// A node was killed, restarted, frozen, thawed or recovered.
    Node,
    Leader,
    Snapshot,
    /// Any other note.
    Step,
}

#[derive(Clone, Debug, Default, Serialize)]
pub struct Row {
    pub id: u64,
    pub at_us: u64,
    /// When the reply arrived; `None` for notes and unanswered calls.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub done_us: Option<u64>,
    /// The client, or the affected node.
    pub who: String,
    pub what: String,
    pub about: String,
    pub kind: Kind,
    /// The operation's outcome: `ok`, `refused` or `unknown`. Empty for notes.
    pub outcome: String,
    pub answer: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub account: Option<String>,
    /// Sessions mentioned in the call or reply.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub sessions: Vec<String>,
    /// Indexes of the violations for which this row is evidence.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub proves: Vec<usize>,
    /// The call or note as recorded.
    pub call: Map<String, Value>,
    /// The reply as recorded.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reply: Option<Map<String, Value>>,
}

impl RunRecord {
    /// Reads a run directory or a history file.
    pub fn read(path: &Path) -> anyhow::Result<Self> {
        let is_dir = path.is_dir();
        let history = if is_dir { path.join(HISTORY) } else { path.to_owned() };
        let hint = "pass a directory written by `sim run --out DIR`, or a history file (docs/testing.md#histories)";
        let events = kindred_check::read_file(&history).map_err(|error| Exit::usage(format!("{error}; {hint}")))?;
        let summary = if is_dir { Summary::read(path).unwrap_or_default() } else { Summary::default() };
        let replay = std::fs::read_to_string(path.join(REPLAY)).ok().map(|line| line.trim_end().to_owned());
        Ok(Self { replay, ..Self::new(summary, &events)? })
    }

    /// Pairs calls with replies and runs the checkers on the history.
    pub fn new(summary: Summary, events: &[Event]) -> anyhow::Result<Self> {
        let violations = violations(&summary, events);
        let mut rows: Vec<Row> = Vec::new();
        let mut by_id = BTreeMap::new();
        for event in events {
            let Value::Object(mut json) = serde_json::to_value(event)? else { continue };
            for field in ["id", "client", "at_us", "kind"] {
                json.remove(field);
            }
            match &event.body {
                Body::Call(_) => {
                    by_id.insert(event.id, rows.len());
                    rows.push(operation(event, json));
                }
                Body::Note(_) => rows.push(note(event, json)),
                Body::Return { .. } => {
                    if let Some(row) = by_id.get(&event.id).and_then(|index| rows.get_mut(*index)) {
                        row.set_reply(event.at_us, json);
                    }
                }
            }
        }
        infer_accounts(&mut rows);
        for (index, violation) in violations.iter().enumerate() {
            for row in rows.iter_mut().filter(|row| violation.events.contains(&row.id)) {
                row.proves.push(index);
            }
        }
        let end_us = events.last().map_or(0, |event| event.at_us);
        Ok(Self { summary, replay: None, rows, violations, end_us })
    }

    /// Scenario and seed, for use in file names.
    pub fn name(&self) -> String {
        if self.summary.scenario.is_empty() {
            return "history".to_owned();
        }
        let scenario = self.summary.scenario.rsplit('/').next().unwrap_or_default().trim_end_matches(".toml");
        format!("{scenario}-{}", self.summary.seed)
    }
}

impl Row {
    fn set_reply(&mut self, at_us: u64, mut json: Map<String, Value>) {
        json.remove("op");
        self.done_us = Some(at_us);
        self.outcome = match json.get("outcome").and_then(Value::as_str).unwrap_or_default() {
            "throttled" => "refused",
            outcome => outcome,
        }
        .to_owned();
        self.answer = format::fields(&json, &["outcome", "account"]);
        if self.account.is_none() {
            self.account = json.get("account").and_then(Value::as_str).map(str::to_owned);
        }
        let json = Value::Object(json);
        format::sessions(&json, &mut self.sessions);
        if let Value::Object(json) = json {
            self.reply = Some(json);
        }
    }
}

fn operation(event: &Event, json: Map<String, Value>) -> Row {
    let text = |field: &str| json.get(field).and_then(Value::as_str).map(str::to_owned);
    let what = text("op").unwrap_or_default();
    let account = text("account");
    let about = format::fields(&json, &["op", "account"]);
    let json = Value::Object(json);
    let mut sessions = Vec::new();
    format::sessions(&json, &mut sessions);
    let call = if let Value::Object(json) = json { json } else { Map::new() };
    let id = event.id;
    let at_us = event.at_us;
    let who = event.client.clone();
    let outcome = "unknown".to_owned();
    Row { id, at_us, who, what, about, outcome, account, sessions, call, ..Row::default() }
}

fn note(event: &Event, json: Map<String, Value>) -> Row {
    let text = |field: &str| json.get(field).and_then(Value::as_str).map(str::to_owned);
    let name = text("note").unwrap_or_default();
    let kind = match name.as_str() {
        "fault" | "healed" => Kind::Fault,
        "leader" => Kind::Leader,
        "installed" => Kind::Snapshot,
        "kill" | "freeze" | "thaw" | "restart" | "recovered" => Kind::Node,
        _ => Kind::Step,
    };
    let what = match (kind, text("fault")) {
        (Kind::Fault, Some(fault)) if name == "healed" => format!("{fault} healed"),
        (Kind::Fault, Some(fault)) => fault,
        _ => name,
    };
    let who = text("node").unwrap_or_else(|| event.client.clone());
    let account = text("account");
    let about = format::fields(&json, &["note", "node", "fault", "account"]);
    Row { id: event.id, at_us: event.at_us, who, what, about, kind, account, call: json, ..Row::default() }
}

/// Assigns an account to operations that name none: the account that scanned or approved the ticket, or else the one in
/// the client's name (`a7/web 31`).
fn infer_accounts(rows: &mut [Row]) {
    let ticket = |row: &Row| {
        let in_reply = row.reply.as_ref().and_then(|reply| reply.get("ticket"));
        row.call.get("ticket").or(in_reply).and_then(Value::as_str).map(str::to_owned)
    };
    let known: BTreeMap<String, String> =
        rows.iter().filter_map(|row| Some((ticket(row)?, row.account.clone()?))).collect();
    let accounts: BTreeSet<String> = rows.iter().filter_map(|row| row.account.clone()).collect();
    for row in rows.iter_mut().filter(|row| row.account.is_none() && row.kind == Kind::Operation) {
        let scanned = ticket(row).and_then(|ticket| known.get(&ticket).cloned());
        let from_client_name = row.who.split('/').next().filter(|name| accounts.contains(*name)).map(str::to_owned);
        row.account = scanned.or(from_client_name);
    }
}

/// Merges the summary's violations with those that the checkers find, which also supply the evidence.
fn violations(summary: &Summary, events: &[Event]) -> Vec<Violation> {
    // Keep only the first occurrence of a repeated violation.
    let mut all = summary.violations.clone();
    let mut unique = BTreeSet::new();
    all.sort_by_key(|violation| violation.at_us.unwrap_or(u64::MAX));
    all.retain(|one| unique.insert((one.rule.clone(), one.detail.clone(), one.account.clone())));
    let times: BTreeMap<u64, u64> = events.iter().map(|event| (event.id, event.at_us)).collect();
    let mut checked = kindred_check::check_history(events).violations;
    checked.sort_by_key(|found| found.events.iter().max().and_then(|id| times.get(id)).copied());
    for found in checked {
        let same = all.iter_mut().find(|known| known.rule == found.checker && known.detail.contains(&found.text));
        match same {
            Some(known) if known.events.is_empty() => known.events = found.events,
            Some(_) => {}
            None => all.push(Violation {
                rule: found.checker,
                detail: found.text,
                events: found.events,
                ..Violation::default()
            }),
        }
    }
    for violation in all.iter_mut().filter(|violation| violation.at_us.is_none()) {
        violation.at_us = violation.events.iter().filter_map(|id| times.get(id)).max().copied();
    }
    // The earliest violation is closest to the cause.
    all.sort_by_key(|violation| violation.at_us.unwrap_or(u64::MAX));
    all.truncate(VIOLATIONS_MAX);
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_violation_is_reported_once_at_first_occurrence() {
        let seen =
            |detail: &str, at_us| Violation { detail: detail.into(), at_us: Some(at_us), ..Violation::default() };
        let summary = Summary { violations: vec![seen("a", 9), seen("b", 5), seen("a", 2)], ..Summary::default() };
        let unique: Vec<_> = violations(&summary, &[]).into_iter().map(|one| (one.detail, one.at_us)).collect();
        assert_eq!(unique, [("a".into(), Some(2)), ("b".into(), Some(5))]);
    }
}
