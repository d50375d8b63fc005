//! What `kindred setup` and `kindred agent` share: a machine's settings, files and certificates.
//!
//! Setup runs as root and writes /etc/kindred. The agent is unprivileged, and writes only its own directory. They
//! communicate through files in that directory, so either can be interrupted and run again.

pub mod authority;
pub mod backup_disk;
pub mod bundle;
pub mod cluster;
pub mod files;
pub mod invitation;
pub mod layout;
pub mod limits;
pub mod program;

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use kindred_process::output::Exit;
use serde::{Deserialize, Serialize};

use self::layout::Layout;

/// The version of deployment.json, of the recovery file and of the invitation protocol. New fields need defaults.
pub const FORMAT: u32 = 4;

/// The answers from which setup writes every other file.
#[derive(Clone, Serialize, Deserialize)]
pub struct Deployment {
    pub format: u32,
    pub shared: SharedSettings,
    pub machine: MachineSettings,
}

/// The settings that a machine inherits when it joins or is restored.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub struct SharedSettings {
    pub domain: String,
    pub issuer: String,
    pub jwks: String,
    pub audience: String,
    pub account_claim: String,
    pub origins: Vec<String>,
    pub webhook: Option<String>,
    pub oidc_domain: Option<String>,
    pub oidc_redirect_uris: Vec<String>,
    /// The cluster may have added more since.
    pub regions: Vec<String>,
    /// `None` is a directory on each machine.
    pub backup: Option<String>,
    /// Whether the backups may be on the machine's own disk. Omitted if false, so that an upgrade changes no file.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub accepts_local_backups: bool,
    pub backup_interval_s: u64,
    pub backup_keep: u32,
    pub idle_sweep: bool,
    pub certificate_lifetime_s: u64,
    pub supervisor: Supervisor,
    /// `None` follows the version of the program.
    pub image: Option<String>,
    pub proxy: Proxy,
    pub trusted_proxies: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "snake_case")]
pub enum Supervisor {
    /// systemd units.
    Systemd,
    /// A file for Docker Compose.
    Compose,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "snake_case")]
pub enum Proxy {
    /// Caddy, which gets the certificate by itself.
    Caddy,
    /// Your own proxy or load balancer.
    Own,
}

#[derive(Clone, Serialize, Deserialize)]
pub struct MachineSettings {
    pub name: String,
    pub region: String,
    pub zone: String,
    /// Where other machines reach this one.
    pub private_address: Option<IpAddr>,
    /// The first of the [`Port`]s.
    pub port: u16,
    pub gateway_listen: Option<SocketAddr>,
    pub backend_listen: Option<SocketAddr>,
    pub runs_oidc: bool,
    /// The nodes through which this machine joined; empty on the first machine.
    pub peers: BTreeMap<String, String>,
    /// The id of the invitation with which it joined.
    pub invitation: Option<String>,
}

/// A listener, as its distance from the machine's first port.
#[derive(Clone, Copy)]
pub enum Port {
    Client = 0,
    Peer = 1,
    NodeMetrics = 2,
    Invitations = 3,
    Backend = 4,
    GatewayMetrics = 5,
    ProbeMetrics = 6,
    AgentMetrics = 7,
    Gateway = 80,
    Oidc = 100,
}

impl MachineSettings {
    /// The address on which `port` always listens.
    pub fn listen(&self, port: Port) -> SocketAddr {
        let default = SocketAddr::from((Ipv4Addr::LOCALHOST, self.port.saturating_add(port as u16)));
        match port {
            Port::Backend => self.backend_listen.unwrap_or(default),
            Port::Gateway => self.gateway_listen.unwrap_or(default),
            // One proxy serves both.
            Port::Oidc => SocketAddr::new(self.listen(Port::Gateway).ip(), default.port()),
            _ => default,
        }
    }

    /// The address of `port` for processes on this machine.
    pub fn local(&self, port: Port) -> SocketAddr {
        let listen = self.listen(port);
        if listen.ip().is_unspecified() { (Ipv4Addr::LOCALHOST, listen.port()).into() } else { listen }
    }

    /// The address of `port` for other machines.
    pub fn advertised(&self, port: Port) -> SocketAddr {
        let local = self.local(port);
        SocketAddr::new(self.private_address.unwrap_or(local.ip()), local.port())
    }
}

/// What remains to be done before a machine is a full member.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PendingStep {
    /// The agent forms a new cluster.
    Form,
    /// Setup writes the backup into the data directory. Nothing may start before that.
    Restore,
    /// The agent makes this machine the cluster's only one.
    TakeOver,
    /// The agent adapts the cluster to its new machine.
    Join,
}

impl Deployment {
    pub fn find(layout: &Layout) -> anyhow::Result<Option<Self>> {
        let found: Option<Self> = files::read_json(&layout.deployment()).map_err(Exit::usage)?;
        found.as_ref().map_or(Ok(()), |deployment| check_format(deployment.format))?;
        Ok(found)
    }

    pub fn load(layout: &Layout) -> anyhow::Result<Self> {
        Self::find(layout)?.ok_or_else(|| {
            let path = layout.deployment();
            Exit::usage(format!("{} does not exist; run `kindred setup` first, or check --root", path.display()))
        })
    }

    pub fn runs_oidc(&self) -> bool {
        self.machine.runs_oidc && self.shared.oidc_domain.is_some()
    }
}

impl SharedSettings {
    pub fn url(&self) -> String {
        format!("https://{}", self.domain)
    }

    pub fn backup_location(&self, layout: &Layout) -> String {
        self.backup.clone().unwrap_or_else(|| layout.path("var/backups/kindred").display().to_string())
    }

    /// `None` for a bucket.
    pub fn backup_directory(&self, layout: &Layout) -> Option<String> {
        Some(self.backup_location(layout)).filter(|location| location.starts_with('/'))
    }
}

pub fn check_format(format: u32) -> anyhow::Result<()> {
    if format > FORMAT {
        return Err(Exit::usage(format!("this deployment is from a newer release (format {format}); upgrade Kindred")));
    }
    Ok(())
}

pub fn now_s() -> u64 {
    kindred_client::env::real().clock.wall_ms() / 1_000
}
