//! Chooses the queue of a paced call from its headers. Nothing in them is verified yet, so the pacer limits what each
//! choice grants.

use std::time::Duration;

use bytes::Bytes;
use http::header::ACCEPT;
use http::{HeaderMap, Request};

use super::WAIT_MAX;
use crate::quota::Lane;
use crate::rpc::STREAM_MS_HEADER;

/// A token of this age or less is probably the first of a device that has just linked.
const NEW_TOKEN_AGE_MAX_S: u64 = 10;
/// Less than the time between heartbeats, so that any proxy that carries watches also waits this long.
const LONG_WAIT_MAX: Duration = Duration::from_secs(25);
/// The size of a request up to which it takes about as much memory as an open watch.
const LONG_WAIT_BYTES_MAX: usize = 12 * 1024;
/// The memory of a header beside its name and value.
const HEADER_OVERHEAD_BYTES: usize = 100;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Priority {
    /// A user seems to wait for the call. A returning device only reopens its watch, with the token that it had.
    User,
    /// The client may give up after ten seconds.
    ShortWait,
    /// The client waits this long for its watch to start, so it need not be refused and call again.
    LongWait(Duration),
}

impl Priority {
    /// For a watch that has lost its node. Its client notices nothing unless it misses a heartbeat.
    pub(crate) const RESUMPTION: Self = Self::LongWait(LONG_WAIT_MAX);

    pub(crate) fn of(lane: Lane, request: &Request<Bytes>, token_age_s: Option<u64>) -> Self {
        if matches!(lane, Lane::Listing) || token_age_s.is_some_and(|age_s| age_s <= NEW_TOKEN_AGE_MAX_S) {
            return Self::User;
        }
        let headers = request.headers();
        let header_bytes = kindred_http::header_bytes(headers) + headers.len() * HEADER_OVERHEAD_BYTES;
        let is_small = request.uri().to_string().len() + header_bytes + request.body().len() <= LONG_WAIT_BYTES_MAX;
        // A client that polls would not see the early headers.
        match offered_wait(headers).filter(|_| !headers.contains_key(STREAM_MS_HEADER)) {
            Some(wait) if is_small && wait > WAIT_MAX => Self::LongWait(wait.min(LONG_WAIT_MAX)),
            _ => Self::ShortWait,
        }
    }
}

/// Reads `Accept: application/grpc-web+proto; wait=25`. A header of its own would cost a browser another preflight
/// request, and would fail at a proxy whose CORS allow list lacks it.
fn offered_wait(headers: &HeaderMap) -> Option<Duration> {
    let mut parameters = headers.get(ACCEPT)?.to_str().ok()?.split([';', ',']);
    parameters.find_map(|parameter| parameter.trim().strip_prefix("wait="))?.parse().ok().map(Duration::from_secs)
}

#[cfg(test)]
mod tests {
    use kindred_test_support::fuzz;

    use super::Priority::{LongWait, ShortWait, User};
    use super::*;

    const OFFER: &str = "application/grpc-web+proto; wait=20";

    fn accepting(value: &str) -> Request<Bytes> {
        let mut request = Request::default();
        request.headers_mut().extend(value.parse::<http::HeaderValue>().map(|value| (ACCEPT, value)));
        request
    }

    #[test]
    fn users_go_first_and_only_a_watch_that_offers_to_wait_does_so() {
        for (lane, accept, token_age_s, priority) in [
            (Lane::Listing, OFFER, Some(500), User),
            (Lane::AccountWatch, OFFER, Some(10), User),
            (Lane::AccountWatch, OFFER, Some(11), LongWait(Duration::from_secs(20))),
            (Lane::AccountWatch, "*/*;wait=3600, text/plain", Some(11), LongWait(LONG_WAIT_MAX)),
            (Lane::AccountWatch, "*/*; wait=1", Some(11), ShortWait),
            (Lane::AccountWatch, "*/*", None, ShortWait),
        ] {
            assert_eq!(Priority::of(lane, &accepting(accept), token_age_s), priority, "{accept}");
        }
    }

    #[test]
    fn a_large_request_or_a_client_that_polls_waits_briefly() {
        let large = "a".repeat(LONG_WAIT_BYTES_MAX);
        let [mut body, mut query, mut headers, mut polling] = [OFFER; 4].map(accepting);
        *query.uri_mut() = format!("/?{large}").parse().unwrap();
        *body.body_mut() = large.into();
        for number in 0..200 {
            headers.headers_mut().append("a", number.into());
        }
        polling.headers_mut().insert(STREAM_MS_HEADER, 7_000.into());
        let priorities = [body, query, headers, polling].map(|it| Priority::of(Lane::AccountWatch, &it, None));
        assert_eq!(priorities, [ShortWait; 4]);
    }

    #[test]
    fn no_offer_exceeds_the_limit_or_goes_first() {
        fuzz::run_text(1, &[OFFER, "*/*; wait=18446744073709551615"], 1_000, |accept| {
            let priority = Priority::of(Lane::AccountWatch, &accepting(accept), None);
            assert!(priority == ShortWait || matches!(priority, LongWait(wait) if wait <= LONG_WAIT_MAX));
        });
    }
}
