//! A machine's view of its cluster: which machines it trusts, and how it calls their nodes.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use kindred_client::{Client, RetryPolicy};
use kindred_connect::RpcContext as _;
use kindred_wire::caller::Role;
use kindred_wire::net::Tcp;
use kindred_wire::pb::admin::v1::{Machine, NodeState};
use kindred_wire::reason::Reason;
use kindred_wire::tls::Tls;

use super::files::{self, Access};
use super::layout::Layout;
use super::{MachineSettings, Port, authority};

const RETRY_POLICY: RetryPolicy = RetryPolicy {
    attempts: 8,
    attempt: Duration::from_secs(5),
    pause: Duration::from_millis(100),
    pause_max: Duration::from_secs(1),
};

pub fn addresses(layout: &Layout) -> anyhow::Result<Vec<String>> {
    // Root reads this file too, and must not copy whatever the agent has linked here.
    let text = files::read(&layout.addresses())?;
    Ok(text.split_whitespace().filter(|word| word.parse::<SocketAddr>().is_ok()).map(str::to_owned).collect())
}

/// A client for a few calls. It keeps the certificates and addresses of this moment.
pub fn connect(layout: &Layout, role: Role) -> anyhow::Result<Client> {
    let tls = layout.tls(role);
    // For its advice about sudo.
    files::read(&tls.key)?;
    let net = Tls::new(Arc::new(Tcp), tls)?;
    Ok(Client::connect(Arc::new(net), &addresses(layout)?)?.with_retry_policy(RETRY_POLICY))
}

/// Writes the files from which the node, the gateway and the commands learn the cluster's machines.
pub fn save_machines(layout: &Layout, own: &MachineSettings, machines: &[Machine]) -> anyhow::Result<()> {
    let trust: String = machines.iter().map(|machine| authority::to_pem(&machine.certificate)).collect();
    files::write(&layout.tls(Role::Node).trust, &trust, Access::PUBLIC)?;
    let others = machines.iter().filter(|machine| machine.name != own.name);
    save_addresses(layout, own, others.map(|machine| machine.address.clone()))
}

pub fn save_addresses(
    layout: &Layout,
    own: &MachineSettings,
    others: impl Iterator<Item = String>,
) -> anyhow::Result<()> {
    let all: Vec<_> = std::iter::once(own.local(Port::Client).to_string()).chain(others).collect();
    files::write(&layout.addresses(), &(all.join("\n") + "\n"), Access::PUBLIC).map(drop)
}

/// Gives every region the policy of a cluster that has one machine.
pub async fn choose_one_voter(client: &Client) -> anyhow::Result<()> {
    for region in client.topology().await.rpc_context("list the regions")?.regions {
        if region.is_confined {
            eprintln!("kindred: warning: {} is no longer confined, because one machine holds all", region.region);
            client.set_replica_policy(&region.region, region.learners, false).await.rpc_context("free a region")?;
        }
        client.set_region_policy(&region.region, region.survives(), 1).await.rpc_context("choose one voter")?;
    }
    Ok(())
}

/// Decommissions the nodes of removed machines. Returns false if one must stay listed until it has a replacement.
pub async fn decommission_removed(client: &Client) -> anyhow::Result<bool> {
    // In this order, because a machine is admitted before its node registers.
    let nodes = client.topology().await.rpc_context("list the nodes")?.nodes;
    let machines = client.machines().await.rpc_context("list the machines")?;
    for node in nodes.iter().filter(|node| matches!(node.state(), NodeState::Active | NodeState::Draining)) {
        if machines.iter().all(|machine| machine.name != node.name) {
            match client.set_node_state(&node.name, NodeState::Leaving).await {
                Err(error) if error.reason() == Some(Reason::TooFewNodes) => return Ok(false),
                result => result.rpc_context("decommission a removed machine")?,
            }
        }
    }
    Ok(true)
}
