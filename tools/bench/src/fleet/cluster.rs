//! One build's cluster and accounts. They are imported once, and every start is from a copy of that data.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use kindred_client::{KeyType, LinkedDevice};
use kindred_config::{Admission, Listen, OFF};
use kindred_core::env::Env;
use kindred_core::limits::COMPANION_LIMIT_MAX;
use kindred_launcher::cluster::convergence::BalanceWatch;
use kindred_launcher::cluster::{Layout, Topology};
use kindred_wire::convert::raw;
use kindred_wire::pb::session::v1::{Level, ValidateReply, ValidateRequest};
use prost::Message as _;
use tokio::time::{Instant, sleep};

use super::args::{Args, DEVICES_PER_ACCOUNT, Phase};
use super::checksums::time_until_gap;
use crate::compare::peers::process::poll_until;
use crate::harness::bulk_import::{AccountShape, TestAccount};
use crate::harness::numbered::NumberedAccounts;
use crate::harness::raw_rpc::unary;
use crate::harness::turn::wait_idle;
use crate::harness::{ClusterArgs, Harness, print_status, restart_with};
use crate::workloads::validate::VALIDATE;

const NODES: usize = 3;
const BALANCE_TIMEOUT: Duration = Duration::from_secs(120);
const FIRST_CHECKSUM_TIMEOUT: Duration = Duration::from_secs(1_800);
const READ_CONCURRENCY: usize = 16;
/// The limit leaves room for the browsers of the pairings.
const ACCOUNT: AccountShape =
    AccountShape { sessions: DEVICES_PER_ACCOUNT, tombstones: 0, companion_limit: COMPANION_LIMIT_MAX };
/// The directories of a node: the one that it runs on, the one with all accounts, and the one with only
/// `--stored-accounts`.
const DATA: &str = "data";
const IMPORTED: &str = "imported";
const STORED: &str = "stored";
const MANIFEST: &str = "stored.json";
const LAYOUT: Layout = Layout::OneRegion { nodes: NODES, started: NODES };
/// The stored accounts whose phones make calls. The others have Ed25519 keys, which are imported much faster.
pub(super) const STORED_PHONES_MAX: u64 = 30_000;

/// What a later run needs to reuse the stored accounts.
#[derive(serde::Serialize, serde::Deserialize)]
struct Manifest {
    accounts: u64,
    shards: u32,
    /// Each node's directory name, and its gateway, node, operations and web addresses.
    nodes: Vec<(PathBuf, [String; 4])>,
}

impl Manifest {
    /// Keeps a copy of the stopped nodes' data.
    fn save(args: &Args, harness: &Harness<'_>) -> anyhow::Result<()> {
        let mut nodes = Vec::new();
        for node in &harness.cluster.nodes {
            replace_directory(&node.dir.join(DATA), &node.dir.join(STORED))?;
            nodes.push((
                PathBuf::from(&node.name),
                [&node.gateway, &node.peer, &node.operations, &node.web].map(String::clone),
            ));
        }
        let manifest = Self { accounts: args.scale.stored_accounts, shards: args.scale.shards, nodes };
        fs::write(harness.cluster.root.join(MANIFEST), serde_json::to_vec(&manifest)?).context("write the manifest")
    }

    /// Puts an earlier run's copy in place, if there is one, and returns where its nodes listen.
    fn restore(args: &Args, root: &Path) -> anyhow::Result<Option<Topology>> {
        let path = root.join(MANIFEST);
        let Ok(text) = fs::read(&path) else { return Ok(None) };
        let Self { accounts, shards, nodes } =
            serde_json::from_slice(&text).with_context(|| format!("read {}", path.display()))?;
        ensure!(
            (accounts, shards) == (args.scale.stored_accounts, args.scale.shards),
            "{} was made with --stored-accounts {accounts} --shards {shards}; give the same, or another --data",
            root.display()
        );
        let mut addresses = Vec::new();
        for (name, [gateway, node, operations, web]) in nodes {
            replace_directory(&root.join(&name).join(STORED), &root.join(&name).join(DATA))?;
            addresses.push(Listen { gateway, node, operations, web, backend: OFF.into(), hosts_file: None });
        }
        Ok(Some(Topology::Addresses(addresses)))
    }
}

pub(super) struct StoredCluster<'a> {
    pub(super) harness: Harness<'a>,
    pub(super) fleet: Vec<TestAccount>,
    /// Accounts whose browsers are there to be unlinked.
    pub(super) spare: Vec<TestAccount>,
    stored: NumberedAccounts,
    /// Those with a phone that can call.
    stored_count: u64,
}

