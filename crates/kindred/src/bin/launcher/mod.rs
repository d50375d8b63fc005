//! Stands in for a link to `kindred-tools`, which Cargo cannot create. The release archive and the image have links.

use std::env;
use std::os::unix::process::CommandExt as _;
use std::process::{Command, ExitCode};

/// Replaces this process with the `kindred-tools` beside it, under the given name. Returns only on failure.
pub fn exec(name: &str) -> ExitCode {
    let error = match env::current_exe().and_then(std::fs::canonicalize) {
        Ok(this) => Command::new(this.with_file_name("kindred-tools")).arg0(name).args(env::args_os().skip(1)).exec(),
        Err(error) => error,
    };
    eprintln!("{name}: cannot run kindred-tools: {error}; put the one from the same build beside {name}");
    ExitCode::from(2)
}
