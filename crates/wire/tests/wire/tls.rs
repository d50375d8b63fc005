//! Mutual TLS and certificate reloading, over real sockets.

use std::sync::Arc;

use crate::support::{Authority, CertAndKey, TlsDir, expires_in};
use kindred_wire::caller::{Caller, Role};
use kindred_wire::net::{Listener, Net, Stream, Tcp, channel};
use kindred_wire::pb::session::v1::GetNonceRequest;
use kindred_wire::pb::session::v1::nonces_client::NoncesClient;
use kindred_wire::tls::{BuiltIn, Error, Pattern, ReloadOutcome, Roles, Tls, TlsFailure};
use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
use rcgen::KeyUsagePurpose::{CrlSign, DigitalSignature, KeyCertSign, KeyEncipherment};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, copy};

const NODE_A: &str = "spiffe://kindred/t/node/a";
const NODE_B: &str = "spiffe://kindred/t/node/b";
const GATEWAY: &str = "spiffe://kindred/t/gateway/edge";
const OPERATOR: &str = "spiffe://kindred/t/operator/ops";

fn tls(cert: &CertAndKey, trust: &str) -> Result<(Tls, TlsDir), Error> {
    let dir = TlsDir::new(cert, trust);
    Ok((Tls::new(Arc::new(Tcp), dir.files())?, dir))
}

/// The peer identity as seen by the server and by the client.
type PeerIdentities = (Result<Caller, String>, Result<Caller, String>);

async fn accept(listener: &mut dyn Listener) -> Result<Stream, String> {
    let stream = listener.accept().await.unwrap();
    listener.secure(stream).await.map_err(|error| error.to_string())
}

/// Connects and echoes a few bytes.
async fn connect(server: &Tls, client: &Tls, name: Option<&str>) -> PeerIdentities {
    let mut listener = server.listen("127.0.0.1:0".into()).await.unwrap();
    let address = listener.local_addr().unwrap();
    let dial = async {
        let dialled = match name {
            Some(name) => client.dial_node(address, name).await,
            None => client.dial(address).await,
        };
        let mut stream = dialled.map_err(|error| error.to_string())?;
        stream.write_all(b"hello").await.map_err(|error| error.to_string())?;
        stream.flush().await.map_err(|error| error.to_string())?;
        // In TLS 1.3 the client learns of a rejection only when it reads.
        let mut answer = [0; 5];
        stream.read_exact(&mut answer).await.map_err(|error| error.to_string())?;
        Ok(stream.caller().unwrap().clone())
    };
    let serve = async {
        let mut stream = accept(listener.as_mut()).await?;
        let mut received = [0; 5];
        stream.read_exact(&mut received).await.map_err(|error| error.to_string())?;
        stream.write_all(&received).await.map_err(|error| error.to_string())?;
        stream.flush().await.map_err(|error| error.to_string())?;
        Ok(stream.caller().unwrap().clone())
    };
    tokio::join!(serve, dial)
}

fn caller(role: Role, name: &str) -> Caller {
    Caller { role, name: name.into() }
}

#[tokio::test]
async fn both_ends_learn_peer_identity() {
    let ca = Authority::new("one");
    let (server, _dir) = tls(&ca.issue(&[NODE_A]), &ca.pem).unwrap();
    for (uri, role, name) in
        [(NODE_B, Role::Node, "b"), (GATEWAY, Role::Gateway, "edge"), (OPERATOR, Role::Operator, "ops")]
    {
        let (client, _dir) = tls(&ca.issue(&[uri]), &ca.pem).unwrap();
        let identities = connect(&server, &client, None).await;
        assert_eq!(identities, (Ok(caller(role, name)), Ok(caller(Role::Node, "a"))));
    }
}

