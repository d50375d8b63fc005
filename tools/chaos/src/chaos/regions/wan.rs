//! A user-space WAN emulator that delays packets between regions and drops them on cut paths. It stands in for netem,
//! which many kernels are built without.

use std::collections::VecDeque;
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use anyhow::Context as _;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep_until};

/// The most packets that one path holds at a time. Further packets are dropped.
const IN_FLIGHT_MAX: usize = 20_000;
const PACKET_BYTES_MAX: usize = 65_535;
/// The socket's receive buffer, which holds packets while this process is not scheduled.
const RECV_BUFFER_BYTES: usize = 8 << 20;

/// A running WAN emulator, which forwards packets until it is dropped.
pub(super) struct Wan {
    relays: Vec<Arc<Relay>>,
    _shutdown: oneshot::Sender<()>,
}

/// One direction between two regions.
#[derive(Clone, Copy, Debug)]
pub(super) struct WanPath {
    pub(super) from: usize,
    pub(super) to: usize,
    pub(super) delay: Duration,
    /// The local address that receives the sender's packets.
    pub(super) inlet: SocketAddr,
    pub(super) outlet: SocketAddr,
}

struct Relay {
    path: WanPath,
    is_cut: AtomicBool,
    forwarded: AtomicU64,
    dropped: AtomicU64,
}

impl Wan {
    /// Binds the sockets in this thread's network namespace and starts a forwarding thread.
    pub(super) fn open(paths: Vec<WanPath>) -> anyhow::Result<Self> {
        let mut relays = Vec::new();
        let mut forwarding = Vec::new();
        for path in paths {
            let inlet = UdpSocket::bind(path.inlet).with_context(|| format!("listen on {}", path.inlet))?;
            // A buffer this large needs root. Without it, bursts lose more packets.
            let _ = rustix::net::sockopt::set_socket_recv_buffer_size_force(&inlet, RECV_BUFFER_BYTES);
            let outlet = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?;
            outlet.connect(path.outlet).with_context(|| format!("connect to {}", path.outlet))?;
            inlet.set_nonblocking(true)?;
            outlet.set_nonblocking(true)?;
            let is_cut = AtomicBool::new(false);
            let forwarded = AtomicU64::new(0);
            let dropped = AtomicU64::new(0);
            let relay = Arc::new(Relay { path, is_cut, forwarded, dropped });
            forwarding.push((relay.clone(), inlet, outlet));
            relays.push(relay);
        }
        let (shutdown, stopped) = oneshot::channel::<()>();
        let runtime = kindred_process::runtime(1)?;
        let forward = move || {
            runtime.block_on(async {
                let forwarding = forwarding.into_iter().map(|(relay, inlet, outlet)| relay.forward(inlet, outlet));
                tokio::select! {
                    biased;
                    _ = stopped => {}
                    _ = futures::future::join_all(forwarding) => {}
                }
            });
        };
        std::thread::Builder::new().name("wan".to_owned()).spawn(forward)?;
        Ok(Self { relays, _shutdown: shutdown })
    }

    /// Cuts the paths for which the predicate holds, given both region indexes, and restores all others.
    pub(super) fn cut(&self, drops: impl Fn(usize, usize) -> bool) {
        for relay in &self.relays {
            relay.is_cut.store(drops(relay.path.from, relay.path.to), Ordering::Relaxed);
        }
    }

    pub(super) fn min_forwarded(&self) -> u64 {
        self.relays.iter().map(|relay| relay.forwarded.load(Ordering::Relaxed)).min().unwrap_or_default()
    }

    pub(super) fn dropped(&self) -> u64 {
        self.relays.iter().map(|relay| relay.dropped.load(Ordering::Relaxed)).sum()
    }
}

impl Relay {
    /// Forwards packets until a socket fails.
    async fn forward(self: Arc<Self>, inlet: UdpSocket, outlet: UdpSocket) {
        let inlet = tokio::net::UdpSocket::from_std(inlet);
        let outlet = tokio::net::UdpSocket::from_std(outlet);
        let (Ok(inlet), Ok(outlet)) = (inlet, outlet) else { return };
        let mut in_flight: VecDeque<(Instant, Vec<u8>)> = VecDeque::new();
        let mut packet = vec![0; PACKET_BYTES_MAX];
        loop {
            let next = in_flight.front().map(|(arrives, _)| *arrives);
            tokio::select! {
                biased;
                () = arrival(next) => {
                    if let Some((_, packet)) = in_flight.pop_front() {
                        // Sending fails while the destination node is down.
                        let _ = outlet.send(&packet).await;
                        self.forwarded.fetch_add(1, Ordering::Relaxed);
                    }
                }
                received = inlet.recv(&mut packet) => {
                    let Ok(length) = received else { return };
                    if self.is_cut.load(Ordering::Relaxed) || in_flight.len() >= IN_FLIGHT_MAX {
                        self.dropped.fetch_add(1, Ordering::Relaxed);
                    } else {
                        in_flight.push_back((Instant::now() + self.path.delay, packet[..length].to_vec()));
                    }
                }
            }
        }
    }
}

async fn arrival(at: Option<Instant>) {
    match at {
        Some(at) => sleep_until(at).await,
        None => std::future::pending().await,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cut_drops_one_direction_only() {
        let bind = || UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let one = bind();
        let other = bind();
        let inlets = [bind(), bind()].map(|socket| socket.local_addr().unwrap());
        let path = |from: usize, to: usize, outlet: &UdpSocket| {
            let outlet = outlet.local_addr().unwrap();
            WanPath { from, to, delay: Duration::from_millis(1), inlet: inlets[from], outlet }
        };
        let wan = Wan::open(vec![path(0, 1, &other), path(1, 0, &one)]).unwrap();
        let send = |from: usize, text: &[u8]| bind().send_to(text, inlets[from]).unwrap();
        let receive = |socket: &UdpSocket| {
            let mut packet = [0; 9];
            let length = socket.recv(&mut packet).unwrap();
            packet[..length].to_vec()
        };
        wan.cut(|from, _| from == 0);
        send(0, b"lost");
        send(1, b"back");
        assert_eq!(receive(&one), b"back");
        while wan.dropped() == 0 {
            std::thread::yield_now();
        }
        wan.cut(|_, _| false);
        send(0, b"there");
        assert_eq!(receive(&other), b"there");
        assert_eq!(wan.dropped(), 1);
    }
}
