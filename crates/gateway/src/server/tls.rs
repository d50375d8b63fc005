//! TLS for the public and backend listeners. Unlike TLS inside the cluster, it takes any certificate and asks clients
//! for none.

use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use kindred_wire::metrics::{LISTENER_EXPIRING, LISTENER_EXPIRY};
use kindred_wire::tls::{Error, Expiry, read_key_pair};
use rustls::ServerConfig;
use rustls::pki_types::{CertificateDer, UnixTime};
use tokio::sync::Notify;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;

use crate::TlsFiles;

const RELOAD_INTERVAL: Duration = Duration::from_secs(5);
const EXPIRED_RELOAD_INTERVAL: Duration = Duration::from_millis(500);

pub struct ServerTls {
    /// Names the listener in logs and metrics.
    listener: &'static str,
    files: TlsFiles,
    current: ArcSwap<Loaded>,
}

struct Loaded {
    chain: Vec<CertificateDer<'static>>,
    config: Arc<ServerConfig>,
}

impl ServerTls {
    pub fn load(listener: &'static str, files: TlsFiles) -> Result<Self, Error> {
        Ok(Self { listener, current: ArcSwap::from_pointee(read(&files)?), files })
    }

    pub fn acceptor(&self) -> TlsAcceptor {
        self.config().into()
    }

    pub(super) fn config(&self) -> Arc<ServerConfig> {
        self.current.load().config.clone()
    }

    pub(crate) fn expiry(&self) -> Option<Expiry> {
        Expiry::of_chain(&self.current.load().chain, UnixTime::now())
    }

    /// Reads the files every few seconds and on `trigger`, until dropped. A repeated error is logged once.
    pub async fn reload_loop(&self, trigger: &Notify) {
        let listener = self.listener;
        let mut last_error = None;
        loop {
            if let Some(expiry) = self.expiry() {
                metrics::gauge!(LISTENER_EXPIRY, "listener" => listener).set(expiry.not_after as f64);
                metrics::gauge!(LISTENER_EXPIRING, "listener" => listener).set(f64::from(u8::from(expiry.is_due)));
            }
            let not_after = self.expiry().map_or(u64::MAX, |expiry| expiry.not_after);
            let _ = timeout(reload_delay(not_after, UnixTime::now().as_secs()), trigger.notified()).await;
            let error = match read(&self.files) {
                Ok(loaded) if loaded.chain == self.current.load().chain => None,
                Ok(loaded) => {
                    self.current.store(Arc::new(loaded));
                    tracing::info!("reloaded the {listener} listener's certificate and key");
                    None
                }
                Err(error) => Some(error.to_string()),
            };
            if let Some(error) = error.as_ref().filter(|_| error != last_error) {
                tracing::error!(
                    %error,
                    "rejected the {listener} listener's new TLS files; the previous ones stay in use"
                );
            }
            last_error = error;
        }
    }
}

/// No handshake succeeds with an expired certificate, so its successor must not wait for the usual interval.
fn reload_delay(not_after_s: u64, now_s: u64) -> Duration {
    Duration::from_secs(not_after_s.saturating_sub(now_s + 1)).clamp(EXPIRED_RELOAD_INTERVAL, RELOAD_INTERVAL)
}

fn read(files: &TlsFiles) -> Result<Loaded, Error> {
    let (chain, key) = read_key_pair(&files.certificate, &files.key)?;
    let mut config = ServerConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()))
        .with_safe_default_protocol_versions()
        .and_then(|builder| builder.with_no_client_auth().with_single_cert(chain.clone(), key))
        .map_err(|why| Error::Pair { certificate: files.certificate.clone(), key: files.key.clone(), why })?;
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    Ok(Loaded { chain, config: Arc::new(config) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_are_read_again_before_the_certificate_expires_and_often_afterwards() {
        assert_eq!([10, 97, 100, 900].map(|now_s| reload_delay(100, now_s).as_millis()), [5_000, 2_000, 500, 500]);
    }
}
