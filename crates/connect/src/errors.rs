//! Gives each failed call its exit code and its next step.

use kindred_client::Error;
use kindred_process::output::{Exit, exit};
use kindred_process::text::printable;
use kindred_reports::records::describe_tombstone;
use kindred_wire::pb::session::v1::EndReason;
use kindred_wire::reason::Reason;
use kindred_wire::status::{
    DELETED, EXPECTED, INCIDENT, INCIDENT_MESSAGE, POLICY_VERSION, WHY, metadata, root_cause, tombstone,
};
use kindred_wire::tls::TlsFailure;
use tonic::{Code, Status};

use crate::is_retryable;

/// Applies [`rpc_error`] to the result of a call.
pub trait RpcContext<T> {
    fn rpc_context(self, operation: &str) -> anyhow::Result<T>;
}

impl<T> RpcContext<T> for Result<T, Error> {
    fn rpc_context(self, operation: &str) -> anyhow::Result<T> {
        self.map_err(|e| rpc_error(operation, &e))
    }
}

/// Converts a failed call into an exit code and a message with the next step.
pub fn rpc_error(operation: &str, error: &Error) -> anyhow::Error {
    let Some(reason) = error.reason() else {
        return match error {
            Error::Status(status) => {
                let cause = root_cause(status);
                let tls = TlsFailure::of(status);
                let advice = tls.and_then(tls_advice).unwrap_or_else(|| connection_advice(&cause));
                Exit::no_response(format!("{operation}: no response from the cluster ({cause}); {advice}"), tls)
            }
            Error::Malformed(_) => {
                Exit::failed(format!("{operation}: malformed reply ({error}); the node may run a different version"))
            }
            Error::Address(_) | Error::NoAddress => Exit::usage(format!("{operation}: {error}")),
        };
    };
    let code = if is_retryable(reason) { exit::UNAVAILABLE } else { exit::REFUSED };
    let metadata = error.status().map(metadata).unwrap_or_default();
    let sent = error.status().map_or(reason.advice(), tonic::Status::message);
    // The node's message names the call's metadata, which is a flag here.
    let unconfirmed = metadata.get(INCIDENT).zip(metadata.get(INCIDENT_MESSAGE));
    let unconfirmed = unconfirmed.filter(|_| reason == Reason::IncidentFrozen).map(|(id, text)| {
        format!("incident {id} is open ({text}); wait, or run the command again with --confirm-incident {id}")
    });
    let sent = unconfirmed.as_deref().unwrap_or(sent);
    let (details, explanation) = match metadata.get(WHY) {
        Some(why) => (String::new(), if sent == reason.advice() { why.as_str() } else { sent }),
        None => (details(error), sent),
    };
    let wait = error.retry_after().filter(|_| matches!(reason, Reason::RateLimited | Reason::Overloaded));
    let wait = wait.map(|wait| format!(" (wait {} s)", wait.as_millis().div_ceil(1_000))).unwrap_or_default();
    let advice = missing_account_advice(operation, error)
        .or_else(|| Some(refusal_advice(operation, reason, error.status()?)))
        .unwrap_or_default();
    let message = printable(&format!("{operation}: {}{details}: {explanation}{advice}{wait}", reason.name()));
    Exit::from_cluster(code, message, reason.name(), metadata)
}

fn tls_advice(failure: TlsFailure) -> Option<&'static str> {
    Some(match failure {
        TlsFailure::OwnIdentityRefused => {
            "the node refused this client's certificate; its log names the cause, such as tls.roles"
        }
        TlsFailure::OwnIssuerUnknown => {
            "the node does not trust the CA of this client's certificate; use this cluster's files for --tls or --cert"
        }
        TlsFailure::PeerIssuerUnknown => {
            "no CA in --tls or --cacert issued the node's certificate; check that they and --address are for one \
             cluster"
        }
        TlsFailure::NotTls => {
            "this port does not use TLS; check that --address is a node's listen.gateway, and pass --plaintext only if \
             the nodes have tls.mode = \"plaintext\""
        }
        _ => return None,
    })
}

