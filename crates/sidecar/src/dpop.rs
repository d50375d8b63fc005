//! The sidecar's DPoP settings, and the check that all its ports share.

use std::path::PathBuf;
use std::sync::Arc;

use http::HeaderMap;
use http::request::Parts;
use kindred_client::dpop::{self, Freshness, Origin, Request, Scheme, Verifier};
use kindred_client::{Gateway, Verdict};
use kindred_core::env::Env;

use super::metrics;

#[derive(Debug, clap::Args)]
pub(super) struct DpopArgs {
    /// Accept tokens without a DPoP proof (RFC 9449). A copied token then works without its device's key.
    #[arg(long)]
    allow_bearer_tokens: bool,
    /// The default.
    #[arg(long = "require-dpop", hide = true, conflicts_with = "allow_bearer_tokens")]
    _require_dpop: bool,
    /// An origin at which devices reach the gateway, such as https://chat.example. Proofs must name one of them.
    ///
    /// By default, a proof must name the scheme and host that the proxy reports.
    #[arg(long, value_name = "URL", value_delimiter = ',')]
    dpop_origin: Vec<Origin>,
    /// Accept only the DPoP nonces that this process has issued, so that a captured proof passes at no other sidecar.
    ///
    /// A load balancer must then send a device's retry to the same sidecar. By default, the cluster supplies and
    /// rotates a key with which all sidecars accept each other's nonces.
    #[arg(long, conflicts_with_all = ["no_dpop_nonce", "dpop_nonce_key"])]
    pub(super) private_dpop_nonces: bool,
    /// The default.
    #[arg(long = "share-dpop-nonces", hide = true, conflicts_with_all = ["no_dpop_nonce", "private_dpop_nonces"])]
    _share_dpop_nonces: bool,
    /// File with a secret of at least 32 characters. Sidecars that share it accept each other's DPoP nonces.
    ///
    /// This key then issues the nonces instead of the cluster's, whose nonces are still accepted. Use it to share
    /// nonces with the packages for Node and Python.
    #[arg(long, value_name = "FILE")]
    dpop_nonce_key: Option<PathBuf>,
    /// Do not ask for DPoP nonces. A proof's iat must then be within 60 s of this machine's clock.
    #[arg(long, conflicts_with = "dpop_nonce_key")]
    no_dpop_nonce: bool,
    /// Capacity of the DPoP replay cache, in proofs. Each takes about 64 bytes.
    #[arg(long, value_name = "COUNT", default_value_t = 1_000_000,
          value_parser = clap::value_parser!(u64).range(1_000..=100_000_000))]
    dpop_proofs: u64,
}

impl DpopArgs {
    pub(super) fn verifier(&self, env: &Env) -> anyhow::Result<Verifier> {
        let freshness = match &self.dpop_nonce_key {
            Some(path) => Freshness::SharedNonce(kindred_connect::nonce_key::read(path)?),
            None if self.no_dpop_nonce => Freshness::IssuedAt,
            None => Freshness::Nonce,
        };
        let origins = self.dpop_origin.clone();
        let proofs_max = usize::try_from(self.dpop_proofs)?;
        Ok(Verifier::new(env, dpop::Options { required: !self.allow_bearer_tokens, freshness, origins, proofs_max }))
    }
}

/// Checks requests. All ports share one replay cache, so a proof that was used on one is refused on the others.
#[derive(Clone)]
pub(super) struct Checker {
    pub(super) gateway: Gateway,
    pub(super) verifier: Arc<Verifier>,
}

impl Checker {
    /// Every request awaits this before its check.
    pub(super) async fn catch_up(&self) {
        self.gateway.caught_up().await;
        self.verifier.follow_clock(self.gateway.cluster_time_ms());
    }

    /// Returns the verdict, and the id of a proof that was accepted.
    pub(super) fn check(&self, request: &Request<'_>) -> Result<(Verdict, Option<String>), dpop::Error> {
        let checked = match request.scheme {
            Scheme::Bearer => self.gateway.check_request(&self.verifier, request).map(|verdict| (verdict, None)),
            Scheme::Dpop => self.check_proof(request),
        };
        metrics::record_dpop(checked.as_ref().map(|_| request.scheme).map_err(|error| *error));
        checked
    }

    fn check_proof(&self, request: &Request<'_>) -> Result<(Verdict, Option<String>), dpop::Error> {
        let proof = self.verifier.verify(request)?;
        let verdict = self.gateway.check_with_key(request.token, proof.key());
        let id = matches!(verdict, Verdict::Valid(_)).then(|| proof.id());
        if id.is_some() {
            self.verifier.consume(proof)?;
        }
        Ok((verdict, id))
    }

    /// The scheme of the challenges in the response to `request`.
    pub(super) fn scheme(&self, request: Option<&Request<'_>>) -> Scheme {
        if self.verifier.is_required() {
            Scheme::Dpop
        } else {
            request.map_or(Scheme::Bearer, |request| request.scheme)
        }
    }

    /// The nonce for the response to `request`. Only a client that uses DPoP, or must, gets one.
    pub(super) fn nonce(&self, request: Option<&Request<'_>>) -> Option<String> {
        (self.scheme(request) == Scheme::Dpop).then(|| self.verifier.nonce()).flatten()
    }
}

/// The method of the device's request: as the proxy reports it, or else that of the proxy's own request.
pub(super) fn original_method(request: &Parts) -> &str {
    header(&request.headers, "x-forwarded-method").unwrap_or(request.method.as_str())
}

/// The URL of the device's request. Parts that the proxy does not report are those of its own request.
pub(super) fn original_url(request: &Parts) -> String {
    let header = |name| header(&request.headers, name);
    let scheme = header("x-forwarded-proto").unwrap_or("http");
    let authority = request.uri.authority().map(http::uri::Authority::as_str);
    let host = header("x-forwarded-host").or(authority).or_else(|| header("host")).unwrap_or_default();
    dpop::request_url(scheme, host, header("x-forwarded-uri").unwrap_or(request.uri.path()))
}

/// The value of a header. It is empty, and so matches no proof, if the header is repeated or not UTF-8.
fn header<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    let mut values = headers.get_all(name).iter();
    let first = str::from_utf8(values.next()?.as_bytes()).ok();
    Some(first.filter(|_| values.next().is_none()).unwrap_or_default())
}
