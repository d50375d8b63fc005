//! Keeps a restore from splitting a working cluster in two.
//!
//! `kindred ctl backup restore` asks the nodes for their quorum, but they answer no machine that they have not
//! admitted, and a single one listens only on loopback. So setup also looks for the signs that a new machine can see.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use kindred_process::output::Exit;
use kindred_wire::caller::Role;
use kindred_wire::net::{Net as _, Tcp};
use kindred_wire::tls::{Files, Tls};
use tokio::time::timeout;

use crate::deployment::bundle::CA_CERTIFICATE;
use crate::deployment::layout::Layout;
use crate::deployment::{Port, cluster};
use crate::setup::install::stage::Stage;
use crate::setup::status;

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// `nodes` has the peer addresses in the backup.
pub(super) async fn require_lost(
    layout: &Layout,
    stage: &Stage,
    nodes: &BTreeMap<String, String>,
) -> anyhow::Result<()> {
    let listed = async { cluster::connect(layout, Role::Operator).ok()?.machines().await.ok() };
    let (listed, probed, running) = tokio::join!(listed, status::probe(&stage.layout), running_nodes(stage, nodes));
    let running = running?;
    let evidence = if listed.is_some() {
        "this machine's cluster still works".to_owned()
    } else if probed.is_ok_and(|report| report.failure.is_none()) {
        format!("the deployment still works at {}", stage.deployment.shared.url())
    } else if !running.is_empty() && 2 * running.len() >= nodes.len() {
        // Of two machines, one has the only vote.
        format!("the cluster still runs on {}", running.join(", "))
    } else {
        return Ok(());
    };
    Err(Exit::refused(format!(
        "{evidence}; to add or repair a machine, use `kindred setup invite` on one that works, and to practise, add \
         --drill. To restore anyway, stop the services of all machines first"
    )))
}

/// The other machines' nodes that show a certificate below the deployment's root CA. In TLS 1.3, they do so before they
/// refuse this machine's.
async fn running_nodes<'a>(stage: &Stage, nodes: &'a BTreeMap<String, String>) -> anyhow::Result<Vec<&'a str>> {
    let files = Files { trust: stage.layout.config(CA_CERTIFICATE), ..stage.layout.tls(Role::Node) };
    let net = Tls::new(Arc::new(Tcp), files)?;
    let own = stage.deployment.machine.advertised(Port::Peer).to_string();
    let dials = nodes.iter().filter(|(_, address)| **address != own).map(|(name, address)| {
        let dial = timeout(HANDSHAKE_TIMEOUT, net.dial_node(address.clone(), name));
        async move { matches!(dial.await, Ok(Ok(_))).then_some(name.as_str()) }
    });
    Ok(join_all(dials).await.into_iter().flatten().collect())
}
