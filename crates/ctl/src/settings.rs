//! `kindred ctl setting`: the settings that all nodes must share.

use kindred_client::Client;
use kindred_connect::RpcContext as _;
use kindred_core::cluster::settings::SETTABLE;
use kindred_process::output::{self, Output, table};
use serde_json::json;

use super::nodes::ClusterStatus;

#[derive(Debug, clap::Subcommand)]
pub(super) enum Command {
    /// List the shared settings and the nodes that differ.
    List,
    /// Change a shared setting.
    ///
    /// tokens.renewal_interval applies to each device from its next renewal, and pairing.unscanned_tickets (memory or
    /// log) to new tickets. After changing another setting, restart the nodes with the new value, one at a time.
    Set {
        /// Name of the setting.
        #[arg(value_parser = SETTABLE)]
        key: String,
        /// New value. An empty one unsets tokens.issuer. The renewal interval is from 1m to 1h.
        value: String,
    },
}

pub(super) async fn run(client: &Client, command: Command, output: Output) -> anyhow::Result<()> {
    if let Command::Set { key, value } = command {
        client.set_cluster_setting(&key, &value).await.rpc_context("set")?;
    }
    let status = ClusterStatus::get(client).await?.details;
    let settings = status.settings.iter().map(|(key, value)| {
        let differing = status.nodes.iter().filter(|node| node.settings.get(key).is_some_and(|own| own != value));
        (key, value, differing.map(|node| node.name.as_str()).collect::<Vec<_>>())
    });
    if output == Output::Json {
        let settings = settings.map(|(key, value, nodes)| json!({ "key": key, "value": value, "differing": nodes }));
        return output::json(&json!({ "settings": settings.collect::<Vec<_>>() }));
    }
    if status.settings.is_empty() {
        println!("No settings are recorded until `kindred ctl upgrade finalize` has run.");
        return Ok(());
    }
    let mut rows = table(&["setting", "value", "nodes with another value"]);
    for (key, value, nodes) in settings {
        let nodes = if nodes.is_empty() { "-".to_owned() } else { nodes.join(", ") };
        rows.add_row([key.as_str(), if value.is_empty() { "(unset)" } else { value }, &nodes]);
    }
    println!("{rows}");
    Ok(())
}
