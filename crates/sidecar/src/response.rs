//! Maps a token verdict to an HTTP response (docs/how-to/integrate-a-gateway.md).
//!
//! **Invariant:** a 401 reports `SIGNED_OUT` only for that verdict, and `UNDETERMINED` is always 503.

use std::borrow::Cow;

use http::StatusCode;
use kindred_client::Verdict;
use kindred_client::dpop::{self, ALGORITHMS, NONCE_HEADER, Request, Scheme};
use kindred_wire::token::{TokenError, account_generation, subject};
use serde_json::json;

use super::dpop::Checker;
use super::metrics;

/// Bearer token challenge (RFC 6750 §3).
const BEARER_CHALLENGE: &str = "Bearer realm=\"kindred\"";
pub(super) const RETRY_AFTER_MS: u64 = 1_000;

pub(super) struct AuthResponse {
    pub(super) code: StatusCode,
    /// Response headers, with lowercase names.
    pub(super) headers: Vec<(&'static str, String)>,
    /// The JSON response body; empty if the request is allowed.
    pub(super) body: String,
}

/// The result of a check in any protocol.
pub(super) enum Outcome {
    NoToken,
    /// With the error's explanation.
    Refused(dpop::Error, String),
    Checked(Verdict),
    /// The token is stale because of a token floor.
    BelowFloor,
    /// With its cause.
    Undetermined(String),
}

impl Outcome {
    /// Checks a request, which is `None` if it has no token.
    pub(super) fn of(checker: &Checker, request: Option<&Request<'_>>) -> Self {
        Self::with_proof_id(checker, request).0
    }

    /// Like [`Self::of`], and also returns the id of a proof that was accepted.
    pub(super) fn with_proof_id(checker: &Checker, request: Option<&Request<'_>>) -> (Self, Option<String>) {
        let Some(request) = request else { return (Self::NoToken, None) };
        match checker.check(request) {
            Ok((verdict, proof_id)) => (Self::of_token(checker, request.token, verdict), proof_id),
            Err(dpop::Error::Overloaded) => (Self::Undetermined("the DPoP replay cache is full".to_owned()), None),
            Err(error) => (Self::Refused(error, checker.verifier.explain(request, error)), None),
        }
    }

    pub(super) fn of_token(checker: &Checker, token: &str, verdict: Verdict) -> Self {
        match verdict {
            Verdict::Stale(TokenError::Expired) if checker.gateway.is_below_floor(token) => Self::BelowFloor,
            Verdict::Undetermined { .. } => match checker.gateway.missing_region(token) {
                Some(region) => Self::Undetermined(format!("the revocations of region {region} are missing")),
                None => Self::Checked(verdict),
            },
            other => Self::Checked(other),
        }
    }

    /// `scheme` is the one that the client should use.
    pub(super) fn text(&self, scheme: Scheme) -> VerdictText {
        match (self, scheme) {
            (Self::Checked(verdict), _) => VerdictText::from_verdict(verdict),
            (Self::Refused(error, advice), _) => {
                VerdictText { verdict: "PROOF_INVALID", reason: error.name(), advice: Cow::Owned(advice.clone()) }
            }
            (Self::BelowFloor, _) => {
                let advice = "the token is from before a lock or a restore; the device must renew it".into();
                VerdictText { verdict: "STALE", reason: "TOKEN_EPOCH", advice }
            }
            (Self::Undetermined(cause), _) => {
                let advice = format!("{cause}; keep the credentials and retry");
                VerdictText { verdict: "UNDETERMINED", reason: "", advice: advice.into() }
            }
            (Self::NoToken, Scheme::Bearer) => no_token("send a token: Authorization: Bearer TOKEN"),
            (Self::NoToken, Scheme::Dpop) => {
                no_token("send a token and a proof: Authorization: DPoP TOKEN, DPoP: PROOF")
            }
        }
    }