impl<'a> StoredCluster<'a> {
    /// Returns with the nodes stopped.
    pub(super) async fn import(args: &Args, env: &'a Env, local: &ClusterArgs, name: &str) -> anyhow::Result<Self> {
        let root = local.data.as_ref().map(|data| data.join(name));
        let topology = root.as_ref().map(|root| Manifest::restore(args, root)).transpose()?.flatten();
        // 0 means one thread per core.
        let local = ClusterArgs { threads: local.threads.or(Some(0)), topology, ..local.clone() };
        let total = args.scale.stored_accounts;
        // Admission control would slow a large import down.
        let admission = Admission { enabled: total == 0, ..Admission::default() };
        let mut harness = Harness::launch(env, &local, name, LAYOUT, 1, args.scale.shards, admission).await?;
        let stored_count = total.min(STORED_PHONES_MAX);
        let silent = NumberedAccounts::new(&harness, total, DEVICES_PER_ACCOUNT as u64);
        harness.fixtures.key_type = KeyType::P256;
        let stored = NumberedAccounts::new(&harness, stored_count, DEVICES_PER_ACCOUNT as u64);
        let mut cluster = Self { harness, fleet: Vec::new(), spare: Vec::new(), stored, stored_count };
        if total > 0 && local.topology.is_none() {
            let started = Instant::now();
            cluster.stored.import(&cluster.harness, 0..stored_count).await?;
            silent.import(&cluster.harness, stored_count..total).await?;
            print_status(&format!("the import took {} s", started.elapsed().as_secs()));
            if root.is_some() {
                cluster.stop_when_idle(args).await?;
                Manifest::save(args, &cluster.harness)?;
                cluster.restart().await?;
            }
        }
        let probed = if args.has(Phase::GatewayStorm) { 2 * args.unlinks_per_phase() } else { 0 };
        cluster.fleet =
            cluster.harness.import(&vec![ACCOUNT; args.accounts() + args.spare_accounts().max(probed)]).await?;
        cluster.spare = cluster.fleet.split_off(args.accounts());
        cluster.stop_when_idle(args).await?;
        for node in &mut cluster.harness.cluster.nodes {
            replace_directory(&node.dir.join(DATA), &node.dir.join(IMPORTED))?;
            node.set_env("KINDRED_ADMISSION__ENABLED", "true");
        }
        Ok(cluster)
    }

    /// Otherwise every start would repeat the flushes and compactions of a large import.
    async fn stop_when_idle(&mut self, args: &Args) -> anyhow::Result<()> {
        if self.stored_count > 0 {
            sleep(args.settling_time()).await;
            wait_idle(&self.harness.pids()).await;
        }
        self.harness.wait_caught_up().await?;
        self.stop()
    }

    /// Starts the nodes on the imported data, and waits until the cluster is balanced.
    pub(super) async fn start(&mut self) -> anyhow::Result<()> {
        for node in &self.harness.cluster.nodes {
            replace_directory(&node.dir.join(IMPORTED), &node.dir.join(DATA))?;
        }
        self.restart().await?;
        self.harness.wait_caught_up().await?;
        BalanceWatch::new(self.harness.cluster.operator()?).wait(NODES, BALANCE_TIMEOUT).await?;
        if self.stored_count > 0 {
            wait_idle(&self.harness.pids()).await;
        }
        Ok(())
    }

    /// The nodes' allocator gets its background thread, without which an idle process keeps freed pages.
    pub(super) async fn restart(&mut self) -> anyhow::Result<()> {
        restart_with(&mut self.harness.cluster, "MALLOC_CONF", "background_thread:true").await
    }

    /// Kills the nodes. Fails if one had exited by itself.
    pub(super) fn stop(&mut self) -> anyhow::Result<()> {
        let checked = self.harness.cluster.nodes.iter_mut().filter(|node| node.pid().is_some()).try_for_each(|node| {
            ensure!(node.is_running(), "node {} has exited; run again with --data, and read its log", node.name);
            Ok(())
        });
        self.harness.cluster.kill_all();
        checked
    }

    /// In a large store, each of the fleet's accounts pulls a block of others into a cache of a fixed size. Reading
    /// them in advance keeps that memory from being counted for the devices.
    pub(super) async fn read_fleet(&self) -> anyhow::Result<()> {
        let accounts = self.fleet.iter().filter(|_| self.stored_count > 0);
        let reads = stream::iter(accounts).map(async |TestAccount { primary, .. }: &TestAccount| {
            for channel in &self.harness.channels[0] {
                self.harness.validate_at(channel, &primary.account, primary.session, Level::Local).await?;
            }
            Ok::<_, String>(())
        });
        let read = reads.buffer_unordered(READ_CONCURRENCY).try_collect::<()>().await;
        read.map_err(anyhow::Error::msg).context("read the fleet's accounts")
    }

