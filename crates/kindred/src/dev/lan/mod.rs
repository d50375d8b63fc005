//! `kindred dev --lan`: a second listener of the public gateway, for a real phone. It uses HTTPS, because browsers
//! offer WebCrypto and the camera only to secure pages. Nothing else of the cluster leaves loopback.

use std::io::IsTerminal as _;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;

use anyhow::Context as _;
use kindred_config::certificates::self_signed::SelfSigned;
use kindred_core::env::Env;
use kindred_device_cli::companion::qr;
use kindred_gateway::TlsFiles;
use kindred_process::interfaces::{self, Host, InterfaceAddress};
use kindred_process::output::{Exit, fields};
use serde_json::{Value, json};
use tokio::net::TcpListener;

use super::ports::PortArgs;

const DEFAULT_PORT: u16 = 7443;
/// Holds the certificate and the address, inside the cluster's directory.
const DIRECTORY: &str = "lan";
/// A browser stores its device key per origin, which includes the address and the port.
const ADDRESS_FILE: &str = "address";

#[derive(Debug, clap::Args)]
#[command(next_help_heading = "A real phone")]
pub(super) struct LanArgs {
    /// Also serve the public gateway and the demo app to the local network, over HTTPS.
    ///
    /// Anyone on that network can then register or take over any account. ADDRESS is an IP address of this machine, by
    /// default its private IPv4 address. The certificate is self-signed, and --data keeps it.
    #[arg(long, value_name = "ADDRESS", value_parser = interfaces::parse)]
    lan: Option<Option<IpAddr>>,
    /// Port for --lan; 0 picks a free one [default: 7443 if it is free].
    #[arg(long, value_name = "PORT", requires = "lan")]
    lan_port: Option<u16>,
}

impl LanArgs {
    /// Chooses the address and binds the port, so that a mistake is reported before any node starts.
    pub(super) async fn listen(&self, ports: &PortArgs, data: Option<&Path>) -> anyhow::Result<Option<LanListener>> {
        let Some(named) = self.lan else { return Ok(None) };
        let stored =
            data.and_then(|data| kindred_process::text_file::read(&data.join(DIRECTORY).join(ADDRESS_FILE)).ok());
        let stored = stored.and_then(|text| text.trim().parse::<SocketAddr>().ok());
        let host = Host::inspect().context("--lan: cannot list the network interfaces")?;
        let address = match named {
            Some(ip) => host.find(ip),
            None => host.choose(stored.map(|stored| stored.ip())),
        };
        let address = address.map_err(Exit::usage)?.clone();
        let ip = address.ip;
        let bind = async |port: u16| {
            TcpListener::bind((ip, port)).await.map_err(|error| {
                anyhow::anyhow!(
                    "--lan: cannot listen on {}: {error}; stop the program that listens there, or choose another port \
                     with --lan-port",
                    SocketAddr::new(ip, port)
                )
            })
        };
        let listener = match (self.lan_port, stored) {
            (Some(port), _) => bind(port).await?,
            (None, _) if ports.picks_free_ports() => bind(0).await?,
            (None, Some(stored)) => bind(stored.port()).await?,
            (None, None) => match bind(DEFAULT_PORT).await {
                Ok(listener) => listener,
                Err(_) => bind(0).await?,
            },
        };
        Ok(Some(LanListener { listener, address }))
    }
}

/// A bound port that is not served yet.
pub(super) struct LanListener {
    listener: TcpListener,
    address: InterfaceAddress,
}

impl LanListener {
    /// Provides the certificate and stores the address, both in the cluster's directory `root`.
    pub(super) fn prepare(self, root: &Path, env: &Env) -> anyhow::Result<(TcpListener, Lan)> {
        let dir = std::path::absolute(root.join(DIRECTORY))?;
        let socket = self.listener.local_addr()?;
        let certificate = SelfSigned::load_or_issue(&dir, socket.ip(), env.clock.wall_ms())?;
        let file = dir.join(ADDRESS_FILE);
        std::fs::write(&file, socket.to_string()).with_context(|| format!("write {}", file.display()))?;
        Ok((self.listener, Lan { address: self.address, url: format!("https://{socket}"), certificate }))
    }
}

/// How a phone reaches the gateway.
pub(super) struct Lan {
    address: InterfaceAddress,
    url: String,
    certificate: SelfSigned,
}

impl Lan {
    pub(super) fn ip(&self) -> IpAddr {
        self.address.ip
    }

    pub(super) fn phone_url(&self) -> String {
        format!("{}/phone", self.url)
    }

    pub(super) fn tls_files(&self) -> TlsFiles {
        TlsFiles { certificate: self.certificate.certificate.clone(), key: self.certificate.key.clone() }
    }

    pub(super) fn json(&self) -> Value {
        json!({
            "url": self.url, "phone_url": self.phone_url(), "address": self.address.ip.to_string(),
            "interface": self.address.interface, "certificate": self.certificate.certificate,
            "certificate_sha256": self.certificate.fingerprint,
        })
    }

    pub(super) fn warning(&self) -> String {
        let (who, advice) = match self.address.is_public() {
            true => ("on the internet", "That address is public, so restrict it with a firewall"),
            false => ("on this network", "Use a network that you trust"),
        };
        format!(
            "WARNING: Registration is open at {}.\n\
             Anyone {who} can register or take over any account.\n\
             {advice}, and keep real data out of this cluster.",
            self.url
        )
    }

    pub(super) fn instructions(&self) -> anyhow::Result<String> {
        let url = self.phone_url();
        let code = if std::io::stdout().is_terminal() { qr::draw_in_colour(&url)? } else { qr::draw(&url)? + "\n" };
        let certificate = fields(&[
            ("  certificate", self.certificate.certificate.display().to_string()),
            ("  SHA-256", self.certificate.fingerprint.clone()),
        ]);
        Ok(format!(
            "To use a real phone, join the network of {} and scan this code, or open {url}\n{code}\
             The browser warns that the connection is not private, because the certificate is self-signed.\n\
             In Chrome, choose Advanced, then Proceed. In Safari, choose Show Details, then visit this website.\n\
             {certificate}\
             If the page does not load, check this machine's firewall. Guest networks also often block it.\n\n{}",
            self.address,
            console::style(self.warning()).red().bold()
        ))
    }
}
