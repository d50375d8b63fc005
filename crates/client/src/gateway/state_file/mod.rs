//! The state file, which keeps the keys and removals through a restart.
//!
//! ```text
//!   feed ─► state ─► Backlog ─► StateFile: all removals │ new removals │ new removals │ …
//! ```
//!
//! A removal is enforced first and appended afterwards, so a file may lack the last ones. The next process therefore
//! refuses whatever the file names, but accepts tokens on the file's word only for *sealed* shards. A shard is sealed
//! while it sends nothing: during its outage, and after a shutdown.
//!
//! **Invariant:** a record seals a shard only together with all removals received from it. The shard's next removal
//! waits for a record without the seal. A file that cannot be written is renamed instead, which lifts its seals and
//! keeps its removals.

mod backlog;
mod legacy;
mod record;

use std::collections::BTreeSet;
use std::fs::{self, File, OpenOptions, TryLockError};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::sync::{Mutex, OwnedMutexGuard};
use tokio::time::{sleep, timeout};

use self::record::Record;
use super::state::GatewayState;

pub(crate) use self::backlog::Backlog;
pub(crate) use self::record::{PREAMBLE, load, revocation};

/// The file is replaced once the appended records outweigh both this and its first record. The cost of a removal is
/// therefore constant on average.
const APPENDED_BYTES_MIN: usize = 1 << 20;
/// How often the writer looks for shards that have become quiet.
const SEAL_INTERVAL: Duration = Duration::from_secs(1);
const RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// Appended to the name of a file whose seals no longer count.
const UNSEALED: &str = ".unsealed";

/// The writer of a state file. Its methods block.
pub(crate) struct StateFile {
    path: PathBuf,
    nodes: Vec<String>,
    /// Keeps out other processes, whose seals would not cover this one's removals.
    lock: Option<File>,
    /// The open file, and the bytes that may be appended before it is replaced.
    file: Option<(File, usize)>,
    /// The shards that the file seals; `None` if that is unknown.
    sealed: Option<BTreeSet<u32>>,
    is_failing: bool,
}

impl StateFile {
    /// Loads the file into `state`, and takes it over. Fails only if it exists and cannot be read.
    pub(crate) fn open(state: &GatewayState, path: PathBuf, nodes: Vec<String>) -> io::Result<Self> {
        let mut this = Self { path, nodes, lock: None, file: None, sealed: None, is_failing: false };
        let was_locked = this.lock().is_ok();
        let distrust = || state.update_revocations(|revoked, _| revoked.distrust_until(i64::MAX));
        if !this.read(state, &this.path)? && this.read(state, &this.sibling(UNSEALED))? {
            distrust();
        }
        if was_locked {
            // A failure has been logged.
            let _ = this.write(state);
        }
        // An earlier process may have been just as unable to lift the seals.
        if this.sealed.is_none() {
            distrust();
        }
        Ok(this)
    }

    /// Returns whether the file exists.
    fn read(&self, state: &GatewayState, path: &Path) -> io::Result<bool> {
        let Some(bytes) = if_found(fs::read(path))? else { return Ok(false) };
        if !load(state, &bytes, &self.nodes) {
            tracing::warn!(path = %path.display(), "ignoring corrupt gateway state file");
        }
        Ok(true)
    }

    pub(crate) fn is_behind(&self, state: &GatewayState) -> bool {
        let quiet = state.backlog.quiet_shards(&state.revoked(), state.now_ms());
        !state.backlog.is_empty() || self.sealed != Some(quiet)
    }

    /// Makes the state durable. Logs the first failure in a row.
    pub(crate) fn write(&mut self, state: &GatewayState) -> io::Result<()> {
        let result = self.lock().and_then(|()| self.write_or_unseal(state));
        let was_failing = std::mem::replace(&mut self.is_failing, result.is_err());
        let path = self.path.display();
        match &result {
            Err(error) if !was_failing => tracing::warn!(
                %error,
                %path,
                "cannot write the gateway state file, so a restart will need a reachable cluster; check its directory"
            ),
            Ok(()) if was_failing => tracing::info!(%path, "writing the gateway state file again"),
            _ => {}
        }
        result
    }

