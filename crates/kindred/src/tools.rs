//! Subcommands that are separate programs, so that the server binary does not link their dependencies.

use std::env;
use std::ffi::OsString;
use std::os::unix::process::CommandExt as _;
use std::process::Command;

use kindred_process::SERVER_BINARY_VAR;
use kindred_process::output::Exit;

const TOOLS: [&str; 4] = ["demo", "chaos", "bench", "sim"];

#[derive(clap::Args)]
pub struct Args {
    /// Passed to the tool unchanged.
    #[arg(trailing_var_arg = true, allow_hyphen_values = true, value_name = "ARGUMENTS")]
    pub arguments: Vec<OsString>,
}

/// Runs `kindred help TOOL ...` as `kindred TOOL ... --help`, because only the tool knows its flags. Does nothing for
/// any other command line.
pub fn forward_help() -> anyhow::Result<()> {
    let arguments: Vec<_> = env::args_os().skip(1).collect();
    let [command, topic, rest @ ..] = &arguments[..] else { return Ok(()) };
    match TOOLS.into_iter().find(|tool| command == "help" && topic == tool) {
        Some(tool) => exec(tool, &[rest, &["--help".into()]].concat()),
        None => Ok(()),
    }
}

/// Replaces this process with `kindred-<tool>`, found beside this executable or on `PATH`. Signals, output and the exit
/// code are then the tool's own. Returns only on failure.
pub fn exec(tool: &str, arguments: &[OsString]) -> anyhow::Result<()> {
    let this = env::current_exe()?;
    let name = format!("kindred-{tool}");
    let mut candidates = vec![this.with_file_name(&name)];
    if tool == "sim" {
        // The simulator is built as `sim`. That name is too generic to look up on PATH.
        candidates.push(this.with_file_name("sim"));
    }
    candidates.extend(env::var_os("PATH").iter().flat_map(env::split_paths).map(|dir| dir.join(&name)));
    let message = match candidates.iter().find(|path| path.is_file()) {
        Some(program) => {
            let error = Command::new(program).args(arguments).env(SERVER_BINARY_VAR, &this).exec();
            format!("cannot run {}: {error}", program.display())
        }
        None => {
            let install = match tool {
                "sim" => "RUSTFLAGS='--cfg tokio_unstable' cargo install --locked --git URL kindred-simulations",
                _ => "cargo install --locked --git URL kindred",
            };
            format!(
                "{name} was not found beside {} or on PATH; copy it from the same release, or run `{install}` with \
                 the repository's address as URL",
                this.display()
            )
        }
    };
    Err(Exit::usage(message))
}
