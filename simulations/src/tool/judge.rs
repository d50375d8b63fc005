//! `sim judge`: runs the checkers on a recorded history.

use std::path::PathBuf;

use kindred_check::{Report, check_history, read_file};

use super::output::{self, Exit, Output, exit, fields, print, thousands};

#[derive(clap::Args)]
pub struct Args {
    /// History file with one JSON object per line (docs/testing.md#histories).
    file: PathBuf,
}

pub fn run(args: &Args, output: Output) -> anyhow::Result<u8> {
    let events = read_file(&args.file)
        .map_err(|error| Exit::usage(format!("{error}; see docs/testing.md#histories for the format")))?;
    if events.is_empty() {
        return Err(Exit::usage(format!("{} contains no events, so there is nothing to judge", args.file.display())));
    }
    let report = check_history(&events);
    match output {
        Output::Json => output::json(&report)?,
        Output::Table => print(text(&report, events.len())),
    }
    Ok(if report.is_clean() { exit::OK } else { exit::VIOLATION })
}

fn text(report: &Report, events: usize) -> String {
    let counts = [report.operations, report.answered, report.refused, report.unknown];
    let [operations, answered, refused, unknown] = counts.map(thousands);
    let mut text = fields(&[
        ("events", thousands(events as u64)),
        ("operations", format!("{operations} ({answered} answered, {refused} refused, {unknown} unknown)")),
        ("links", format!("{} of {} completed", thousands(report.links_completed), thousands(report.links_attempted))),
        ("siblings lost", thousands(report.siblings_lost)),
        ("signed out without tombstone", thousands(report.signed_out_without_tombstone)),
        ("duplicate sessions", thousands(report.duplicate_sessions)),
        ("durability lost", thousands(report.durability_lost)),
        ("version conflicts", thousands(report.version_conflicts)),
    ]);
    for violation in &report.violations {
        let events: Vec<_> = violation.events.iter().map(u64::to_string).collect();
        let cited = if events.is_empty() { String::new() } else { format!("\n  events {}", events.join(", ")) };
        text.push_str(&format!("\nviolation of {}\n  {}{cited}\n", violation.checker, violation.text));
    }
    let verdict =
        if report.is_clean() { "ok".to_owned() } else { format!("failed: {} violations", report.violations.len()) };
    text.push_str(&format!("\n{verdict}\n"));
    text
}
