//! A fuzzed history yields an error or a report, never a panic.
use kindred_test_support::fuzz;

use crate::history::reader::read;
use crate::report::check_history;
use crate::tests::history_builder::HistoryBuilder;

#[test]
fn fuzzed_history_is_rejected_or_checked() {
    let lines: Vec<_> =
        HistoryBuilder::valid().events.iter().map(|event| serde_json::to_string(event).unwrap()).collect();
    let sample = lines.join("\n");
    assert!(read(sample.as_bytes()).is_ok());
    fuzz::run_text(1, &[&sample], 1_000, |text| {
        let Ok(events) = read(text.as_bytes()) else { return };
        for event in &events {
            let line = serde_json::to_string(event).unwrap();
            let again = read(line.as_bytes()).unwrap();
            assert_eq!(serde_json::to_string(&again[0]).unwrap(), line);
        }
        let _ = check_history(&events);
    });
}

#[test]
fn fuzzed_line_is_rejected_or_parsed() {
    let lines: Vec<_> =
        HistoryBuilder::valid().events.iter().map(|event| serde_json::to_string(event).unwrap()).collect();
    let samples: Vec<_> = lines.iter().map(String::as_str).collect();
    fuzz::run_text(2, &samples, 4_000, |text| {
        if let Ok(events) = read(text.as_bytes()) {
            let _ = check_history(&events);
        }
    });
}
