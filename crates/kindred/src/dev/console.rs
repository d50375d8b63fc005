//! The web console of `kindred dev`.

use std::net::Ipv4Addr;

use anyhow::Context as _;
use kindred_console::Console;
use kindred_core::env::Env;
use kindred_launcher::cluster::Cluster;
use kindred_wire::caller::Role;
use tokio::net::TcpListener;

use super::ports::{PortArgs, Ports};

#[derive(Debug, clap::Args)]
#[command(next_help_heading = "Console")]
pub(super) struct ConsoleArgs {
    /// Port for the web console; 0 picks a free one [default: 7490 if it is free].
    #[arg(long, value_name = "PORT")]
    console_port: Option<u16>,
}

impl ConsoleArgs {
    /// Binds the port, so that a mistake is reported before any node starts.
    pub(super) async fn listen(&self, ports: &mut Ports, port_args: &PortArgs) -> anyhow::Result<TcpListener> {
        let port = ports.console(self.console_port, port_args)?;
        TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await.with_context(|| format!("listen on port {port}"))
    }
}

pub(super) fn start(listener: TcpListener, cluster: &Cluster, env: &Env) -> anyhow::Result<Console> {
    let net = kindred_connect::net(cluster.tls.as_deref(), Role::Operator.name())?;
    Ok(Console::new(listener, &net, &cluster.gateways(), env)?)
}