#[tokio::test]
async fn foreign_certificates_are_rejected() {
    let ca = Authority::new("one");
    let other = Authority::new("two");
    let (server, _dir) = tls(&ca.issue(&[NODE_A]), &ca.pem).unwrap();
    let both = format!("{}{}", ca.pem, other.pem);
    let server_auth_only = |params: &mut rcgen::CertificateParams| {
        params.extended_key_usages = vec![ServerAuth];
    };
    // These clients have valid configurations and trust the server.
    for (who, cert, trust) in [
        ("another authority", other.issue(&[GATEWAY]), &both),
        ("another trust domain", ca.issue(&["spiffe://kindred/u/gateway/edge"]), &ca.pem),
    ] {
        let (client, _dir) = tls(&cert, trust).unwrap();
        let (served, dialled) = connect(&server, &client, None).await;
        assert!(served.is_err() && dialled.is_err(), "{who}: {served:?} {dialled:?}");
    }
    // These fail when the files are loaded.
    for (who, cert) in [
        ("no identity", ca.issue(&[])),
        ("two identities", ca.issue(&[NODE_A, GATEWAY])),
        ("an unknown role", ca.issue(&["spiffe://kindred/t/root/a"])),
        ("expired", ca.issue_with(&[GATEWAY], |p| p.not_after = rcgen::date_time_ymd(2020, 1, 1))),
        ("not yet valid", ca.issue_with(&[GATEWAY], |p| p.not_before = rcgen::date_time_ymd(2999, 1, 1))),
        ("no client auth usage", ca.issue_with(&[GATEWAY], server_auth_only)),
        ("untrusted authority", other.issue(&[GATEWAY])),
    ] {
        assert!(tls(&cert, &ca.pem).is_err(), "{who}");
    }
}

/// The failure that a gRPC call finds when `client` calls `server`, which keeps the connection open.
async fn failure_of_call(server: &dyn Net, client: Tls) -> Option<TlsFailure> {
    let mut listener = server.listen("127.0.0.1:0".into()).await.unwrap();
    let channel = channel(Arc::new(client), &listener.local_addr().unwrap()).unwrap();
    let serve = async {
        let mut socket = listener.accept().await.unwrap();
        let (near, mut far) = tokio::io::duplex(1 << 16);
        let answer = async {
            // Only a server without TLS gets this far.
            if let Ok(mut stream) = listener.secure(Stream::new(near)).await {
                stream.write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n").await.unwrap();
            }
        };
        let (mut input, mut output) = tokio::io::split(&mut far);
        let (mut from_client, mut to_client) = tokio::io::split(&mut socket);
        let _ = tokio::join!(answer, copy(&mut from_client, &mut output), copy(&mut input, &mut to_client));
        std::future::pending().await
    };
    let mut nonces = NoncesClient::new(channel);
    tokio::select! {
        result = nonces.get_nonce(GetNonceRequest::default()) => TlsFailure::of(&result.unwrap_err()),
        () = serve => None,
    }
}

#[tokio::test]
async fn a_failed_call_shows_its_tls_failure() {
    let ca = Authority::new("one");
    let other = Authority::new("two");
    let namesake = Authority::new("one");
    let (server, _dir) = tls(&ca.issue(&[NODE_A]), &ca.pem).unwrap();
    let both = format!("{}{}", ca.pem, other.pem);
    for (cert, trust, failure) in [
        (other.issue(&[GATEWAY]), &other.pem, TlsFailure::PeerIssuerUnknown),
        (namesake.issue(&[GATEWAY]), &namesake.pem, TlsFailure::PeerIssuerUnknown),
        (other.issue(&[GATEWAY]), &both, TlsFailure::OwnIssuerUnknown),
        (ca.issue(&["spiffe://kindred/u/gateway/edge"]), &ca.pem, TlsFailure::PeerCertificateInvalid),
    ] {
        assert_eq!(failure_of_call(&server, tls(&cert, trust).unwrap().0).await, Some(failure));
    }
    let client = tls(&ca.issue(&[GATEWAY]), &ca.pem).unwrap().0;
    assert_eq!(failure_of_call(&Tcp, client).await, Some(TlsFailure::NotTls));
}

