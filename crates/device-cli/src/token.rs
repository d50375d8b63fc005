//! `kindred token`: renews and prints the token that a device presents to gateways.

use std::path::PathBuf;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use kindred_client::LinkedDevice;
use kindred_connect::keys::KeyFile;
use kindred_connect::{ClusterArgs, RpcContext as _};
use kindred_process::output::{self, Exit, Output};
use kindred_wire::token::Audience;
use serde_json::json;

#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    nodes: ClusterArgs,
    /// Key file of a phone or companion.
    #[arg(long, value_name = "FILE")]
    keys: PathBuf,
    /// Issue a 5-minute token, for gateways that verify the JWT but do not check revocations.
    #[arg(long)]
    jwt_only: bool,
    /// Also sign a DPoP proof for one request to this URL, and print the two request headers, for `curl -H @-`.
    ///
    /// Gateways, sidecars and the packages refuse a token without its proof.
    #[arg(long, value_name = "URL", value_parser = absolute_url)]
    dpop_url: Option<String>,
    /// HTTP method of the request to --dpop-url.
    #[arg(long, value_name = "METHOD", default_value = "GET", requires = "dpop_url")]
    dpop_method: http::Method,
    /// The server's latest DPoP-Nonce header.
    #[arg(long, value_name = "NONCE", requires = "dpop_url", allow_hyphen_values = true)]
    dpop_nonce: Option<String>,
    /// Output format.
    #[arg(long, value_enum, default_value_t)]
    output: Output,
}

fn absolute_url(text: &str) -> Result<String, &'static str> {
    let uri = text.trim().parse::<http::Uri>().ok().filter(|uri| matches!(uri.scheme_str(), Some("http" | "https")));
    uri.map(|uri| uri.to_string()).ok_or("expected the request's full URL, such as https://chat.example/inbox")
}

/// Prints only the token, or the headers that carry it, to standard output, and its lifetime to standard error.
pub fn run(args: Args) -> anyhow::Result<()> {
    kindred_process::runtime(1)?.block_on(renew(args))
}

async fn renew(args: Args) -> anyhow::Result<()> {
    let client = args.nodes.client()?;
    let mut file = KeyFile::open(&args.keys).map_err(Exit::usage)?;
    let (device, account, session) = kindred_connect::linked_device(&client, &mut file).await?;
    // Renewal does not check the auth epoch, and any node can find the home region.
    let member = LinkedDevice { device, account, session, auth_epoch: 0, home_region: String::new() };
    let audience = if args.jwt_only { Audience::JwtOnly } else { Audience::Edge };
    let env = kindred_client::env::real();
    let request = kindred_client::request_id(&env);
    let renewed = client.renew_token(&member, audience, || env.clock.wall_ms(), request).await;
    let reply = renewed.rpc_context("renew the token")?;
    let token = reply.token.unwrap_or_default();
    let method = args.dpop_method.as_str().to_ascii_uppercase();
    let nonce = args.dpop_nonce.as_deref().map(str::trim);
    let proof = args.dpop_url.map(|url| member.device.sign_dpop(&env, &method, &url, &token.jwt, nonce));
    if args.output == Output::Json {
        let part = |index: usize| {
            let part = token.jwt.split('.').nth(index).and_then(|part| URL_SAFE_NO_PAD.decode(part).ok());
            part.and_then(|json| serde_json::from_slice::<serde_json::Value>(&json).ok())
        };
        let mut report = json!({
            "account": member.account.to_string(),
            "token": token.jwt, "header": part(0), "claims": part(1), "renew_after_ms": token.renew_after_ms,
            "expires_after_ms": token.expires_after_ms, "clock_ahead_ms": reply.clock_ahead_ms,
        });
        if let Some(proof) = proof {
            report["dpop"] = proof.into();
        }
        return output::json(&report);
    }
    match proof {
        Some(proof) => println!("Authorization: DPoP {}\nDPoP: {proof}", token.jwt),
        None => println!("{}", token.jwt),
    }
    let ahead_ms = reply.clock_ahead_ms.unwrap_or_default();
    eprintln!(
        "session {}: renew in {} s, expires in {} s; the local clock is {} ms {} the node's",
        member.session,
        token.renew_after_ms / 1_000,
        token.expires_after_ms / 1_000,
        ahead_ms.unsigned_abs(),
        if ahead_ms > 0 { "ahead of" } else { "behind" },
    );
    Ok(())
}
