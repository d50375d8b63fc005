//! `kindred ctl console`: serves the web console on loopback, with the operator's certificate.

use std::net::Ipv4Addr;

use anyhow::Context as _;
use kindred_connect::{ClusterArgs, rpc_error};
use kindred_console::{Console, DEFAULT_PORT};
use kindred_process::output::{Exit, Output};
use kindred_process::signals::{self, Hangup};
use kindred_wire::caller::Role;
use kindred_wire::reason::Reason;
use serde_json::json;
use tokio::net::TcpListener;

#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// Port on 127.0.0.1; 0 picks a free one [default: 7490 if it is free].
    #[arg(long, value_name = "PORT")]
    port: Option<u16>,
}

pub(super) async fn run(nodes: &ClusterArgs, args: &Args, output: Output) -> anyhow::Result<()> {
    signals::install(Hangup::Stops)?;
    let net = nodes.net(Role::Operator)?;
    let console = Console::new(listen(args.port).await?, &net, nodes.addresses(), &kindred_client::env::real())?;
    match signals::unless_interrupted(console.check_credentials()).await {
        None => return Ok(()),
        Some(Ok(())) => {}
        Some(Err(error)) if error.reason() == Some(Reason::CallerNotAllowed) => {
            return Err(rpc_error("console", &error).context(
                "the console needs an operator's certificate; check that operator.pem in --tls (or KINDRED_TLS) is \
                 one, and not a gateway's",
            ));
        }
        // An outage is when the console is needed, so it starts anyway.
        Some(Err(error)) => eprintln!("warning: {}", rpc_error("console", &error)),
    }
    if nodes.addresses().len() == 1 {
        eprintln!("note: the console knows one node; list several in --address so that it survives the loss of one");
    }
    let url = console.url();
    let text = format!("Open {url}\nAnyone on this machine who has this URL can read every account. Ctrl-C stops.");
    output.print(&json!({ "url": url }), text)?;
    signals::unless_interrupted(console.serve()).await;
    Ok(())
}

async fn listen(port: Option<u16>) -> anyhow::Result<TcpListener> {
    let bind = |port: u16| TcpListener::bind((Ipv4Addr::LOCALHOST, port));
    match (bind(port.unwrap_or(DEFAULT_PORT)).await, port) {
        (Ok(listener), _) => Ok(listener),
        (Err(_), None) => bind(0).await.context("listen on a free port"),
        (Err(error), Some(port)) => {
            Err(Exit::usage(format!("--port {port}: {error}; choose another, or 0 for a free one")))
        }
    }
}
