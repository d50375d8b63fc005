//! Sends a call again if it failed only because the server was replacing its connection (gRPC's "transparent retry").
//!
//! While a stream keeps a connection open, hyper notices a GOAWAY only when it gets the next call, and fails that call.
//!
//! **Invariant:** a call is sent again only if no server has processed its request, so any method is safe.

use tonic::Status;

/// One call can cross the GOAWAY on the wire, and the next can still find the old connection.
const RESENDS_MAX: u32 = 2;
const GRACEFUL: Option<h2::Reason> = Some(h2::Reason::NO_ERROR);

/// Runs `call`, and repeats it at once on the channel's new connection if the old one did not accept it.
pub async fn resend_if_unsent<T, F: Future<Output = Result<T, Status>>>(call: impl Fn() -> F) -> Result<T, Status> {
    let mut resends = 0;
    loop {
        match call().await {
            Err(status) if resends < RESENDS_MAX && is_unsent(&status) => resends += 1,
            result => return result,
        }
    }
}

fn is_unsent(status: &Status) -> bool {
    // hyper cancels only queued requests. A GOAWAY fails only streams that it excludes or that have no body yet.
    let is_excluded = |error: &h2::Error| error.is_go_away() && error.is_remote() && error.reason() == GRACEFUL;
    crate::status::causes(status).any(|error| {
        error.downcast_ref().is_some_and(hyper::Error::is_canceled) || error.downcast_ref().is_some_and(is_excluded)
    })
}
