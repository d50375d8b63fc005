//! Retry budget and backoff jitter.
//!
//! Retries add load to a cluster that is already failing. A token bucket keeps them to a small share of successful
//! calls, and jitter keeps callers that failed together from retrying together.

use std::time::Duration;

use kindred_core::env::Env;
use parking_lot::Mutex;
use tokio::time::Instant;

/// Capacity and initial level of the bucket. It equals the number of calls in flight on one connection, so all of them
/// can fail over when their node dies.
const BUDGET_MAX: f64 = 1_024.0;
const REFILL_PER_SECOND: f64 = 10.0;
const REFILL_PER_SUCCESS: f64 = 0.1;

/// A token bucket that limits retries, shared by all clones of a client.
pub(crate) struct RetryBudget {
    env: Env,
    bucket: Mutex<Bucket>,
}

struct Bucket {
    retries: f64,
    refilled_at: Instant,
}

impl RetryBudget {
    pub(crate) fn new(env: Env) -> Self {
        Self { env, bucket: Mutex::new(Bucket { retries: BUDGET_MAX, refilled_at: Instant::now() }) }
    }

    pub(crate) fn record_success(&self) {
        self.bucket.lock().retries += REFILL_PER_SUCCESS;
    }

    /// Takes one retry from the budget. Returns false if it is empty.
    pub(crate) fn take(&self) -> bool {
        let mut bucket = self.bucket.lock();
        let now = Instant::now();
        let refill = REFILL_PER_SECOND * now.saturating_duration_since(bucket.refilled_at).as_secs_f64();
        (bucket.retries, bucket.refilled_at) = ((bucket.retries + refill).min(BUDGET_MAX), now);
        let is_available = bucket.retries >= 1.0;
        if is_available {
            bucket.retries -= 1.0;
        }
        is_available
    }

    /// Adds up to 50% random jitter.
    pub(crate) fn jitter(&self, backoff: Duration) -> Duration {
        const SCALE: u32 = 1 << 16;
        let random = u32::from(u16::from_be_bytes(self.env.random()));
        backoff.saturating_add(backoff.saturating_mul(random) / (2 * SCALE))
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

    struct FixedEntropy(u8);

    impl Entropy for FixedEntropy {
        fn fill(&self, bytes: &mut [u8]) {
            bytes.fill(self.0);
        }
    }

    fn with_entropy(byte: u8) -> RetryBudget {
        RetryBudget::new(Env { entropy: Arc::new(FixedEntropy(byte)), ..env::real() })
    }

    #[tokio::test]
    async fn jitter_only_lengthens_the_backoff() {
        let backoff = Duration::from_millis(100);
        let backoffs = [0, 64, 255].map(|byte| with_entropy(byte).jitter(backoff).as_micros());
        assert_eq!(backoffs, [100_000, 112_548, 149_999]);
        assert_eq!(with_entropy(255).jitter(Duration::MAX), Duration::MAX);
    }

    /// A network whose nodes all return UNAVAILABLE. Counts the requests.
    struct UnavailableNodes(Arc<AtomicU64>);

    impl Net for UnavailableNodes {
        fn dial(&self, _: String) -> BoxFuture<'static, std::io::Result<Stream>> {
            Box::pin(std::future::ready(Err(std::io::ErrorKind::Unsupported.into())))
        }

        fn calls(&self, _: &str) -> Option<CallService> {
            let requests = self.0.clone();
            Some(CallService::new(tower::service_fn(move |_: Request<Body>| {
                requests.fetch_add(1, Ordering::Relaxed);
                std::future::ready(Ok::<_, BoxError>(Status::unavailable("broken").into_http::<Body>()))
            })))
        }

        fn listen(&self, _: String) -> BoxFuture<'static, std::io::Result<Box<dyn Listener>>> {
            Box::pin(std::future::ready(Err(std::io::ErrorKind::Unsupported.into())))
        }
    }

    #[tokio::test(start_paused = true)]
    async fn budget_bounds_retries_across_callers() {
        const CALLERS: u64 = 3_000;
        let requests = Arc::new(AtomicU64::new(0));
        let client =
            Client::connect(Arc::new(UnavailableNodes(requests.clone())), &["a:1".into(), "b:1".into()]).unwrap();
        let began = Instant::now();
        let calls = (0..CALLERS).map(|_| {
            let client = client.clone();
            async move { client.cluster().await.is_err() }
        });
        assert!(futures::future::join_all(calls).await.into_iter().all(|failed| failed));
        let retries = requests.load(Ordering::Relaxed) - CALLERS;
        let bound = BUDGET_MAX + REFILL_PER_SECOND * began.elapsed().as_secs_f64();
        assert!(retries >= 1_024 && retries as f64 <= bound, "{retries} retries, at most {bound}");
    }
}
