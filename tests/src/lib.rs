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
//!
//! Start with [`cluster`].

pub mod cluster;
pub mod http;
pub mod people;
pub mod points;
pub mod trace;

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, bail};
use tokio::sync::RwLock;
use tokio::time::{Instant, sleep, timeout_at};

pub use cluster::{Cluster, Options, REGIONS};
pub use people::{People, Told};

/// Default timeout for [`eventually`], long enough for a busy two-core machine.
pub const SOON: Duration = Duration::from_secs(45);

/// Lets a timing-sensitive test run alone by taking the write lock. `run_test` holds the read lock, so it must not be
/// nested.
pub static MACHINE: RwLock<()> = RwLock::const_new(());

const LOOK_AGAIN: Duration = Duration::from_millis(25);

const STORY_WITHIN: Duration = Duration::from_secs(150);

/// Runs a test body and panics if it times out.
pub async fn story<T>(story: impl Future<Output = T>) -> T {
    long_story(1, story).await
}

/// Like `run_test`, with the timeout multiplied by the given factor.
pub async fn long_story<T>(times: u32, story: impl Future<Output = T>) -> T {
    // Taken before the timeout starts.
    let _shared = MACHINE.read().await;
    let within = STORY_WITHIN * times;
    let mut story = std::pin::pin!(story);
    tokio::select! {
        biased;
        told = &mut story => told,
        // Panic while the body is alive, so that dropping its cluster prints the node logs.
        () = sleep(within) => panic!("the test did not finish within {} s", within.as_secs()),
    }
}

/// Polls until the check succeeds. On timeout, the error includes the last failure.
pub async fn eventually<T>(
    what: &str,
    within: Duration,
    mut look: impl AsyncFnMut() -> Result<T, String>,
) -> anyhow::Result<T> {
    let deadline = Instant::now() + within;
    loop {
        let seen = match timeout_at(deadline, look()).await {
            Ok(Ok(value)) => return Ok(value),
            Ok(Err(seen)) => seen,
            Err(_) => "the check did not return".to_owned(),
        };
        if Instant::now() >= deadline {
            bail!("waited {} s for {what}: {seen}", within.as_secs());
        }
        sleep(LOOK_AGAIN).await;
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
    if let Some(newer) = newer_than(&binary)? {
        // `cargo test --workspace` rebuilds it, but `--test NAME` does not. The warning is shown if a test fails.
        eprintln!("{} is older than {}; run cargo build --workspace", binary.display(), newer.display());
    }
    Ok(binary)
}

/// Returns a source file that was modified after the binary was built.
fn newer_than(binary: &Path) -> anyhow::Result<Option<PathBuf>> {
    let built = binary.metadata()?.modified()?;
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().context("tests/ is inside the workspace")?;
    let mut open = vec![root.join("proto")];
    for entry in std::fs::read_dir(root.join("crates"))? {
        open.push(entry?.path().join("src"));
    }
    while let Some(dir) = open.pop() {
        for entry in std::fs::read_dir(&dir)? {
            let path = entry?.path();
            match path.is_dir() {
                true => open.push(path),
                // An editor's temporary file may have been deleted by now.
                false if path.metadata().is_ok_and(|is| is.modified().is_ok_and(|at| at > built)) => {
                    return Ok(Some(path));
                }
                false => {}
            }
        }
    }
    Ok(None)
}

/// Returns a command for the `kindred` binary, without inherited `KINDRED_*` variables.
pub fn kindred() -> anyhow::Result<std::process::Command> {
    Ok(kindred_cli::launcher::command(&binary()?, None))
}
