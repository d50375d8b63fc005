//! Table and JSON output for every binary, and the exit codes of `kindred`.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fmt::Display;
use std::io::Write as _;
use std::process::ExitCode;
use std::time::{Duration, UNIX_EPOCH};

use clap::{Parser, ValueEnum};
use comfy_table::{CellAlignment, ContentArrangement, Table, TableComponent, presets};
use kindred_wire::tls::TlsFailure;
use serde::{Deserialize, Serialize};

use crate::text::{inert_line, inert_lines};

/// The end of the year 9999, the last time that RFC 3339 can write.
const TIME_MS_MAX: u64 = 253_402_300_799_999;

/// Output format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, Default)]
pub enum Output {
    /// Human-readable text.
    #[default]
    Table,
    /// One JSON value per line.
    Json,
}

impl Output {
    /// Prints `value` as JSON or `text` as a line.
    pub fn print(self, value: &impl Serialize, text: impl Display) -> anyhow::Result<()> {
        if self == Self::Json {
            return json(value);
        }
        println!("{}", inert_lines(&text.to_string()));
        Ok(())
    }

    /// Finds `--output` without parsing the command line, so that an invalid one is also reported in that format.
    fn requested(arguments: impl IntoIterator<Item = OsString>) -> Self {
        let arguments: Vec<_> = arguments.into_iter().take_while(|argument| argument != "--").collect();
        let is_json = arguments.windows(2).any(|pair| pair == ["--output", "json"] || pair[1] == "--output=json");
        if is_json { Self::Json } else { Self::Table }
    }
}

/// Exit codes of every command.
pub mod exit {
    /// Success.
    pub const OK: u8 = 0;
    /// Failure, or a check found a violation.
    pub const FAILED: u8 = 1;
    /// Invalid command line or configuration.
    pub const USAGE: u8 = 2;
    /// Refused; an unchanged retry will not help.
    pub const REFUSED: u8 = 3;
    /// No answer or unknown outcome; repeat the command.
    pub const UNAVAILABLE: u8 = 4;
}

const CAUSE: &str = "cause";

/// An error that carries its exit code.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub struct Exit {
    pub code: u8,
    /// What happened and what to do next.
    pub message: String,
    /// The cluster's reason, if it refused or failed a call.
    reason: Option<&'static str>,
    metadata: BTreeMap<String, String>,
    /// Set if TLS kept a call from reaching the cluster.
    pub tls_failure: Option<TlsFailure>,
}

impl Exit {
    pub fn error(code: u8, message: impl Into<String>) -> anyhow::Error {
        anyhow::Error::new(Self {
            code,
            message: message.into(),
            reason: None,
            metadata: BTreeMap::new(),
            tls_failure: None,
        })
    }

    /// Creates an error that keeps the cluster's reason and metadata for JSON output.
    pub fn from_cluster(
        code: u8,
        message: String,
        reason: &'static str,
        metadata: BTreeMap<String, String>,
    ) -> anyhow::Error {
        anyhow::Error::new(Self { code, message, reason: Some(reason), metadata, tls_failure: None })
    }

    /// Creates the error of a call that got no response.
    pub fn no_response(message: String, tls_failure: Option<TlsFailure>) -> anyhow::Error {
        let code = exit::UNAVAILABLE;
        anyhow::Error::new(Self { code, message, reason: None, metadata: BTreeMap::new(), tls_failure })
    }

    /// Creates an error whose cause a parent process can show with advice of its own.
    pub fn with_advice(code: u8, cause: impl Display, advice: &str) -> anyhow::Error {
        let metadata = BTreeMap::from([(CAUSE.to_owned(), cause.to_string())]);
        anyhow::Error::new(Self {
            code,
            message: format!("{cause}; {advice}"),
            reason: None,
            metadata,
            tls_failure: None,
        })
    }

    /// The cause that was given to [`Self::with_advice`].
    pub fn cause(&self) -> Option<&str> {
        self.metadata.get(CAUSE).map(String::as_str)
    }

