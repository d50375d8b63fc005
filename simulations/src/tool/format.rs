//! Formats history JSON as short one-line text.

use std::fmt::Write as _;

use serde_json::{Map, Value};

/// Length of an abbreviated id. Ids start with random characters, so this distinguishes them within an account.
const ID_CHARS: usize = 8;
/// Maximum number of sessions listed per set.
const MEMBERS_MAX: usize = 8;
/// Fields that are printed first. The others follow in name order.
const LEADING_FIELDS: [&str; 9] =
    ["what", "verdict", "reason", "session", "keep", "replaces", "ticket", "set_version", "seq"];
/// Fields that hold a session id.
const SESSION_FIELDS: [&str; 5] = ["session", "keep", "replaces", "victim", "id"];

/// Abbreviates an id. Other text is returned unchanged.
pub fn short(id: &str) -> &str {
    let is_id = id.len() > ID_CHARS + 4 && id.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
    if is_id && id.bytes().any(|byte| byte.is_ascii_digit()) { &id[..ID_CHARS] } else { id }
}

/// Formats an object as `field value` pairs, skipping the given fields.
pub fn fields(object: &Map<String, Value>, skip: &[&str]) -> String {
    let mut text = String::new();
    let mut all: Vec<_> = object.iter().filter(|(field, _)| !skip.contains(&field.as_str())).collect();
    all.sort_by_key(|(field, _)| {
        LEADING_FIELDS.iter().position(|first| first == field).unwrap_or(LEADING_FIELDS.len())
    });
    for (field, value) in all {
        if !text.is_empty() {
            text.push(' ');
        }
        let _ = match (field.as_str(), value) {
            ("detail", Value::String(word)) => write!(text, "{}", detail(word, &["fault", "node"])),
            ("verdict" | "reason" | "what", Value::String(word)) => write!(text, "{word}"),
            ("set_version", Value::Number(version)) => write!(text, "v{version}"),
            ("sessions", Value::Array(members)) => write!(text, "{}", set(members)),
            ("tombstones" | "ended", Value::Array(all)) => {
                let all: Vec<_> = all.iter().map(tombstone).collect();
                write!(text, "{}", all.join(" "))
            }
            ("told", Value::Array(steps)) => {
                let steps: Vec<_> = steps.iter().filter_map(Value::as_object).map(|step| fields(step, &[])).collect();
                write!(text, "{}", steps.join(", "))
            }
            ("added", Value::Array(members)) => write!(text, "+{}", set(members)),
            ("tombstone", one) => write!(text, "{}", tombstone(one)),
            (field, Value::String(word)) => write!(text, "{} {}", field.replace('_', " "), short(word)),
            (field, other) => write!(text, "{} {other}", field.replace('_', " ")),
        };
    }
    text
}

/// Formats a fault's parameters, skipping the given fields. Text that is not a JSON object is returned unchanged.
pub fn detail(text: &str, skip: &[&str]) -> String {
    match serde_json::from_str(text) {
        Ok(Value::Object(injection)) => fields(&injection, skip),
        _ => text.to_owned(),
    }
}

fn set(members: &[Value]) -> String {
    let name = |member: &Value| {
        member.as_str().or_else(|| member["id"].as_str()).map_or("?".to_owned(), |id| short(id).to_owned())
    };
    let named: Vec<_> = members.iter().take(MEMBERS_MAX).map(name).collect();
    let more = if members.len() > MEMBERS_MAX { format!(" +{}", members.len() - MEMBERS_MAX) } else { String::new() };
    format!("{{{}{more}}}", named.join(" "))
}

fn tombstone(one: &Value) -> String {
    let word = |field: &str| short(one[field].as_str().unwrap_or("?")).to_owned();
    format!("†{} {} by {}", word("session"), word("reason"), word("command"))
}

/// Collects the distinct session ids anywhere in `value`, in order.
pub fn sessions(value: &Value, found: &mut Vec<String>) {
    match value {
        Value::Array(all) => all.iter().for_each(|one| sessions(one, found)),
        Value::Object(object) => {
            for (field, value) in object {
                match value {
                    Value::String(id) if SESSION_FIELDS.contains(&field.as_str()) => {
                        if !found.contains(id) {
                            found.push(id.clone());
                        }
                    }
                    other => sessions(other, found),
                }
            }
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reply_is_formatted_as_one_line() {
        let answer = serde_json::json!({
            "verdict": "SIGNED_OUT", "set_version": 5, "sessions": [{"id": "0123456789abcdef0123", "seq": 1}],
            "tombstones": [{"session": "aaaabbbbccccdddd11", "reason": "SELF_LOGOUT", "command": "ffff0000ffff0000"}],
        });
        let text = fields(answer.as_object().unwrap(), &[]);
        assert_eq!(text, "SIGNED_OUT v5 {01234567} †aaaabbbb SELF_LOGOUT by ffff0000");
        let mut found = Vec::new();
        sessions(&answer, &mut found);
        assert_eq!(found, ["0123456789abcdef0123", "aaaabbbbccccdddd11"]);
    }

    #[test]
    fn watch_events_are_formatted_in_order() {
        let answer = serde_json::json!({"told": [
            {"what": "snapshot", "set_version": 1, "sessions": [{"id": "0123456789abcdef0123", "seq": 0}]},
            {"what": "change", "set_version": 2, "added": [{"id": "aaaabbbbccccdddd11", "seq": 1}]},
        ]});
        let text = fields(answer.as_object().unwrap(), &[]);
        assert_eq!(text, "snapshot v1 {01234567}, change v2 +{aaaabbbb}");
    }

    #[test]
    fn fault_parameters_are_formatted() {
        let note = serde_json::json!({"detail": r#"{"fault":"message_loss","per_mille":200,"for_ms":3000}"#});
        assert_eq!(fields(note.as_object().unwrap(), &[]), "for ms 3000 per mille 200");
    }

    #[test]
    fn only_ids_are_abbreviated() {
        assert_eq!(short("COMPANION_LIMIT_REACHED"), "COMPANION_LIMIT_REACHED");
        assert_eq!(short("crashatpointisaword"), "crashatpointisaword");
        assert_eq!(short("5e5e5e5e5e5e5e5e"), "5e5e5e5e");
    }
}
