//! Process plumbing shared by the binaries: the runtime, shutdown signals and the path of the server binary.

use std::path::PathBuf;
use std::process::ExitCode;

use tokio::runtime::{Builder, Runtime};
use tokio::signal::unix::{SignalKind, signal};

use crate::output::{self, Exit, exit};

/// Environment variable through which `kindred` passes its own path to a tool.
pub const SERVER_BINARY_VAR: &str = "KINDRED_BIN";

/// Builds a Tokio runtime with `workers` threads; 0 means one per core.
pub fn runtime(workers: usize) -> anyhow::Result<Runtime> {
    let mut builder = if workers == 1 { Builder::new_current_thread() } else { Builder::new_multi_thread() };
    if workers > 1 {
        builder.worker_threads(workers);
    }
    Ok(builder.enable_all().build()?)
}

/// Runs a tool on a single-threaded runtime and maps its result to an exit code.
pub fn run_tool(tool: impl Future<Output = anyhow::Result<()>>) -> ExitCode {
    output::finish(runtime(1).and_then(|runtime| runtime.block_on(tool)))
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

/// Completes on SIGINT, SIGTERM or SIGHUP. For commands that own child processes and must clean up when the terminal
/// closes.
pub async fn interrupted() {
    let received = async |kind| match signal(kind) {
        Ok(mut signal) => _ = signal.recv().await,
        Err(_) => std::future::pending().await,
    };
    tokio::select! {
        biased;
        () = received(SignalKind::interrupt()) => {}
        () = received(SignalKind::terminate()) => {}
        () = received(SignalKind::hangup()) => {}
    }
}

/// Completes on SIGTERM or SIGINT. For servers, which use SIGHUP to reload certificates.
pub async fn stop_signal() -> anyhow::Result<()> {
    let mut term = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    tokio::select! {
        biased;
        _ = term.recv() => {}
        _ = interrupt.recv() => {}
    }
    Ok(())
}

/// Exits the process when standard input closes, which happens however the parent dies.
pub fn watch_parent() {
    std::thread::spawn(|| {
        let _ = std::io::copy(&mut std::io::stdin(), &mut std::io::sink());
        std::process::exit(i32::from(exit::FAILED));
    });
}
