//! Tests of the encodings and the transport.
#![allow(clippy::unwrap_used, clippy::expect_used)]

mod accept;
mod coalesce;
mod encoding;
mod fuzz;
mod methods;
mod refusals;
mod support;
mod tls;
