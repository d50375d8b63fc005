//! What a webhook endpoint's response means, by the advice of Standard Webhooks.

use std::time::{Duration, SystemTime};

use http::header::{DATE, RETRY_AFTER};
use http::{HeaderMap, StatusCode};
use kindred_frontend::{DeliveryFailure, FailureKind};
use reqwest::Url;

/// The pause after a 429 that does not ask for one.
const RATE_LIMIT_PAUSE: Duration = Duration::from_secs(1);
/// A smaller difference between the clocks is not reported. Verifiers usually allow five minutes.
const CLOCK_OFFSET_MIN: Duration = Duration::from_secs(60);
/// A shorter part of a URL is no secret, and may be an ordinary word of the answer.
const SECRET_BYTES_MIN: usize = 8;

/// Describes a response that is not a success. `sender` names this node.
pub(super) fn failure(status: StatusCode, headers: &HeaderMap, sender: &str, now: SystemTime) -> DeliveryFailure {
    let header = |name| headers.get(name)?.to_str().ok();
    let date = |name| httpdate::parse_http_date(header(name)?).ok();
    let their_time = date(DATE).unwrap_or(now);
    let (offset, direction) =
        now.duration_since(their_time).map_or_else(|it| (it.duration(), "behind"), |it| (it, "ahead of"));
    let error = if status.is_redirection() {
        format!("HTTP {status}; redirects are not followed, so configure the final URL")
    } else if offset >= CLOCK_OFFSET_MIN {
        let seconds = offset.as_secs();
        format!("HTTP {status}; the clock of {sender} is {seconds} s {direction} the endpoint's; correct the wrong one")
    } else {
        format!("HTTP {status}")
    };
    let kind = match status.as_u16() {
        410 => FailureKind::Gone,
        429 | 502..=504 => FailureKind::Unavailable,
        409 | 413 | 422 => FailureKind::Refused,
        _ => FailureKind::Error,
    };
    let mut failure = DeliveryFailure::new(kind, error);
    failure.retry_after = (header(RETRY_AFTER).and_then(|text| text.trim().parse().ok()).map(Duration::from_secs))
        .or_else(|| date(RETRY_AFTER)?.duration_since(their_time).ok())
        .or((status == StatusCode::TOO_MANY_REQUESTS).then_some(RATE_LIMIT_PAUSE));
    failure
}

/// The body as one line, without the parts of the URL that an error page may repeat.
pub(super) fn answer(body: &[u8], url: &Url) -> String {
    let line = String::from_utf8_lossy(body).split_whitespace().collect::<Vec<_>>().join(" ");
    let parts = [url.username(), url.password().unwrap_or_default(), url.path(), url.query().unwrap_or_default()];
    let secrets = parts.into_iter().flat_map(|part| part.split(['/', '&', '=']));
    secrets.filter(|secret| secret.len() >= SECRET_BYTES_MIN).fold(line, |line, secret| line.replace(secret, "***"))
}

#[cfg(test)]
mod tests {
    use kindred_frontend::FailureKind::{Error, Gone, Refused, Unavailable};

    use super::*;

    /// This node's clock says 00:00, and the endpoint's 00:10.
    fn failure_of(status: u16, retry_after: &str) -> DeliveryFailure {
        let headers = [(DATE, "Thu, 01 Jan 1970 00:10:00 GMT"), (RETRY_AFTER, retry_after)];
        let headers = HeaderMap::from_iter(headers.map(|(name, value)| (name, value.parse().unwrap())));
        failure(StatusCode::from_u16(status).unwrap(), &headers, "node a", SystemTime::UNIX_EPOCH)
    }

    #[test]
    fn status_and_retry_after_decide_the_next_attempt() {
        for (status, retry_after, kind, wait_s) in [
            (422, "", Refused, None),
            (500, "7", Error, Some(7)),
            (410, "", Gone, None),
            (429, "-1", Unavailable, Some(1)),
            (502, "", Unavailable, None),
            (503, "Thu, 01 Jan 1970 00:10:30 GMT", Unavailable, Some(30)),
            (504, "Thu, 01 Jan 1970 00:09:00 GMT", Unavailable, None),
        ] {
            let failure = failure_of(status, retry_after);
            assert_eq!((failure.kind, failure.retry_after), (kind, wait_s.map(Duration::from_secs)), "{status}");
        }
    }

    #[test]
    fn wrong_clock_is_named() {
        assert!(failure_of(400, "").error.contains("the clock of node a is 600 s behind the endpoint's"));
    }

    #[test]
    fn answer_repeats_no_secret_of_the_url() {
        let url = "https://app.example/hooks/s3cret-path?key=s3cret-key".parse().unwrap();
        let page = b"Cannot POST\r\n /hooks/s3cret-path?key=s3cret-key \xff";
        assert_eq!(answer(page, &url), "Cannot POST /hooks/***?key=*** \u{fffd}");
    }
}
