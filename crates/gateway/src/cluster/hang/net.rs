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
        let is_hung = |connection: &mut Connection| {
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
        let has_received = Arc::new(AtomicBool::new(false));
        let (close, closed) = oneshot::channel();
        let silence = Silence::default();
        state.connections.push(Connection { has_received: has_received.clone(), has_answered: false, silence, close });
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
