//! Limits each call to the smaller of its `grpc-timeout` and the configured maximum. For a streaming response the limit
//! applies only until the stream starts.

use std::convert::Infallible;
use std::time::Duration;

use http::{HeaderMap, HeaderName, Response};
use kindred_wire::reason::Reason;
use kindred_wire::status::Failure;
use tokio::time::Instant;
use tonic::Status;

static GRPC_TIMEOUT: HeaderName = HeaderName::from_static("grpc-timeout");
/// Maximum number of digits in `grpc-timeout`, per the gRPC specification.
const DIGITS_MAX: usize = 8;

tokio::task_local! {
    static DEADLINE: Instant;
}

/// The time that the current call has left. `None` in a background task or a stream that has started.
pub(crate) fn remaining() -> Option<Duration> {
    DEADLINE.try_with(|deadline| deadline.saturating_duration_since(Instant::now())).ok()
}

/// The time that a request asks for, up to `longest`.
pub(crate) fn timeout_of(headers: &HeaderMap, longest: Duration) -> Duration {
    parse_grpc_timeout(headers).map_or(longest, |requested| requested.min(longest))
}

pub(crate) async fn limit<B: Default>(
    timeout: Duration,
    response: impl Future<Output = Result<Response<B>, Infallible>>,
) -> Response<B> {
    let deadline = Instant::now() + timeout;
    match tokio::time::timeout_at(deadline, DEADLINE.scope(deadline, response)).await {
        Ok(Ok(response)) => response,
        // The command may have been proposed. A retry with the same request id returns the outcome.
        Err(_) => Status::from(Failure::new(Reason::OutcomeUnknown)).into_http(),
    }
}

fn parse_grpc_timeout(headers: &HeaderMap) -> Option<Duration> {
    let text = headers.get(&GRPC_TIMEOUT)?.to_str().ok()?;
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
        for (header, timeout_ms) in [(None, 30_000), (Some("250m"), 250), (Some("1H"), 30_000), (Some("soon"), 30_000)]
        {
            let mut headers = HeaderMap::new();
            if let Some(header) = header {
                headers.insert(&GRPC_TIMEOUT, http::HeaderValue::from_static(header));
            }
            let started = tokio::time::Instant::now();
            let response = limit::<()>(timeout_of(&headers, Duration::from_secs(30)), std::future::pending()).await;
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
            parse_grpc_timeout(&[(GRPC_TIMEOUT.clone(), value)].into_iter().collect())
        };
        assert_eq!(read("5S"), Some(Duration::from_secs(5)));
        assert_eq!(read("250m"), Some(Duration::from_millis(250)));
        assert_eq!(read("99999999H"), Some(Duration::from_secs(99_999_999 * 3_600)));
        for wrong in ["", "S", "5", "5s", "-1S", "+5S", "123456789S", "5 S", "5é"] {
            assert_eq!(http::HeaderValue::from_str(wrong).ok().and_then(|_| read(wrong)), None, "{wrong}");
        }
    }
}
