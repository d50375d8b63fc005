//! What a node does once its store is damaged. It keeps the store locked and unchanged, and says what is wrong. As soon
//! as a peer confirms that no shard needs the store, it moves the store aside, so that the node can start empty.
//! A read error may be temporary, so a node that no peer can help tries such a store again.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use anyhow::Context as _;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use kindred_config::Config;
use kindred_node::Node;
use kindred_node::damage::Damage;
use kindred_node::operations::Operations;
use kindred_node::readiness::ReadinessLog;
use kindred_replica::RebuildRequest;
use kindred_rocks::{DamagedStore, RocksEngine};
use tokio::time::sleep;

use crate::peer_cache;
use crate::setup::Setup;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Also the pause before the first request, in which the other nodes replace this one as their leader.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// The pause before a store is opened again after a read error. Longer than a request to a peer can take.
const REOPEN_AFTER: Duration = Duration::from_secs(20);
/// The cause is sent three times in the headers of a response.
const CAUSE_CHARS_MAX: usize = 300;

/// Completes with the cause once the running node has damage that rebuilding single replicas cannot repair.
pub(super) async fn detect(engine: &RocksEngine, node: &Node) -> String {
    loop {
        if let Some(cause) = engine.damage().or_else(|| node.replicas().damage_without_peers()) {
            return cause;
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Reports the damage until the store may be replaced, and then moves it aside. The store must be closed.
/// After a read error, it instead returns with the store in place if no peer confirms within [`REOPEN_AFTER`].
pub(super) async fn replace_store(
    setup: &Setup,
    config_file: &Path,
    operations: Option<&Operations>,
    cause: &str,
) -> anyhow::Result<()> {
    let Setup { config, transport, limits, .. } = setup;
    let data_dir = &config.node.data_dir;
    let store = DamagedStore::lock(data_dir)?;
    if let Err(error) = store.mark(cause) {
        tracing::warn!(%error, "cannot mark the data directory as damaged");
    }
    let damage = describe(config, config_file, cause);
    tracing::error!(data_dir = %data_dir.display(), "{damage}");
    let address = config.listen.gateway.clone();
    let listener = transport.net.listen(address.clone()).await;
    let listener = listener.map_err(|source| kindred_node::Error::Listen { address, source })?;
    let serving = damage.clone().serve(listener, transport.plaintext, *limits, kindred_client::env::real());
    let peer = tokio::select! {
        () = serving => anyhow::bail!("the gateway listener has stopped"),
        peer = wait_for_quorum(setup, &damage, operations) => peer,
        () = sleep(REOPEN_AFTER), if kindred_rocks::is_read_error(cause) => return Ok(()),
    };
    let kept = store.discard().with_context(|| format!("move the damaged store in {} aside", data_dir.display()))?;
    let kept = kept.map_or("nowhere, for lack of disk space".to_owned(), |path| path.display().to_string());
    tracing::warn!(cause, confirmed_by = peer, kept, "discarded the store; rebuilding it from the other nodes");
    metrics::counter!(kindred_replica::metrics::REPLICAS_REBUILT).increment(1);
    Ok(())
}

/// Returns the peer that has confirmed a quorum of every shard. Without peers it never returns.
async fn wait_for_quorum(setup: &Setup, damage: &Damage, operations: Option<&Operations>) -> String {
    let net = setup.transport.net.clone();
    let request = &RebuildRequest { net, name: setup.config.node.name.clone(), build: setup.build.clone() };
    let peers = peers(&setup.config);
    let mut log = ReadinessLog::default();
    let mut refusals = BTreeSet::new();
    loop {
        let reasons: Vec<_> = std::iter::once(damage.to_string()).chain(std::mem::take(&mut refusals)).collect();
        log.record(&reasons);
        if let Some(operations) = operations {
            operations.set_stopped(reasons);
        }
        sleep(RETRY_INTERVAL).await;
        let mut answers = FuturesUnordered::new();
        for (name, address) in &peers {
            answers.push(async move { (name, address, request.ask(name, address).await) });
        }
        while let Some((name, address, answer)) = answers.next().await {
            let Err(why) = answer else { return name.clone() };
            refusals.insert(format!("node {name} at {address}: {why}"));
        }
    }
}

/// The names and addresses of the other nodes. The configuration need not list them.
pub fn peers(config: &Config) -> BTreeSet<(String, String)> {
    let cache = peer_cache::load(&config.node.data_dir);
    let direct = cache.addresses.into_iter().map(|(name, address)| (name, address.to_string()));
    let all = config.cluster.peers.clone().into_iter().chain(cache.members).chain(direct);
    all.filter(|(name, _)| *name != config.node.name).collect()
}

pub(super) fn describe(config: &Config, config_file: &Path, cause: &str) -> Damage {
    let restore = restore_step(config_file);
    let next_step = match peers(config).is_empty() {
        true => format!("No other node has a copy, so {restore}."),
        false => format!(
            "It rebuilds itself once the other nodes have a quorum. If they never will, run `kindred recover` on an \
             intact node, or without one, {restore}."
        ),
    };
    let cause = cause.trim_end_matches('.').replace(&format!("{}/", config.node.data_dir.display()), "");
    Damage { node: config.node.name.clone(), cause: cause.chars().take(CAUSE_CHARS_MAX).collect(), next_step }
}

/// How to restore a backup where this node is installed.
fn restore_step(config_file: &Path) -> String {
    let file = std::path::absolute(config_file).unwrap_or_else(|_| config_file.to_owned());
    if file.with_file_name("deployment.json").exists() {
        // The file is ROOT/etc/kindred/kindred.toml.
        let root = file.ancestors().nth(3).filter(|root| root.parent().is_some());
        let root = root.map(|root| format!(" --root {}", root.display())).unwrap_or_default();
        let recovery_file = file.with_file_name("recovery.json");
        format!("restore a backup with `sudo kindred setup restore --reset {}{root}`", recovery_file.display())
    } else if std::env::var_os("KUBERNETES_SERVICE_HOST").is_some() {
        "restore a backup as in docs/how-to/kubernetes.md#restore".to_owned()
    } else {
        format!("stop it and run `kindred ctl backup restore LOCATION --backup-key FILE --config {}`", file.display())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_machine_of_setup_is_restored_by_setup() {
        let root = tempfile::tempdir().unwrap();
        let directory = root.path().join("etc/kindred");
        std::fs::create_dir_all(&directory).unwrap();
        std::fs::write(directory.join("deployment.json"), "{}").unwrap();
        let command = format!("setup restore --reset {0}/etc/kindred/recovery.json --root {0}`", root.path().display());
        assert!(restore_step(&directory.join("kindred.toml")).ends_with(&command));
    }
}
