//! `listen.hosts_file`: listeners that also accept connections on the IP addresses in a file.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures::future::select_all;
use kindred_process::text_file;
use kindred_wire::net::{Listener, Net, Stream, Tcp};
use kindred_wire::shards::BoxFuture;
use tokio::time::{Instant, sleep_until};

const RELOAD_INTERVAL: Duration = Duration::from_secs(1);
const HOSTS_MAX: usize = 16;

/// TCP whose listeners follow `file`, if there is one.
pub(super) fn tcp(file: Option<PathBuf>) -> Arc<dyn Net> {
    match file {
        Some(file) => Arc::new(HostsNet(file)),
        None => Arc::new(Tcp),
    }
}

struct HostsNet(PathBuf);

impl Net for HostsNet {
    fn dial(&self, address: String) -> BoxFuture<'static, io::Result<Stream>> {
        Tcp.dial(address)
    }

    fn listen(&self, address: String) -> BoxFuture<'static, io::Result<Box<dyn Listener>>> {
        let file = self.0.clone();
        Box::pin(async move { Ok(Box::new(Listeners::bind(address, file).await?) as Box<dyn Listener>) })
    }
}

struct Listeners {
    file: PathBuf,
    primary: SocketAddr,
    /// Always includes the primary address.
    bound: BTreeMap<IpAddr, Box<dyn Listener>>,
    /// The problems of the last reload, which have been logged.
    problems: Vec<String>,
    reload_at: Instant,
    /// The listener that is asked first. It rotates, so that a busy one cannot starve the others.
    turn: usize,
}

impl Listeners {
    async fn bind(address: String, file: PathBuf) -> io::Result<Self> {
        let listener = Tcp.listen(address).await?;
        let primary: SocketAddr = listener.local_addr()?.parse().map_err(io::Error::other)?;
        let bound = BTreeMap::from([(primary.ip(), listener)]);
        Ok(Self { file, primary, bound, problems: Vec::new(), reload_at: Instant::now(), turn: 0 })
    }

    async fn reload(&mut self) {
        let hosts = match text_file::read(&self.file) {
            Ok(text) => parse(&text),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(BTreeSet::new()),
            Err(error) => Err(error.to_string()),
        };
        let problems = match hosts {
            Ok(hosts) => self.listen_on(hosts).await,
            Err(why) => vec![format!("{why}; the previous addresses stay in use")],
        };
        for problem in problems.iter().filter(|problem| !self.problems.contains(problem)) {
            tracing::warn!(file = %self.file.display(), port = self.primary.port(), "listen.hosts_file: {problem}");
        }
        self.problems = problems;
        self.reload_at = Instant::now() + RELOAD_INTERVAL;
    }

    /// Returns a problem for each address that cannot be bound.
    async fn listen_on(&mut self, mut hosts: BTreeSet<IpAddr>) -> Vec<String> {
        let primary = self.primary.ip();
        let port = self.primary.port();
        for (host, _) in self.bound.extract_if(.., |host, _| *host != primary && !hosts.contains(host)) {
            tracing::info!(%host, port, "stopped listening on an address that has left listen.hosts_file");
        }
        let is_covered = |host: &IpAddr| primary.is_unspecified() && (primary.is_ipv6() || host.is_ipv4());
        hosts.retain(|host| !self.bound.contains_key(host) && !is_covered(host));
        let mut problems = Vec::new();
        for host in hosts {
            match Tcp.listen(SocketAddr::new(host, port).to_string()).await {
                Ok(listener) => {
                    tracing::info!(%host, port, "listening on an address from listen.hosts_file");
                    self.bound.insert(host, listener);
                }
                Err(error) => problems.push(format!("cannot listen on {host}: {error}; retrying every second")),
            }
        }
        problems
    }
}

impl Listener for Listeners {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<Stream>> {
        Box::pin(async move {
            loop {
                self.turn = (self.turn + 1) % self.bound.len();
                let mut accepts: Vec<_> = self.bound.values_mut().map(|listener| listener.accept()).collect();
                accepts.rotate_left(self.turn);
                tokio::select! {
                    biased;
                    () = sleep_until(self.reload_at) => {}
                    (accepted, ..) = select_all(accepts) => return accepted,
                }
                self.reload().await;
            }
        })
    }

    fn local_addr(&self) -> io::Result<String> {
        Ok(self.primary.to_string())
    }
}

fn parse(text: &str) -> Result<BTreeSet<IpAddr>, String> {
    let mut hosts = BTreeSet::new();
    for (line, number) in text.lines().map(str::trim).zip(1_usize..) {
        if !line.is_empty() && !line.starts_with('#') {
            let host: IpAddr =
                line.parse().map_err(|_| format!("line {number} is not an IP address without a port"))?;
            hosts.insert(host.to_canonical());
        }
    }
    if hosts.len() > HOSTS_MAX { Err(format!("it has more than {HOSTS_MAX} addresses")) } else { Ok(hosts) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn listeners_follow_the_file() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("hosts");
        let port = kindred_launcher::free_ports(1).unwrap()[0];
        let mut listeners = Listeners::bind(format!("127.0.0.1:{port}"), file.clone()).await.unwrap();
        let mut check = async |text: Option<&str>, bound, problems| {
            text.map_or_else(|| std::fs::remove_file(&file), |text| std::fs::write(&file, text)).unwrap();
            listeners.reload().await;
            assert_eq!((listeners.bound.len(), listeners.problems.len()), (bound, problems), "{text:?}");
        };
        check(Some("# comment\n\n127.0.0.1\n"), 1, 0).await;
        let rival = Tcp.listen(format!("127.0.0.2:{port}")).await.unwrap();
        check(Some("127.0.0.2\n127.0.0.3"), 2, 1).await;
        drop(rival);
        check(Some("127.0.0.2\n127.0.0.3"), 3, 0).await;
        check(Some("127.0.0.2:7400"), 3, 1).await;
        check(Some("127.0.0.2"), 2, 0).await;
        check(None, 1, 0).await;
    }

    #[test]
    fn parsed_hosts_round_trip() {
        kindred_test_support::fuzz::run_text(1, &["10.0.0.1\n# a\n::1\n", "::ffff:10.0.0.1"], 2_000, |text| {
            let Ok(hosts) = parse(text) else { return };
            assert_eq!(parse(&Vec::from_iter(hosts.iter().map(IpAddr::to_string)).join("\n")), Ok(hosts));
        });
    }
}
