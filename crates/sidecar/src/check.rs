//! The `Checks` service (proto/check.proto), for gRPC gateways that do not use Envoy.

use kindred_client::Verdict;
use kindred_client::dpop::{self, Scheme};
use kindred_core::id::PublicKey;
use kindred_wire::convert::raw;
use kindred_wire::reason::Reason;
use kindred_wire::status::with_reason;
use kindred_wire::token::TOKEN_BYTES_MAX;
use tonic::codec::CompressionEncoding::Gzip;
use tonic::{Code, Request, Response, Status};

pub(super) use self::pb::checks_server::SERVICE_NAME;
use self::pb::checks_server::{Checks, ChecksServer};
use super::dpop::Checker;
use super::metrics;
use super::response::{Outcome, RETRY_AFTER_MS, VerdictText};

#[allow(clippy::all)]
mod pb {
    tonic::include_proto!("kindred.sidecar.v1");
}

/// Maximum request size: room for the 100 tokens of a `Recheck`.
const REQUEST_BYTES_MAX: usize = 104 * TOKEN_BYTES_MAX;

pub(super) struct ChecksService(Checker);

pub(super) fn service(checker: Checker) -> ChecksServer<ChecksService> {
    ChecksServer::new(ChecksService(checker)).accept_compressed(Gzip).max_decoding_message_size(REQUEST_BYTES_MAX)
}

#[tonic::async_trait]
impl Checks for ChecksService {
    async fn check(&self, request: Request<pb::CheckRequest>) -> Result<Response<pb::CheckReply>, Status> {
        self.0.catch_up().await;
        let pb::CheckRequest { token, holder } = request.into_inner();
        let outcome = if holder.is_empty() {
            let bearer =
                dpop::Request { method: "", url: "", scheme: Scheme::Bearer, token: &token, proofs: Vec::new() };
            Outcome::of(&self.0, Some(&bearer))
        } else {
            let invalid = || {
                let status = Status::invalid_argument("holder must be an Ed25519 or P-256 public key, or empty");
                with_reason(&status, Code::InvalidArgument, Reason::InvalidRequest)
            };
            let holder = PublicKey::from_slice(&holder).ok_or_else(invalid)?;
            Outcome::of_token(&self.0, &token, self.0.gateway.check_with_key(&token, &holder))
        };
        Ok(Response::new(to_reply(&outcome, Scheme::Bearer)))
    }

    async fn check_http(&self, request: Request<pb::CheckHttpRequest>) -> Result<Response<pb::CheckHttpReply>, Status> {
        self.0.catch_up().await;
        let pb::CheckHttpRequest { method, url, authorization, dpop: proofs } = request.get_ref();
        let request = dpop::parse_authorization(authorization).map(|(scheme, token)| dpop::Request {
            method,
            url,
            scheme,
            token,
            proofs: proofs.iter().map(String::as_str).collect(),
        });
        let (outcome, proof_id) = Outcome::with_proof_id(&self.0, request.as_ref());
        let scheme = self.0.scheme(request.as_ref());
        Ok(Response::new(pb::CheckHttpReply {
            result: Some(to_reply(&outcome, scheme)),
            www_authenticate: outcome.challenge(scheme).unwrap_or_default(),
            dpop_nonce: self.0.nonce(request.as_ref()).unwrap_or_default(),
            proof_id: proof_id.unwrap_or_default(),
        }))
    }

    async fn recheck(&self, request: Request<pb::RecheckRequest>) -> Result<Response<pb::RecheckReply>, Status> {
        self.0.catch_up().await;
        let refusals = (0..).zip(&request.get_ref().tokens).filter_map(|(index, token)| {
            let outcome = Outcome::of_token(&self.0, token, self.0.gateway.recheck(token)?);
            Some((index, to_reply(&outcome, Scheme::Bearer)))
        });
        Ok(Response::new(pb::RecheckReply { refusals: refusals.collect() }))
    }
}

fn to_reply(outcome: &Outcome, scheme: Scheme) -> pb::CheckReply {
    let VerdictText { verdict: name, reason, advice } = outcome.text(scheme);
    metrics::record_check(name);
    let reply = pb::CheckReply {
        verdict: pb::Verdict::from_str_name(name).unwrap_or_default().into(),
        reason: reason.to_owned(),
        advice: advice.into_owned(),
        ..pb::CheckReply::default()
    };
    let verdict = match outcome {
        Outcome::Checked(verdict) => verdict,
        Outcome::Undetermined(_) => &Verdict::Undetermined { retry_after_ms: RETRY_AFTER_MS },
        _ => return reply,
    };
    match verdict {
        Verdict::Valid(session) => {
            let account = raw(session.account.as_bytes());
            let session = raw(session.id.as_bytes());
            pb::CheckReply { account, session, ..reply }
        }
        Verdict::SignedOut(ended) => pb::CheckReply { session: raw(ended.session.as_bytes()), ..reply },
        Verdict::Undetermined { retry_after_ms } => pb::CheckReply { retry_after_ms: *retry_after_ms, ..reply },
        Verdict::Suspended { .. } | Verdict::Stale(_) | Verdict::Malformed(_) => reply,
    }
}

#[cfg(test)]
mod tests {
    use kindred_wire::token::TokenError;

    use super::*;

    #[test]
    fn verdicts_map_to_proto_with_retry_delay() {
        let to_reply = |verdict: &Verdict| to_reply(&Outcome::Checked(verdict.clone()), Scheme::Bearer);
        let undetermined = Verdict::Undetermined { retry_after_ms: 7 };
        let verdicts = [
            Verdict::Stale(TokenError::Key),
            Verdict::Malformed(TokenError::Holder),
            Verdict::Suspended { since_ms: 1 },
        ];
        let numbers = verdicts.iter().chain([&undetermined]).map(|verdict| to_reply(verdict).verdict());
        let expected = [pb::Verdict::Stale, pb::Verdict::Malformed, pb::Verdict::Suspended, pb::Verdict::Undetermined];
        assert!(numbers.eq(expected));
        assert_eq!((to_reply(&undetermined).retry_after_ms, to_reply(&verdicts[0]).reason.as_str()), (7, "TOKEN_KEY"));
    }
}