#[tokio::test]
async fn dial_accepts_only_expected_node() {
    let ca = Authority::new("one");
    let (client, _dir) = tls(&ca.issue(&[NODE_B]), &ca.pem).unwrap();
    let (node, _dir) = tls(&ca.issue(&[NODE_A]), &ca.pem).unwrap();
    let (imposter, _dir) = tls(&ca.issue(&[GATEWAY]), &ca.pem).unwrap();
    assert!(connect(&node, &client, Some("a")).await.1.is_ok());
    let message = connect(&node, &client, Some("c")).await.1.unwrap_err();
    assert!(message.contains("is for spiffe://kindred/t/node/a"), "{message}");
    let (served, dialled) = connect(&imposter, &client, None).await;
    assert!(served.is_err() && dialled.is_err(), "{served:?} {dialled:?}");
}

#[tokio::test]
async fn plaintext_and_anonymous_clients_are_rejected() {
    let ca = Authority::new("one");
    let (server, dir) = tls(&ca.issue(&[NODE_A]), &ca.pem).unwrap();
    let mut listener = server.listen("127.0.0.1:0".into()).await.unwrap();
    let address = listener.local_addr().unwrap();
    // Plain HTTP/2.
    let mut plain = Tcp.dial(address.clone()).await.unwrap();
    plain.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").await.unwrap();
    assert!(accept(listener.as_mut()).await.is_err());
    // TLS without a client certificate.
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let mut roots = rustls::RootCertStore::empty();
    for certificate in rustls::pki_types::pem::PemObject::pem_file_iter(dir.path().join("trust")).unwrap() {
        roots.add(certificate.unwrap()).unwrap();
    }
    let verifier = rustls::client::WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider.clone());
    let anonymous = rustls::ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&rustls::version::TLS13])
        .unwrap()
        .with_webpki_verifier(verifier.build().unwrap())
        .with_no_client_auth();
    let connector = tokio_rustls::TlsConnector::from(Arc::new(anonymous));
    let dial = async {
        let stream = Tcp.dial(address).await.unwrap();
        let _ = connector.connect("localhost".try_into().unwrap(), stream).await;
    };
    let (served, ()) = tokio::join!(accept(listener.as_mut()), dial);
    assert!(served.is_err());
}

#[tokio::test]
async fn ca_rotation_keeps_existing_connections() {
    let old = Authority::new("old");
    let new = Authority::new("new");
    let both = format!("{}{}", old.pem, new.pem);
    let (server, server_files) = tls(&old.issue(&[NODE_A]), &old.pem).unwrap();
    let (client, client_files) = tls(&old.issue(&[GATEWAY]), &old.pem).unwrap();
    let mut listener = server.listen("127.0.0.1:0".into()).await.unwrap();
    let address = listener.local_addr().unwrap();
    let (near, far) = tokio::join!(client.dial(address.clone()), accept(listener.as_mut()));
    let mut near = near.unwrap();
    let mut far = far.unwrap();
    assert_eq!(server.reload().unwrap(), ReloadOutcome::Unchanged);

    // Trust both authorities, switch to the new certificates, then trust only the new authority.
    let old_client = tls(&old.issue(&[OPERATOR]), &both).unwrap();
    let newer_server = new.issue(&[NODE_A]);
    let newer_client = new.issue(&[GATEWAY]);
    for (files, party, cert) in [(&server_files, &server, &newer_server), (&client_files, &client, &newer_client)] {
        let trusted = std::fs::read_to_string(files.files().certificate).unwrap();
        let before = CertAndKey { pem: trusted, key: std::fs::read_to_string(files.files().key).unwrap() };
        files.write(&before, &both);
        assert_eq!(party.reload().unwrap(), ReloadOutcome::Taken);
        files.write(cert, &both);
        assert_eq!(party.reload().unwrap(), ReloadOutcome::Taken);
    }
    for (files, party, cert) in [(&server_files, &server, &newer_server), (&client_files, &client, &newer_client)] {
        files.write(cert, &new.pem);
        assert_eq!(party.reload().unwrap(), ReloadOutcome::Taken);
    }

    let (again, accepted) = tokio::join!(client.dial(address.clone()), accept(listener.as_mut()));
    assert!(again.is_ok() && accepted.is_ok(), "{:?}", again.err());
    // A client of the old authority is now rejected, although it trusts the server.
    let (refused, _) = tokio::join!(accept(listener.as_mut()), async {
        let mut stream = old_client.0.dial(address).await?;
        stream.read_u8().await
    });
    assert!(refused.is_err());
    // The existing connection still works.
    near.write_all(b"still").await.unwrap();
    near.flush().await.unwrap();
    let mut received = [0; 5];
    far.read_exact(&mut received).await.unwrap();
    assert_eq!(&received, b"still");
}