    /// Returns when the nodes will compute no state checksum for `length`, if the store is large enough to matter.
    pub(super) async fn wait_between_checksums(&self, length: Duration) -> anyhow::Result<()> {
        if self.stored_count < STORED_PHONES_MAX {
            return Ok(());
        }
        let operator = self.harness.cluster.operator()?;
        // A shard's size is known once the checksum that follows its start has ended.
        let sizes = async || {
            let sizes: Vec<_> = operator.topology().await?.shards.iter().map(|shard| shard.bytes).collect();
            ensure!(!sizes.contains(&0), "a shard has no size yet");
            Ok(sizes)
        };
        let sizes = poll_until("the first state checksums", FIRST_CHECKSUM_TIMEOUT, sizes).await?;
        let phone = self.stored.primary(0)?;
        let request = ValidateRequest {
            account: raw(phone.account.as_bytes()),
            session: raw(phone.session.as_bytes()),
            level: Level::Linearizable.into(),
            ..ValidateRequest::default()
        };
        let reply: ValidateReply =
            unary(&self.harness.channels[0][0], VALIDATE, request.encode_to_vec().into()).await?;
        let wait = time_until_gap(&sizes, reply.shard_time_ms, length);
        if !wait.is_zero() {
            print_status(&format!("waiting {} s for a gap between state checksums", wait.as_secs()));
        }
        sleep(wait).await;
        Ok(())
    }

    /// The phones of up to `count` accounts, starting with those that have no connected device.
    pub(super) fn phones(&self, count: usize) -> anyhow::Result<Vec<LinkedDevice>> {
        let stored = (0..self.stored_count).map(|number| self.stored.primary(number));
        stored.chain(self.fleet.iter().map(|account| Ok(account.primary.clone()))).take(count).collect()
    }

    /// The sum of all shards' applied log indexes.
    pub(super) async fn log_entries(&self) -> anyhow::Result<u64> {
        Ok(self.harness.wait_caught_up().await?[0].values().map(|progress| progress.index).sum())
    }
}

/// Starts a second cluster of the same build, which gets no calls. See [`super::meter::Meter::control`].
pub(super) async fn start_control<'a>(args: &Args, env: &'a Env, local: &ClusterArgs) -> anyhow::Result<Harness<'a>> {
    let local = ClusterArgs { threads: local.threads.or(Some(0)), data: None, ..local.clone() };
    let harness = Harness::launch(env, &local, "control", LAYOUT, 1, args.scale.shards, Admission::default()).await?;
    BalanceWatch::new(harness.cluster.operator()?).wait(NODES, BALANCE_TIMEOUT).await?;
    Ok(harness)
}

fn replace_directory(from: &Path, to: &Path) -> anyhow::Result<()> {
    let removed = if to.exists() { fs::remove_dir_all(to) } else { Ok(()) };
    removed.and_then(|()| copy(from, to)).with_context(|| format!("copy {} to {}", from.display(), to.display()))
}

/// RocksDB never changes a table file, so the copy shares those.
fn copy(from: &Path, to: &Path) -> std::io::Result<()> {
    if from.is_dir() {
        fs::create_dir(to)?;
        fs::set_permissions(to, from.metadata()?.permissions())?;
        fs::read_dir(from)?.try_for_each(|entry| entry.and_then(|it| copy(&it.path(), &to.join(it.file_name()))))
    } else if from.extension().is_some_and(|extension| extension == "sst") && fs::hard_link(from, to).is_ok() {
        Ok(())
    } else {
        fs::copy(from, to).map(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_round_leaves_nothing_to_the_next() {
        let dir = tempfile::tempdir().unwrap();
        let [imported, data] = [IMPORTED, DATA].map(|name| dir.path().join(name));
        fs::create_dir_all(imported.join("db")).unwrap();
        fs::write(imported.join("db/1.sst"), "table").unwrap();
        fs::write(imported.join("db/2.log"), "log").unwrap();
        for _ in 0..2 {
            replace_directory(&imported, &data).unwrap();
            let read = |name| fs::read_to_string(data.join("db").join(name)).unwrap_or_default();
            assert_eq!(["1.sst", "2.log", "3.sst"].map(read), ["table", "log", ""]);
            fs::rename(data.join("db/1.sst"), data.join("db/3.sst")).unwrap();
            fs::write(data.join("db/2.log"), "changed").unwrap();
        }
    }
}
