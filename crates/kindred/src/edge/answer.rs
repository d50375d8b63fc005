//! Maps a token verdict to an HTTP response (docs/reference/sidecar.md).
//!
//! **Invariant:** a 401 reports `SIGNED_OUT` only for that verdict, and `UNDETERMINED` is always 503.

use std::borrow::Cow;

use http::StatusCode;
use kindred_client::Verdict;
use kindred_client::gateway::Gateway;
use kindred_wire::token::{Problem, subject};
use serde_json::json;

use super::metrics;

/// Bearer token challenge (RFC 6750 §3).
const CHALLENGE: &str = "Bearer realm=\"kindred\"";

/// The response to a gateway's authorization request.
pub(super) struct Answer {
    pub(super) code: StatusCode,
    /// Header names are lowercase.
    pub(super) headers: Vec<(&'static str, String)>,
    /// JSON; empty if the request is allowed.
    pub(super) body: String,
}

/// Checks the value of an `Authorization` header.
pub(super) fn answer(gateway: &Gateway, authorization: Option<&str>) -> Answer {
    let Some(token) = authorization.and_then(bearer) else {
        metrics::checked(NO_TOKEN.verdict);
        return refused(StatusCode::UNAUTHORIZED, &NO_TOKEN).with("www-authenticate", CHALLENGE.to_owned());
    };
    of(&gateway.check(token))
}

fn bearer(authorization: &str) -> Option<&str> {
    let (scheme, token) = authorization.split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then(|| token.trim()).filter(|token| !token.is_empty())
}

/// The strings that describe a verdict in all protocols.
pub(super) struct Words {
    pub(super) verdict: &'static str,
    /// Empty if the verdict has no reason.
    pub(super) reason: &'static str,
    /// The client's next step; empty if the request is allowed.
    pub(super) advice: Cow<'static, str>,
}

const NO_TOKEN: Words =
    Words { verdict: "NO_TOKEN", reason: "", advice: Cow::Borrowed("send a token: Authorization: Bearer TOKEN") };

impl Words {
    pub(super) fn of(verdict: &Verdict) -> Self {
        let words = |verdict, reason, advice| Self { verdict, reason, advice: Cow::Borrowed(advice) };
        let token = |verdict, problem: &Problem| Self {
            verdict,
            reason: problem.proto().as_str_name(),
            advice: Cow::Owned(problem.to_string()),
        };
        match verdict {
            Verdict::Valid(_) => words("VALID", "", ""),
            Verdict::SignedOut(ended) => {
                let advice = "the session has ended; link the device again";
                words("SIGNED_OUT", ended.reason.as_str_name(), advice)
            }
            Verdict::Stale(problem) => token("STALE", problem),
            Verdict::Malformed(problem) => token("MALFORMED", problem),
            Verdict::Suspended { .. } => words("SUSPENDED", "", "the session is suspended; keep the credentials"),
            Verdict::Undetermined { .. } => {
                words("UNDETERMINED", "", "the session cannot be checked right now; keep the credentials and retry")
            }
        }
    }
}

fn of(verdict: &Verdict) -> Answer {
    let words = Words::of(verdict);
    metrics::checked(words.verdict);
    match verdict {
        Verdict::Valid(session) => Answer {
            code: StatusCode::OK,
            headers: vec![
                ("x-kindred-verdict", words.verdict.to_owned()),
                ("x-kindred-account", subject(&session.account)),
                ("x-kindred-session", session.id.to_string()),
            ],
            body: String::new(),
        },
        Verdict::SignedOut(_) | Verdict::Stale(_) | Verdict::Malformed(_) => {
            let challenge = format!("{CHALLENGE}, error=\"invalid_token\", error_description=\"{}\"", words.advice);
            refused(StatusCode::UNAUTHORIZED, &words).with("www-authenticate", challenge)
        }
        Verdict::Suspended { .. } => refused(StatusCode::FORBIDDEN, &words),
        Verdict::Undetermined { retry_after_ms } => {
            let answer = refused(StatusCode::SERVICE_UNAVAILABLE, &words);
            answer.with("retry-after", retry_after_ms.div_ceil(1_000).to_string())
        }
    }
}

fn refused(code: StatusCode, Words { verdict, reason, advice }: &Words) -> Answer {
    let credentials = if *verdict == "SIGNED_OUT" { "DISCARD" } else { "KEEP" };
    let body = json!({ "verdict": verdict, "reason": reason, "credentials": credentials, "advice": advice });
    let headers = vec![
        ("x-kindred-verdict", (*verdict).to_owned()),
        ("content-type", "application/json".to_owned()),
        ("cache-control", "no-store".to_owned()),
    ];
    let answer = Answer { code, headers, body: format!("{body}\n") };
    if reason.is_empty() { answer } else { answer.with("x-kindred-reason", (*reason).to_owned()) }
}

impl Answer {
    fn with(mut self, name: &'static str, value: String) -> Self {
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
    fn only_the_end_of_a_session_has_a_device_discard_its_credentials() {
        let (session, reason) = (SessionId([1; 16]), EndReason::SelfLogout);
        let ended = of(&Verdict::SignedOut(SignedOut { session, seq: 1, reason, log_index: 2 }));
        assert_eq!((ended.code, ended.body.contains("DISCARD")), (StatusCode::UNAUTHORIZED, true));
        assert!(ended.headers.contains(&("x-kindred-reason", "SELF_LOGOUT".to_owned())));

        let doubt = of(&Verdict::Undetermined { retry_after_ms: 1_200 });
        assert_eq!(doubt.code, StatusCode::SERVICE_UNAVAILABLE);
        assert!(doubt.headers.contains(&("retry-after", "2".to_owned())));
        let problems = Problem::ALL.iter().flat_map(|p| [of(&Verdict::Stale(*p)), of(&Verdict::Malformed(*p))]);
        for other in problems.chain([doubt, of(&Verdict::Suspended { since_ms: 1 })]) {
            assert!(other.body.contains("KEEP") && !other.body.contains("SIGNED_OUT"), "{}", other.body);
        }
    }

    #[test]
    fn a_token_is_what_stands_behind_bearer() {
        assert_eq!(
            ["Bearer a.b.c", "bearer  x ", "Basic x", "Bearer ", "x"].map(bearer),
            [Some("a.b.c"), Some("x"), None, None, None]
        );
    }
}
