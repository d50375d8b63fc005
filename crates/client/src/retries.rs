//! Retry budget and backoff jitter.
//!
//! Retries add load to a cluster that is already failing. A token bucket keeps them to a small share of successful
//! calls, and jitter keeps callers that failed together from retrying together.

use std::time::Duration;

use parking_lot::Mutex;
use kindred_core::env::Env;
use tokio::time::Instant;

/// Capacity and initial level of the bucket. It equals the number of calls in flight on one connection, so all of them
/// can fail over when their node dies.
const SAVED_MAX: f64 = 1_024.0;
/// Refill per second.
const PER_SECOND: f64 = 10.0;
/// Refill per successful call.
const PER_ANSWER: f64 = 0.1;

/// Shared by all clones of a client.
pub(crate) struct Retries {
    env: Env,
    saved: Mutex<Saved>,
}

struct Saved {
    retries: f64,
    /// Time of the last refill.
    at: Instant,
}

impl Retries {
    pub(crate) fn new(env: Env) -> Self {
        Self { env, saved: Mutex::new(Saved { retries: SAVED_MAX, at: Instant::now() }) }
    }

    pub(crate) fn answered(&self) {
        self.saved.lock().retries += PER_ANSWER;
    }

    /// Takes one retry from the budget. Returns false if it is empty.
    pub(crate) fn take(&self) -> bool {
        let mut saved = self.saved.lock();
        let now = Instant::now();
        let brought = PER_SECOND * now.saturating_duration_since(saved.at).as_secs_f64();
        (saved.retries, saved.at) = ((saved.retries + brought).min(SAVED_MAX), now);
        let is_there = saved.retries >= 1.0;
        if is_there {
            saved.retries -= 1.0;
        }
        is_there
    }

    /// Adds up to 50% random jitter.
    pub(crate) fn spread(&self, pause: Duration) -> Duration {
        const WHOLE: u32 = 1 << 16;
        let drawn = u32::from(u16::from_be_bytes(self.env.random()));
        pause.saturating_add(pause.saturating_mul(drawn) / (2 * WHOLE))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU64, Ordering};

    use kindred_core::env::Entropy;
    use kindred_wire::calls::{BoxError, CallService};
    use kindred_wire::net::{Listener, Net, Stream};
    use kindred_wire::shards::BoxFuture;
    use tonic::Status;
    use tonic::body::Body;
    use tonic::codegen::http::Request;

    use super::*;
    use crate::{Client, env};

    /// Entropy that always returns this byte.
    struct Drawn(u8);

    impl Entropy for Drawn {
        fn fill(&self, bytes: &mut [u8]) {
            bytes.fill(self.0);
        }
    }

    fn drawing(byte: u8) -> Retries {
        Retries::new(Env { entropy: Arc::new(Drawn(byte)), ..env::real() })
    }

    #[tokio::test]
    async fn pauses_differ_by_chance_and_are_never_shorter_than_asked() {
        let pause = Duration::from_millis(100);
        let pauses = [0, 64, 255].map(|byte| drawing(byte).spread(pause).as_micros());
        assert_eq!(pauses, [100_000, 112_548, 149_999]);
        assert_eq!(drawing(255).spread(Duration::MAX), Duration::MAX);
    }

    /// A network whose nodes all return UNAVAILABLE. Counts the requests.
    struct Broken(Arc<AtomicU64>);

    impl Net for Broken {
        fn dial(&self, _: String) -> BoxFuture<'static, std::io::Result<Stream>> {
            Box::pin(std::future::ready(Err(std::io::ErrorKind::Unsupported.into())))
        }

        fn calls(&self, _: &str) -> Option<CallService> {
            let asked = self.0.clone();
            Some(CallService::new(tower::service_fn(move |_: Request<Body>| {
                asked.fetch_add(1, Ordering::Relaxed);
                std::future::ready(Ok::<_, BoxError>(Status::unavailable("broken").into_http::<Body>()))
            })))
        }

        fn listen(&self, _: String) -> BoxFuture<'static, std::io::Result<Box<dyn Listener>>> {
            Box::pin(std::future::ready(Err(std::io::ErrorKind::Unsupported.into())))
        }
    }

    #[tokio::test(start_paused = true)]
    async fn many_callers_of_broken_nodes_ask_little_more_often_than_one_by_one() {
        const CALLERS: u64 = 3_000;
        let asked = Arc::new(AtomicU64::new(0));
        let client = Client::connect(Arc::new(Broken(asked.clone())), &["a:1".into(), "b:1".into()]).unwrap();
        let began = Instant::now();
        let calls = (0..CALLERS).map(|_| {
            let client = client.clone();
            async move { client.cluster().await.is_err() }
        });
        assert!(futures::future::join_all(calls).await.into_iter().all(|failed| failed));
        let retries = asked.load(Ordering::Relaxed) - CALLERS;
        let bound = SAVED_MAX + PER_SECOND * began.elapsed().as_secs_f64();
        assert!(retries >= 1_024 && retries as f64 <= bound, "{retries} retries, at most {bound}");
    }
}