#[tokio::test]
async fn bad_reload_keeps_previous_files() {
    let ca = Authority::new("one");
    let other = Authority::new("two");
    let first = ca.issue(&[NODE_A]);
    let (server, files) = tls(&first, &ca.pem).unwrap();
    let (client, _dir) = tls(&ca.issue(&[GATEWAY]), &ca.pem).unwrap();
    let another = ca.issue(&[NODE_A]);
    let half = CertAndKey { pem: another.pem.clone(), key: first.key.clone() };
    for (what, cert, trust) in [
        ("half replaced", &half, ca.pem.as_str()),
        ("another node", &ca.issue(&[NODE_B]), &ca.pem),
        ("not trusted by its own bundle", &other.issue(&[NODE_A]), &ca.pem),
        ("no PEM", &CertAndKey { pem: "x".into(), key: "y".into() }, &ca.pem),
        ("no trust", &first, ""),
    ] {
        files.write(cert, trust);
        assert!(server.reload().is_err(), "{what}");
        assert!(connect(&server, &client, Some("a")).await.0.is_ok(), "{what}");
    }
    files.write(&another, &ca.pem);
    assert_eq!(server.reload().unwrap(), ReloadOutcome::Taken);
    assert!(connect(&server, &client, Some("a")).await.0.is_ok());
}

#[tokio::test]
async fn errors_do_not_leak_private_key() {
    let ca = Authority::new("one");
    let cert = ca.issue(&[NODE_A]);
    let secret = cert.key.lines().nth(1).unwrap().to_owned();
    let swapped = CertAndKey { pem: cert.key.clone(), key: cert.pem.clone() };
    let other = CertAndKey { pem: ca.issue(&[NODE_A]).pem, key: cert.key.clone() };
    for bad in [swapped, other] {
        let error = tls(&bad, &ca.pem).err().unwrap();
        let message = format!("{error} {error:?}");
        assert!(!message.contains(&secret), "{message}");
    }
}

/// Issues a node certificate through `intermediate` and returns the chain.
fn chain(intermediate: &Authority) -> CertAndKey {
    let leaf = intermediate.issue(&[NODE_A]);
    CertAndKey { pem: leaf.pem + &intermediate.pem, key: leaf.key }
}

#[tokio::test]
async fn certificate_that_cannot_serve_is_rejected_with_file_and_cause() {
    let ca = Authority::new("one");
    let good = ca.issue(&[NODE_A]);
    let past = |params: &mut rcgen::CertificateParams| params.not_after = rcgen::date_time_ymd(2020, 1, 1);
    let future = |params: &mut rcgen::CertificateParams| params.not_before = rcgen::date_time_ymd(2999, 1, 1);
    let only = |usage| ca.issue_with(&[NODE_A], |params| params.extended_key_usages = vec![usage]);
    let (server, dir) = tls(&good, &ca.pem).unwrap();
    for (cert, trust, file, cause) in [
        (ca.issue_with(&[NODE_A], past), ca.pem.clone(), "cert", "expired at 2020-01-01T00:00:00Z"),
        (ca.issue_with(&[NODE_A], future), ca.pem.clone(), "cert", "not valid before 2999-01-01T00:00:00Z"),
        (only(ClientAuth), ca.pem.clone(), "cert", "usage for server authentication"),
        (only(ServerAuth), ca.pem.clone(), "cert", "usage for client authentication"),
        (chain(&ca.intermediate(past)), ca.pem.clone(), "cert", "an intermediate expired at 2020"),
        (ca.intermediate(|_| {}).issue(&[NODE_A]), ca.pem.clone(), "cert", "no trusted CA issued"),
    ] {
        dir.write(&cert, &trust);
        for error in [server.reload().unwrap_err(), Tls::new(Arc::new(Tcp), dir.files()).err().unwrap()] {
            let message = error.to_string();
            assert!(message.starts_with(dir.path().join(file).to_str().unwrap()), "{message}");
            assert!(message.contains(cause), "{message}");
        }
        assert_eq!(server.unready_reason(), None);
    }
    for (trust, cause) in [(ca.reissue(past), "`CN=one` expired at 2020"), (ca.reissue(future), "before 2999")] {
        dir.write(&good, &trust);
        assert!(server.reload().unwrap_err().to_string().contains(cause));
        // A process starts with such a CA, and warns.
        let started = Tls::new(Arc::new(Tcp), dir.files()).unwrap();
        assert!(started.expiry_warning().unwrap().contains(cause) && started.unready_reason().is_none());
    }
    assert!(connect(&server, &server, Some("a")).await.1.is_ok());
}

