//! Refused certificates, and trust files that list each machine's intermediate CA, over real sockets.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use kindred_core::cluster::trust::CertificateId;
use kindred_core::crypto::canonical::sha256;
use kindred_test_support::fuzz;
use kindred_wire::net::{Net, Stream, Tcp};
use kindred_wire::tls::{Files, ReloadOutcome, Tls, key_fingerprint, parse_certificate_id};
use rcgen::PublicKeyData as _;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use crate::support::{Authority, CertAndKey, TlsDir, expires_in};

const A: &str = "spiffe://kindred/t/node/a";
const B: &str = "spiffe://kindred/t/node/b";

fn machine(root: &Authority) -> Authority {
    root.intermediate(|params| {
        params.not_before = rcgen::date_time_ymd(2000, 1, 1);
        params.not_after = rcgen::date_time_ymd(9999, 12, 31) + Duration::from_secs(86_399);
    })
}

/// Loads the key, the leaf and `chain` from one file.
fn load(leaf: &CertAndKey, chain: &str, trust: &str) -> (Tls, TlsDir) {
    let dir = TlsDir::new(&CertAndKey { pem: format!("{}{}{chain}", leaf.key, leaf.pem), key: String::new() }, trust);
    (Tls::new(Arc::new(Tcp), Files { key: dir.files().certificate, ..dir.files() }).unwrap(), dir)
}

fn der(pem: &str) -> Vec<u8> {
    CertificateDer::from_pem_slice(pem.as_bytes()).unwrap().to_vec()
}

fn key(pem: &str) -> CertificateId {
    CertificateId::of_key(key_fingerprint(&der(pem)).unwrap())
}

/// Returns the server's end and the client's.
async fn connect(server: &Tls, client: &Tls) -> [io::Result<Stream>; 2] {
    let mut listener = server.listen("127.0.0.1:0".into()).await.unwrap();
    let dial = client.dial(listener.local_addr().unwrap());
    let accept = async {
        let stream = listener.accept().await?;
        listener.secure(stream).await
    };
    tokio::join!(accept, dial).into()
}

#[tokio::test]
async fn a_refusal_closes_and_prevents_only_its_own_connections() {
    let root = Authority::new("root");
    let [kept, stolen] = [&root; 2].map(machine);
    let leaf = stolen.issue_with(&[B], |params| {
        params.subject_alt_names.push(rcgen::SanType::DnsName("B.example".try_into().unwrap()));
    });
    let machines = format!("{}{}", kept.pem, stolen.pem);
    for (id, chain, trust) in [
        (CertificateId::new(B), &*stolen.pem, &root.pem),
        (parse_certificate_id("b.EXAMPLE.").unwrap(), &stolen.pem, &root.pem),
        (key(&leaf.pem), &stolen.pem, &root.pem),
        (key(&stolen.pem), &stolen.pem, &root.pem),
        (key(&stolen.pem), &stolen.pem, &machines),
        (key(&stolen.pem), "", &machines),
    ] {
        let (node, dir) = load(&kept.issue(&[A]), &kept.pem, trust);
        let (thief, _dir) = load(&leaf, chain, trust);
        let (bystander, _dir) = load(&kept.issue(&[A]), &machines, trust);
        let [accepted, _client] = connect(&node, &thief).await.map(Result::unwrap);
        let [_server, dialled] = connect(&thief, &node).await.map(Result::unwrap);
        let [mut receiver, mut sender] = connect(&node, &bystander).await.map(Result::unwrap);
        let idle = [accepted, dialled].map(|mut stream| tokio::spawn(async move { stream.read_u8().await }));
        tokio::task::yield_now().await;
        let assert_refused = |error: io::Error| assert!(error.to_string().contains(&format!("see {id}")), "{error}");

        node.set_refused([id.clone()].into());
        for read in idle {
            assert_refused(tokio::time::timeout(Duration::from_secs(60), read).await.unwrap().unwrap().unwrap_err());
        }
        std::fs::write(dir.files().trust, trust.repeat(2)).unwrap();
        assert_eq!(node.reload().unwrap(), ReloadOutcome::Taken);
        let [accepted, _] = connect(&node, &thief).await;
        let [_, dialled] = connect(&thief, &node).await;
        assert_refused(accepted.err().unwrap());
        assert_refused(dialled.err().unwrap());
        sender.write_u8(7).await.unwrap();
        sender.flush().await.unwrap();
        assert_eq!(receiver.read_u8().await.unwrap(), 7);

        thief.set_refused([id].into());
        assert!(thief.unready_reason().is_some() && node.unready_reason().is_none());
        node.set_refused([].into());
        assert!(connect(&node, &thief).await.iter().all(Result::is_ok));
    }
}

#[tokio::test]
async fn only_listed_machines_are_trusted() {
    let root = Authority::new("root");
    let [first, second] = [&root; 2].map(machine);
    let both = format!("{}{}", second.pem, first.pem);
    let at_a_third_of_its_life = first.issue_with(&[A], |params| {
        expires_in(400)(params);
        params.not_before = params.not_after - Duration::from_secs(600);
    });
    let (node, dir) = load(&at_a_third_of_its_life, &first.pem, &first.pem);
    let (peer, _dir) = load(&second.issue(&[B]), &second.pem, &both);
    let (root_holder, _dir) = load(&root.issue(&[B]), &root.pem, &root.pem);
    for trust in [&first.pem, &both, &first.pem] {
        std::fs::write(dir.files().trust, trust).unwrap();
        node.reload().unwrap();
        assert_eq!(connect(&node, &peer).await[0].is_ok(), *trust == both);
        assert!(connect(&node, &root_holder).await[0].is_err());
        assert_eq!(node.expiry_warning(), None);
        assert!(!node.certificate_expiry().unwrap().is_due);
    }
}

#[test]
fn a_fingerprint_is_the_digest_of_the_public_key() {
    let leaf = Authority::new("root").issue(&[A]);
    let public = rcgen::KeyPair::from_pem(&leaf.key).unwrap().subject_public_key_info();
    assert_eq!(key_fingerprint(&der(&leaf.pem)), Ok(sha256(&[&public])));
}

#[test]
fn ids_have_one_canonical_form() {
    let fingerprint = format!("SHA256{}", ":AB".repeat(32));
    assert_eq!(parse_certificate_id(&fingerprint).unwrap().to_string(), format!("sha256:{}", "ab".repeat(32)));
    for text in ["", "*.example", "{name}.example", "sha256:ab", "10.0.0.1", "a.example:7400", "node/a"] {
        assert!(parse_certificate_id(text).is_err(), "{text}");
    }
    fuzz::run_text(1, &[A, "A.example.", &fingerprint], 2_000, |text| {
        let Ok(id) = parse_certificate_id(text) else { return };
        assert_eq!(parse_certificate_id(&id.to_string()), Ok(id));
    });
}