    fn lock(&mut self) -> io::Result<()> {
        if self.lock.is_none() {
            let lock = create(&self.sibling(".lock"))?;
            lock.try_lock().map_err(|error| match error {
                TryLockError::WouldBlock => io::Error::other("another gateway uses this file; give each its own"),
                TryLockError::Error(error) => error,
            })?;
            self.lock = Some(lock);
        }
        Ok(())
    }

    fn write_or_unseal(&mut self, state: &GatewayState) -> io::Result<()> {
        let quiet = state.backlog.begin_seals(&state.revoked(), state.now_ms());
        let result = self.write_record(state, &quiet);
        if result.is_ok() {
            self.sealed = Some(quiet);
        } else {
            self.file = None;
            state.backlog.add_everything();
            // A rename also works on a full disk.
            let renamed = if_found(fs::rename(&self.path, self.sibling(UNSEALED)));
            self.sealed = renamed.and_then(|_| self.sync_directory()).ok().map(|()| BTreeSet::new());
        }
        // No removal waits for seals that cannot be lifted.
        state.backlog.end_seals(self.sealed.clone().unwrap_or_default());
        result
    }

    fn write_record(&mut self, state: &GatewayState, sealed: &BTreeSet<u32>) -> io::Result<()> {
        let header = Record::header(state, &self.nodes, sealed);
        let (Some(removals), Some((file, room))) = (state.backlog.take(), &mut self.file) else {
            return self.replace(&header.frame(Record::removals(state)));
        };
        let frame = header.frame(removals);
        file.write_all(&frame)?;
        file.sync_data()?;
        *room = room.saturating_sub(frame.len());
        if *room == 0 {
            state.backlog.add_everything();
        }
        Ok(())
    }

    fn replace(&mut self, frame: &[u8]) -> io::Result<()> {
        let temporary = self.sibling(".new");
        let mut file = create(&temporary)?;
        let written = file.write_all(PREAMBLE).and_then(|()| file.write_all(frame)).and_then(|()| file.sync_all());
        // The rest of the machine needs the space of a full disk more.
        written.inspect_err(|_| _ = fs::remove_file(&temporary))?;
        fs::rename(&temporary, &self.path)?;
        self.file = Some((file, frame.len().max(APPENDED_BYTES_MIN)));
        self.sync_directory()?;
        // If this fails, the new file still takes precedence.
        let _ = fs::remove_file(self.sibling(UNSEALED));
        Ok(())
    }

    fn sync_directory(&self) -> io::Result<()> {
        let parent = self.path.parent().filter(|parent| !parent.as_os_str().is_empty());
        File::open(parent.unwrap_or(Path::new(".")))?.sync_all()
    }

    fn sibling(&self, suffix: &str) -> PathBuf {
        let mut path = self.path.as_os_str().to_owned();
        path.push(suffix);
        path.into()
    }
}

/// Owner-only, because the state has the nonce secrets, and reveals which sessions ended and why.
fn create(path: &Path) -> io::Result<File> {
    OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(path)
}

fn if_found<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

/// Runs [`StateFile::write`] on a thread that may block.
pub(super) async fn save(mut file: OwnedMutexGuard<StateFile>, state: Arc<GatewayState>) -> io::Result<()> {
    tokio::task::spawn_blocking(move || file.write(&state)).await.map_err(io::Error::other)?
}

/// Writes every change. The reference is weak, so that dropping the gateway unlocks the file at once.
pub(super) async fn keep_current(file: Weak<Mutex<StateFile>>, state: Arc<GatewayState>) {
    loop {
        let _ = timeout(SEAL_INTERVAL, state.backlog.changed.notified()).await;
        let Some(file) = file.upgrade() else { return };
        let file = file.lock_owned().await;
        if file.is_behind(&state) && save(file, state.clone()).await.is_err() {
            sleep(RETRY_INTERVAL).await;
        }
    }
}