    fn reason(&self) -> &'static str {
        self.reason.unwrap_or(match self.code {
            exit::USAGE => "USAGE",
            exit::REFUSED => "REFUSED",
            exit::UNAVAILABLE => "UNAVAILABLE",
            _ => "FAILED",
        })
    }

    /// Creates a usage error (exit code 2) from a message, or from an error and its causes.
    pub fn usage(message: impl Display) -> anyhow::Error {
        Self::error(exit::USAGE, format!("{message:#}"))
    }

    pub fn failed(message: impl Into<String>) -> anyhow::Error {
        Self::error(exit::FAILED, message)
    }

    pub fn refused(message: impl Into<String>) -> anyhow::Error {
        Self::error(exit::REFUSED, message)
    }

    pub fn unavailable(message: impl Into<String>) -> anyhow::Error {
        Self::error(exit::UNAVAILABLE, message)
    }
}

/// The last line of standard error of a command that fails with JSON output.
#[derive(Serialize, Deserialize)]
pub struct ErrorLine {
    error: ErrorFields,
}

#[derive(Serialize, Deserialize)]
struct ErrorFields {
    exit_code: u8,
    message: String,
    metadata: BTreeMap<String, String>,
    reason: String,
}

impl From<ErrorLine> for Exit {
    fn from(ErrorLine { error }: ErrorLine) -> Self {
        Self {
            code: error.exit_code,
            message: error.message,
            reason: None,
            metadata: error.metadata,
            tls_failure: None,
        }
    }
}

/// Prints an error on one line and maps the result to an exit code.
pub fn finish(result: anyhow::Result<()>) -> ExitCode {
    let Err(error) = result else { return ExitCode::from(exit::OK) };
    let (code, reason) =
        error.downcast_ref::<Exit>().map_or((exit::FAILED, "FAILED"), |exit| (exit.code, exit.reason()));
    print_error("kindred", code, reason, &error);
    ExitCode::from(code)
}

/// Prints the error that ends `program`, as JSON if the command line asks for it. It goes to standard error in both
/// formats, because programs take every line of standard output for a result.
pub fn print_error(program: &str, code: u8, reason: &str, error: &anyhow::Error) {
    let message = format!("{error:#}");
    let line = match Output::requested(std::env::args_os()) {
        Output::Table => format!("{program}: {message}"),
        Output::Json => {
            let metadata = error.downcast_ref::<Exit>().map(|exit| exit.metadata.clone()).unwrap_or_default();
            let error = ErrorFields { exit_code: code, message, metadata, reason: reason.to_owned() };
            serde_json::to_string(&ErrorLine { error }).unwrap_or_default()
        }
    };
    // If standard error is closed, the exit code must still be right.
    let _ = writeln!(std::io::stderr(), "{}", inert_lines(&line));
}

/// Like [`Parser::parse`], but reports an invalid command line in the requested output format.
pub fn parse_args<T: Parser>() -> T {
    parse_args_from(std::env::args_os())
}

/// Like [`parse_args`], for a command line that the caller has rewritten.
pub fn parse_args_from<T: Parser>(arguments: impl IntoIterator<Item = OsString>) -> T {
    T::try_parse_from(arguments).unwrap_or_else(|error| {
        if !error.use_stderr() || Output::requested(std::env::args_os()) == Output::Table {
            error.exit();
        }
        let text = error.to_string();
        let problem = text.trim_start_matches("error: ").split("\n\nFor more information").next().unwrap_or_default();
        finish(Err(Exit::usage(problem)));
        std::process::exit(exit::USAGE.into())
    })
}

/// Creates a borderless table. A header that starts with `>` marks a right-aligned column.
pub fn table(header: &[&str]) -> Table {
    let mut table = Table::new();
    table.load_preset(presets::NOTHING).set_content_arrangement(ContentArrangement::Disabled);
    table.set_style(TableComponent::HeaderLines, '─');
    table.set_header(header.iter().map(|name| name.trim_start_matches('>')).collect::<Vec<_>>());
    for (index, name) in header.iter().enumerate() {
        if let Some(column) = table.column_mut(index)
            && name.starts_with('>')
        {
            column.set_cell_alignment(CellAlignment::Right);
        }
    }
    table
}

