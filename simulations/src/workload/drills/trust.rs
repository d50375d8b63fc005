//! An operator who keeps replacing a machine and refusing certificates, and checks that nothing returns (I55).

use std::time::Duration;

use kindred_client::{Client, Error};
use kindred_core::cluster::trust::CertificateId;
use kindred_recorder::refusal;
use kindred_wire::pb::admin::v1 as pb;
use kindred_wire::tls::key_fingerprint;
use rand::RngExt as _;
use rand::rngs::StdRng;
use tokio::time::sleep;

use super::{DrillResult, reach};
use crate::workload::clients::Clients;
use crate::workload::run_state::Phase;
use crate::workload::spec::WorkloadSpec;

const REPLACED: &str = "machine_replaced";
pub(super) const MILESTONES: [&str; 1] = [REPLACED];

const RNG_STREAM: u64 = 1_550;
const ROUNDS_MAX: u8 = 50;
const RETRY_PAUSE: Duration = Duration::from_millis(200);
const NAME: &str = "machine";
const ADDRESS: &str = "machine:7400";
const MISTAKE: &str = "mistake.example";

struct Operator<'a> {
    clients: &'a Clients,
    nodes: Vec<Client>,
    rng: StdRng,
    /// The certificate that the machine must have.
    admitted: Option<Vec<u8>>,
    /// The ids that must be refused.
    refused: Vec<String>,
}

pub(super) async fn run(clients: &Clients, spec: &WorkloadSpec) -> DrillResult {
    let nodes = clients.run_state.members().into_iter().map(|node| clients.connect_once(node));
    let mut nodes = nodes.collect::<Result<Vec<_>, _>>().map_err(failed)?;
    // This one also reaches the nodes that join later.
    nodes.push(clients.any_node.clone());
    let mut operator = Operator { clients, nodes, rng: spec.rng(RNG_STREAM), admitted: None, refused: Vec::new() };
    for round in 0..ROUNDS_MAX {
        sleep(Duration::from_millis(operator.rng.random_range(500..6_000))).await;
        operator.check().await?;
        operator.replace_machine(round).await?;
        operator.refuse(round).await?;
        if clients.run_state.phase() > Phase::Faults {
            break;
        }
    }
    operator.check().await.map(drop)
}

impl Operator<'_> {
    async fn replace_machine(&mut self, round: u8) -> DrillResult {
        let new = certificate(round);
        let Some(old) = self.admitted.replace(new.clone()) else { return self.admit(&new).await.map_err(failed) };
        self.remove(&old).await?;
        self.refused.push(CertificateId::of_key(key_fingerprint(&old)?).to_string());
        if self.admit(&old).await.is_ok() {
            return Err("a removed machine was admitted again".to_owned());
        }
        self.admit(&new).await.map_err(failed)?;
        // A late retry, which must leave the successor alone.
        self.remove(&old).await?;
        reach(self.clients, REPLACED);
        Ok(())
    }

    async fn admit(&mut self, certificate: &[u8]) -> Result<(), Error> {
        self.call(|client| async move { client.admit_machine(NAME, certificate, ADDRESS).await }).await
    }

    async fn remove(&mut self, certificate: &[u8]) -> DrillResult {
        self.call(|client| async move { client.remove_machine(NAME, certificate).await }).await.map_err(failed)
    }

    /// Refuses one name for good, and another that it then allows.
    async fn refuse(&mut self, round: u8) -> DrillResult {
        let stolen = format!("stolen-{round}.example");
        for id in [stolen.as_str(), MISTAKE] {
            self.call(|client| async move { client.refuse_certificate(id, "drill").await }).await.map_err(failed)?;
        }
        self.refused.push(stolen);
        // A delayed attempt can refuse it again.
        while self.check().await?.refused.iter().any(|refused| refused.id == MISTAKE) {
            self.call(|client| async move { client.allow_certificate(MISTAKE).await }).await.map_err(failed)?;
        }
        Ok(())
    }

    async fn check(&mut self) -> DrillResult<pb::GetTrustReply> {
        let trust = self.call(|client| async move { client.trust().await }).await.map_err(failed)?;
        if let Some(lost) = self.refused.iter().find(|id| trust.refused.iter().all(|refused| refused.id != **id)) {
            return Err(format!("{lost} is no longer refused"));
        }
        if !trust.machines.iter().map(|machine| &machine.certificate[..]).eq(self.admitted.as_deref()) {
            return Err(format!("the machines are {:?}, but {:?} was admitted", trust.machines, self.admitted));
        }
        Ok(trust)
    }

    /// Tries random nodes until one gives a definite answer.
    async fn call<T, F: Future<Output = Result<T, Error>>>(&mut self, call: impl Fn(Client) -> F) -> Result<T, Error> {
        loop {
            let node = self.rng.random_range(0..self.nodes.len());
            match call(self.nodes[node].clone()).await {
                Err(error) if refusal(&error).is_none() => sleep(RETRY_PAUSE).await,
                result => return result,
            }
        }
    }
}

fn failed(error: Error) -> String {
    format!("a valid call about machines or certificates failed: {error}")
}

/// The outline of an X.509 certificate whose key is one byte. A node reads only the key of a trusted CA.
fn certificate(key: u8) -> Vec<u8> {
    vec![0x30, 21, 0x30, 14, 2, 1, 1, 0x30, 0, 0x30, 0, 0x30, 0, 0x30, 0, 0x30, 1, key, 0x30, 0, 3, 1, 0]
}
