//! Reads the snapshot and report files, with errors that name the field.

use std::path::Path;

use kindred_health::diagnosis::Report;
use kindred_health::funnel::Segment;
use kindred_health::legacy::with_steps;
use kindred_health::snapshot::Snapshot;
use kindred_process::output::Exit;
use kindred_process::text_file;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value, json};

use super::escaped;

type Object = Map<String, Value>;

pub(super) fn read_report(path: &Path) -> anyhow::Result<Report> {
    read("--report", path, parse_report)
}

/// Warns of unknown fields. They are not errors, because a later release may have written the file.
pub(super) fn read_snapshot(path: &Path) -> anyhow::Result<Snapshot> {
    let (snapshot, unknown) = read("--snapshot", path, parse_snapshot)?;
    if !unknown.is_empty() {
        let warning = format!("--snapshot {}: ignoring unknown fields: {}", path.display(), unknown.join(", "));
        eprintln!("kindred: {}", escaped(&warning));
    }
    Ok(snapshot)
}

fn read<T>(flag: &str, path: &Path, parse: fn(&str) -> Result<T, String>) -> anyhow::Result<T> {
    let parsed = text_file::read(path).map_err(|error| error.to_string()).and_then(|text| parse(&text));
    parsed.map_err(|cause| Exit::usage(escaped(&format!("{flag} {}: {cause}", path.display()))))
}

fn parse_report(text: &str) -> Result<Report, String> {
    let mut object = parse_object(text)?;
    object.retain(|_, value| !value.is_null());
    // Also accept the protobuf spelling, such as `STAGE_OPEN`.
    if let Some(Value::String(stage)) = object.get_mut("stage") {
        *stage = stage.trim().to_ascii_lowercase().trim_start_matches("stage_").to_owned();
    }
    if object.contains_key("segments") {
        return Err("this is a snapshot; pass it as --snapshot".to_owned());
    }
    convert(&object, "")
}

/// Also returns the names of the unknown fields of the snapshot and its segments.
fn parse_snapshot(text: &str) -> Result<(Snapshot, Vec<String>), String> {
    let mut object = parse_object(text)?;
    // `ctl health` derives it from the other fields.
    object.remove("success");
    let Some(Value::Array(segments)) = object.get("segments") else {
        return Err("`segments` must be a list; `kindred ctl health --output json` writes a snapshot".to_owned());
    };
    let known = json!(Snapshot::default());
    let known_in_segment = json!(Segment::default());
    let mut unknown: Vec<_> =
        object.keys().filter(|key| known.get(key.as_str()).is_none() && *key != "sessions").cloned().collect();
    for (index, segment) in segments.iter().enumerate() {
        let fields = segment.as_object().ok_or_else(|| format!("`segments[{index}]` must be an object"))?;
        convert::<Segment>(fields, &format!("segments[{index}]."))?;
        let names = fields.keys().filter(|key| known_in_segment.get(key.as_str()).is_none());
        unknown.extend(names.map(|key| format!("segments[].{key}")));
    }
    unknown.sort();
    unknown.dedup();
    Ok((with_steps(convert(&object, "")?, &convert(&object, "")?), unknown))
}

fn parse_object(text: &str) -> Result<Object, String> {
    match serde_json::from_str(text) {
        Ok(Value::Object(object)) => Ok(object),
        Ok(_) => Err("the file must hold one JSON object".to_owned()),
        Err(_) if text.trim().is_empty() => Err("the file is empty".to_owned()),
        Err(error) => Err(format!("not valid JSON: {error}")),
    }
}

/// Converts to a struct whose fields all have defaults, so that each field can be tried alone to find a bad one.
fn convert<T: DeserializeOwned>(object: &Object, prefix: &str) -> Result<T, String> {
    serde_json::from_value(Value::Object(object.clone())).map_err(|error| {
        let alone = |field: (String, Value)| {
            let name = format!("{prefix}{}", field.0);
            let error = serde_json::from_value::<T>(Value::Object([field].into_iter().collect())).err()?;
            Some(format!("`{name}`: {error}"))
        };
        let message = object.clone().into_iter().find_map(alone).unwrap_or_else(|| error.to_string());
        let message = message.replace("expected u64", "expected a whole number of 0 or more");
        message.replace("expected u32", "expected a whole number").replace("expected i64", "expected a whole number")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_name_the_field() {
        for (text, expected) in [
            (r#"{"segments":[{},{"linked":-1}]}"#, "`segments[1].linked`: invalid value: integer `-1`, expected a"),
            (r#"{"segments":[{"failures":[{"stage":"open"}]}]}"#, "`segments[0].failures`: missing field `reason`"),
            (r#"{"segments":[{"linked":null}]}"#, "`segments[0].linked`: invalid type: null"),
            (r#"{"segments":[7]}"#, "`segments[0]` must be an object"),
            (r#"{"segments":[],"nodes_missing":"a"}"#, "`nodes_missing`: invalid type"),
            (r#"{"error":"TIMEOUT"}"#, "`segments` must be a list"),
            ("{\n\"segments\": [,]}", "at line 2 column"),
            ("[]", "one JSON object"),
            (" \n", "the file is empty"),
        ] {
            let error = parse_snapshot(text).unwrap_err();
            assert!(error.contains(expected), "{text}: {error}");
        }
        for (text, expected) in [
            (r#"{"app_version":2.1}"#, "`app_version`: invalid type: floating point `2.1`, expected a string"),
            (r#"{"stage":"pair"}"#, "`stage`: unknown variant `pair`, expected one of"),
            (r#"{"version":"2"}"#, "unknown field `version`, expected one of"),
            (r#"{"segments":[]}"#, "pass it as --snapshot"),
        ] {
            let error = parse_report(text).unwrap_err();
            assert!(error.contains(expected), "{text}: {error}");
        }
    }

    #[test]
    fn unknown_snapshot_fields_are_listed_once() {
        let (_, unknown) = parse_snapshot(r#"{"new":1,"segments":[{"failure":[]},{"failure":[]}]}"#).unwrap();
        assert_eq!(unknown, ["new", "segments[].failure"]);
    }

    #[test]
    fn a_report_may_have_nulls_and_any_spelling_of_its_stage() {
        for text in [r#"{"stage":" OPEN"}"#, r#"{"stage":"STAGE_OPEN"}"#] {
            assert_eq!(parse_report(text).unwrap().stage, kindred_health::snapshot::Stage::Open);
        }
        assert_eq!(parse_report(r#"{"scope":null,"clock_offset_ms":null}"#), Ok(Report::default()));
    }

    #[test]
    fn every_one_byte_edit_is_rejected_or_round_trips() {
        let text = r#"{"segments":[{"linked":12,"failures":[{"stage":"scan","reason":"X","count":3}]}]}"#;
        let mut accepted = 0;
        for at in 0..text.len() {
            for edit in ["", "0", "9", "-", ".", "e", "\"", "\\", ",", "[", "}", " "] {
                if let Ok((snapshot, _)) = parse_snapshot(&format!("{}{edit}{}", &text[..at], &text[at + 1..])) {
                    let (again, unknown) = parse_snapshot(&json!(snapshot).to_string()).unwrap();
                    assert_eq!((json!(again), unknown), (json!(snapshot), Vec::new()));
                    accepted += 1;
                }
            }
        }
        assert!(accepted > 50, "{accepted}");
    }
}
