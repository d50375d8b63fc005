//! Admits invited machines, and opens the ports that other machines need.
//!
//! **Invariant:** an invitation admits at most one machine. Its claim is on disk before the cluster is asked.

use std::collections::VecDeque;

use anyhow::Context as _;
use futures::StreamExt as _;
use futures::future::abortable;
use futures::stream::FuturesUnordered;
use kindred_config::check_name;
use kindred_connect::RpcContext as _;
use kindred_process::output::{Exit, exit};
use kindred_process::text::printable;
use kindred_wire::caller::Role;
use kindred_wire::pb::admin::v1::{Machine, NodeState};
use tokio::io::AsyncReadExt as _;
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{sleep, timeout};

use super::status::Task;
use super::{Agent, TICK, membership};
use crate::deployment::authority::{self, PublicKey};
use crate::deployment::bundle::{Bundle, CA_KEY};
use crate::deployment::files::{self, Access};
use crate::deployment::invitation::{Admission, JoinReply, JoinRequest, OpenInvitation};
use crate::deployment::limits::{JOIN_CONNECTIONS_MAX, JOIN_TIMEOUT};
use crate::deployment::{Port, SharedSettings, cluster, now_s};

/// With a larger difference, the machines would refuse each other's tokens and proofs.
const CLOCK_SKEW_SECONDS_MAX: u64 = 60;
/// An uncompressed P-256 point.
const PUBLIC_KEY_BYTES: usize = 65;

pub(super) async fn serve(agent: &Agent) {
    let mut listener: Option<TcpListener> = None;
    let mut connections = FuturesUnordered::new();
    let mut oldest_first = VecDeque::new();
    let mut ticks = tokio::time::interval(TICK / 2);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            _ = ticks.tick() => {
                agent.status.record(Task::Invitations, open_ports(agent, &mut listener).await);
            }
            Some(_) = connections.next() => {}
            Some(accepted) = async { Some(listener.as_ref()?.accept().await) } => {
                let Ok((tcp, _)) = accepted else {
                    sleep(TICK).await;
                    continue;
                };
                let (connection, handle) = abortable(timeout(JOIN_TIMEOUT, answer(agent, tcp)));
                connections.push(connection);
                oldest_first.push_back(handle);
                oldest_first.drain(..oldest_first.len().saturating_sub(JOIN_CONNECTIONS_MAX)).for_each(|it| it.abort());
            }
        }
    }
}

/// A lone machine without an invitation listens only on loopback.
async fn open_ports(agent: &Agent, listener: &mut Option<TcpListener>) -> anyhow::Result<()> {
    let layout = &agent.layout;
    let address = agent.deployment.machine.advertised(Port::Invitations);
    let is_inviting = !OpenInvitation::list(layout, now_s())?.is_empty();
    let is_shared = is_inviting || cluster::addresses(layout)?.len() > 1;
    let hosts = if is_shared { format!("{}\n", address.ip()) } else { String::new() };
    files::write(&layout.hosts(), &hosts, Access::PUBLIC)?;
    if !is_inviting {
        *listener = None;
    } else if listener.is_none() {
        let advice = "if the machine's address has changed, run `kindred setup --private-address IP`";
        let bound = TcpListener::bind(address).await;
        *listener = Some(bound.map_err(|error| anyhow::anyhow!("cannot listen on {address}: {error}; {advice}"))?);
    }
    Ok(())
}

/// A connection without a valid invitation is not logged, because anyone on the network can open one.
async fn answer(agent: &Agent, mut tcp: TcpStream) -> anyhow::Result<()> {
    let from = tcp.peer_addr()?;
    let mut id = [0; 32];
    tcp.read_exact(&mut id).await?;
    let invitation = find(agent, id)?.invitation;
    let mut channel = invitation.accept(tcp).await?;
    let request: JoinRequest = channel.receive().await?;
    let machine = printable(&request.name);
    let reply: JoinReply = admit(agent, id, &request).await.map_err(|error| {
        (error.downcast_ref::<Exit>().map_or(exit::FAILED, |exit| exit.code), printable(&format!("{error:#}")))
    });
    match &reply {
        Ok(_) => tracing::info!(%machine, %from, "admitted a machine"),
        Err((_, cause)) => tracing::warn!(%machine, %from, %cause, "refused a machine"),
    }
    channel.send(&reply).await?;
    if reply.is_ok() {
        channel.receive::<()>().await?;
        files::remove(&invitation.path(&agent.layout))?;
    }
    Ok(())
}

