//! `kindred setup invite` and `kindred setup remove`.

use std::time::Duration;

use kindred_client::Client;
use kindred_connect::RpcContext as _;
use kindred_process::duration::seconds_in;
use kindred_process::output::{Exit, Output, timestamp};
use kindred_wire::caller::Role;
use kindred_wire::pb::admin::v1::ShardStanding;
use serde_json::json;
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use super::status;
use crate::agent::status::{Status, Task};
use crate::deployment::files::{self, Access};
use crate::deployment::invitation::{Invitation, OpenInvitation};
use crate::deployment::layout::Layout;
use crate::deployment::limits::{INVITATION_SECONDS_MAX, INVITATIONS_MAX};
use crate::deployment::{Deployment, MachineSettings, Port, cluster, now_s};

const LISTEN_TIMEOUT: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(clap::Args)]
pub(super) struct InviteArgs {
    /// First remove this lost machine. The new one may have its name, and by default gets its region.
    #[arg(long, value_name = "MACHINE")]
    replace: Option<String>,
    /// How long the invitation can be used.
    #[arg(long, value_name = "DURATION", default_value = "15m")]
    #[arg(value_parser = seconds_in::<u64>(5..=INVITATION_SECONDS_MAX))]
    lifetime: u64,
}

pub(super) async fn invite(layout: &Layout, args: &InviteArgs, output: Output) -> anyhow::Result<()> {
    let deployment = Deployment::load(layout)?;
    let machine = &deployment.machine;
    if machine.private_address.is_none() {
        return Err(Exit::usage(
            "setup found no single private address of this machine; name the one that other machines reach with \
             `kindred setup --private-address IP`, which restarts the node",
        ));
    }
    if OpenInvitation::list(layout, now_s())?.len() >= INVITATIONS_MAX {
        return Err(Exit::refused(format!("{INVITATIONS_MAX} invitations are open; use one, or let them expire")));
    }
    status::require_agent(layout, &deployment).await?;
    let mut region = machine.region.clone();
    if let Some(lost) = &args.replace {
        region = refuse(&cluster::connect(layout, Role::Operator)?, machine, lost).await?.unwrap_or(region);
        eprintln!("Removed {lost}. The cluster refuses its certificates.");
    }

    let address = machine.advertised(Port::Invitations);
    let invitation = Invitation { address, secret: kindred_client::env::real().random() };
    let path = invitation.path(layout);
    let text = invitation.encode();
    let open = OpenInvitation { invitation, created_s: now_s(), lifetime_s: args.lifetime, region, claimed_by: None };
    files::write_json(&path, &open, Access::PRIVATE)?;
    let listening = async {
        while TcpStream::connect(address).await.is_err() {
            sleep(POLL_INTERVAL).await;
        }
    };
    if timeout(LISTEN_TIMEOUT, listening).await.is_err() {
        let cause = Status::read(layout)?.outcome(Task::Invitations).and_then(Result::err);
        files::remove(&path)?;
        return Err(Exit::failed(cause.unwrap_or(format!("cannot connect to {address}; check the firewall"))));
    }

    let expires_ms = (open.created_s + open.lifetime_s) * 1_000;
    let [client, peer, invitations] = [Port::Client, Port::Peer, Port::Invitations].map(|it| machine.local(it).port());
    output.print(
        &json!({ "invitation": text, "address": address, "expires_ms": expires_ms }),
        format!(
            "Run this on the new machine:\n\n    sudo kindred setup join {text}\n\n\
             It works once, until {}, and gives full control of the cluster.\n\
             The machines must reach each other on the TCP ports {client}, {peer} and {invitations}. This one is {}.",
            timestamp(expires_ms),
            address.ip()
        ),
    )
}

pub(super) async fn remove(layout: &Layout, name: &str, output: Output) -> anyhow::Result<()> {
    let own = Deployment::load(layout)?.machine;
    let client = cluster::connect(layout, Role::Operator)?;
    refuse(&client, &own, name).await?;
    if client.machines().await.rpc_context("list the machines")?.len() == 1 {
        cluster::choose_one_voter(&client).await?;
    }
    let is_decommissioned = cluster::decommission_removed(&client).await?;
    let next = match is_decommissioned {
        true => "",
        false => {
            "\nThe cluster now lacks a voter. Add a machine with `kindred setup invite`, or go on with fewer \
             after `kindred ctl region set REGION --voters 1 --learners 1`."
        }
    };
    output.print(
        &json!({ "removed": name, "decommissioned": is_decommissioned }),
        format!(
            "Removed {name}. The cluster refuses its certificates.{next}\n\
             If it was stolen, also replace the secrets that it held; see docs/how-to/grow.md."
        ),
    )
}

/// Takes a machine off the list, if it is still on it. Returns its node's region.
async fn refuse(client: &Client, own: &MachineSettings, name: &str) -> anyhow::Result<Option<String>> {
    if name == own.name {
        return Err(Exit::usage(format!("this machine is {name}; run the command on one that stays")));
    }
    let machines = client.machines().await.rpc_context("list the machines")?;
    let topology = client.topology().await.rpc_context("list the nodes")?;
    let region = topology.nodes.iter().find(|node| node.name == name).map(|node| node.region.clone());
    let Some(machine) = machines.iter().find(|machine| machine.name == name) else {
        let names: Vec<_> = machines.iter().map(|machine| machine.name.as_str()).collect();
        let unknown = || Exit::usage(format!("the cluster has no machine {name:?}, only {}", names.join(", ")));
        return region.map(Some).ok_or_else(unknown);
    };
    if let Some(shard) = topology.shards.iter().find(|shard| needs_vote(shard, name)) {
        return Err(Exit::refused(format!(
            "shard {} would lose its quorum without {name}; start the other machines, or first move its votes with \
             `kindred ctl node drain {name}`",
            shard.shard
        )));
    }
    client.remove_machine(name, &machine.certificate).await.rpc_context("remove the machine")?;
    Ok(region)
}

fn needs_vote(shard: &ShardStanding, name: &str) -> bool {
    let voters = shard.members.iter().filter(|member| member.votes);
    let others = voters.clone().filter(|member| member.is_heard && member.node != name).count();
    voters.clone().any(|member| member.is_heard && member.node == name) && 2 * others <= voters.count()
}
