//! Certificates from an app's own CA: on the backend listener, and at webhook endpoints.

use std::sync::Arc;

use kindred_tests::run_test;
use rcgen::{BasicConstraints, Certificate, CertificateParams, DnType, IsCa, Issuer, KeyPair};
use rustls::pki_types::PrivatePkcs8KeyDer;
use serde_json::json;
use tokio_rustls::TlsAcceptor;

use super::receiver::{Receiver, about};
use super::{App, Backend, KEY, SECRETS};
use crate::support::{temp_dir, wait_for};

/// A server's certificate for the loopback address, from a new CA.
struct Identity {
    ca: Certificate,
    certificate: Certificate,
    key: KeyPair,
}

impl Identity {
    fn new(ca_name: &str, is_ca: IsCa) -> Self {
        let ca_key = KeyPair::generate().unwrap();
        let key = KeyPair::generate().unwrap();
        let mut authority = CertificateParams::default();
        authority.distinguished_name.push(DnType::CommonName, ca_name);
        authority.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let mut server = CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
        server.is_ca = is_ca;
        let ca = authority.self_signed(&ca_key).unwrap();
        let certificate = server.signed_by(&key, &Issuer::new(authority, ca_key)).unwrap();
        Self { ca, certificate, key }
    }

    async fn receiver(&self) -> Receiver {
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let builder = rustls::ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
        let chain = vec![self.certificate.der().clone()];
        let key = PrivatePkcs8KeyDer::from(self.key.serialize_der());
        let config = builder.unwrap().with_no_client_auth().with_single_cert(chain, key.into()).unwrap();
        Receiver::start_with(Some(TlsAcceptor::from(Arc::new(config)))).await
    }
}

#[tokio::test]
async fn listener_and_webhooks_use_a_private_ca() {
    run_test(async {
        let [own, other] = ["own", "other"].map(|name| Identity::new(name, IsCa::NoCa));
        let authority = Identity::new("authority", IsCa::Ca(BasicConstraints::Unconstrained));
        let dir = temp_dir();
        let write = |name: &str, text: String| {
            std::fs::write(dir.path().join(name), text).unwrap();
            dir.path().join(name).display().to_string()
        };
        let ca = write("ca.pem", format!("\u{feff}{}", own.ca.pem()));
        // In the order in which the cluster lists them.
        let receivers = [
            ("authority", authority.receiver().await),
            ("live", own.receiver().await),
            ("plaintext", Receiver::start().await),
            ("untrusted", other.receiver().await),
        ];
        let endpoints = receivers.each_ref().map(|(name, it)| (*name, it.url.replace("http:", "https:") + "/live"));
        let variables = [
            ("KINDRED_BACKEND__PLAINTEXT", "false".to_owned()),
            ("KINDRED_BACKEND__CERTIFICATE", write("backend.pem", own.certificate.pem())),
            ("KINDRED_BACKEND__KEY", write("backend.key", own.key.serialize_pem())),
            ("KINDRED_WEBHOOKS__AUTHORITY__CA", write("authority.pem", authority.ca.pem())),
            ("KINDRED_WEBHOOKS__LIVE__CA", ca.clone()),
            ("KINDRED_WEBHOOKS__PLAINTEXT__CA", ca.clone()),
            ("KINDRED_WEBHOOKS__UNTRUSTED__CA", ca),
        ];
        let app = App::start_with("72h", &endpoints, &variables).await;
        app.account::<0>("ann").await;

        let trusting = |identity: &Identity| Backend::new(&app.backends[0].url, KEY, identity.ca.pem().as_bytes());
        let listed = trusting(&own).ok("list-sessions", json!({ "account": "ann" })).await;
        assert_eq!(listed["sessions"][0]["role"], "primary");
        let refusal = connect(&app.backends[0]).await.unwrap_err();
        assert!(refusal.contains("UnknownIssuer"), "the listener must not present the node's certificate: {refusal}");
        write("backend.key", other.key.serialize_pem());
        write("backend.pem", other.certificate.pem());

        only_the_trusted_endpoint_gets_events(&app, &receivers).await;
        let renewed = trusting(&other);
        wait_for("the new certificate", async || connect(&renewed).await).await;
    })
    .await;
}

async fn connect(backend: &Backend) -> Result<(), String> {
    let response = backend.http.get(format!("{}/openapi.json", backend.url)).send().await;
    response.map(drop).map_err(|error| format!("{error:?}"))
}

async fn only_the_trusted_endpoint_gets_events(app: &App, receivers: &[(&str, Receiver); 4]) {
    let live = &receivers[1].1;
    assert_eq!(live.wait(1, about("ann")).await[0]["type"], "account.registered");
    live.assert_signed_by(&SECRETS);
    wait_for("the errors", async || match &app.operator.list_webhooks().await.map_err(|it| it.to_string())?[..] {
        [authority, live, plaintext, untrusted]
            if authority.error.ends_with("CA:FALSE")
                && live.error.is_empty()
                && plaintext.error.contains("does not use TLS")
                && untrusted.error.contains("the CA that issued") =>
        {
            Ok(())
        }
        other => Err(format!("{other:?}")),
    })
    .await;
    for (name, receiver) in receivers {
        assert_eq!(receiver.deliveries.lock().is_empty(), *name != "live", "{name}");
    }
}