    /// The `WWW-Authenticate` header, if the outcome is a 401.
    pub(super) fn challenge(&self, scheme: Scheme) -> Option<String> {
        let start = || match scheme {
            Scheme::Bearer => BEARER_CHALLENGE.to_owned(),
            Scheme::Dpop => format!("DPoP algs=\"{ALGORITHMS}\""),
        };
        match self {
            Self::NoToken => Some(start()),
            Self::Refused(error, advice) => Some(error.challenge_with(advice)),
            Self::BelowFloor | Self::Checked(Verdict::SignedOut(_) | Verdict::Stale(_) | Verdict::Malformed(_)) => {
                Some(format!(
                    "{}, error=\"invalid_token\", error_description=\"{}\"",
                    start(),
                    self.text(scheme).advice
                ))
            }
            Self::Undetermined(_)
            | Self::Checked(Verdict::Valid(_) | Verdict::Suspended { .. } | Verdict::Undetermined { .. }) => None,
        }
    }
}

/// Checks an HTTP request, which is `None` if it has no token.
pub(super) fn authorize(checker: &Checker, request: Option<&Request<'_>>) -> AuthResponse {
    let (outcome, proof_id) = Outcome::with_proof_id(checker, request);
    let mut response = from_outcome(&outcome, checker.scheme(request));
    if let Some(request) = request.filter(|_| response.code == StatusCode::OK) {
        // Both are always set, so that they replace any that the client has sent.
        let generation = account_generation(request.token).map(|number| number.to_string());
        for (name, value) in [("x-kindred-generation", generation), ("x-kindred-proof", proof_id)] {
            response.headers.push((name, value.unwrap_or_else(|| "none".to_owned())));
        }
    }
    response.headers.extend(checker.nonce(request).map(|nonce| (NONCE_HEADER, nonce)));
    response
}

/// The strings that describe a verdict in all protocols.
pub(super) struct VerdictText {
    pub(super) verdict: &'static str,
    /// The reason for the verdict, such as `SELF_LOGOUT`; empty if it has none.
    pub(super) reason: &'static str,
    /// The client's next step; empty if the request is allowed. It is quoted without escaping, here and by NGINX.
    pub(super) advice: Cow<'static, str>,
}

fn no_token(advice: &'static str) -> VerdictText {
    VerdictText { verdict: "NO_TOKEN", reason: "", advice: Cow::Borrowed(advice) }
}

impl VerdictText {
    fn from_verdict(verdict: &Verdict) -> Self {
        let text = |verdict, reason, advice| Self { verdict, reason, advice: Cow::Borrowed(advice) };
        let token = |verdict, problem: &TokenError| Self {
            verdict,
            reason: problem.proto().as_str_name(),
            advice: Cow::Owned(problem.to_string()),
        };
        match verdict {
            Verdict::Valid(_) => text("VALID", "", ""),
            Verdict::SignedOut(ended) => {
                let advice = "the session has ended; link the device again";
                text("SIGNED_OUT", ended.reason_name(), advice)
            }
            Verdict::Stale(problem) => token("STALE", problem),
            Verdict::Malformed(problem) => token("MALFORMED", problem),
            Verdict::Suspended { .. } => text("SUSPENDED", "", "the session is suspended; keep the credentials"),
            Verdict::Undetermined { .. } => {
                text("UNDETERMINED", "", "the session cannot be checked right now; keep the credentials and retry")
            }
        }
    }
}

fn from_outcome(outcome: &Outcome, scheme: Scheme) -> AuthResponse {
    let text = outcome.text(scheme);
    metrics::record_check(text.verdict);
    let unavailable = |retry_after_ms: u64| {
        deny(StatusCode::SERVICE_UNAVAILABLE, &text)
            .with_header("retry-after", retry_after_ms.div_ceil(1_000).to_string())
    };
    let mut response = match outcome {
        Outcome::Checked(Verdict::Valid(session)) => AuthResponse {
            code: StatusCode::OK,
            headers: vec![
                ("x-kindred-verdict", text.verdict.to_owned()),
                ("x-kindred-account", subject(&session.account)),
                ("x-kindred-session", session.id.to_string()),
            ],
            body: String::new(),
        },
        Outcome::Checked(Verdict::Suspended { .. }) => deny(StatusCode::FORBIDDEN, &text),
        Outcome::Checked(Verdict::Undetermined { retry_after_ms }) => unavailable(*retry_after_ms),
        Outcome::Undetermined(_) => unavailable(RETRY_AFTER_MS),
        Outcome::Checked(Verdict::SignedOut(_) | Verdict::Stale(_) | Verdict::Malformed(_))
        | Outcome::NoToken
        | Outcome::BelowFloor
        | Outcome::Refused(..) => deny(StatusCode::UNAUTHORIZED, &text),
    };
    response.headers.extend(outcome.challenge(scheme).map(|challenge| ("www-authenticate", challenge)));
    response
}

fn deny(code: StatusCode, VerdictText { verdict, reason, advice }: &VerdictText) -> AuthResponse {
    let credentials = if *verdict == "SIGNED_OUT" { "DISCARD" } else { "KEEP" };
    let body = json!({ "verdict": verdict, "reason": reason, "credentials": credentials, "advice": advice });
    let headers = vec![
        ("x-kindred-verdict", (*verdict).to_owned()),
        // NGINX discards the body of an auth subrequest and rebuilds it from the headers.
        ("x-kindred-credentials", credentials.to_owned()),
        ("x-kindred-advice", advice.to_string()),
        ("content-type", "application/json".to_owned()),
        ("cache-control", "no-store".to_owned()),
    ];
    let response = AuthResponse { code, headers, body: format!("{body}\n") };
    if reason.is_empty() { response } else { response.with_header("x-kindred-reason", (*reason).to_owned()) }
}

impl AuthResponse {
    fn with_header(mut self, name: &'static str, value: String) -> Self {
        self.headers.push((name, value));
        self
    }
}

#[cfg(test)]
mod tests {
    use kindred_client::gateway::SignedOut;
    use kindred_core::id::SessionId;
    use kindred_wire::pb::session::v1::EndReason;

