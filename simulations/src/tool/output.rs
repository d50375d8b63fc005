//! The simulator's exit codes and output. Formatting comes from [`kindred_process::output`].

use std::io::Write as _;
use std::process::ExitCode;

pub use kindred_process::output::{Output, duration, fields, lines, table, thousands};
use serde::Serialize;

/// Exit codes of every command.
pub mod exit {
    pub const OK: u8 = 0;
    /// A violation, two runs that differ, or a surviving mutant.
    pub const VIOLATION: u8 = 1;
    /// Invalid arguments or input file.
    pub const USAGE: u8 = 2;
    /// A run panicked, was killed or timed out.
    pub const BROKEN: u8 = 3;
    /// A sweep missed its required coverage, such as triggering every kind of fault.
    pub const VACUOUS: u8 = 4;
}

/// An error with one of the [`exit`] codes.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub struct Exit {
    pub code: u8,
    pub message: String,
}

impl Exit {
    /// A usage error. The message should say what to do instead.
    pub fn usage(message: impl Into<String>) -> anyhow::Error {
        anyhow::Error::new(Self { code: exit::USAGE, message: message.into() })
    }

    /// A failure of the simulator or the machine, as opposed to a violation.
    pub fn broken(message: impl Into<String>) -> anyhow::Error {
        anyhow::Error::new(Self { code: exit::BROKEN, message: message.into() })
    }
}

/// Converts a command's result to an exit code and prints any error. The default for errors is [`exit::BROKEN`].
pub fn finish(result: anyhow::Result<u8>) -> ExitCode {
    match result {
        Ok(code) => ExitCode::from(code),
        Err(error) => {
            let code = error.downcast_ref::<Exit>().map_or(exit::BROKEN, |exit| exit.code);
            kindred_process::output::print_error(
                "sim",
                code,
                if code == exit::USAGE { "USAGE" } else { "FAILED" },
                &error,
            );
            ExitCode::from(code)
        }
    }
}

/// Prints to standard output, ignoring a closed pipe (`sim … | head`).
pub fn print(text: impl std::fmt::Display) {
    let _ = write!(std::io::stdout(), "{text}");
}

pub fn json(value: &impl Serialize) -> anyhow::Result<()> {
    print(format_args!("{}\n", serde_json::to_string(value)?));
    Ok(())
}

/// The command line, without the program's directory.
pub fn command_line() -> String {
    let mut words = std::env::args();
    let program = words.next().unwrap_or_default();
    let name = std::path::Path::new(&program).file_name().unwrap_or_default().to_string_lossy().into_owned();
    std::iter::once(name).chain(words).collect::<Vec<_>>().join(" ")
}

/// The commit checked out in the current directory, followed by `+` if there are local changes.
pub fn commit() -> Option<String> {
    let git = |words: &[&str]| {
        let output = std::process::Command::new("git").args(words).output().ok()?;
        output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
    };
    let commit = git(&["rev-parse", "--short", "HEAD"])?;
    let differs = !git(&["status", "--porcelain", "--untracked-files=no"])?.is_empty();
    Some(commit + if differs { "+" } else { "" })
}
