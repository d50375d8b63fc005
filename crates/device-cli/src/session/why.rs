//! The `why` command, which explains a sign-out to a device or an operator.

use anyhow::Context as _;
use kindred_client::Client;
use kindred_connect::RpcContext as _;
use kindred_connect::keys::session_id;
use kindred_core::id::{AccountId, PublicKey, hex};
use kindred_process::output::{self, Exit, Output, timestamp};
use kindred_process::text::printable;
use kindred_reports::records::{
    describe_suspension, expiry, print_tombstone, session_json, suspension_json, tombstone_json,
};
use kindred_wire::convert::raw;
use kindred_wire::pasted;
use kindred_wire::pb::session::v1 as pb;
use kindred_wire::pb::session::v1::why_signed_out_reply::Answer;
use kindred_wire::pb::session::v1::why_signed_out_request::Which;
use serde_json::json;

/// Flags that identify a session.
#[derive(Debug, clap::Args)]
pub struct SessionSelector {
    /// Session id, as printed by `list` or `timeline`. `kindred ctl` also accepts its first 8 digits.
    #[arg(conflicts_with_all = ["token", "device_key"])]
    pub session: Option<String>,
    /// Identify the session by one of its tokens, even an expired one.
    #[arg(long, value_name = "TOKEN", conflicts_with = "device_key")]
    token: Option<String>,
    /// Identify the session by its device key, in hexadecimal. Selects the key's latest session.
    #[arg(long, value_name = "KEY")]
    device_key: Option<String>,
}

impl SessionSelector {
    /// Converts the flags to the request's session selector; `None` if no session was specified.
    pub fn to_proto(&self) -> anyhow::Result<Option<Which>> {
        Ok(Some(match self {
            Self { token: Some(token), .. } => Which::Token(pasted::token(token)),
            Self { device_key: Some(key), .. } => {
                let key = pasted::hex_bytes(key).and_then(|key| PublicKey::from_slice(&key));
                let key = key
                    .ok_or_else(|| Exit::usage("--device-key must be 64 hex digits, or 66 or 130 for a P-256 point"))?;
                Which::DeviceKey(raw(key.as_bytes()))
            }
            Self { session: Some(session), .. } => {
                Which::Session(raw(session_id(session).map_err(Exit::usage)?.as_bytes()))
            }
            Self { .. } => return Ok(None),
        }))
    }
}

pub async fn explain(
    client: &Client,
    account: &AccountId,
    home_region: &str,
    which: Which,
    output: Output,
) -> anyhow::Result<()> {
    // The token may belong to an account with a different home region.
    let home_region = if matches!(which, Which::Token(_)) { "" } else { home_region };
    let reply = client.why(account, which, home_region).await.rpc_context("why")?;
    let answer = reply.answer.as_ref().context("why: empty reply; the node may run a different version")?;
    if output == Output::Json {
        return output::json(&match answer {
            Answer::Ended(tombstone) => json!({ "ended": tombstone_json(tombstone), "advice": reply.advice }),
            Answer::Active(session) => json!({ "active": session_json(session), "advice": reply.advice }),
            Answer::Suspended(suspension) => {
                json!({ "suspended": suspension_json(suspension), "advice": reply.advice })
            }
        });
    }
    match answer {
        Answer::Ended(tombstone) => print_tombstone(tombstone),
        Answer::Active(session) => print_live(session),
        Answer::Suspended(suspension) => println!("{}", describe_suspension(suspension)),
    }
    println!("{}", printable(&reply.advice));
    if let Answer::Ended(tombstone) = answer
        && matches!(tombstone.reason(), pb::EndReason::SelfLogout | pb::EndReason::AdminRevoked)
        && tombstone.session.as_ref().is_some_and(|session| session.role() == pb::Role::Primary)
    {
        println!("it was the primary; to become the primary again, run `kindred phone recover ACCOUNT`");
    }
    Ok(())
}

fn print_live(session: &pb::SessionRecord) {
    println!("session {} has not ended; it was linked at {}", hex(&session.session), timestamp(session.linked_wall_ms));
    if let Some(time) = expiry(session) {
        println!("it expires at {time}");
    }
}
