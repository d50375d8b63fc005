//! The HTTP client, which `kindred setup` uses too.

use std::path::Path;

use anyhow::{Context as _, ensure};
use bytes::Bytes;
use kindred_process::text_file;
use kindred_wire::labels::PROBE_PLATFORM;
use reqwest::Response;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;

use super::limits::RESPONSE_BYTES_MAX;

/// Each round has its own client, so that it resolves names and checks certificates as a new visitor does.
pub fn http_client(ca_file: Option<&Path>) -> anyhow::Result<reqwest::Client> {
    let mut roots = rustls::RootCertStore::empty();
    if let Some(path) = ca_file {
        let pem = text_file::read_lossy(path).with_context(|| format!("--ca-file: cannot read {}", path.display()))?;
        roots.add_parsable_certificates(CertificateDer::pem_slice_iter(pem.as_bytes()).map_while(Result::ok));
        ensure!(!roots.is_empty(), "--ca-file: {} has no PEM certificate", path.display());
    }
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    let tls = rustls::ClientConfig::builder_with_provider(rustls::crypto::ring::default_provider().into());
    let tls = tls.with_safe_default_protocol_versions()?.with_root_certificates(roots).with_no_client_auth();
    // A redirect or a proxy would receive the credentials.
    let client = reqwest::Client::builder().redirect(reqwest::redirect::Policy::none()).no_proxy();
    Ok(client.tls_backend_preconfigured(tls).http1_only().user_agent(PROBE_PLATFORM).build()?)
}

/// The body, or nothing if it is cut off or too large.
pub async fn read_body(mut response: Response) -> Bytes {
    let mut body = Vec::new();
    loop {
        match response.chunk().await {
            Ok(Some(chunk)) if body.len() + chunk.len() <= RESPONSE_BYTES_MAX => body.extend_from_slice(&chunk),
            Ok(None) => return body.into(),
            _ => return Bytes::new(),
        }
    }
}
