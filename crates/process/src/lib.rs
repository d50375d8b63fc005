//! What every Kindred program needs from its process: the entry point and the runtime, signals, logs, output and exit
//! codes, files, and the syntax of flags.
//!
//! This crate must not know the cluster or its API. Start with [`main`] and [`output`].

pub mod duration;
pub mod files;
pub mod interfaces;
pub mod log_filter;
pub mod logging;
pub mod open_files;
pub mod output;
pub mod progress;
pub mod signals;
pub mod size;
pub mod state_file;
pub mod text;
pub mod text_file;

use std::any::Any;
use std::panic::{self, AssertUnwindSafe};
use std::path::PathBuf;
use std::process::ExitCode;

use tokio::runtime::{Builder, Runtime};

pub use self::signals::interrupted;
use crate::output::{Exit, exit};

/// The status that shells report for a program that SIGPIPE ended.
const BROKEN_PIPE: u8 = 128 + 13;

/// Environment variable through which `kindred` passes its own path to a tool.
pub const SERVER_BINARY_VAR: &str = "KINDRED_BIN";

/// Runs a command, prints its error and returns its exit code.
///
/// Rust ignores SIGPIPE, as a server must, so `println!` panics once its reader has gone. That panic unwinds without a
/// message, which stops child processes and removes temporary files.
pub fn main(command: impl FnOnce() -> anyhow::Result<()>) -> ExitCode {
    let default_hook = panic::take_hook();
    panic::set_hook(Box::new(move |info| {
        if print_failure(info.payload()).is_none() && !logging::log_panic(info) {
            default_hook(info);
        }
    }));
    let result = match panic::catch_unwind(AssertUnwindSafe(command)) {
        Ok(result) => result,
        Err(payload) => match print_failure(&*payload) {
            Some(message) if message.contains("Broken pipe") => return ExitCode::from(BROKEN_PIPE),
            Some(message) => Err(Exit::failed(message)),
            None => {
                logging::flush_then(|| {});
                panic::resume_unwind(payload)
            }
        },
    };
    let code = match &result {
        Ok(()) => exit::OK,
        Err(error) => error.downcast_ref::<Exit>().map_or(exit::FAILED, |exit| exit.code),
    };
    logging::flush_then(move || _ = output::finish(result));
    ExitCode::from(code)
}

/// The message of a panic in `println!` or `eprintln!`; `None` for any other panic.
fn print_failure(payload: &(dyn Any + Send)) -> Option<&str> {
    payload.downcast_ref::<String>().map(String::as_str).filter(|message| message.starts_with("failed printing to std"))
}

/// Logs `message` and exits with 1 from any thread. No destructors run, because RocksDB may still be in use.
pub fn fail(message: &str) -> ! {
    logging::log_fatal(message);
    logging::flush_then(|| {});
    signal_hook::low_level::exit(exit::FAILED.into())
}

/// The error that ends a server after one of its background tasks has panicked.
pub fn task_panicked(task: &str) -> anyhow::Error {
    Exit::failed(format!("the background task `{task}` panicked; start the process again, and report the logged panic"))
}

/// Builds a Tokio runtime with `workers` threads; 0 means one per core.
pub fn runtime(workers: usize) -> anyhow::Result<Runtime> {
    let mut builder = if workers == 1 { Builder::new_current_thread() } else { Builder::new_multi_thread() };
    if workers > 1 {
        builder.worker_threads(workers);
    }
    Ok(builder.enable_all().build()?)
}

/// Runs a tool on a single-threaded runtime and maps its result to an exit code. The tool must await [`interrupted`].
pub fn run_tool(tool: impl Future<Output = anyhow::Result<()>>) -> ExitCode {
    main(|| {
        signals::install(signals::Hangup::Stops)?;
        runtime(1)?.block_on(tool)
    })
}

/// Returns the `kindred` binary that a tool starts nodes with: `$KINDRED_BIN`, or else the one beside the tool.
pub fn server_binary() -> anyhow::Result<PathBuf> {
    let path = match std::env::var_os(SERVER_BINARY_VAR) {
        Some(path) => std::path::absolute(path)?,
        None => std::env::current_exe()?.with_file_name("kindred"),
    };
    if !path.is_file() {
        let message = format!("server binary {} not found; set {SERVER_BINARY_VAR} to its path", path.display());
        return Err(Exit::usage(message));
    }
    Ok(path)
}

/// Exits the process when standard input closes, which happens however the parent dies.
pub fn watch_parent() {
    std::thread::spawn(|| {
        let _ = std::io::copy(&mut std::io::stdin(), &mut std::io::sink());
        fail("standard input was closed, so the parent process has gone; exiting");
    });
}
