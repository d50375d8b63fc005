//! The `date` header, from the node's clock. hyper would use the system clock, which breaks simulation determinism.

use std::time::{Duration, UNIX_EPOCH};

use http::header::DATE;
use http::{HeaderMap, HeaderValue};
use kindred_core::env::Env;
use parking_lot::Mutex;

pub(crate) struct DateHeader {
    env: Env,
    /// The latest Unix time in seconds, and its text.
    latest: Mutex<Option<(u64, HeaderValue)>>,
}

impl DateHeader {
    pub(crate) fn new(env: &Env) -> Self {
        Self { env: env.clone(), latest: Mutex::default() }
    }

    pub(crate) fn set(&self, headers: &mut HeaderMap) {
        let now = self.env.clock.wall_ms() / 1_000;
        let mut latest = self.latest.lock();
        if latest.as_ref().is_none_or(|(second, _)| *second != now) {
            let text = httpdate::fmt_http_date(UNIX_EPOCH + Duration::from_secs(now));
            *latest = HeaderValue::try_from(text).ok().map(|date| (now, date));
        }
        if let Some((_, date)) = &*latest {
            headers.insert(DATE, date.clone());
        }
    }
}
