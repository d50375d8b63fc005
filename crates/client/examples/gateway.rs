//! A minimal gateway. It treats each token on standard input as a connecting device, prints the verdict, and reports
//! when another gateway takes the connection over.
//!
//! Start `kindred dev` and set `KINDRED_ADDRESS` and `KINDRED_TLS` as it prints them. Then run this in two terminals:
//! `(kindred token --keys laptop.json; cat) | cargo run --example gateway`

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use kindred_client::gateway::{CloseReason, Gateway, Options, Verdict};
use kindred_client::{Client, env};
use kindred_wire::net::Tcp;
use kindred_wire::tls::{Files, Tls};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let addresses: Vec<_> = std::env::var("KINDRED_ADDRESS")?.split(',').map(str::to_owned).collect();
    let tls = PathBuf::from(std::env::var("KINDRED_TLS")?);
    let [certificate, key, trust] = ["gateway.pem", "gateway.key", "ca.pem"].map(|name| tls.join(name));
    let net = Arc::new(Tls::new(Arc::new(Tcp), Files { certificate, key, trust })?);

    let client = Client::connect(net, &addresses)?;
    let gateway = Gateway::start(&client, &env::real(), Options::default())?;
    gateway.ready().await;
    for token in std::io::stdin().lines() {
        let token = token?;
        match gateway.check(token.trim()) {
            Verdict::Valid(session) => {
                println!("accepted: {}, session {}", session.account, session.id);
                tokio::spawn(hold_connection(gateway.clone(), token));
            }
            Verdict::SignedOut(ended) => println!("signed out ({}): link the device again", ended.reason.as_str_name()),
            other => println!("not accepted, keep the credentials: {other:?}"),
        }
    }
    Ok(())
}

/// Registers the device's connection and waits until it must close.
async fn hold_connection(gateway: Gateway, token: String) {
    let mut connection = loop {
        match gateway.connect(token.trim(), 0).await {
            Ok(connection) => break connection,
            // No node is reachable. The device stays accepted, and registration is retried.
            Err(error) if error.status().is_some_and(|status| status.code() == tonic::Code::Unavailable) => {
                tokio::time::sleep(Duration::from_secs(5)).await;
            }
            Err(error) => return println!("cannot register the connection: {error}"),
        }
    };
    match connection.closed().await {
        CloseReason::Replaced { gateway, .. } => {
            println!("connection taken over by {gateway}; the session is still valid")
        }
        CloseReason::SignedOut(ended) => println!("signed out ({})", ended.reason.as_str_name()),
    }
}
