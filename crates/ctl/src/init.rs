//! `kindred ctl init`: forms a cluster from empty nodes.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use kindred_client::{Client, Error, RetryPolicy};
use kindred_connect::registration::check_registered;
use kindred_connect::{ClusterArgs, is_final, rpc_error};
use kindred_process::output::{self, Exit, Output};
use kindred_process::text::printable;
use kindred_wire::caller::Role;
use kindred_wire::net::Net;
use kindred_wire::pb::admin::v1::{BootstrapState, InitReply};
use serde_json::json;
use tokio::time::{sleep, timeout};

const TIMEOUT_DEFAULT: Duration = Duration::from_secs(5 * 60);
const POLL_INTERVAL: Duration = Duration::from_millis(500);
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(5);

struct Init<'a> {
    addresses: &'a [String],
    net: Arc<dyn Net>,
    /// Whether this command has asked a node to form the cluster.
    has_requested: bool,
    has_formed: bool,
    waiting_for: String,
}

pub(super) async fn run(nodes: &ClusterArgs, output: Output) -> anyhow::Result<()> {
    let net = nodes.net(Role::Operator)?;
    nodes.client_over(net.clone())?;
    let waiting_for = format!("no response from {}", nodes.addresses().join(", "));
    let mut init = Init { addresses: nodes.addresses(), net, has_requested: false, has_formed: false, waiting_for };
    let limit = nodes.timeout().unwrap_or(TIMEOUT_DEFAULT);
    let Ok(formed) = timeout(limit, init.until_formed(output)).await else {
        let limit = output::duration(u64::try_from(limit.as_millis())?);
        let state = if init.has_formed { "the cluster has formed but is incomplete" } else { "no cluster" };
        return Err(Exit::unavailable(format!("init: {state} after {limit}: {}", init.waiting_for)));
    };
    formed?;
    let text = if init.has_requested { "Formed the cluster." } else { "The cluster exists already; nothing changed." };
    output.print(&json!({ "created": init.has_requested }), text)
}

impl Init<'_> {
    async fn until_formed(&mut self, output: Output) -> anyhow::Result<()> {
        let mut shown = BTreeSet::new();
        while !self.step().await? {
            if output == Output::Table && shown.insert(self.waiting_for.clone()) {
                eprintln!("Waiting: {}", self.waiting_for);
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Returns true once a cluster exists. Every address must answer before any gets the request, so that a member
    /// which the bootstrap node does not know still prevents a second cluster.
    async fn step(&mut self) -> anyhow::Result<bool> {
        // New connections, because a load balancer may have sent the previous ones to another node.
        let clients: Vec<_> = self.addresses.iter().map(|address| self.connect(address)).collect::<Result<_, _>>()?;
        let replies = futures::future::join_all(clients.iter().map(|client| client.init_cluster(true))).await;
        let in_state = |state| replies.iter().position(|reply| reply.as_ref().is_ok_and(|it| it.state() == state));
        if in_state(BootstrapState::Formed).is_some() && in_state(BootstrapState::Forming).is_none() {
            self.has_formed = true;
            return Ok(!self.has_requested || self.is_usable(&clients, &replies).await);
        }
        let mut causes = Vec::new();
        let mut silent = Vec::new();
        let mut of_bootstrap_node = None;
        for (address, reply) in self.addresses.iter().zip(&replies) {
            match reply {
                Ok(reply) if reply.node == reply.bootstrap_node => of_bootstrap_node = Some(describe(reply)),
                Ok(reply) => causes.push(describe(reply)),
                Err(error) if is_final(error) => return Err(rpc_error("init", error)),
                Err(error) => silent.push(rpc_error(address, error).to_string()),
            }
        }
        if !silent.is_empty() {
            self.waiting_for = silent.join("; ");
            return Ok(false);
        }
        self.waiting_for = of_bootstrap_node.unwrap_or_else(|| causes.join("; "));
        if let (Some(index), None) = (in_state(BootstrapState::AwaitingInit), in_state(BootstrapState::Forming)) {
            // Set first: the request may take effect even if its reply is lost. The next step sees the outcome.
            self.has_requested = true;
            self.waiting_for = match clients[index].init_cluster(false).await {
                Ok(reply) => printable(&format!("node {} is forming the cluster", reply.node)),
                Err(error) => rpc_error(&self.addresses[index], &error).to_string(),
            };
        }
        Ok(false)
    }

    /// Whether the new cluster has recorded its members and its version, so that the next command is not refused.
    async fn is_usable(&mut self, clients: &[Client], replies: &[Result<InitReply, Error>]) -> bool {
        for (client, reply) in clients.iter().zip(replies) {
            if let Ok(reply) = reply
                && reply.state() == BootstrapState::Formed
                && let Err(cause) = check_registered(client, &reply.node).await
            {
                self.waiting_for = printable(&cause);
                return false;
            }
        }
        true
    }

    fn connect(&self, address: &String) -> Result<Client, Error> {
        let once = RetryPolicy { attempts: 1, attempt: ATTEMPT_TIMEOUT, ..RetryPolicy::default() };
        Ok(Client::connect(self.net.clone(), std::slice::from_ref(address))?.with_retry_policy(once))
    }
}

fn describe(reply: &InitReply) -> String {
    let InitReply { node, bootstrap_node, waiting_for, .. } = reply;
    printable(&match node == bootstrap_node {
        true => format!("node {node}: {waiting_for}"),
        false => format!("node {node} is not the bootstrap node; pass the address of {bootstrap_node} ({waiting_for})"),
    })
}
