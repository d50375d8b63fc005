//! A network that notes when its connections receive anything, and can close them.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use kindred_wire::net::{Listener, Net, Stream};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

use super::CAUSE;
use super::silence::{Finding, Priority, Silence, Tolerance};

/// How long attempts to connect fail after a hang, so that the calls which it interrupted do not wait again.
const REFUSE_FOR: Duration = Duration::from_millis(500);
const REFUSAL_DELAY: Duration = Duration::from_millis(1);

/// Makes the connections of one priority to one address.
pub(in crate::cluster) struct MonitoredNet {
    net: Arc<dyn Net>,
    priority: Priority,
    state: Mutex<State>,
}

struct State {
    tolerance: Tolerance,
    connections: Vec<Connection>,
    refuses_until: Instant,
}

struct Connection {
    /// Whether the handshake has succeeded.
    is_established: Arc<AtomicBool>,
    has_received: Arc<AtomicBool>,
    /// What `has_received` was at the start of this tick.
    has_answered: bool,
    silence: Silence,
    close: oneshot::Sender<()>,
}

impl MonitoredNet {
    pub(in crate::cluster) fn new(net: &Arc<dyn Net>, priority: Priority) -> Arc<Self> {
        let tolerance = Tolerance::new(priority);
        let state = Mutex::new(State { tolerance, connections: Vec::new(), refuses_until: Instant::now() });
        Arc::new(Self { net: net.clone(), priority, state })
    }

    /// Starts a tick. Returns whether any connection has received something since the previous one.
    pub(super) fn take_answered(&self) -> bool {
        let connections = &mut self.state.lock().connections;
        for connection in connections.iter_mut() {
            connection.has_answered = connection.has_received.swap(false, Ordering::Relaxed);
        }
        connections.iter().any(|connection| connection.has_answered)
    }

    /// Closes the hung connections, and returns the gravest finding.
    pub(super) fn tick(&self, has_witness: bool) -> Finding {
        let State { tolerance, connections, refuses_until } = &mut *self.state.lock();
        tolerance.tick();
        connections.retain(|connection| !connection.close.is_closed());
        let mut gravest = Finding::Nothing;
        let is_answering = connections.iter().any(|it| it.has_answered || tolerance.is_answering(&it.silence));
        let is_hung = |connection: &mut Connection| {
            // Behind a load balancer, one without a handshake may lead to a hung node although the others answer.
            let may_be_queued = is_answering && connection.is_established.load(Ordering::Relaxed);
            if may_be_queued && !connection.has_answered && connection.silence.excuse_tick() {
                return false;
            }
            let finding = tolerance.judge(&mut connection.silence, connection.has_answered, has_witness);
            gravest = gravest.max(finding);
            finding == Finding::Hung
        };
        for hung in connections.extract_if(.., is_hung) {
            *refuses_until = Instant::now() + REFUSE_FOR;
            metrics::counter!(crate::metrics::HUNG_CONNECTIONS).increment(1);
            _ = hung.close.send(());
        }
        gravest
    }
}

impl Net for MonitoredNet {
    fn dial(&self, address: String) -> BoxFuture<'static, io::Result<Stream>> {
        let mut state = self.state.lock();
        if Instant::now() < state.refuses_until {
            return sleep(REFUSAL_DELAY).map(|()| Err(io::Error::other(CAUSE))).boxed();
        }
        let is_established = Arc::new(AtomicBool::new(false));
        let has_received = Arc::new(AtomicBool::new(false));
        let (close, closed) = oneshot::channel();
        state.connections.push(Connection {
            is_established: is_established.clone(),
            has_received: has_received.clone(),
            has_answered: false,
            silence: Silence::default(),
            close,
        });
        let mut hung = Box::pin(async move {
            if closed.await.is_err() {
                // The address was removed, but its calls may finish.
                std::future::pending::<()>().await;
            }
            CAUSE.to_owned()
        });
        let dialled = self.net.dial(address);
        Box::pin(async move {
            let stream = tokio::select! {
                biased;
                cause = &mut hung => return Err(io::Error::other(cause)),
                stream = dialled => stream?,
            };
            is_established.store(true, Ordering::Relaxed);
            Ok(Stream::new(MonitoredStream { stream, has_received }).close_when(hung))
        })
    }

    fn ping_interval(&self) -> Duration {
        self.priority.ping_interval()
    }

    fn listen(&self, address: String) -> BoxFuture<'static, io::Result<Box<dyn Listener>>> {
        self.net.listen(address)
    }
}

struct MonitoredStream {
    stream: Stream,
    has_received: Arc<AtomicBool>,
}

impl AsyncRead for MonitoredStream {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        let polled = Pin::new(&mut self.stream).poll_read(cx, buf);
        if buf.filled().len() > before {
            self.has_received.store(true, Ordering::Relaxed);
        }
        polled
    }
}

// The channel collects its own writes, so none is vectored.
impl AsyncWrite for MonitoredStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, buf)
    }
    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }
    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use kindred_wire::net::Tcp;

    use super::*;

    /// The tick at which a new connection that never answers is closed, if an older one answers in the given ticks.
    async fn closed_at(is_established: bool, older_answers: impl Fn(u32) -> bool) -> Option<u32> {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let tcp: Arc<dyn Net> = Arc::new(Tcp);
        let net = MonitoredNet::new(&tcp, Priority::Urgent);
        let _older = net.dial(address.clone()).await.unwrap();
        let mut dialled = net.dial(address);
        let _newer = if is_established { Some((&mut dialled).await.unwrap()) } else { None };
        let older = net.state.lock().connections[0].has_received.clone();
        let newer = net.state.lock().connections[1].has_received.clone();
        (1..100).find(|tick| {
            older.store(older_answers(*tick), Ordering::Relaxed);
            net.take_answered();
            net.tick(true);
            !net.state.lock().connections.iter().any(|it| Arc::ptr_eq(&it.has_received, &newer))
        })
    }

    #[tokio::test]
    async fn a_new_connection_gets_more_time_only_after_its_handshake_and_while_the_others_answer() {
        assert_eq!(closed_at(true, |tick| tick % 3 == 1).await, Some(49));
        assert_eq!(closed_at(false, |tick| tick % 3 == 1).await, Some(9));
        assert_eq!(closed_at(true, |tick| tick == 1).await, Some(14));
    }
}