fn find(agent: &Agent, id: [u8; 32]) -> anyhow::Result<OpenInvitation> {
    let found = OpenInvitation::list(&agent.layout, now_s())?.into_iter().find(|open| open.invitation.id() == id);
    found.ok_or_else(|| Exit::refused("the invitation has expired or has been used; get a new one"))
}

/// Has no `await`, so two connections cannot both find the invitation unclaimed.
fn claim(agent: &Agent, id: [u8; 32], request: &JoinRequest) -> anyhow::Result<()> {
    let mut open = find(agent, id)?;
    if *open.claimed_by.get_or_insert(request.digest()) != request.digest() {
        return Err(Exit::refused("another machine has used this invitation; get a new one for each machine"));
    }
    files::write_json(&open.invitation.path(&agent.layout), &open, Access::PRIVATE).map(drop)
}

/// A request that the operator can correct is refused before the claim, so that the invitation stays usable.
async fn admit(agent: &Agent, id: [u8; 32], request: &JoinRequest) -> anyhow::Result<Admission> {
    check(request)?;
    let client = cluster::connect(&agent.layout, Role::Operator)?;
    let status = client.cluster_status().await.rpc_context("get the cluster's status")?;
    if request.supports < status.cluster_version {
        return Err(Exit::usage("the new machine's release is older than the cluster's; upgrade Kindred there"));
    }
    let topology = status.topology.context("the cluster has no topology yet")?;
    let regions: Vec<_> = topology.regions.into_iter().map(|region| region.region).collect();
    let region = request.region.clone().unwrap_or(find(agent, id)?.region);
    if !regions.contains(&region) {
        return Err(Exit::usage(format!(
            "the cluster has no region `{region}`, only {}; to add it, run `kindred ctl region add {region}` on one of \
             its machines",
            regions.join(", ")
        )));
    }
    let bundle = Bundle::collect(&agent.layout, SharedSettings { regions, ..agent.deployment.shared.clone() })?;
    let certificate = match earlier_admission(&client.machines().await.rpc_context("list the machines")?, request)? {
        Some(certificate) => certificate,
        None => authority::certify_machine(bundle.file(CA_KEY)?, &PublicKey(&request.public_key))?,
    };

    claim(agent, id, request)?;
    let name = &request.name;
    client.admit_machine(name, &certificate, &request.address.to_string()).await.rpc_context("admit the machine")?;
    if topology.nodes.iter().any(|node| node.name == *name && node.state() != NodeState::Active) {
        client.set_node_state(name, NodeState::Active).await.rpc_context("free the node's name")?;
    }
    let machines = membership::refresh(agent, &client).await?;
    let is_peer = |node: &String| node != name && machines.iter().any(|machine| machine.name == *node);
    let peers = topology.nodes.into_iter().map(|node| (node.name, node.address)).filter(|(node, _)| is_peer(node));
    Ok(Admission {
        bundle,
        region,
        peers: peers.collect(),
        machines: machines.into_iter().map(|it| (it.name, it.certificate.to_vec(), it.address)).collect(),
    })
}

fn check(request: &JoinRequest) -> anyhow::Result<()> {
    check_name("--name", &request.name).map_err(Exit::usage)?;
    anyhow::ensure!(request.public_key.len() == PUBLIC_KEY_BYTES, "the machine's key is not a P-256 key");
    let skew_s = request.now_s.abs_diff(now_s());
    if skew_s > CLOCK_SKEW_SECONDS_MAX {
        return Err(Exit::usage(format!("the machines' clocks differ by {skew_s} s; synchronize both with NTP")));
    }
    Ok(())
}

/// The certificate from an interrupted join of the same machine. Fails if another has its name or address.
fn earlier_admission(machines: &[Machine], request: &JoinRequest) -> anyhow::Result<Option<Vec<u8>>> {
    let address = request.address.to_string();
    let mut similar = machines.iter().filter(|machine| machine.name == request.name || machine.address == address);
    let is_same = |machine: &Machine| {
        machine.name == request.name && machine.certificate.windows(PUBLIC_KEY_BYTES).any(|it| it == request.public_key)
    };
    if let Some(Machine { name, address, .. }) = similar.clone().find(|machine| !is_same(machine)) {
        let flag = if *name == request.name { "--name" } else { "--private-address" };
        return Err(Exit::usage(format!(
            "the cluster already has the machine {name} at {address}; pass another {flag}, or if that machine is lost, \
             run `kindred setup remove {name}` on another one first"
        )));
    }
    Ok(similar.next().map(|machine| machine.certificate.to_vec()))
}