#[test]
fn expiry_is_that_of_the_longest_lived_path() {
    let ca = Authority::new("one");
    let unrelated = Authority::new("two");
    let leaf = ca.issue(&[NODE_A]);
    let soon = expires_in(3_600);
    let warning = |cert: &CertAndKey, trust: &str| tls(cert, trust).unwrap().0.expiry_warning();
    for (cert, trust, expected) in [
        (ca.issue_with(&[NODE_A], soon), ca.pem.clone(), "cert: the certificate"),
        (chain(&ca.intermediate(soon)), ca.pem.clone(), "cert: the intermediate certificate"),
        (leaf.clone(), ca.reissue(soon), "trust: the CA certificate"),
    ] {
        let warning = warning(&cert, &trust).unwrap();
        assert!(warning.contains(expected), "{warning}");
    }
    for unneeded in [unrelated.reissue(expires_in(-60)), ca.reissue(expires_in(-60)), ca.reissue(soon)] {
        assert_eq!(warning(&leaf, &format!("{unneeded}{}", ca.pem)), None);
        assert_eq!(warning(&leaf, &format!("{}{unneeded}", ca.pem)), None);
    }
}

#[test]
fn pem_files_are_accepted_as_editors_save_them() {
    let ca = Authority::new("one");
    let intermediate = ca.intermediate(|_| {});
    let leaf = intermediate.issue(&[NODE_A]);
    let unrelated = Authority::new("two");
    let encodings: [fn(&str) -> Vec<u8>; 5] = [
        |pem| format!("\u{feff}{pem}").into(),
        |pem| format!("\u{feff}{}", pem.replace('\n', "\r\n")).into(),
        |pem| format!("\u{feff}{pem}").encode_utf16().flat_map(u16::to_le_bytes).collect(),
        |pem| format!("# Zertifikat für a\n{pem}").into(),
        |pem| [b"# Zertifikat f\xfcr a\n", pem.as_bytes()].concat(),
    ];
    let dir = TlsDir::new(&leaf, "");
    for (index, encode) in encodings.iter().enumerate() {
        // Each part was saved on its own, and then the files were concatenated.
        let files = [
            ("cert", vec![&leaf.pem, &intermediate.pem]),
            ("key", vec![&leaf.key]),
            ("trust", vec![&unrelated.pem, &ca.pem]),
        ];
        for (name, parts) in files {
            std::fs::write(dir.path().join(name), Vec::from_iter(parts.iter().flat_map(|pem| encode(pem)))).unwrap();
        }
        let loaded = Tls::new(Arc::new(Tcp), dir.files());
        assert!(loaded.is_ok(), "encoding {index}: {:?}", loaded.err());
    }
}

#[test]
fn a_section_that_does_not_start_its_line_is_an_error() {
    let ca = Authority::new("one");
    let other = Authority::new("two").pem;
    for trust in
        [format!("{}  {other}", ca.pem), format!("{}{other}", ca.pem.trim_end()), ca.pem.repeat(2).replace('\n', " ")]
    {
        let message = tls(&ca.issue(&[NODE_A]), &trust).err().unwrap().to_string();
        assert!(message.contains("before `-----BEGIN`"), "{message}");
    }
}