pub fn lines(table: &Table) -> String {
    table.to_string().lines().map(|line| format!("{}\n", inert_line(line.trim_end()))).collect()
}

/// Formats a number with thousands separators: `1,234,567`.
pub fn thousands(number: u64) -> String {
    let digits = number.to_string();
    let mut text = String::with_capacity(digits.len() + digits.len() / 3);
    for (index, digit) in digits.chars().enumerate() {
        if index > 0 && (digits.len() - index).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

/// Formats a duration for reading: `250 ms`, `3.2 s`, `4 min 20 s`, `2 h`, `7 days`.
pub fn duration(ms: u64) -> String {
    let s = ms / 1000;
    match s {
        0 => format!("{ms} ms"),
        1..60 => format!("{} s", (ms / 100) as f64 / 10.0),
        60..3600 if s.is_multiple_of(60) => format!("{} min", s / 60),
        60..3600 => format!("{} min {} s", s / 60, s % 60),
        172_800.. if s.is_multiple_of(86_400) => format!("{} days", s / 86_400),
        _ if (s / 60).is_multiple_of(60) => format!("{} h", s / 3600),
        _ => format!("{} h {} min", s / 3600, s / 60 % 60),
    }
}

/// Formats aligned `name  value` lines.
pub fn fields(rows: &[(&str, String)]) -> String {
    let width = rows.iter().map(|(name, _)| name.len()).max().unwrap_or_default();
    rows.iter().map(|(name, value)| format!("{name:width$}  {}\n", inert_lines(value))).collect()
}

/// Formats Unix milliseconds as `2026-11-27 20:46:16Z`, or 0 as `-`.
pub fn timestamp(ms: u64) -> String {
    if ms == 0 {
        return "-".to_owned();
    }
    let time = UNIX_EPOCH + Duration::from_millis(ms.min(TIME_MS_MAX));
    humantime::format_rfc3339_seconds(time).to_string().replace('T', " ")
}

pub fn json(value: &impl Serialize) -> anyhow::Result<()> {
    println!("{}", inert_line(&serde_json::to_string(value)?));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_timestamps() {
        assert_eq!(timestamp(1_000), "1970-01-01 00:00:01Z");
        assert_eq!(timestamp(951_782_400_000), "2000-02-29 00:00:00Z");
        assert_eq!(timestamp(1_795_812_376_000), "2026-11-27 20:46:16Z");
        assert_eq!(timestamp(u64::MAX), "9999-12-31 23:59:59Z");
        assert_eq!(timestamp(0), "-");
    }

    #[test]
    fn fields_are_aligned() {
        assert_eq!(fields(&[("a", "1".into()), ("long", "2".into())]), "a     1\nlong  2\n");
    }

    #[test]
    fn formats_numbers_and_durations() {
        assert_eq!(
            ["0", "999", "1,000", "1,234,567"],
            [0, 999, 1_000, 1_234_567].map(thousands).each_ref().map(|s| &**s)
        );
        assert_eq!([250, 5_000, 60_000, 7_200_000].map(duration), ["250 ms", "5 s", "1 min", "2 h"]);
        assert_eq!(duration(3_250), "3.2 s");
        assert_eq!(duration(260_000), "4 min 20 s");
        assert_eq!(duration(7_500_000), "2 h 5 min");
    }

    #[test]
    fn right_aligns_marked_columns_and_trims_lines() {
        let mut table = table(&["fault", ">times"]);
        table.add_row(vec!["pause", "7"]).add_row(vec!["message_loss", "1,000"]);
        let text = lines(&table);
        assert!(text.lines().all(|line| !line.ends_with(' ')), "{text}");
        let ends: Vec<_> = text.lines().filter(|line| !line.contains('─')).map(|line| line.chars().count()).collect();
        assert!(ends.windows(2).all(|pair| pair[0] == pair[1]), "{text}");
    }
}
