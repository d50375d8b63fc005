//! A certificate authority (CA) for local clusters and manual deployments. One directory holds the CA and certificates
//! for the nodes, a gateway and an operator.

pub mod managed;
pub mod self_signed;

use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail};
use kindred_core::env::Env;
use kindred_process::output::{self, Exit, Output};
use kindred_wire::caller::Role;
use kindred_wire::tls::{Files, Identity, Pattern, shared_node_id};
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, SanType,
};
use serde_json::json;
use time::{Duration, OffsetDateTime};

pub const TRUST_DOMAIN: &str = "dev";
const AUTHORITY: &str = "ca";
const AUTHORITY_DAYS: i64 = 3_650;
const CERTIFICATE_DAYS: i64 = 365;

/// Returns the TLS file paths of `subject`: a node name, `gateway` or `operator`.
pub fn files(dir: &Path, subject: &str) -> Files {
    Files { certificate: pem(dir, subject), key: key(dir, subject), trust: pem(dir, AUTHORITY) }
}

/// Returns the TLS files of `role` in `dir`, in whichever layout it has.
pub fn find(dir: &Path, role: Role) -> Files {
    let layouts = [files(dir, role.name()), Files::in_directory(&dir.join(role.name())), Files::in_directory(dir)];
    layouts.into_iter().find(|files| files.certificate.exists()).unwrap_or_else(|| files(dir, role.name()))
}

/// Replaces the files of a directory with those given one by one. `None` if a file is in neither.
pub fn override_files(base: Option<Files>, [certificate, key, trust]: [&Option<PathBuf>; 3]) -> Option<Files> {
    let base = base.as_ref();
    Some(Files {
        certificate: certificate.as_ref().or(base.map(|files| &files.certificate))?.clone(),
        key: key.as_ref().or(base.map(|files| &files.key))?.clone(),
        trust: trust.as_ref().or(base.map(|files| &files.trust))?.clone(),
    })
}

fn pem(dir: &Path, subject: &str) -> PathBuf {
    dir.join(format!("{subject}.pem"))
}

fn key(dir: &Path, subject: &str) -> PathBuf {
    dir.join(format!("{subject}.key"))
}

