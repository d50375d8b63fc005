//! `kindred ctl keys`: lists, rotates and retires the regions' token and ticket keys.

use std::collections::BTreeSet;

use kindred_client::Client;
use kindred_connect::RpcContext as _;
use kindred_process::output::{self, Exit, Output, table};
use kindred_wire::expected::one_of;
use kindred_wire::pb::admin::v1::{KeyPurpose, RegionKey};
use kindred_wire::pb::edge::v1::KeyState;
use serde_json::json;

#[derive(Debug, clap::Subcommand)]
pub(super) enum Command {
    /// List all keys with their state and next transition.
    List,
    /// Rotate keys ahead of schedule. Clients are not disrupted.
    Rotate {
        /// Region whose keys to rotate. Defaults to all regions.
        #[arg(long)]
        region: Option<String>,
        /// Kind of key to rotate. Defaults to both.
        #[arg(long = "for", value_enum, value_name = "PURPOSE")]
        purpose: Option<Purpose>,
        /// Activate the next key immediately, instead of one hour after it was published.
        ///
        /// Verifiers that cache public keys reject new tokens until they fetch the keys again.
        #[arg(long)]
        now: bool,
    },
    /// Withdraw a compromised key immediately.
    ///
    /// Devices renew the tokens that it signed, and QR codes currently on screen are replaced. No session ends.
    Retire {
        /// Key name, as printed by `list`.
        #[arg(required_unless_present = "all")]
        key: Option<String>,
        /// Retire every key of every region, as after the theft of a machine.
        #[arg(long, conflicts_with = "key")]
        all: bool,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum Purpose {
    /// Keys that sign tokens.
    Tokens,
    /// Keys from which QR codes and typed codes are derived.
    Tickets,
}

impl Purpose {
    fn to_proto(self) -> KeyPurpose {
        match self {
            Self::Tokens => KeyPurpose::Tokens,
            Self::Tickets => KeyPurpose::Tickets,
        }
    }
}

pub(super) async fn run(client: &Client, command: Command, output: Output) -> anyhow::Result<()> {
    let mut keys = client.region_keys().await.rpc_context("list")?;
    match command {
        Command::List => {}
        Command::Rotate { region, purpose, now } => {
            let regions: BTreeSet<_> = keys.iter().map(|key| &key.region).collect();
            if let Some(region) = region.as_ref().filter(|region| !regions.is_empty() && !regions.contains(region)) {
                return Err(Exit::failed(format!("unknown region `{region}`; expected {}", one_of(regions))));
            }
            let is_selected = |key: &&RegionKey| {
                let has_purpose = purpose.is_none_or(|purpose| purpose.to_proto() == key.purpose());
                has_purpose && region.as_ref().is_none_or(|region| *region == key.region)
            };
            let signing = keys.iter().filter(|key| key.state() == KeyState::Active).filter(is_selected);
            let signing: Vec<_> = signing.map(|key| key.name.clone()).collect();
            if signing.is_empty() {
                let in_region = region.map_or_else(String::new, |region| format!(" in region `{region}`"));
                return Err(Exit::failed(format!("no active key{in_region}; see `kindred ctl keys list`")));
            }
            for name in signing {
                keys = client.rotate_region_key(&name, now).await.rpc_context("rotate")?;
            }
        }
        Command::Retire { key: None, .. } => {
            // Active keys go last, so that no compromised key takes their place.
            keys.sort_by_key(|key| key.state() == KeyState::Active);
            for key in keys.clone() {
                keys = client.retire_region_key(&key.name).await.rpc_context("retire")?;
            }
            if output == Output::Table {
                println!("Retired all keys. Their successors appear in `kindred ctl keys list` within seconds.");
                return Ok(());
            }
        }
        Command::Retire { key: Some(key), .. } => {
            if !keys.iter().any(|known| known.name == key) {
                return Err(Exit::usage(format!(
                    "unknown key `{key}`; expected {}",
                    one_of(keys.iter().map(|key| &key.name))
                )));
            }
            keys = client.retire_region_key(&key).await.rpc_context("retire")?;
        }
    }
    show(&keys, output)
}

fn show(keys: &[RegionKey], output: Output) -> anyhow::Result<()> {
    if output == Output::Json {
        let keys = keys.iter().map(|key| {
            json!({
                "key": key.name, "region": key.region, "for": purpose(key), "state": state(key),
                "changes_after_ms": key.changes_after_ms,
            })
        });
        return output::json(&json!({ "keys": keys.collect::<Vec<_>>() }));
    }
    let mut rows = table(&["key", "region", "purpose", "state", "next"]);
    for key in keys {
        let minutes = key.changes_after_ms.div_ceil(60_000);
        let after = format!("in {} h {} min", minutes / 60, minutes % 60);
        let next = match key.state() {
            KeyState::Published => format!("becomes active {after}"),
            KeyState::Passive => format!("removed {after}"),
            KeyState::Active | KeyState::Unspecified => "active until the next rotation".to_owned(),
        };
        rows.add_row([&key.name, &key.region, &purpose(key).to_owned(), &state(key).to_owned(), &next]);
    }
    println!("{rows}");
    Ok(())
}

fn purpose(key: &RegionKey) -> &'static str {
    match key.purpose() {
        KeyPurpose::Tokens => "tokens",
        KeyPurpose::Tickets => "tickets",
        KeyPurpose::Unspecified => "unknown",
    }
}

fn state(key: &RegionKey) -> &'static str {
    match key.state() {
        KeyState::Published => "published",
        KeyState::Active => "active",
        KeyState::Passive => "passive",
        KeyState::Unspecified => "unknown",
    }
}
