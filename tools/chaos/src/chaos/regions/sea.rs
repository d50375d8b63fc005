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

/// The limit per path. Further packets are dropped.
const UNDER_WAY_MAX: usize = 20_000;
const PACKET_BYTES_MAX: usize = 65_535;
/// The socket's receive buffer, which holds packets while this process is not scheduled.
const KEPT_BYTES: usize = 8 << 20;

/// Forwards packets until it is dropped.
pub(super) struct Sea {
    ways: Vec<Arc<Way>>,
    _ends: oneshot::Sender<()>,
}

/// One direction between two regions.
#[derive(Clone, Copy, Debug)]
pub(super) struct Leg {
    /// The index of the sending region.
    pub(super) from: usize,
    /// The index of the receiving region.
    pub(super) to: usize,
    pub(super) delay: Duration,
    /// The local address that receives the sender's packets.
    pub(super) inlet: SocketAddr,
    /// The address that packets are forwarded to.
    pub(super) outlet: SocketAddr,
}

struct Way {
    leg: Leg,
    is_cut: AtomicBool,
    carried: AtomicU64,
    lost: AtomicU64,
}

impl Sea {
    /// Binds the sockets in this thread's network namespace and starts a forwarding thread.
    pub(super) fn open(legs: Vec<Leg>) -> anyhow::Result<Self> {
        let (mut ways, mut carrying) = (Vec::new(), Vec::new());
        for leg in legs {
            let inlet = UdpSocket::bind(leg.inlet).with_context(|| format!("listen on {}", leg.inlet))?;
            // A buffer this large needs root. Without it, bursts lose more packets.
            let _ = rustix::net::sockopt::set_socket_recv_buffer_size_force(&inlet, KEPT_BYTES);
            let outlet = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?;
            outlet.connect(leg.outlet).with_context(|| format!("connect to {}", leg.outlet))?;
            inlet.set_nonblocking(true)?;
            outlet.set_nonblocking(true)?;
            let (is_cut, carried, lost) = (AtomicBool::new(false), AtomicU64::new(0), AtomicU64::new(0));
            let way = Arc::new(Way { leg, is_cut, carried, lost });
            carrying.push((way.clone(), inlet, outlet));
            ways.push(way);
        }
        let (ends, end) = oneshot::channel::<()>();
        let runtime = kindred_cli::process::runtime(1)?;
        let carry = move || {
            runtime.block_on(async {
                let carrying = carrying.into_iter().map(|(way, inlet, outlet)| way.carry(inlet, outlet));
                tokio::select! {
                    biased;
                    _ = end => {}
                    _ = futures::future::join_all(carrying) => {}
                }
            });
        };
        std::thread::Builder::new().name("wan".to_owned()).spawn(carry)?;
        Ok(Self { ways, _ends: ends })
    }

    /// Cuts the paths for which the predicate holds, given both region indexes, and restores all others.
    pub(super) fn cut(&self, loses: impl Fn(usize, usize) -> bool) {
        for way in &self.ways {
            way.is_cut.store(loses(way.leg.from, way.leg.to), Ordering::Relaxed);
        }
    }

    /// The number of packets forwarded on the least used path.
    pub(super) fn carried_least(&self) -> u64 {
        self.ways.iter().map(|way| way.carried.load(Ordering::Relaxed)).min().unwrap_or_default()
    }

    /// The number of packets dropped on all paths.
    pub(super) fn lost(&self) -> u64 {
        self.ways.iter().map(|way| way.lost.load(Ordering::Relaxed)).sum()
    }
}

impl Way {
    /// Forwards packets until a socket fails.
    async fn carry(self: Arc<Self>, inlet: UdpSocket, outlet: UdpSocket) {
        let (inlet, outlet) = (tokio::net::UdpSocket::from_std(inlet), tokio::net::UdpSocket::from_std(outlet));
        let (Ok(inlet), Ok(outlet)) = (inlet, outlet) else { return };
        let mut under_way: VecDeque<(Instant, Vec<u8>)> = VecDeque::new();
        let mut packet = vec![0; PACKET_BYTES_MAX];
        loop {
            let next = under_way.front().map(|(arrives, _)| *arrives);
            tokio::select! {
                biased;
                () = arrival(next) => {
                    if let Some((_, packet)) = under_way.pop_front() {
                        // Sending fails while the destination node is down.
                        let _ = outlet.send(&packet).await;
                        self.carried.fetch_add(1, Ordering::Relaxed);
                    }
                }
                came = inlet.recv(&mut packet) => {
                    let Ok(length) = came else { return };
                    if self.is_cut.load(Ordering::Relaxed) || under_way.len() >= UNDER_WAY_MAX {
                        self.lost.fetch_add(1, Ordering::Relaxed);
                    } else {
                        under_way.push_back((Instant::now() + self.leg.delay, packet[..length].to_vec()));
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
    fn a_way_that_is_cut_loses_what_comes_and_the_way_back_does_not() {
        let here = || UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let (one, other) = (here(), here());
        let inlets = [here(), here()].map(|socket| socket.local_addr().unwrap());
        let leg = |from: usize, to: usize, outlet: &UdpSocket| {
            let outlet = outlet.local_addr().unwrap();
            Leg { from, to, delay: Duration::from_millis(1), inlet: inlets[from], outlet }
        };
        let sea = Sea::open(vec![leg(0, 1, &other), leg(1, 0, &one)]).unwrap();
        let says = |from: usize, text: &[u8]| here().send_to(text, inlets[from]).unwrap();
        let hears = |socket: &UdpSocket| {
            let mut packet = [0; 9];
            let length = socket.recv(&mut packet).unwrap();
            packet[..length].to_vec()
        };
        sea.cut(|from, _| from == 0);
        says(0, b"lost");
        says(1, b"back");
        assert_eq!(hears(&one), b"back");
        while sea.lost() == 0 {
            std::thread::yield_now();
        }
        sea.cut(|_, _| false);
        says(0, b"there");
        assert_eq!(hears(&other), b"there");
        assert_eq!(sea.lost(), 1);
    }
}
