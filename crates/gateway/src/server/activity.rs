//! Tracks what a connection is waiting for, so that idle and slow clients can be told from open streams.

use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use kindred_http::Ending;
use kindred_wire::net::Stream;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep, sleep, sleep_until};

/// How long input is discarded after the last response.
const LINGER_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Clone, Copy)]
pub struct Timeouts {
    pub first_request: Duration,
    /// Between the end of one request and the start of the next.
    pub idle: Duration,
    /// From the first byte of an HTTP/1.1 request to the end of its headers.
    pub headers: Duration,
    /// For a write that makes no progress.
    pub write: Duration,
}

pub struct Activity {
    timeouts: Timeouts,
    progress: Mutex<Progress>,
}

struct Progress {
    requests: usize,
    /// Applies while there are no requests.
    idle_deadline: Instant,
    headers_deadline: Option<Instant>,
    write_deadline: Option<Instant>,
    /// HTTP/2 also sends bytes that start no request.
    is_http2: bool,
    /// When an account watch last passed an event to the connection.
    last_event: Option<Instant>,
    /// When the timer of [`Activity::ending`] fires, and the task that runs it.
    timer: Option<(Instant, Waker)>,
}

impl Progress {
    fn next_deadline(&self, expires_at: Instant) -> (Instant, Ending) {
        let is_idle = self.requests == 0 && self.headers_deadline.is_none();
        let expiry = if is_idle { self.idle_deadline.min(expires_at) } else { expires_at };
        match [self.headers_deadline, self.write_deadline].into_iter().flatten().min() {
            Some(stall) if stall <= expiry => (stall, Ending::Stalled),
            _ => (expiry, Ending::Expired),
        }
    }
}

/// Keeps the connection from being idle until it is dropped.
pub struct RequestInProgress(Arc<Activity>);

impl Activity {
    pub fn new(timeouts: Timeouts) -> Arc<Self> {
        let idle_deadline = Instant::now() + timeouts.first_request;
        let progress = Progress {
            requests: 0,
            idle_deadline,
            headers_deadline: None,
            write_deadline: None,
            is_http2: false,
            last_event: None,
            timer: None,
        };
        Arc::new(Self { timeouts, progress: Mutex::new(progress) })
    }

    pub fn begin_request(self: &Arc<Self>, is_http2: bool) -> RequestInProgress {
        let mut progress = self.progress.lock();
        progress.requests += 1;
        progress.headers_deadline = None;
        progress.is_http2 = is_http2;
        RequestInProgress(self.clone())
    }

    /// Runs `connection`, which must own the [`TrackedStream`], until it ends, a timeout passes or `expires_at` comes.
    /// A connection with a silent stream is not woken before then.
    pub async fn supervise<F: Future>(&self, connection: Pin<&mut F>, expires_at: Instant) -> Ending {
        tokio::select! {
            biased;
            _ = connection => Ending::Closed,
            ending = self.ending(expires_at) => ending,
        }
    }

    /// Completes when a timeout passes or `expires_at` comes. Reads and writes set their deadlines without waking the
    /// task, so this must be polled after each poll of the connection.
    pub async fn ending(&self, expires_at: Instant) -> Ending {
        let mut timer = pin!(sleep_until(expires_at));
        poll_fn(|cx| {
            loop {
                let mut progress = self.progress.lock();
                let (deadline, ending) = progress.next_deadline(expires_at);
                if Instant::now() >= deadline {
                    return Poll::Ready(ending);
                }
                // Most deadlines move later with every request, and one early wakeup costs less than following them.
                if deadline < timer.deadline() || timer.is_elapsed() {
                    timer.as_mut().reset(deadline);
                }
                progress.timer = Some((timer.deadline(), cx.waker().clone()));
                drop(progress);
                ready!(timer.as_mut().poll(cx));
            }
        })
        .await
    }

    pub(super) fn has_event_within(&self, time: Duration) -> bool {
        self.progress.lock().last_event.is_some_and(|sent| sent.elapsed() < time)
    }

    fn record_input(&self, bytes: &[u8]) {
        let mut progress = self.progress.lock();
        progress.is_http2 |= progress.requests == 0 && bytes.starts_with(b"PRI * HTTP/2");
        if progress.requests == 0 && !progress.is_http2 && !bytes.is_empty() {
            progress.headers_deadline.get_or_insert_with(|| Instant::now() + self.timeouts.headers);
        }
    }

    fn record_write<T>(&self, result: Poll<T>) -> Poll<T> {
        let mut progress = self.progress.lock();
        let deadline = progress.write_deadline;
        progress.write_deadline =
            result.is_pending().then(|| deadline.unwrap_or_else(|| Instant::now() + self.timeouts.write));
        result
    }
}

impl RequestInProgress {
    pub(super) fn record_event(&self) {
        self.0.progress.lock().last_event = Some(Instant::now());
    }
}

