//! Maps a token verdict to an HTTP response (docs/reference/sidecar.md).
//!
//! **Invariant:** a 401 reports `SIGNED_OUT` only for that verdict, and `UNDETERMINED` is always 503.

use std::borrow::Cow;

use http::StatusCode;
use kindred_client::Verdict;
use kindred_client::gateway::Gateway;
use kindred_wire::token::{TokenError, subject};
use serde_json::json;

use super::metrics;

/// Bearer token challenge (RFC 6750 §3).
const CHALLENGE: &str = "Bearer realm=\"kindred\"";

pub(super) struct AuthResponse {
    pub(super) code: StatusCode,
    /// Response headers, with lowercase names.
    pub(super) headers: Vec<(&'static str, String)>,
    /// The JSON response body; empty if the request is allowed.
    pub(super) body: String,
}

pub(super) fn authorize(gateway: &Gateway, authorization: Option<&str>) -> AuthResponse {
    let Some(token) = authorization.and_then(bearer) else {
        metrics::record_check(NO_TOKEN.verdict);
        return deny(StatusCode::UNAUTHORIZED, &NO_TOKEN).with_header("www-authenticate", CHALLENGE.to_owned());
    };
    from_verdict(&gateway.check(token))
}

fn bearer(authorization: &str) -> Option<&str> {
    let (scheme, token) = authorization.split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then(|| token.trim()).filter(|token| !token.is_empty())
}

/// The strings that describe a verdict in all protocols.
pub(super) struct VerdictText {
    pub(super) verdict: &'static str,
    /// The reason for the verdict, such as `SELF_LOGOUT`; empty if it has none.
    pub(super) reason: &'static str,
    /// The client's next step; empty if the request is allowed. It is quoted without escaping, here and by NGINX.
    pub(super) advice: Cow<'static, str>,
}

const NO_TOKEN: VerdictText =
    VerdictText { verdict: "NO_TOKEN", reason: "", advice: Cow::Borrowed("send a token: Authorization: Bearer TOKEN") };

impl VerdictText {
    pub(super) fn from_verdict(verdict: &Verdict) -> Self {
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
                text("SIGNED_OUT", ended.reason.as_str_name(), advice)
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

fn from_verdict(verdict: &Verdict) -> AuthResponse {
    let text = VerdictText::from_verdict(verdict);
    metrics::record_check(text.verdict);
    match verdict {
        Verdict::Valid(session) => AuthResponse {
            code: StatusCode::OK,
            headers: vec![
                ("x-kindred-verdict", text.verdict.to_owned()),
                ("x-kindred-account", subject(&session.account)),
                ("x-kindred-session", session.id.to_string()),
            ],
            body: String::new(),
        },
        Verdict::SignedOut(_) | Verdict::Stale(_) | Verdict::Malformed(_) => {
            let challenge = format!("{CHALLENGE}, error=\"invalid_token\", error_description=\"{}\"", text.advice);
            deny(StatusCode::UNAUTHORIZED, &text).with_header("www-authenticate", challenge)
        }
        Verdict::Suspended { .. } => deny(StatusCode::FORBIDDEN, &text),
        Verdict::Undetermined { retry_after_ms } => {
            let response = deny(StatusCode::SERVICE_UNAVAILABLE, &text);
            response.with_header("retry-after", retry_after_ms.div_ceil(1_000).to_string())
        }
    }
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

    #[test]
    fn only_signed_out_discards_credentials() {
        let (session, reason) = (SessionId([1; 16]), EndReason::SelfLogout);
        let ended = from_verdict(&Verdict::SignedOut(SignedOut { session, seq: 1, reason, log_index: 2 }));
        assert_eq!((ended.code, ended.body.contains("DISCARD")), (StatusCode::UNAUTHORIZED, true));
        assert!(ended.headers.contains(&("x-kindred-reason", "SELF_LOGOUT".to_owned())));

        let undetermined = from_verdict(&Verdict::Undetermined { retry_after_ms: 1_200 });
        assert_eq!(undetermined.code, StatusCode::SERVICE_UNAVAILABLE);
        assert!(undetermined.headers.contains(&("retry-after", "2".to_owned())));
        let responses = |p: &TokenError| [from_verdict(&Verdict::Stale(*p)), from_verdict(&Verdict::Malformed(*p))];
        let problems = TokenError::ALL.iter().flat_map(responses);
        for other in problems.chain([undetermined, from_verdict(&Verdict::Suspended { since_ms: 1 })]) {
            assert!(other.body.contains("KEEP") && !other.body.contains("SIGNED_OUT"), "{}", other.body);
            let (_, advice) = other.headers.iter().find(|(name, _)| *name == "x-kindred-advice").unwrap();
            assert!(advice.bytes().all(|byte| matches!(byte, b' '..=b'~') && !b"\"\\".contains(&byte)), "{advice}");
        }
    }

    #[test]
    fn bearer_token_is_parsed() {
        assert_eq!(
            ["Bearer a.b.c", "bearer  x ", "Basic x", "Bearer ", "x"].map(bearer),
            [Some("a.b.c"), Some("x"), None, None, None]
        );
    }
}