/// Issues a certificate for SPIFFE IDs, other URIs and DNS names, separated by spaces.
fn issue(ca: &Authority, names: &str) -> CertAndKey {
    let (uris, dns): (Vec<_>, Vec<_>) = names.split(' ').partition(|name| name.contains(':'));
    let dns = dns.into_iter().map(|name| rcgen::SanType::DnsName(name.try_into().unwrap()));
    ca.issue_with(&uris, |params| params.subject_alt_names.extend(dns))
}

fn roles(built_in: BuiltIn) -> Roles {
    let patterns = [
        (Role::Node, "node.example"),
        (Role::Node, "*.pool.example"),
        (Role::Node, "{name}.nodes.example"),
        (Role::Gateway, "spiffe://example.org/ns/*/sa/gateway"),
        (Role::Gateway, "Gateway.Example."),
        (Role::Operator, "operator.example"),
        (Role::Operator, "spiffe://example.org/people/{name}"),
    ];
    Roles { patterns: patterns.map(|(role, text)| (role, text.parse::<Pattern>().unwrap())).to_vec(), built_in }
}

fn node(ca: &Authority, names: &str, built_in: BuiltIn) -> Result<(Tls, TlsDir), Error> {
    let dir = TlsDir::new(&issue(ca, names), &ca.pem);
    Ok((Tls::node(Arc::new(Tcp), dir.files(), roles(built_in), "a")?, dir))
}

/// What `server` makes of a certificate. The client is plain rustls, so that it can present an invalid one.
async fn identify(server: &Tls, cert: &CertAndKey, ca: &Authority) -> Result<Caller, String> {
    use rustls::pki_types::pem::PemObject as _;
    use rustls::pki_types::{CertificateDer, PrivateKeyDer};
    let mut roots = rustls::RootCertStore::empty();
    roots.add(CertificateDer::from_pem_slice(ca.pem.as_bytes()).unwrap()).unwrap();
    let chain = vec![CertificateDer::from_pem_slice(cert.pem.as_bytes()).unwrap()];
    let config = rustls::ClientConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()))
        .with_protocol_versions(&[&rustls::version::TLS13])
        .unwrap()
        .with_root_certificates(roots)
        .with_client_auth_cert(chain, PrivateKeyDer::from_pem_slice(cert.key.as_bytes()).unwrap())
        .unwrap();
    let mut listener = server.listen("127.0.0.1:0".into()).await.unwrap();
    let stream = Tcp.dial(listener.local_addr().unwrap()).await.unwrap();
    let dial = tokio_rustls::TlsConnector::from(Arc::new(config)).connect("node.example".try_into().unwrap(), stream);
    let (served, _) = tokio::join!(accept(listener.as_mut()), dial);
    served.map(|stream| stream.caller().unwrap().clone())
}

#[tokio::test]
async fn patterns_give_a_role_and_a_name() {
    let ca = Authority::new("one");
    let (server, _dir) = node(&ca, &format!("{NODE_A} node.example"), BuiltIn::OwnTrustDomain).unwrap();
    for (names, role, name) in [
        ("other.example GATEWAY.example", Role::Gateway, "gateway.example"),
        ("spiffe://example.org/ns/eu/sa/gateway", Role::Gateway, "spiffe://example.org/ns/eu/sa/gateway"),
        ("spiffe://example.org/people/Ann operator.example", Role::Operator, "Ann"),
        ("https://a.example https://b.example operator.example", Role::Operator, "operator.example"),
        (OPERATOR, Role::Operator, "ops"),
        ("node.example", Role::Node, ""),
        ("*.pool.example", Role::Node, ""),
        ("spiffe://kindred/t/shared-node", Role::Node, ""),
        ("node.example b.nodes.example", Role::Node, "b"),
    ] {
        assert_eq!(identify(&server, &issue(&ca, names), &ca).await, Ok(caller(role, name)), "{names}");
    }
    let mut shortened = Vec::new();
    for first in ["a", "b"] {
        let id = format!("spiffe://example.org/ns/{first}{}/sa/gateway", "x".repeat(1_900));
        let name = identify(&server, &issue(&ca, &id), &ca).await.unwrap().name;
        assert!(name.len() == 64 && name.contains("/sa/gateway~"), "{name}");
        shortened.push(name);
    }
    assert_ne!(shortened[0], shortened[1]);
}