impl Drop for RequestInProgress {
    fn drop(&mut self) {
        let mut progress = self.0.progress.lock();
        progress.requests -= 1;
        let idle_deadline = Instant::now() + self.0.timeouts.idle;
        progress.idle_deadline = idle_deadline;
        // An HTTP/2 request ends in a task of its own.
        if progress.requests == 0
            && let Some((_, task)) = progress.timer.take_if(|(fires_at, _)| idle_deadline < *fires_at)
        {
            task.wake();
        }
    }
}

/// A stream that reports to an [`Activity`].
pub struct TrackedStream {
    stream: Stream,
    activity: Arc<Activity>,
    linger: Option<Pin<Box<Sleep>>>,
}

impl TrackedStream {
    pub fn new(stream: Stream, activity: Arc<Activity>) -> Self {
        Self { stream, activity, linger: None }
    }
}

impl AsyncRead for TrackedStream {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        let result = Pin::new(&mut self.stream).poll_read(cx, buf);
        self.activity.record_input(&buf.filled()[before..]);
        result
    }
}

impl AsyncWrite for TrackedStream {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        let Self { stream, activity, .. } = self.get_mut();
        activity.record_write(Pin::new(stream).poll_write(cx, buf))
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_flush(cx)
    }

    /// Closing a socket with unread input resets it, and the client may then lose the response that explains why its
    /// request was not read (RFC 9112 §9.6).
    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Self { stream, linger, .. } = self.get_mut();
        if linger.is_none() {
            ready!(Pin::new(&mut *stream).poll_shutdown(cx))?;
        }
        let linger = linger.get_or_insert_with(|| Box::pin(sleep(LINGER_TIMEOUT)));
        let mut discarded = [0; 4096];
        while linger.as_mut().poll(cx).is_pending() {
            let mut input = ReadBuf::new(&mut discarded);
            if ready!(Pin::new(&mut *stream).poll_read(cx, &mut input)).is_err() || input.filled().is_empty() {
                break;
            }
        }
        Poll::Ready(Ok(()))
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use futures::FutureExt as _;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    const SOON: Duration = Duration::from_secs(10);
    const NEVER: Duration = Duration::from_secs(3_600);
    const PATIENT: Timeouts = Timeouts { first_request: NEVER, idle: NEVER, headers: NEVER, write: NEVER };

    /// How a silent connection ends long before [`NEVER`], on the paused clock.
    async fn ending(activity: &Activity) -> Option<Ending> {
        let connection = pin!(pending::<()>());
        // Unlike `timeout`, this does not poll the connection once more at the end.
        tokio::select! {
            biased;
            () = sleep(3 * SOON) => None,
            ending = activity.supervise(connection, Instant::now() + NEVER) => Some(ending),
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_that_does_not_read_is_stalled_until_it_does() {
        let activity = Activity::new(Timeouts { write: SOON, ..PATIENT });
        let (near, mut far) = tokio::io::duplex(4);
        let mut stream = TrackedStream::new(Stream::new(near), activity.clone());
        assert!(stream.write_all(b"12345").now_or_never().is_none());
        assert_eq!(ending(&activity).await, Some(Ending::Stalled));
        far.read_u32().await.unwrap();
        stream.write_all(b"5").await.unwrap();
        assert_eq!(ending(&activity).await, None);
    }

    #[tokio::test(start_paused = true)]
    async fn an_open_request_is_neither_idle_nor_stalled() {
        let activity = Activity::new(Timeouts { idle: SOON, headers: SOON, ..PATIENT });
        activity.record_input(b"PO");
        assert_eq!(ending(&activity).await, Some(Ending::Stalled));
        let request = activity.begin_request(false);
        activity.record_input(b"body");
        assert_eq!(ending(&activity).await, None);
        drop(request);
        assert_eq!(ending(&activity).await, Some(Ending::Expired));
    }

    #[tokio::test(start_paused = true)]
    async fn a_request_that_ends_in_another_task_starts_the_idle_timeout() {
        let activity = Activity::new(Timeouts { idle: SOON, ..PATIENT });
        let request = activity.begin_request(true);
        tokio::spawn(async move {
            sleep(SOON).await;
            drop(request);
        });
        assert_eq!(ending(&activity).await, Some(Ending::Expired));
    }

    #[tokio::test(start_paused = true)]
    async fn a_silent_stream_is_polled_only_when_it_starts_and_expires() {
        let activity = Activity::new(Timeouts { first_request: SOON, idle: SOON, headers: SOON, write: SOON });
        let _request = activity.begin_request(false);
        let mut polls = 0;
        let mut connection = poll_fn(|_| {
            polls += 1;
            Poll::<()>::Pending
        });
        assert_eq!(activity.supervise(Pin::new(&mut connection), Instant::now() + NEVER).await, Ending::Expired);
        assert_eq!(polls, 2);
    }
}
