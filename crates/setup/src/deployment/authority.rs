//! The certificates of a deployment (docs/design/security.md).
//!
//! ```text
//!   root CA ─► one CA for each machine ─► that machine's node, gateway and operator
//! ```
//!
//! Renewal thus needs no other machine, and works after any time without power. The CAs never expire: a machine's is
//! trusted exactly while the cluster lists it, and no Kindred process trusts the root.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use anyhow::Context as _;
use kindred_core::crypto::canonical::sha256;
use kindred_core::id::hex;
use kindred_wire::caller::Role;
use kindred_wire::tls::Identity;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PublicKeyData, SanType, SignatureAlgorithm,
};
use rustls::pki_types::DnsName;
use time::OffsetDateTime;

use super::files::{self, Access};
use super::layout::Layout;
use super::limits::DAY_SECONDS;
use super::{Deployment, Port};

const TRUST_DOMAIN: &str = "cluster";

/// The public half of a machine's P-256 key.
pub struct PublicKey<'a>(pub &'a [u8]);

impl PublicKeyData for PublicKey<'_> {
    fn der_bytes(&self) -> &[u8] {
        self.0
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        &rcgen::PKCS_ECDSA_P256_SHA256
    }
}

/// Returns the certificate and the key, as PEM.
pub fn create_root() -> anyhow::Result<(String, String)> {
    let key = KeyPair::generate()?;
    Ok((root_params(&key).self_signed(&key)?.pem(), key.serialize_pem()))
}

/// Returns the certificate of a machine's CA, as DER.
pub fn certify_machine(root_key: &str, key: &impl PublicKeyData) -> anyhow::Result<Vec<u8>> {
    let root_key = KeyPair::from_pem(root_key).context("ca.key")?;
    let root = Issuer::new(root_params(&root_key), root_key);
    Ok(machine_params(key).signed_by(key, &root)?.der().to_vec())
}

pub fn to_pem(certificate: &[u8]) -> String {
    let config = pem::EncodeConfig::new().set_line_ending(pem::LineEnding::LF);
    pem::encode_config(&pem::Pem::new("CERTIFICATE", certificate), config)
}

/// The certificate of this machine's CA, as DER.
pub fn own_certificate(layout: &Layout) -> anyhow::Result<Vec<u8>> {
    let path = layout.machine_certificate();
    Ok(pem::parse(files::read(&path)?).with_context(|| path.display().to_string())?.into_contents())
}

/// Gives the node, the gateway and the operator new keys and certificates.
pub fn renew(layout: &Layout, deployment: &Deployment, now_s: u64) -> anyhow::Result<()> {
    let path = layout.machine_key();
    let machine_key = KeyPair::from_pem(&files::read(&path)?).with_context(|| path.display().to_string())?;
    let issuer = Issuer::new(machine_params(&machine_key), machine_key);
    let chain = to_pem(&own_certificate(layout)?);
    for role in kindred_config::certificates::managed::ROLES {
        let key = KeyPair::generate()?;
        let certificate = leaf_params(deployment, role, now_s)?.signed_by(&key, &issuer)?;
        let text = format!("{}{chain}{}", certificate.pem(), key.serialize_pem());
        // The gateway's file gets the group of its directory.
        let access = if role == Role::Gateway { Access::mode(0o640) } else { Access::PRIVATE };
        files::write(&layout.tls(role).certificate, &text, access)?;
    }
    Ok(())
}

fn root_params(key: &impl PublicKeyData) -> CertificateParams {
    ca_params("root", key, 1)
}

fn machine_params(key: &impl PublicKeyData) -> CertificateParams {
    ca_params("machine", key, 0)
}

/// An issuer is rebuilt from its key alone, so the name must never change.
fn ca_params(kind: &str, key: &impl PublicKeyData, levels_below: u8) -> CertificateParams {
    let mut params = named(&format!("Kindred {kind} {}", hex(&sha256(&[key.der_bytes()]).0[..8])));
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(levels_below));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params.not_before = rcgen::date_time_ymd(2000, 1, 1);
    params.not_after = rcgen::date_time_ymd(9999, 1, 1);
    params
}

fn leaf_params(deployment: &Deployment, role: Role, now_s: u64) -> anyhow::Result<CertificateParams> {
    let name = &deployment.machine.name;
    let identity = Identity::new(TRUST_DOMAIN, role, name).context("the machine's name is invalid")?;
    let mut params = named(name);
    params.subject_alt_names = vec![SanType::URI(identity.to_string().try_into()?)];
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    if role == Role::Node {
        params.extended_key_usages.push(ExtendedKeyUsagePurpose::ServerAuth);
        params.subject_alt_names.extend(backend_hosts(deployment));
    }
    let lifetime_s = deployment.shared.certificate_lifetime_s;
    let clock_skew_s = DAY_SECONDS.min(lifetime_s / 4);
    params.not_before = OffsetDateTime::from_unix_timestamp(now_s.saturating_sub(clock_skew_s).try_into()?)?;
    params.not_after = OffsetDateTime::from_unix_timestamp(now_s.saturating_add(lifetime_s).try_into()?)?;
    Ok(params)
}

/// The hosts under which an app may call the backend API.
fn backend_hosts(Deployment { machine, .. }: &Deployment) -> Vec<SanType> {
    let own = [machine.local(Port::Backend).ip(), machine.advertised(Port::Backend).ip()];
    let mut addresses: Vec<IpAddr> = [[Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()], own].concat();
    addresses.sort();
    addresses.dedup();
    let names = ["localhost", "host.docker.internal", &machine.name];
    let names = names.into_iter().filter(|name| DnsName::try_from(*name).is_ok());
    let names = names.filter_map(|name| name.try_into().ok()).map(SanType::DnsName);
    names.chain(addresses.into_iter().map(SanType::IpAddress)).collect()
}

fn named(common_name: &str) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, common_name);
    params.use_authority_key_identifier_extension = true;
    params
}
