use std::fs::File;
use std::io::{BufRead, BufReader};
use std::path::Path;

use crate::Error;
use crate::history::{EVENTS_MAX, Event};

/// Parses JSON lines, skipping blank ones. [`crate::timeline::Timeline::new`] checks that the events are consistent.
pub fn read(source: impl BufRead) -> Result<Vec<Event>, Error> {
    let mut events = Vec::new();
    for (index, line) in source.lines().enumerate() {
        let line = line.map_err(|source| Error::Io { path: format!("line {}", index + 1), source })?;
        if line.trim().is_empty() {
            continue;
        }
        if events.len() == EVENTS_MAX {
            return Err(Error::TooLong { max: EVENTS_MAX });
        }
        events.push(serde_json::from_str(&line).map_err(|source| Error::Line { line: index + 1, source })?);
    }
    Ok(events)
}

pub fn read_file(path: &Path) -> Result<Vec<Event>, Error> {
    let file = File::open(path).map_err(|source| Error::Io { path: path.display().to_string(), source })?;
    read(BufReader::new(file))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_names_the_invalid_line() {
        let good = r#"{"id":1,"client":"c","at_us":0,"kind":"call","op":"open","device_key":"k"}"#;
        assert_eq!(read(format!("{good}\n\n").as_bytes()).unwrap().len(), 1);
        for bad in ["{", r#"{"id":1}"#, r#"{"id":1,"client":"c","at_us":0,"kind":"call","op":"steal"}"#] {
            let error = read(format!("{good}\n{bad}\n").as_bytes()).unwrap_err();
            assert!(matches!(error, Error::Line { line: 2, .. }), "{error}");
        }
    }
}