#[tokio::test]
async fn certificates_without_exactly_one_role_are_refused() {
    let ca = Authority::new("one");
    let (server, _dir) = node(&ca, &format!("{NODE_A} node.example"), BuiltIn::OwnTrustDomain).unwrap();
    for (names, cause) in [
        ("gateway.example operator.example", "two roles, gateway.example as gateway and operator.example as operator"),
        ("spiffe://kindred/t/gateway/edge node.example", "two roles"),
        ("b.nodes.example c.nodes.example", "several node names (b, c)"),
        ("other.example", "other.example matches no role"),
        // A wildcard is not expanded, and is not a name.
        ("*.a.example", "no role"),
        ("*.nodes.example", "no role"),
        ("a.b.pool.example pool.example", "no role"),
        ("spiffe://example.com/people/ann", "no role"),
        ("spiffe://example.org/People/ann", "no role"),
        ("spiffe://example.org/people/ann/x", "no role"),
        ("spiffe://kindred/u/operator/ops", "not in trust domain t"),
        ("spiffe://kindred/u/shared-node", "not in trust domain t"),
    ] {
        let message = identify(&server, &issue(&ca, names), &ca).await.unwrap_err();
        assert!(message.starts_with("the certificate for ") && message.contains("tls.roles"), "{message}");
        assert!(message.contains(cause), "{names}: {message}");
    }
}

#[tokio::test]
async fn leaf_rules_of_x509_svid_apply() {
    let ca = Authority::new("one");
    let (server, _dir) = node(&ca, &format!("{NODE_A} node.example"), BuiltIn::OwnTrustDomain).unwrap();
    let ann = "spiffe://example.org/people/ann";
    let with_usage = |uri, usages: &[_]| ca.issue_with(&[uri], |params| params.key_usages = usages.to_vec());
    let authority = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    for (cert, cause) in [
        (with_usage(ann, &[DigitalSignature, KeyCertSign]), "keyCertSign"),
        (with_usage(ann, &[DigitalSignature, CrlSign]), "cRLSign"),
        (with_usage(ann, &[KeyEncipherment]), "lacks the key usage digitalSignature"),
        (ca.issue_with(&[ann], |params| params.is_ca = authority), "CaUsedAsEndEntity"),
        (ca.issue(&[ann, "https://example.org"]), "several URIs"),
        (ca.issue(&[OPERATOR, NODE_A]), "several URIs"),
        (ca.issue(&[]), "no SPIFFE ID or DNS name"),
        (issue(&ca, "spiffe://example.org operator.example"), "needs a path"),
        (issue(&ca, "spiffe://example.org:1/a operator.example"), "trust domain"),
        (issue(&ca, "SPIFFE://example.org/a operator.example"), "spiffe://"),
        (ca.issue(&["spiffe://example.org/people/.."]), "path segment"),
        (ca.issue(&["spiffe://example.org/people/*"]), "path segment"),
        (ca.issue(&["spiffe://example.org/people/a%2Fb"]), "path segment"),
        (ca.issue(&["spiffe://example.org/people/ann/"]), "path segment"),
        (ca.issue(&["spiffe://example.org/people/a\n\x1b"]), "people/a\\n\\u{1b}"),
    ] {
        let message = identify(&server, &cert, &ca).await.unwrap_err();
        assert!(message.contains(cause), "{cause}: {message}");
    }
    // The built-in form needs fewer rules.
    let long_serial = |params: &mut rcgen::CertificateParams| params.serial_number = Some(vec![1_u8; 32].into());
    let client_only = |params: &mut rcgen::CertificateParams| params.extended_key_usages = vec![ClientAuth];
    let old = [ca.issue_with(&[OPERATOR], long_serial), ca.issue_with(&[OPERATOR], client_only)];
    let usages = [KeyEncipherment, KeyCertSign, CrlSign].map(|usage| with_usage(OPERATOR, &[usage]));
    for cert in old.into_iter().chain(usages).chain([ca.issue(&[OPERATOR, "https://example.org"])]) {
        assert_eq!(identify(&server, &cert, &ca).await, Ok(caller(Role::Operator, "ops")));
    }
}

