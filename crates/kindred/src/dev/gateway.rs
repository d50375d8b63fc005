//! The public gateway of `kindred dev`, which also serves the demo app.

use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use futures::FutureExt as _;
use futures::future::LocalBoxFuture;
use kindred_core::env::Env;
use kindred_gateway::{AllowedOrigin, Config, GatewayName, LinkUrl, Ownership, PublicGateway, demo};
use kindred_launcher::cluster::Cluster;
use kindred_process::output::Exit;
use tokio::net::TcpListener;

use super::lan::{Lan, LanListener};
use super::ports::{PortArgs, Ports};

/// Keeps the gateway's address in `--data`. A browser stores its device key per origin, which includes the port.
const ADDRESS_FILE: &str = "public-address";

#[derive(Debug, clap::Args)]
#[command(next_help_heading = "Public gateway")]
pub(super) struct GatewayArgs {
    /// Port for the demo app and the SDK; 0 picks a free one [default: 7480 if it is free].
    #[arg(long, value_name = "PORT")]
    public_port: Option<u16>,
    /// Other origins whose pages may call the gateway, comma-separated.
    #[arg(long, value_name = "ORIGIN", value_delimiter = ',', default_value = "http://localhost:*,http://127.0.0.1:*")]
    allow_origin: Vec<AllowedOrigin>,
    /// Accept session tokens without a DPoP proof.
    #[arg(long)]
    allow_bearer_tokens: bool,
    /// The default.
    #[arg(long = "require-dpop", hide = true, conflicts_with = "allow_bearer_tokens")]
    _require_dpop: bool,
    /// Make QR codes HTTPS links to this URL, with the payload in the fragment [default with --lan: the phone page].
    #[arg(long, value_name = "URL")]
    link_url: Option<LinkUrl>,
    /// Serve the demo app's bundle from this directory instead of the embedded one.
    #[arg(long, value_name = "DIR")]
    demo_assets: Option<PathBuf>,
}

/// Where devices reach the gateway.
pub(super) struct Endpoints {
    /// The URL on loopback.
    pub(super) url: String,
    pub(super) lan: Option<Lan>,
}

impl GatewayArgs {
    /// Checks the flags and binds the port, so that a mistake is reported before any node starts.
    pub(super) async fn listen(
        &self,
        ports: &mut Ports,
        port_args: &PortArgs,
        data: Option<&Path>,
    ) -> anyhow::Result<TcpListener> {
        if let Some(dir) = self.demo_assets.as_ref().filter(|dir| !dir.join("index.html").is_file()) {
            return Err(Exit::usage(format!("--demo-assets {}: it has no index.html; run `make web`", dir.display())));
        }
        let stored = data.and_then(|data| std::fs::read_to_string(data.join(ADDRESS_FILE)).ok());
        let port = ports.public(self.public_port, port_args, stored.as_deref().map(str::trim))?;
        TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await.with_context(|| format!("listen on port {port}"))
    }

    /// Returns the gateway's endpoints and the future that serves it.
    pub(super) fn start(
        self,
        listener: TcpListener,
        lan: Option<LanListener>,
        cluster: &Cluster,
        data: Option<&Path>,
        env: &Env,
    ) -> anyhow::Result<(Endpoints, LocalBoxFuture<'static, ()>)> {
        let address = listener.local_addr()?;
        if let Some(file) = data.map(|data| data.join(ADDRESS_FILE)) {
            std::fs::write(&file, address.to_string()).with_context(|| format!("write {}", file.display()))?;
        }
        let url = format!("http://localhost:{}", address.port());
        let mut config =
            Config { origins: self.allow_origin, link_url: self.link_url, ..Config::new(Ownership::Development) };
        config.dpop.required = !self.allow_bearer_tokens;
        config.release = kindred_gateway_cli::release(&crate::build());
        config.has_status_page = true;
        // Both listeners get the same routes, and so share the relay's blobs.
        let routes = demo::router(env, self.demo_assets.as_deref());
        let serve = |config: Config, listener: TcpListener| {
            let config = Config { name: GatewayName::of_host("dev", listener.local_addr()?.port().into()), ..config };
            let gateway = PublicGateway::new(config, cluster.net.clone(), &cluster.gateways(), env)?;
            gateway.set_token_check(|_| true);
            anyhow::Ok(gateway.serve(listener, routes.clone(), std::future::pending()))
        };
        let Some(lan) = lan else { return Ok((Endpoints { url, lan: None }, serve(config, listener)?.boxed_local())) };

        let (lan_listener, lan) = lan.prepare(&cluster.root, env)?;
        if config.link_url.is_none() {
            config.link_url = Some(lan.phone_url().parse::<LinkUrl>().map_err(Exit::usage)?);
        }
        // Otherwise the phone would warn that the browser on localhost is on another network.
        config.loopback_alias = Some(lan.ip());
        let secure = serve(Config { tls: Some(lan.tls_files()), ..config.clone() }, lan_listener)?;
        let both = futures::future::join(serve(config, listener)?, secure).map(drop);
        Ok((Endpoints { url, lan: Some(lan) }, both.boxed_local()))
    }
}