#[derive(clap::Args)]
pub struct Args {
    /// Output directory. An existing CA is reused; all other certificates are reissued.
    #[arg(long, value_name = "DIR")]
    out: PathBuf,
    /// Node names, comma-separated. Required, except with `--layout kubernetes`.
    #[arg(long, value_delimiter = ',', required_unless_present = "layout")]
    nodes: Vec<String>,
    /// DNS names or IP addresses that the nodes' certificates name besides localhost; repeatable or comma-separated.
    ///
    /// Add them for clients that verify the host name. Kindred's own clients verify the node's SPIFFE ID instead.
    #[arg(long, value_name = "NAME", value_delimiter = ',', value_parser = parse_host)]
    dns: Vec<SanType>,
    /// How the files are arranged.
    #[arg(long, value_enum, default_value_t)]
    layout: Layout,
    /// Trust domain of the certificate identities.
    #[arg(long, default_value = TRUST_DOMAIN)]
    trust_domain: String,
    /// Output format.
    #[arg(long, value_enum, default_value_t)]
    output: Output,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
enum Layout {
    /// NAME.pem and NAME.key for each node, `gateway` and `operator`.
    #[default]
    Flat,
    /// The directories node, gateway and operator, each with tls.crt, tls.key and ca.crt. All nodes share one
    /// certificate.
    Kubernetes,
}

fn parse_host(text: &str) -> Result<SanType, String> {
    let text = text.trim();
    if let Ok(address) = text.trim_matches(['[', ']']).parse() {
        return Ok(SanType::IpAddress(address));
    }
    let invalid = || "expected a DNS name without a port, such as kindred.prod.svc or *.kindred.prod.svc".to_owned();
    let name = text.parse::<Pattern>().map_err(|_| invalid())?.to_string();
    let literal = name.strip_prefix("*.").unwrap_or(&name);
    if literal.contains(['*', '{', '/']) || name.len() > 253 || name.split('.').any(|label| label.len() > 63) {
        return Err(invalid());
    }
    name.try_into().map(SanType::DnsName).map_err(|_| invalid())
}

pub fn run(args: &Args) -> anyhow::Result<()> {
    let out = args.out.display();
    let is_flat = args.layout == Layout::Flat;
    let subjects = match (is_flat, args.nodes.is_empty()) {
        (true, true) => return Err(Exit::usage("--layout flat needs --nodes")),
        (true, false) => flat_subjects(&args.out, &args.trust_domain, &args.nodes)?,
        (false, true) => kubernetes_subjects(&args.out, &args.trust_domain)?,
        (false, false) => {
            return Err(Exit::usage("with --layout kubernetes all nodes share a certificate; omit --nodes"));
        }
    };
    issue_all(&args.out, &subjects, &args.dns, &kindred_client::env::real())?;
    if args.output == Output::Json {
        let subjects: Vec<_> = subjects.iter().map(|subject| &subject.name).collect();
        return output::json(&json!({ "out": args.out, "trust_domain": args.trust_domain, "holders": subjects }));
    }
    if is_flat {
        let nodes = args.nodes.join(", ");
        println!("{out}: wrote certificates for {nodes}, gateway, operator; the CA certificate is ca.pem");
        println!("They last a year. Keep ca.key, the CA's private key, out of the cluster.");
    } else {
        println!("{out}: wrote node/, gateway/ and operator/, each with tls.crt, tls.key and ca.crt");
        println!("Give each directory only to its role. Keep ca.key, the CA's private key, out of the cluster.");
    }
    Ok(())
}

/// Creates the CA if it is missing and reissues all other certificates.
pub fn generate(dir: &Path, trust_domain: &str, nodes: &[String], env: &Env) -> anyhow::Result<()> {
    issue_all(dir, &flat_subjects(dir, trust_domain, nodes)?, &[], env)
}

/// A certificate to issue.
struct Subject {
    name: String,
    role: Role,
    spiffe_id: String,
    files: Files,
}

impl Subject {
    fn new(trust_domain: &str, role: Role, name: &str, files: Files) -> anyhow::Result<Self> {
        let identity = Identity::new(trust_domain, role, name);
        let identity = identity.with_context(|| format!("invalid trust domain `{trust_domain}` or name `{name}`"))?;
        Ok(Self { name: name.to_owned(), role, spiffe_id: identity.to_string(), files })
    }
}

fn flat_subjects(dir: &Path, trust_domain: &str, nodes: &[String]) -> anyhow::Result<Vec<Subject>> {
    if let Some(name) = nodes.iter().find(|name| [AUTHORITY, "gateway", "operator"].contains(&name.as_str())) {
        bail!("node name `{name}` is reserved for another certificate; choose a different name");
    }
    let nodes = nodes.iter().map(|name| (Role::Node, name.as_str()));
    let all = nodes.chain([(Role::Gateway, "gateway"), (Role::Operator, "operator")]);
    all.map(|(role, name)| Subject::new(trust_domain, role, name, files(dir, name))).collect()
}

fn kubernetes_subjects(dir: &Path, trust_domain: &str) -> anyhow::Result<Vec<Subject>> {
    let subject =
        |role: Role| Subject::new(trust_domain, role, role.name(), Files::in_directory(&dir.join(role.name())));
    let node = Subject { spiffe_id: shared_node_id(trust_domain), ..subject(Role::Node)? };
    Ok(vec![node, subject(Role::Gateway)?, subject(Role::Operator)?])
}

fn issue_all(dir: &Path, subjects: &[Subject], hosts: &[SanType], env: &Env) -> anyhow::Result<()> {
    let now = i64::try_from(env.clock.wall_ms() / 1_000)?;
    let now = OffsetDateTime::from_unix_timestamp(now)?;
    let issuer = load_or_create_authority(dir, now)?;
    let authority = pem(dir, AUTHORITY);
    for subject in subjects {
        if subject.files.trust != authority {
            let text =
                kindred_process::text_file::read_lossy(&authority).with_context(|| authority.display().to_string())?;
            write_atomically(&subject.files.trust, &text, 0o644)?;
        }
        issue(subject, hosts, &issuer, now)?;
    }
    Ok(())
}

fn load_or_create_authority(dir: &Path, now: OffsetDateTime) -> anyhow::Result<Issuer<'static, KeyPair>> {
    let mut params = CertificateParams::default();
    params.distinguished_name = name("Kindred development authority");
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    (params.not_before, params.not_after) = (now - Duration::days(1), now + Duration::days(AUTHORITY_DAYS));
    let path = key(dir, AUTHORITY);
    if path.exists() && pem(dir, AUTHORITY).exists() {
        // An issuer is defined by its name and key, and both match the existing CA certificate.
        let read = || anyhow::Ok(KeyPair::from_pem(&kindred_process::text_file::read_lossy(&path)?)?);
        let pair = read().with_context(|| format!("cannot read the CA's private key {}", path.display()))?;
        return Ok(Issuer::new(params, pair));
    }
    let pair = KeyPair::generate()?;
    write_atomically(&path, &pair.serialize_pem(), 0o600)?;
    write_atomically(&pem(dir, AUTHORITY), &params.self_signed(&pair)?.pem(), 0o644)?;
    Ok(Issuer::new(params, pair))
}

