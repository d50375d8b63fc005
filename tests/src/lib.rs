//! Support for the end-to-end tests in `tests/tests/`: a cluster of real `kindred serve` processes with RocksDB and
//! loopback sockets, test users that pair devices through the public RPCs, and probes of node state.
//!
//! ```text
//!   test ──► Cluster ──spawns, kills, wipes──► kindred serve × 3 ──► RocksDB
//!       ├──► TestUsers ──kindred-client──────► gateway ports
//!       └──► failpoints (leaders, applied indexes), trace (system calls)
//! ```
//!
//! Nothing here sleeps for a fixed time: [`eventually`] polls until a condition holds. Nodes never outlive their
//! `Cluster` or the test process.

pub mod cluster;
pub mod dev;
pub mod failpoints;
pub mod http;
pub mod namespace;
pub mod trace;
pub mod users;

use std::path::{Path, PathBuf};
use std::sync::Once;
use std::time::Duration;

use anyhow::{Context as _, bail};
use tokio::sync::RwLock;
use tokio::time::{Instant, sleep, timeout_at};

pub use cluster::{Cluster, Options, REGIONS};
pub use users::{TestUsers, ValidationResult};

/// Default timeout for [`eventually`], long enough for a busy two-core machine.
pub const WAIT_TIMEOUT: Duration = Duration::from_secs(45);

/// Lets a timing-sensitive test run alone by taking the write lock. `run_test` holds the read lock, so do not nest it.
pub static MACHINE_LOCK: RwLock<()> = RwLock::const_new(());

/// Most checks start a process or a TLS connection, so they become less frequent during a wait.
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(25);
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(200);

const TEST_TIMEOUT: Duration = Duration::from_secs(150);

pub async fn run_test<T>(body: impl Future<Output = T>) -> T {
    run_long_test(1, body).await
}

/// Like `run_test`, with the timeout multiplied by the given factor.
pub async fn run_long_test<T>(factor: u32, body: impl Future<Output = T>) -> T {
    // Taken before the timeout starts.
    let _shared = MACHINE_LOCK.read().await;
    let timeout = TEST_TIMEOUT * factor;
    let mut body = std::pin::pin!(body);
    tokio::select! {
        biased;
        result = &mut body => result,
        // Panic while the body is alive, so that dropping its cluster prints the node logs.
        () = sleep(timeout) => panic!("the test did not finish within {} s", timeout.as_secs()),
    }
}

/// Polls until the check succeeds. On timeout, the error includes the last failure.
pub async fn eventually<T>(
    what: &str,
    timeout: Duration,
    mut check: impl AsyncFnMut() -> Result<T, String>,
) -> anyhow::Result<T> {
    let deadline = Instant::now() + timeout;
    let mut last_error = "the check did not return".to_owned();
    let mut interval = POLL_INTERVAL_MIN;
    loop {
        // The deadline usually cuts off the last attempt, which says nothing about the cause.
        match timeout_at(deadline, check()).await {
            Ok(Ok(value)) => return Ok(value),
            Ok(Err(error)) => last_error = error,
            Err(_) => {}
        }
        if Instant::now() >= deadline {
            bail!("waited {} s for {what}: {last_error}", timeout.as_secs());
        }
        sleep(interval).await;
        interval = POLL_INTERVAL_MAX.min(interval + POLL_INTERVAL_MIN);
    }
}

/// The `kindred` binary that was built with this test.
pub fn binary() -> anyhow::Result<PathBuf> {
    // <target>/debug/deps/<test> → <target>/debug/kindred. Cargo sets CARGO_BIN_EXE_* only within the binary's package.
    let test = std::env::current_exe()?;
    let debug = test.parent().and_then(|deps| deps.parent()).context("the test binary is not in a target directory")?;
    let binary = debug.join("kindred");
    if !binary.is_file() {
        bail!("{} is missing; build it first: cargo build --workspace", binary.display());
    }
    if let Some(newer) = newer_source(&binary)? {
        // `cargo test --workspace` rebuilds it, but `--test NAME` does not. The warning is shown if a test fails.
        eprintln!("{} is older than {}; run cargo build --workspace", binary.display(), newer.display());
    }
    Ok(binary)
}

/// Returns a source file that was modified after the binary was built.
fn newer_source(binary: &Path) -> anyhow::Result<Option<PathBuf>> {
    let built = binary.metadata()?.modified()?;
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().context("tests/ is inside the workspace")?;
    let mut pending = vec![root.join("proto")];
    for entry in std::fs::read_dir(root.join("crates"))? {
        pending.push(entry?.path().join("src"));
    }
    while let Some(dir) = pending.pop() {
        for entry in std::fs::read_dir(&dir)? {
            let path = entry?.path();
            match path.is_dir() {
                true => pending.push(path),
                // An editor's temporary file may have been deleted by now.
                false
                    if path
                        .metadata()
                        .is_ok_and(|metadata| metadata.modified().is_ok_and(|modified| modified > built)) =>
                {
                    return Ok(Some(path));
                }
                false => {}
            }
        }
    }
    Ok(None)
}

/// Where the gateways and sidecars of this test process keep their state. A file is named after the listener's port, so
/// in a shared directory they would start with the keys of another test's cluster.
pub fn state_directory() -> anyhow::Result<PathBuf> {
    static EMPTIED: Once = Once::new();
    let directory = binary()?.with_file_name("test-state").join(std::process::id().to_string());
    // An earlier run can have had the same process id.
    EMPTIED.call_once(|| _ = std::fs::remove_dir_all(&directory));
    Ok(directory)
}

/// Returns a command for the `kindred` binary, without inherited `KINDRED_*` and `OTEL_*` variables.
pub fn kindred() -> anyhow::Result<std::process::Command> {
    let mut command = kindred_launcher::command(&binary()?, None);
    command.env("STATE_DIRECTORY", state_directory()?);
    for (name, _) in std::env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with("OTEL_")) {
        command.env_remove(name);
    }
    Ok(command)
}