/// The next step after any other call without a response. The resolver, for one, reports its errors only as text.
fn connection_advice(cause: &str) -> &'static str {
    let has = |text: &str| cause.contains(text);
    if has("frame with invalid size") {
        "this port does not serve plaintext gRPC; if the nodes use TLS, pass --tls instead of --plaintext, and \
         otherwise check that --address is a node's listen.gateway"
    } else if has("Connection refused") {
        "nothing listens at --address (or KINDRED_ADDRESS); check it and that the node is running, then retry"
    } else if has("failed to lookup address") {
        "the host name in --address (or KINDRED_ADDRESS) does not resolve; check it and DNS, then retry"
    } else if has("timed out") {
        "check that the node is running, that no firewall blocks it, and that --address (or KINDRED_ADDRESS) is its \
         listen.gateway and not an HTTP port, then retry"
    } else {
        "check that it is running and that --address (or KINDRED_ADDRESS) and the TLS flags (--tls, --cacert, --cert) \
         are correct, then retry; a node logs why it refuses a connection"
    }
}

/// What to add to a refusal when there is no account that a phone could recover.
fn missing_account_advice(operation: &str, error: &Error) -> Option<&'static str> {
    let end_reason = error.status().and_then(tombstone).map(|ended| ended.reason());
    match error.reason()? {
        Reason::AccountNotFound if operation == "recover" => {
            Some("; to create an account, run `kindred phone register ACCOUNT`")
        }
        Reason::SignedOut if end_reason == Some(EndReason::AccountDeleted) => {
            Some(" (`kindred companion`) to a new account, or create one (`kindred phone register ACCOUNT`)")
        }
        _ => None,
    }
}

/// What to add to a refusal about flags and commands, which the node cannot know.
fn refusal_advice(operation: &str, reason: Reason, status: &Status) -> &'static str {
    let metadata = metadata(status);
    // The permission table explains its refusals, and adds nothing else.
    let is_explained = metadata.keys().eq([WHY]);
    let command = operation.split(' ').next().unwrap_or_default();
    match (reason, metadata.get("role").map(String::as_str), command) {
        (Reason::CallerNotAllowed, Some("node"), _) => {
            "; check that --address is a node's listen.gateway, not its listen.node, and that --cert is not a node's"
        }
        (Reason::CallerNotAllowed, Some("gateway" | "operator"), _) => {
            "; check --tls or --cert: `kindred ctl` needs the operator's certificate, and other commands the gateway's"
        }
        (Reason::InvalidRequest, ..) if status.code() == Code::Unimplemented => {
            "; either --address is not a node's listen.gateway, or the node is too old for this command"
        }
        (Reason::AccountExists, _, "register" | "join") if !metadata.contains_key(DELETED) => {
            " (`kindred phone recover ACCOUNT`)"
        }
        (Reason::CallerNotAllowed, _, "unlink") if is_explained => " (`kindred phone sign-out`)",
        (Reason::CallerNotAllowed, _, "sign-out") if is_explained => " (`kindred phone unlink SESSION`)",
        (Reason::SignedOut, ..) => " (`kindred companion`), or become the primary (`kindred phone recover ACCOUNT`)",
        _ => "",
    }
}

pub fn refusal_error(operation: &str, refusal: &kindred_wire::pb::error::v1::Refusal) -> anyhow::Error {
    let reason = refusal.reason().as_str_name();
    let message = printable(&format!("{operation}: {reason}: {}", refusal.advice));
    Exit::from_cluster(exit::REFUSED, message, reason, refusal.metadata.clone())
}

/// Whether the call's outcome is definite, so that the next attempt needs a new request id.
pub fn is_final(error: &Error) -> bool {
    error.reason().is_some_and(|reason| !is_retryable(reason))
}

fn details(error: &Error) -> String {
    let Some(status) = error.status() else { return String::new() };
    if error.reason() == Some(Reason::SignedOut) {
        return tombstone(status).map_or_else(String::new, |t| format!(" ({})", describe_tombstone(&t)));
    }
    // The status message already gives the expected values, and the built-in policy needs no mention.
    let pairs: Vec<_> = metadata(status)
        .iter()
        .filter(|(key, value)| *key != EXPECTED && (key.as_str(), value.as_str()) != (POLICY_VERSION, "0"))
        .map(|(key, value)| format!("{key} {value}"))
        .collect();
    if pairs.is_empty() { String::new() } else { format!(" ({})", pairs.join(", ")) }
}

#[cfg(test)]
mod tests {
    use kindred_wire::status::Failure;

    use super::*;

    #[track_caller]
    fn code(error: &Error) -> u8 {
        rpc_error("test", error).downcast_ref::<Exit>().unwrap().code
    }