    use super::*;

    fn from_verdict(verdict: &Verdict) -> AuthResponse {
        from_outcome(&Outcome::Checked(verdict.clone()), Scheme::Bearer)
    }

    #[test]
    fn only_signed_out_discards_credentials() {
        let session = SessionId([1; 16]);
        let reason = EndReason::SelfLogout;
        let ended =
            from_verdict(&Verdict::SignedOut(SignedOut { session, seq: 1, reason, expired: false, log_index: 2 }));
        assert_eq!((ended.code, ended.body.contains("DISCARD")), (StatusCode::UNAUTHORIZED, true));
        assert!(ended.headers.contains(&("x-kindred-reason", "SELF_LOGOUT".to_owned())));

        let undetermined = from_verdict(&Verdict::Undetermined { retry_after_ms: 1_200 });
        assert_eq!(undetermined.code, StatusCode::SERVICE_UNAVAILABLE);
        assert!(undetermined.headers.contains(&("retry-after", "2".to_owned())));
        let responses = |p: &TokenError| [from_verdict(&Verdict::Stale(*p)), from_verdict(&Verdict::Malformed(*p))];
        let problems = TokenError::ALL.iter().flat_map(responses);
        let unchecked = [Outcome::NoToken, Outcome::Refused(dpop::Error::Replayed, dpop::Error::Replayed.to_string())];
        let problems = problems.chain(unchecked.iter().map(|outcome| from_outcome(outcome, Scheme::Dpop)));
        for other in problems.chain([undetermined, from_verdict(&Verdict::Suspended { since_ms: 1 })]) {
            assert!(other.body.contains("KEEP") && !other.body.contains("SIGNED_OUT"), "{}", other.body);
            let (_, advice) = other.headers.iter().find(|(name, _)| *name == "x-kindred-advice").unwrap();
            assert!(advice.bytes().all(|byte| matches!(byte, b' '..=b'~') && !b"\"\\".contains(&byte)), "{advice}");
        }
    }
}
