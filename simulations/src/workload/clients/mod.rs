//! The clients of a simulated run: the shared workload driver, the accounts and the gateways.

pub mod account;
pub mod gateways;
pub mod long_watches;
pub mod mix;
pub mod revocations;
pub mod watches;

use std::net::Ipv4Addr;
use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use kindred_admission::WaitingRoom;
use kindred_client::{Client, Error, RetryPolicy};
use kindred_core::env::Env;
use kindred_recorder::driver::{Connections, Driver, NodeSelector, Timing};
use kindred_recorder::refusal;
use kindred_wire::calls::RpcChannel;
use parking_lot::Mutex;

use self::account::SimAccount;
use self::gateways::CurrentGateway;
use self::revocations::ReceivedRevocations;
use super::run_state::RunState;
use crate::faults::Fault;
use crate::world::ClientConnector;

const REGISTRATION_POLL_INTERVAL: Duration = Duration::from_millis(100);

pub struct NodeClients {
    /// One connector per node, by node index.
    pub nodes: Vec<ClientConnector>,
    /// A connector that tries each node in turn.
    pub any_node: ClientConnector,
}

pub struct Clients {
    pub driver: Arc<Driver>,
    pub run_state: Arc<RunState>,
    /// Number of revocation subscribers and of validators: one per initial node.
    pub gateway_count: usize,
    sim_accounts: Mutex<Vec<Arc<SimAccount>>>,
    pub revocations: ReceivedRevocations,
    /// The gateway that verifies tokens locally.
    pub gateway: CurrentGateway,
    connectors: Vec<ClientConnector>,
}

impl Deref for Clients {
    type Target = Driver;

    fn deref(&self) -> &Driver {
        &self.driver
    }
}

impl NodeSelector for RunState {
    /// Returns `node` if it is a cluster member, and otherwise a node that is.
    fn select(&self, node: usize) -> usize {
        let serving = self.members();
        if serving.contains(&node) { node } else { serving.get(node % serving.len().max(1)).copied().unwrap_or(0) }
    }

    fn name(&self, node: usize) -> String {
        self.node_name(node)
    }

    fn on_abandoned(&self) {
        self.count_fault(Fault::ReplyLost);
    }

    fn accepts_p256(&self) -> bool {
        true
    }
}

impl Clients {
    /// Connects to the nodes, retrying until the cluster has bootstrapped and returns its id.
    pub async fn connect(run_state: Arc<RunState>, env: Env, node_clients: NodeClients) -> Result<Arc<Self>, Error> {
        let any_node = node_clients.any_node.connect()?;
        let nodes = node_clients.nodes.iter().map(ClientConnector::connect).collect::<Result<Vec<_>, _>>()?;
        let (cluster, reply) = loop {
            match any_node.cluster().await {
                Ok(result) => break result,
                Err(error) if refusal(&error).is_some() => return Err(error),
                Err(_) => tokio::time::sleep(Timing::DEFAULT.backoff).await,
            }
        };
        let connections = Connections { cluster, regions: reply.regions, nodes, any_node };
        Ok(Arc::new(Self {
            driver: Driver::new(run_state.recorder.clone(), env, connections, run_state.clone(), Timing::DEFAULT),
            gateway_count: run_state.members().len(),
            run_state,
            sim_accounts: Mutex::default(),
            revocations: ReceivedRevocations::default(),
            gateway: CurrentGateway::default(),
            connectors: node_clients.nodes,
        }))
    }

    /// One client per node, whose calls a gateway relays from `address`. They do not retry.
    pub fn connect_from(&self, address: Ipv4Addr) -> Result<Vec<Client>, Error> {
        let once = RetryPolicy { attempts: 1, attempt: Timing::DEFAULT.attempt, ..RetryPolicy::default() };
        self.connectors.iter().map(|node| Ok(node.connect_as_gateway(Some(address))?.with_retry_policy(once))).collect()
    }

    /// Whether nodes see the address that [`Self::connect_from`] is given.
    pub fn relays_addresses(&self) -> bool {
        self.connectors[0].relays_addresses()
    }

    /// A client of one node with the role of a gateway. All other clients are operators.
    pub fn connect_as_gateway(&self, node: usize) -> Result<Client, Error> {
        self.connectors[node].connect_as_gateway(None)
    }

    /// Like [`Self::connect_as_gateway`], for a gateway whose `room` follows the node's credit.
    pub fn connect_with_credit(&self, node: usize, room: Arc<WaitingRoom>) -> Result<Client, Error> {
        self.connectors[node].connect_with_credit(room)
    }

    /// A client of one node that does not retry.
    pub fn connect_once(&self, node: usize) -> Result<Client, Error> {
        Ok(self.connectors[node].connect()?.with_retry_policy(RetryPolicy { attempts: 1, ..RetryPolicy::default() }))
    }

    /// A new channel to a member, for calls that [`Client`] does not offer.
    pub fn channel(&self, node: usize) -> Option<RpcChannel> {
        self.connectors.get(self.run_state.select(node))?.channel()
    }

    pub fn node_count(&self) -> usize {
        self.run_state.members().len()
    }

    pub fn add_account(&self, sim_account: &Arc<SimAccount>) {
        self.sim_accounts.lock().push(sim_account.clone());
    }

    pub fn sim_accounts(&self) -> Vec<Arc<SimAccount>> {
        self.sim_accounts.lock().clone()
    }

    /// Waits until the account with this index has been registered.
    pub async fn registered(&self, index: usize) -> Arc<SimAccount> {
        loop {
            match self.sim_accounts().into_iter().find(|sim_account| sim_account.index == index) {
                Some(sim_account) => return sim_account,
                None => tokio::time::sleep(REGISTRATION_POLL_INTERVAL).await,
            }
        }
    }
}