    #[test]
    fn retryable_errors_exit_4_and_refusals_exit_3() {
        let status = |reason| Error::from(tonic::Status::from(Failure::new(reason)));
        for reason in [Reason::ShardUnavailable, Reason::OutcomeUnknown, Reason::RateLimited] {
            assert_eq!((code(&status(reason)), is_final(&status(reason))), (exit::UNAVAILABLE, false));
        }
        for reason in [Reason::TicketExpired, Reason::AccountExists, Reason::CompanionLimitReached] {
            assert_eq!((code(&status(reason)), is_final(&status(reason))), (exit::REFUSED, true));
        }
        let unreachable = Error::from(tonic::Status::unavailable("connection refused"));
        assert_eq!((code(&unreachable), is_final(&unreachable)), (exit::UNAVAILABLE, false));
    }

    #[test]
    fn rate_limit_message_says_how_long_to_wait() {
        let limited = Failure::new(Reason::RateLimited).with("scope", "device").after(11_200);
        let message = rpc_error("open", &Error::from(tonic::Status::from(limited))).to_string();
        assert_eq!(message, "open: RATE_LIMITED (scope device): too many attempts; try again later (wait 12 s)");
    }

    #[test]
    fn refusal_message_includes_metadata() {
        let full = Failure::new(Reason::CompanionLimitReached).with("now", 4).with("max", 4);
        let error = Error::from(tonic::Status::from(full.with(POLICY_VERSION, 0)));
        assert!(
            rpc_error("approve", &error).to_string().starts_with("approve: COMPANION_LIMIT_REACHED (max 4, now 4): ")
        );
    }

    #[test]
    fn connection_advice_fits_the_cause() {
        for (cause, advice) in [
            ("Connection refused (os error 111)", "nothing listens"),
            ("failed to lookup address information: Name or service not known", "does not resolve"),
            ("connection error detected: frame with invalid size", "--tls instead of --plaintext"),
            ("the attempt timed out", "not an HTTP port"),
            ("broken pipe", "a node logs why"),
        ] {
            let message = rpc_error("test", &Error::from(tonic::Status::unavailable(cause))).to_string();
            assert!(message.contains(cause) && message.contains(advice), "{message}");
        }
    }

    #[test]
    fn tls_advice_fits_the_failure() {
        use rustls::{AlertDescription, CertificateError, InvalidMessage};
        for (cause, advice) in [
            (InvalidMessage::InvalidContentType.into(), "does not use TLS"),
            (CertificateError::UnknownIssuer.into(), "no CA in --tls"),
            (rustls::Error::AlertReceived(AlertDescription::UnknownCA), "does not trust the CA"),
            (rustls::Error::AlertReceived(AlertDescription::CertificateUnknown), "tls.roles"),
        ] {
            let status = tonic::Status::from_error(std::io::Error::other(cause.clone()).into());
            let error = rpc_error("test", &Error::from(status));
            let exit: &Exit = error.downcast_ref().unwrap();
            assert!(exit.message.contains(&cause.to_string()) && exit.message.contains(advice), "{exit}");
            assert!(exit.tls_failure.is_some());
        }
    }

    #[test]
    fn wrong_role_or_port_names_the_flag() {
        for (role, advice) in [("gateway", "the operator's certificate"), ("node", "not its listen.node")] {
            let refused = Failure::new(Reason::CallerNotAllowed).with("role", role);
            let message = rpc_error("test", &Error::from(tonic::Status::from(refused))).to_string();
            assert!(message.contains(advice), "{message}");
        }
        assert!(refusal_advice("test", Reason::InvalidRequest, &Status::unimplemented("")).contains("--address"));
    }

    #[test]
    fn the_next_command_follows_from_the_operation_and_not_from_the_wording() {
        let explained = || Failure::new(Reason::CallerNotAllowed).with(WHY, "any text");
        for (operation, failure, advice) in [
            ("register ann", Failure::new(Reason::AccountExists), " (`kindred phone recover ACCOUNT`)"),
            ("register", Failure::new(Reason::AccountExists).deleted(), ""),
            ("unlink", explained(), " (`kindred phone sign-out`)"),
            ("unlink", Failure::new(Reason::CallerNotAllowed), ""),
            ("sign-out", explained(), " (`kindred phone unlink SESSION`)"),
        ] {
            assert_eq!(refusal_advice(operation, failure.reason, &failure.into()), advice);
        }
    }
}
