//! Runs gateways and the other systems' servers as child processes, which are killed however the benchmark ends.

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::Context as _;
use rustix::process::{Pid, Signal, kill_process};
use tokio::time::Instant;

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// How often to poll for an exit between the shutdown signal and SIGKILL: two seconds in total.
const SHUTDOWN_POLLS_MAX: u32 = 40;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct User {
    pub(crate) uid: u32,
    pub(crate) gid: u32,
}

pub(crate) struct Server {
    name: String,
    log: PathBuf,
    user: Option<User>,
    program: PathBuf,
    arguments: Vec<String>,
    shutdown_signal: Option<Signal>,
    child: Option<Child>,
}

impl Server {
    pub(crate) fn start(
        name: &str,
        program: &Path,
        arguments: Vec<String>,
        log: PathBuf,
        user: Option<User>,
    ) -> anyhow::Result<Self> {
        let name = name.to_owned();
        let program = program.to_owned();
        let mut server = Self { name, log, user, program, arguments, shutdown_signal: None, child: None };
        server.spawn()?;
        Ok(server)
    }

    /// Sets a signal to send on drop before SIGKILL, so that the server can release resources outside its directory.
    pub(crate) fn with_shutdown_signal(mut self, signal: Signal) -> Self {
        self.shutdown_signal = Some(signal);
        self
    }

    /// Starts or restarts the process, keeping its data.
    pub(crate) fn spawn(&mut self) -> anyhow::Result<()> {
        let log = std::fs::OpenOptions::new().create(true).append(true).open(&self.log)?;
        let mut command = as_user(&self.program, self.user);
        let command = command.args(&self.arguments).stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        self.child = Some(command.spawn().with_context(|| format!("start {}", self.name))?);
        Ok(())
    }

    pub(crate) fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            let _ = child.kill();
            let _ = child.wait();
        }
    }

    pub(crate) fn signal(&mut self, signal: Signal) {
        if self.is_running()
            && let Some(child) = &self.child
        {
            let _ = kill_process(Pid::from_child(child), signal);
        }
    }

    pub(crate) fn pid(&self) -> Option<u32> {
        self.child.as_ref().map(Child::id)
    }

    pub(crate) fn is_running(&mut self) -> bool {
        self.child.as_mut().is_some_and(|child| matches!(child.try_wait(), Ok(None)))
    }

    pub(crate) fn check(&mut self) -> anyhow::Result<()> {
        anyhow::ensure!(self.is_running(), "{} has exited; see {}", self.name, self.log.display());
        Ok(())
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        if let Some(signal) = self.shutdown_signal {
            self.signal(signal);
            for _ in 0..SHUTDOWN_POLLS_MAX {
                if !self.is_running() {
                    break;
                }
                std::thread::park_timeout(POLL_INTERVAL);
            }
        }
        self.kill();
    }
}

/// Builds a command that runs as `user` and dies with this process, even on SIGKILL. Needs util-linux's `setpriv`.
pub(crate) fn as_user(program: &Path, user: Option<User>) -> Command {
    let mut command = Command::new("setpriv");
    command.args(["--pdeathsig", "KILL"]);
    if let Some(User { uid, gid }) = user {
        command.args(["--reuid", &uid.to_string(), "--regid", &gid.to_string(), "--clear-groups"]);
    }
    command.arg("--").arg(program);
    command
}

/// Runs a command to completion. The error includes the last line of its stderr.
pub(crate) fn run(command: &mut Command, description: &str) -> anyhow::Result<()> {
    let output = command.stdin(Stdio::null()).output().with_context(|| description.to_owned())?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    anyhow::ensure!(output.status.success(), "{description}: {}", stderr.lines().last().unwrap_or("command failed"));
    Ok(())
}

/// Polls until the probe succeeds. On timeout, returns its last error.
pub(crate) async fn poll_until<T>(
    description: &str,
    timeout: Duration,
    mut probe: impl AsyncFnMut() -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    let deadline = Instant::now() + timeout;
    loop {
        let error = match tokio::time::timeout_at(deadline, probe()).await {
            Ok(Ok(value)) => return Ok(value),
            Ok(Err(error)) => error,
            Err(_) => anyhow::anyhow!("no response"),
        };
        if Instant::now() >= deadline {
            return Err(error.context(format!("timed out after {} s waiting for {description}", timeout.as_secs())));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn check_detects_exited_and_killed_servers() {
        let dir = tempfile::tempdir().unwrap();
        let start = |program: &str, arguments: &[&str]| {
            let arguments = arguments.iter().map(|a| (*a).to_owned()).collect();
            Server::start(program, Path::new(program), arguments, dir.path().join("log"), None).unwrap()
        };
        let mut short = start("true", &[]);
        let ended = poll_until("the process to exit", Duration::from_secs(10), async || match short.check() {
            Ok(()) => anyhow::bail!("runs"),
            Err(error) => Ok(error),
        });
        assert!(ended.await.unwrap().to_string().starts_with("true has exited"));
        let mut long = start("sleep", &["600"]);
        long.check().unwrap();
        long.kill();
        assert!(long.check().is_err());
    }
}
