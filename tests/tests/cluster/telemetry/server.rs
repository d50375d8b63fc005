//! A public gateway or a sidecar with its own environment.

use std::process::{Command, Stdio};

use kindred_launcher::{Signal, free_ports};
use kindred_tests::http::{get, metric};
use kindred_tests::kindred;
use rustix::process::{Pid, kill_process};

use crate::support::{KillOnDrop, temp_dir, wait_for};

pub struct Server {
    pub address: String,
    pub operations: String,
    process: KillOnDrop,
    dir: tempfile::TempDir,
}

impl Server {
    /// Runs `kindred` with these space-separated arguments, and waits until its ports are open.
    pub async fn start(arguments: &str, variables: &[(&str, String)]) -> Self {
        let dir = temp_dir();
        let ports = free_ports(2).unwrap();
        let [address, operations] = [0, 1].map(|index| format!("127.0.0.1:{}", ports[index]));
        let mut command = command(arguments, variables);
        command.args(["--listen", &address, "--listen-operations", &operations]);
        command.stderr(std::fs::File::create(dir.path().join("log")).unwrap());
        let server = Self { process: KillOnDrop(command.spawn().unwrap()), address, operations, dir };
        wait_for("the operations port", async || get(&server.operations, "/livez").await).await;
        server
    }

    pub fn log(&self) -> String {
        std::fs::read_to_string(self.dir.path().join("log")).unwrap()
    }

    /// Sends SIGTERM and waits for a successful exit.
    pub async fn stop(&mut self) {
        kill_process(Pid::from_child(&self.process.0), Signal::TERM).unwrap();
        let status = wait_for("the exit", async || self.process.0.try_wait().unwrap().ok_or_else(String::new)).await;
        assert!(status.success(), "{status}");
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}", self.log());
        }
    }
}

pub fn command(arguments: &str, variables: &[(&str, String)]) -> Command {
    let mut command = kindred().unwrap();
    command.args(arguments.split(' ')).arg("--lifeline").envs(variables.iter().cloned()).stdin(Stdio::piped());
    command
}

/// Waits until the sum of a metric over these operations ports is `expected`.
pub async fn wait_sum(ports: &[&str], (name, labels): (&str, &str), expected: impl Fn(f64) -> bool) {
    wait_for(name, async || {
        let mut sum = 0.0;
        for port in ports {
            sum += metric(&get(port, "/metrics").await?.1, name, labels).ok_or("no such series")?;
        }
        if expected(sum) { Ok(()) } else { Err(format!("it is {sum}")) }
    })
    .await;
}
