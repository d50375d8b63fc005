//! Network namespaces that stand in for separate machines. They need root, iproute2 and util-linux.

use std::fs::File;
use std::io::{self, Read as _};
use std::net::SocketAddr;
use std::os::fd::AsFd as _;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use anyhow::{Context as _, ensure};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use tokio::net::{TcpSocket, TcpStream};

/// A network namespace without a name. The kernel removes it with its last process, however the test ends.
pub struct Namespace {
    /// Runs inside the namespace until its standard input closes.
    holder: Child,
}

impl Namespace {
    /// Creates a namespace that has only a loopback interface.
    pub fn create() -> anyhow::Result<Self> {
        let mut command = Command::new("unshare");
        command.args(["--net", "sh", "-c", "ip link set lo up && echo && read -r _"]);
        let holder = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().context("run `unshare`")?;
        let mut namespace = Self { holder };
        let mut stdout = namespace.holder.stdout.take().context("no standard output")?;
        stdout.read_exact(&mut [0]).context("cannot create a network namespace; run the test as root")?;
        Ok(namespace)
    }

    /// Joins this namespace to `other` with a veth pair. Both ends get this interface name, and one address each.
    pub fn join(&self, other: &Self, interface: &str, addresses: [&str; 2]) -> anyhow::Result<()> {
        self.run(&format!("ip link add {interface} type veth peer name {interface} netns {}", other.holder.id()))?;
        for (namespace, address) in [self, other].into_iter().zip(addresses) {
            namespace.run(&format!("ip address add {address} dev {interface}"))?;
            namespace.run(&format!("ip link set {interface} up"))?;
        }
        Ok(())
    }

    /// A command that runs `program` in the namespace, without inherited `KINDRED_*` variables.
    pub fn command(&self, program: impl AsRef<Path>) -> Command {
        let mut command = kindred_launcher::command(Path::new("nsenter"), None);
        command.arg(format!("--net={}", self.path())).arg(program.as_ref());
        command
    }

    /// Runs a command of space-separated words, and returns its output.
    pub fn run(&self, line: &str) -> anyhow::Result<String> {
        let mut words = line.split(' ');
        let output = self.command(words.next().unwrap_or_default()).args(words).output()?;
        ensure!(output.status.success(), "`{line}` failed: {}", String::from_utf8_lossy(&output.stderr));
        Ok(String::from_utf8(output.stdout)?)
    }

    /// Moves this thread into the namespace, with the threads and processes that it starts from now on.
    pub fn enter(&self) -> io::Result<()> {
        Ok(move_into_link_name_space(File::open(self.path())?.as_fd(), Some(LinkNameSpaceType::Network))?)
    }

    /// Connects from inside the namespace.
    pub async fn connect(&self, address: SocketAddr) -> io::Result<TcpStream> {
        let namespace = File::open(self.path())?;
        // A socket stays in the namespace of the thread that created it.
        let create = std::thread::spawn(move || {
            move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network))?;
            if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }
        });
        let socket = create.join().map_err(|_| io::Error::other("the thread that creates the socket panicked"))??;
        socket.connect(address).await
    }

    fn path(&self) -> String {
        format!("/proc/{}/ns/net", self.holder.id())
    }
}

impl Drop for Namespace {
    fn drop(&mut self) {
        // `wait` closes the holder's standard input first.
        let _ = self.holder.wait();
    }
}