fn issue(
    subject: &Subject,
    hosts: &[SanType],
    issuer: &Issuer<'static, KeyPair>,
    now: OffsetDateTime,
) -> anyhow::Result<()> {
    let mut params = CertificateParams::default();
    params.distinguished_name = name(&subject.name);
    params.subject_alt_names = vec![SanType::URI(subject.spiffe_id.clone().try_into()?)];
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    params.use_authority_key_identifier_extension = true;
    if subject.role == Role::Node {
        params.extended_key_usages.push(ExtendedKeyUsagePurpose::ServerAuth);
        // Kindred verifies nodes by their identity URI, but other gRPC clients verify the host name.
        params.subject_alt_names.push(SanType::DnsName("localhost".to_owned().try_into()?));
        params.subject_alt_names.push(SanType::IpAddress([127, 0, 0, 1].into()));
        params.subject_alt_names.push(SanType::IpAddress(std::net::Ipv6Addr::LOCALHOST.into()));
        params.subject_alt_names.extend_from_slice(hosts);
    }
    (params.not_before, params.not_after) = (now - Duration::days(1), now + Duration::days(CERTIFICATE_DAYS));
    let pair = KeyPair::generate()?;
    let certificate = params.signed_by(&pair, issuer)?;
    write_atomically(&subject.files.key, &pair.serialize_pem(), 0o600)?;
    write_atomically(&subject.files.certificate, &certificate.pem(), 0o644)
}

fn name(common: &str) -> DistinguishedName {
    let mut name = DistinguishedName::new();
    name.push(DnType::OrganizationName, "Kindred");
    name.push(DnType::CommonName, common);
    name
}

fn write_atomically(path: &Path, text: &str, mode: u32) -> anyhow::Result<()> {
    let dir = path.parent().context("certificate path has no parent directory")?;
    let write = || std::fs::create_dir_all(dir).and_then(|()| kindred_process::files::replace(path, text, mode));
    write().with_context(|| format!("cannot write {}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn authority_key_is_reused_however_it_was_saved() {
        let dir = tempfile::tempdir().unwrap();
        let load = || load_or_create_authority(dir.path(), OffsetDateTime::UNIX_EPOCH);
        let path = key(dir.path(), AUTHORITY);
        let text = load().unwrap().key().serialize_pem();
        for bytes in kindred_test_support::saved_forms(&text) {
            std::fs::write(&path, bytes).unwrap();
            assert_eq!(load().unwrap().key().serialize_pem(), text);
        }
        std::fs::write(&path, "").unwrap();
        assert!(load().err().unwrap().to_string().contains("ca.key"));
    }
}
