//! The simulator's exit codes and output. Formatting comes from [`kindred_cli::output`].

use std::io::Write as _;
use std::process::ExitCode;

pub use kindred_cli::output::{Output, duration, fields, lines, table, thousands};
use serde::Serialize;

/// Exit codes of every command.
pub mod exit {
    /// All is well.
    pub const OK: u8 = 0;
    /// A promise was broken: a violation, two runs that differ, a mutant that nobody found.
    pub const VIOLATION: u8 = 1;
    /// The command line or a file is wrong.
    pub const USAGE: u8 = 2;
    /// A run broke: it panicked, was killed, or did not end in its time.
    pub const BROKEN: u8 = 3;
    /// A sweep proves nothing: too little happened in it.
    pub const VACUOUS: u8 = 4;
}

/// A failure that carries its exit code.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub struct Exit {
    /// One of [`exit`].
    pub code: u8,
    /// What happened and what to do next.
    pub message: String,
}

impl Exit {
    /// The caller's mistake; the message says what to do instead.
    pub fn usage(message: impl Into<String>) -> anyhow::Error {
        anyhow::Error::new(Self { code: exit::USAGE, message: message.into() })
    }

    /// Something broke that is no verdict on Kindred.
    pub fn broken(message: impl Into<String>) -> anyhow::Error {
        anyhow::Error::new(Self { code: exit::BROKEN, message: message.into() })
    }
}

/// Ends the program: an error is one line on standard error. What carries no code of its own is wrong use or a broken
/// machine, never a verdict.
pub fn finish(done: anyhow::Result<u8>) -> ExitCode {
    match done {
        Ok(code) => ExitCode::from(code),
        Err(error) => {
            eprintln!("sim: {error:#}");
            ExitCode::from(error.downcast_ref::<Exit>().map_or(exit::BROKEN, |exit| exit.code))
        }
    }
}

/// Prints to standard output. Whoever reads it may have gone (`sim … | head`); that is no failure.
pub fn print(text: impl std::fmt::Display) {
    let _ = write!(std::io::stdout(), "{text}");
}

/// Prints one JSON document.
pub fn json(value: &impl Serialize) -> anyhow::Result<()> {
    print(format_args!("{}\n", serde_json::to_string(value)?));
    Ok(())
}

/// How this program was called, its directory left out.
pub fn command_line() -> String {
    let mut words = std::env::args();
    let program = words.next().unwrap_or_default();
    let name = std::path::Path::new(&program).file_name().unwrap_or_default().to_string_lossy().into_owned();
    std::iter::once(name).chain(words).collect::<Vec<_>>().join(" ")
}

/// The commit that is checked out where this program was called, with a `+` if files differ from it.
pub fn commit() -> Option<String> {
    let git = |words: &[&str]| {
        let said = std::process::Command::new("git").args(words).output().ok()?;
        said.status.success().then(|| String::from_utf8_lossy(&said.stdout).trim().to_owned())
    };
    let commit = git(&["rev-parse", "--short", "HEAD"])?;
    let differs = !git(&["status", "--porcelain", "--untracked-files=no"])?.is_empty();
    Some(commit + if differs { "+" } else { "" })
}
