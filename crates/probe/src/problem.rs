//! Why a step failed, and what to check.

use std::collections::BTreeMap;
use std::error::Error;

use kindred_wire::convert::Invalid;
use kindred_wire::reason::Reason;
use kindred_wire::status::{FIELD, metadata};
use kindred_wire::tls::TlsFailure;
use serde::{Deserialize, Serialize};
use tonic::{Code, Status};

const CAUSE_CHARS_MAX: usize = 600;

pub(super) const CHECK_CLUSTER: &str = "Run `kindred ctl status` and `kindred ctl health`.";
pub(super) const CHECK_ROUTE: &str = "Check the URL, its DNS record, the load balancer and the servers behind it.";

#[derive(Clone, Debug, Serialize, Deserialize, thiserror::Error)]
#[error("{cause}")]
pub struct Problem {
    /// The cluster's reason, or one of the probe's own.
    pub(super) reason: String,
    pub cause: String,
    pub advice: String,
}

impl Problem {
    /// `cause` may quote a server, so it is shortened and kept on one line.
    pub(super) fn new(reason: &'static str, cause: impl AsRef<str>, advice: &'static str) -> Self {
        let cause = cause.as_ref().trim().chars().take(CAUSE_CHARS_MAX);
        let cause = cause.map(|c| if c.is_control() { ' ' } else { c }).collect();
        Self { reason: reason.to_owned(), cause, advice: advice.to_owned() }
    }

    pub(super) fn unexpected(cause: impl AsRef<str>) -> Self {
        Self::new("UNEXPECTED_REPLY", cause, "Check that no proxy caches, changes or cuts off the gateway's responses.")
    }

    pub(super) fn refusal(reason: Reason, message: &str, details: &BTreeMap<String, String>) -> Self {
        let detail = |key| details.get(key).map_or("", String::as_str);
        let advice = match (reason, detail("credential")) {
            (_, "owner_token") => {
                "Check the probe's test login, and --jwt-issuer, --jwt-audience and --jwks on every gateway."
            }
            (_, "dpop") => "Check that --public-url on every gateway has the probe's --url.",
            (Reason::NonceStale, _) => "Check the gateways' clocks, and give all or none of them one --dpop-nonce-key.",
            (Reason::CallerNotAllowed, _) if detail(FIELD) == "account" => {
                "Give the probe the login of a test user, and that user's id as --account."
            }
            (Reason::CallerNotAllowed, _) => "Check --url, the proxy's routes and the gateway's allow lists.",
            (Reason::AccountExists, _) => "Give the probe another test user and --account.",
            (Reason::AccountLocked, _) => "Unlock the probe's account.",
            (Reason::RateLimited, _) => "Check the gateways' --trusted-proxy and rate limits, and any open incident.",
            (Reason::ClientOutdated | Reason::CompanionLimitReached, _) => "Run `kindred ctl rollout status`.",
            _ => CHECK_CLUSTER,
        };
        Self::new(reason.name(), message, advice)
    }

    /// A status that carries this problem through the client, which retries it if it may be brief.
    pub(super) fn into_status(self) -> Status {
        let code = if self.reason == "UNREACHABLE" { Code::Unavailable } else { Code::FailedPrecondition };
        let mut status = Status::new(code, self.cause.clone());
        status.set_source(std::sync::Arc::new(self));
        status
    }
}

impl From<&Status> for Problem {
    fn from(status: &Status) -> Self {
        if let Some(problem) = status.source().and_then(|source| source.downcast_ref::<Self>()) {
            return problem.clone();
        }
        match Reason::of(status) {
            Some(reason) => Self::refusal(reason, status.message(), &metadata(status)),
            None => Self::new("UNREACHABLE", format!("{:?}: {}", status.code(), status.message()), CHECK_ROUTE),
        }
    }
}

impl From<kindred_client::Error> for Problem {
    fn from(error: kindred_client::Error) -> Self {
        error.status().map_or_else(|| Self::unexpected(error.to_string()), Self::from)
    }
}

impl From<Invalid> for Problem {
    fn from(invalid: Invalid) -> Self {
        Self::unexpected(invalid.to_string())
    }
}

impl From<reqwest::Error> for Problem {
    fn from(error: reqwest::Error) -> Self {
        // The rest of the URL may hold a secret.
        let server = error.url().map_or_else(|| "the server".to_owned(), |url| url.origin().ascii_serialization());
        let error = error.without_url();
        let mut root: &dyn Error = &error;
        while let Some(source) = root.source() {
            root = source;
        }
        let cause = format!("cannot reach {server}: {root}");
        if TlsFailure::of(&error).is_some_and(|failure| failure != TlsFailure::NotTls) {
            let advice = "Check the certificate's names, chain and expiry. For a private CA, pass --ca-file.";
            return Self::new("TLS", cause, advice);
        }
        Self::new("UNREACHABLE", cause, CHECK_ROUTE)
    }
}