#[tokio::test]
async fn built_in_form_needs_a_trust_domain() {
    let ca = Authority::new("one");
    let own = format!("{NODE_A} node.example");
    for (names, built_in, is_accepted) in [
        ("node.example", BuiltIn::OwnTrustDomain, false),
        ("node.example", BuiltIn::TrustDomain("t".into()), true),
        (own.as_str(), BuiltIn::TrustDomain("u".into()), false),
        (own.as_str(), BuiltIn::Off, false),
    ] {
        let (server, _dir) = node(&ca, names, built_in).unwrap();
        assert_eq!(identify(&server, &ca.issue(&[OPERATOR]), &ca).await.is_ok(), is_accepted, "{names}");
    }
    // A reload keeps the trust domain, and the node's name.
    let (server, dir) = node(&ca, NODE_A, BuiltIn::OwnTrustDomain).unwrap();
    dir.write(&issue(&ca, "node.example"), &ca.pem);
    assert_eq!(server.reload().unwrap(), ReloadOutcome::Taken);
    assert!(identify(&server, &ca.issue(&[OPERATOR]), &ca).await.is_ok());
    for names in [NODE_B, "b.nodes.example", "operator.example", "spiffe://kindred/u/node/a"] {
        dir.write(&issue(&ca, names), &ca.pem);
        assert!(server.reload().is_err(), "{names}");
    }
}

#[tokio::test]
async fn only_a_shared_certificate_answers_for_every_node() {
    let ca = Authority::new("one");
    let (shared, _dir) = node(&ca, "node.example", BuiltIn::Off).unwrap();
    let (bound, _dir) = node(&ca, "node.example a.nodes.example", BuiltIn::Off).unwrap();
    assert!(connect(&shared, &bound, Some("c")).await.1.is_ok());
    assert!(connect(&bound, &shared, Some("a")).await.1.is_ok());
    assert!(connect(&bound, &shared, Some("c")).await.1.unwrap_err().contains("unexpected node"));
}

#[tokio::test]
async fn client_accepts_only_the_nodes_that_it_was_given() {
    let ca = Authority::new("one");
    let (server, _dir) = node(&ca, "node.example", BuiltIn::Off).unwrap();
    let dir = TlsDir::new(&issue(&ca, "gateway.example"), &ca.pem);
    let client = |nodes: &[&str]| {
        let nodes = Vec::from_iter(nodes.iter().map(|text| text.parse::<Pattern>().unwrap()));
        Tls::client(Arc::new(Tcp), dir.files(), &nodes).unwrap()
    };
    assert!(connect(&server, &client(&["other.example", "node.*"]), None).await.1.is_ok());
    for (nodes, cause) in [(&["other.example"][..], "matches no node identity"), (&[][..], "the host 127.0.0.1")] {
        let message = connect(&server, &client(nodes), None).await.1.unwrap_err();
        assert!(message.contains(cause) && message.contains("--server-identity"), "{message}");
    }
}

#[test]
fn invalid_patterns_are_explained() {
    for (text, cause) in [
        ("", "each label"),
        ("node.example:7400", "no port"),
        ("10.0.0.1", "IP addresses"),
        ("node-*.example", "whole segment"),
        ("{name}.{name}.example", "only once"),
        ("https://example.org/a", "spiffe://"),
        ("spiffe://*/a", "trust domain"),
        ("spiffe://Example.org/a", "trust domain"),
        ("spiffe://example.org", "needs a path"),
        ("spiffe://example.org/a//b", "path segment"),
        ("a".repeat(2_049).as_str(), "longer than 2048"),
    ] {
        let message = text.parse::<Pattern>().unwrap_err();
        assert!(message.contains(cause), "{text}: {message}");
    }
}
