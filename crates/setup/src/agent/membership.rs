//! Makes the machine a member of its cluster, and keeps its list of the other machines current.

use anyhow::{Context as _, bail, ensure};
use kindred_client::Client;
use kindred_connect::RpcContext as _;
use kindred_core::limits::VOTERS_DEFAULT;
use kindred_process::output::Exit;
use kindred_wire::caller::Role;
use kindred_wire::pb::admin::v1::{Machine, NodeState};
use kindred_wire::tls::TlsFailure;
use tokio::time::sleep;

use super::status::Task;
use super::{Agent, TICK};
use crate::deployment::bundle::PROBE_KEY;
use crate::deployment::files::{self, Access};
use crate::deployment::{PendingStep, Port, authority, cluster, program};

pub(super) async fn follow(agent: &Agent) {
    let mut alert = None;
    loop {
        let has_passed = agent.status.record(Task::Machines, explain_refusal(round(agent).await, &mut alert));
        sleep(if has_passed { 2 * TICK } else { TICK }).await;
    }
}

async fn round(agent: &Agent) -> anyhow::Result<()> {
    let layout = &agent.layout;
    let client = cluster::connect(layout, Role::Operator)?;
    let step = files::read_json(&layout.pending_step())?;
    match step {
        Some(PendingStep::Restore) => bail!("the restore was interrupted; run `kindred setup restore` again"),
        Some(PendingStep::Form) => {
            program::succeed(&mut program::ctl(layout, &["init", "--timeout", "30s"])?).await?;
            // From here on, a lost data directory must not lead to a second cluster.
            files::write_json(&layout.pending_step(), &PendingStep::TakeOver, Access::PRIVATE)?;
            take_over(agent, &client).await?;
        }
        Some(PendingStep::TakeOver) => take_over(agent, &client).await?,
        Some(PendingStep::Join) | None => {}
    }
    let machines = refresh(agent, &client).await?;
    if step == Some(PendingStep::Join) {
        finish_join(agent, &client, &machines).await?;
    }
    files::remove(&layout.pending_step())
}

/// Saves the cluster's list of machines, and returns it.
pub(super) async fn refresh(agent: &Agent, client: &Client) -> anyhow::Result<Vec<Machine>> {
    let _in_order = agent.machine_list.lock().await;
    let own = &agent.deployment.machine;
    let certificate = authority::own_certificate(&agent.layout)?;
    let machines = client.machines().await.rpc_context("list the machines")?;
    let listed = machines.iter().find(|machine| machine.certificate == certificate).context(
        "the cluster has removed this machine; to return, get an invitation and run `kindred setup join --reset`",
    )?;
    cluster::save_machines(&agent.layout, own, &machines)?;
    let address = own.advertised(Port::Client).to_string();
    if listed.address != address {
        client.admit_machine(&own.name, &certificate, &address).await.rpc_context("announce the new address")?;
    }
    Ok(machines)
}

/// A removed machine can read no list, and sees only the TLS alerts of the others. Their connections often close before
/// the alert is read, so `alert` keeps it until a round succeeds.
fn explain_refusal(result: anyhow::Result<()>, alert: &mut Option<TlsFailure>) -> anyhow::Result<()> {
    *alert = result.as_ref().err().and_then(|error| {
        let failure = error.downcast_ref::<Exit>().and_then(|exit| exit.tls_failure);
        // An expired certificate is no sign of a removal.
        failure.filter(|it| it.is_distrust() && *it != TlsFailure::OwnCertificateInvalid).or(*alert)
    });
    let Some(alert) = alert else { return result };
    bail!(
        "the other machines and this one do not trust each other ({alert}); if it was removed, or the cluster was \
         restored, get an invitation and run `kindred setup join --reset`"
    )
}

/// A backup lists the machines of its time. None may be trusted again, because one may have been stolen since.
async fn take_over(Agent { layout, deployment, .. }: &Agent, client: &Client) -> anyhow::Result<()> {
    let certificate = authority::own_certificate(layout)?;
    for former in client.machines().await.rpc_context("list the machines")? {
        if former.certificate != certificate {
            client.remove_machine(&former.name, &former.certificate).await.rpc_context("remove a lost machine")?;
        }
    }
    let address = deployment.machine.advertised(Port::Client).to_string();
    client.admit_machine(&deployment.machine.name, &certificate, &address).await.rpc_context("admit this machine")?;
    cluster::choose_one_voter(client).await?;
    cluster::decommission_removed(client).await?;
    kindred_probe::register(&cluster::connect(layout, Role::Gateway)?, &layout.config(PROBE_KEY)).await
}

/// Two voters would tolerate no more than one does, so the voters rise only with the third machine.
async fn finish_join(agent: &Agent, client: &Client, machines: &[Machine]) -> anyhow::Result<()> {
    let own = &agent.deployment.machine;
    let topology = client.topology().await.rpc_context("list the nodes")?;
    let active = topology.nodes.iter().filter(|node| node.state() == NodeState::Active);
    let active: Vec<_> = active.filter(|node| machines.iter().any(|machine| machine.name == node.name)).collect();
    ensure!(
        active.iter().any(|node| node.name == own.name && node.is_heard),
        "this machine's node has not joined yet; if that lasts, check that the others can reach {}",
        own.advertised(Port::Peer)
    );
    if active.len() >= usize::from(VOTERS_DEFAULT) {
        for region in topology.regions.iter().filter(|region| region.voters == 1) {
            let raised = client.set_region_policy(&region.region, region.survives(), VOTERS_DEFAULT.into()).await;
            raised.rpc_context("choose three voters")?;
        }
    }
    cluster::decommission_removed(client).await.map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_explains_later_errors_until_a_round_succeeds() {
        let mut alert = None;
        let explained = [Err(Some(TlsFailure::OwnIssuerUnknown)), Err(None), Ok(()), Err(None)].map(|round| {
            let result = explain_refusal(round.map_err(|tls| Exit::no_response(String::new(), tls)), &mut alert);
            result.is_err_and(|error| error.to_string().contains("--reset"))
        });
        assert_eq!(explained, [true, true, false, false]);
    }
}
