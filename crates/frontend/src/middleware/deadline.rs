//! Limits each call to the smaller of its `grpc-timeout` and the configured maximum. For a streaming response the limit
//! applies only until the stream starts.

use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use http::{HeaderMap, Request, Response};
use kindred_wire::reason::Reason;
use kindred_wire::status::Failure;
use tokio::time::Instant;
use tonic::Status;
use tonic::service::Routes;
use tower::{Layer, Service};

const GRPC_TIMEOUT: &str = "grpc-timeout";
/// Maximum number of digits in `grpc-timeout`, per the gRPC specification.
const DIGITS_MAX: usize = 8;

tokio::task_local! {
    static DEADLINE: Instant;
}

/// The time that the current call has left. `None` in a background task or a stream that has started.
pub(crate) fn remaining() -> Option<Duration> {
    DEADLINE.try_with(|deadline| deadline.saturating_duration_since(Instant::now())).ok()
}

pub(crate) fn with_deadline(routes: Routes, timeout: Duration) -> Routes {
    Routes::from(routes.into_axum_router().layer(DeadlineLayer(timeout)))
}

#[derive(Clone, Copy, Debug)]
struct DeadlineLayer(Duration);

impl<S> Layer<S> for DeadlineLayer {
    type Service = DeadlineService<S>;

    fn layer(&self, inner: S) -> Self::Service {
        DeadlineService { inner, timeout: self.0 }
    }
}

#[derive(Clone, Debug)]
struct DeadlineService<S> {
    inner: S,
    timeout: Duration,
}

impl<S, Req, Res> Service<Request<Req>> for DeadlineService<S>
where
    S: Service<Request<Req>, Response = Response<Res>>,
    S::Future: Send + 'static,
    Res: Default,
{
    type Response = Response<Res>;
    type Error = S::Error;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, Self::Error>> + Send>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        self.inner.poll_ready(cx)
    }

    fn call(&mut self, request: Request<Req>) -> Self::Future {
        let timeout =
            parse_grpc_timeout(request.headers()).map_or(self.timeout, |requested| requested.min(self.timeout));
        let response = self.inner.call(request);
        Box::pin(async move {
            let deadline = Instant::now() + timeout;
            match tokio::time::timeout_at(deadline, DEADLINE.scope(deadline, response)).await {
                Ok(result) => result,
                // The command may have been proposed. A retry with the same request id returns the outcome.
                Err(_) => Ok(Status::from(Failure::new(Reason::OutcomeUnknown)).into_http()),
            }
        })
    }
}

fn parse_grpc_timeout(headers: &HeaderMap) -> Option<Duration> {
    let text = headers.get(GRPC_TIMEOUT)?.to_str().ok()?;
    let (digits, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
    if digits.is_empty() || digits.len() > DIGITS_MAX || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    let count: u64 = digits.parse().ok()?;
    match unit {
        "H" => Some(Duration::from_secs(count * 3_600)),
        "M" => Some(Duration::from_secs(count * 60)),
        "S" => Some(Duration::from_secs(count)),
        "m" => Some(Duration::from_millis(count)),
        "u" => Some(Duration::from_micros(count)),
        "n" => Some(Duration::from_nanos(count)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn timeout_returns_outcome_unknown() {
        let endless = tower::service_fn(|_: Request<()>| std::future::pending::<Result<Response<()>, ()>>());
        for (header, timeout_ms) in [(None, 30_000), (Some("250m"), 250), (Some("1H"), 30_000), (Some("soon"), 30_000)]
        {
            let mut request = Request::new(());
            if let Some(header) = header {
                request.headers_mut().insert(GRPC_TIMEOUT, http::HeaderValue::from_static(header));
            }
            let started = tokio::time::Instant::now();
            let response = DeadlineLayer(Duration::from_secs(30)).layer(endless).call(request).await.unwrap();
            let status = Status::from_header_map(response.headers()).unwrap();
            assert_eq!(Reason::of(&status), Some(Reason::OutcomeUnknown));
            // Time is paused, so the elapsed time is exact.
            assert_eq!(started.elapsed().as_millis(), timeout_ms, "{header:?}");
        }
    }

    #[test]
    fn parses_grpc_timeout_header() {
        let read = |text: &str| {
            let value = http::HeaderValue::from_str(text).unwrap();
            parse_grpc_timeout(&[(http::HeaderName::from_static(GRPC_TIMEOUT), value)].into_iter().collect())
        };
        assert_eq!(read("5S"), Some(Duration::from_secs(5)));
        assert_eq!(read("250m"), Some(Duration::from_millis(250)));
        assert_eq!(read("99999999H"), Some(Duration::from_secs(99_999_999 * 3_600)));
        for wrong in ["", "S", "5", "5s", "-1S", "+5S", "123456789S", "5 S", "5é"] {
            assert_eq!(http::HeaderValue::from_str(wrong).ok().and_then(|_| read(wrong)), None, "{wrong}");
        }
    }
}
