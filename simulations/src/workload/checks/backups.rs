//! Takes backups through every node, restores each into a scratch disk, and checks that it has every account exactly
//! once, with all that a linearizable read had shown before the backup began (I34).

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use kindred_core::cluster::shard_map::ShardMap;
use kindred_core::disaster_recovery::incarnation;
use kindred_core::id::{AccountId, RegionIndex};
use kindred_core::limits::INCARNATION_NUMBERS;
use kindred_core::model::{Account, DirectoryState};
use kindred_core::state_machine::state::{Key, Record, View as _};
use kindred_node::vault::KekVault;
use kindred_replica::disaster_recovery;
use kindred_replica::restore::{self, RestoreTarget};
use kindred_replica::state::FIRST_GENERATION;
use kindred_store::simulated::SimEngine;
use kindred_store::state::StateView;
use kindred_wire::pb::admin::v1::TakeBackupReply;
use kindred_wire::pb::session::v1::ListSessionsReply;
use rand::RngExt as _;
use tokio::time::{sleep, timeout};

use crate::summary::Violation;
use crate::workload::clients::Clients;
use crate::workload::run_state::Phase;
use crate::workload::spec::WorkloadSpec;
use crate::world::{Network, Setup};
use crate::{SimError, clock, trace};

const RULE: &str = "backup_incomplete";
const RNG_STREAM: u64 = 1_900;
/// The random stream of restores, which must not draw from the clients'.
const RESTORE_RNG_STREAM: u64 = 950;
const READ_INTERVAL: Duration = Duration::from_millis(150);
/// A node that has crashed never ends its stream.
const BACKUP_TIMEOUT: Duration = Duration::from_secs(15);
/// After healing, a node has this many attempts. A migration may still be finishing.
const FINAL_ATTEMPTS: usize = 5;

/// The latest linearizable read of each account.
type Reads = BTreeMap<AccountId, ListSessionsReply>;

/// Takes backups until the fault phase ends, if the scenario asks for them.
pub async fn run(clients: &Clients, spec: &WorkloadSpec) {
    let Some(interval_ms) = spec.backup_interval_ms else { return };
    let (reads, is_running) = (RefCell::new(Reads::new()), || clients.run_state.phase() == Phase::Faults);
    let read = async |id: AccountId| {
        while is_running() {
            if let Ok(reply) = clients.any_node.sessions(&id, "").await {
                reads.borrow_mut().insert(id.clone(), reply);
            }
            sleep(READ_INTERVAL).await;
        }
    };
    let back_up = async |node: usize| {
        let mut rng = spec.rng(RNG_STREAM + node as u64);
        while is_running() {
            sleep(Duration::from_millis(rng.random_range(0..=2 * interval_ms))).await;
            let before = reads.borrow().clone();
            check_backup(clients, spec, node, &before).await;
        }
    };
    let accounts = clients.sim_accounts().into_iter().map(|account| account.account.clone());
    tokio::join!(join_all(accounts.map(read)), join_all(clients.run_state.members().into_iter().map(back_up)));
}

/// Checks that every node can take a backup once the faults are healed.
pub async fn check_after_healing(clients: &Clients, spec: &WorkloadSpec) {
    if spec.backup_interval_ms.is_none() {
        return;
    }
    let mut reads = Reads::new();
    for account in clients.sim_accounts() {
        let read = clients.any_node.sessions(&account.account, "").await;
        reads.extend(read.ok().map(|reply| (account.account.clone(), reply)));
    }
    'nodes: for node in clients.run_state.members() {
        for _ in 0..FINAL_ATTEMPTS {
            if check_backup(clients, spec, node, &reads).await {
                continue 'nodes;
            }
            sleep(Duration::from_secs(1)).await;
        }
        let text = format!("{} takes no backup after healing", clients.run_state.node_name(node));
        clients.run_state.report_violation(Violation::new("liveness", text));
    }
}

/// Returns whether the node completed a backup.
async fn check_backup(clients: &Clients, spec: &WorkloadSpec, node: usize, before: &Reads) -> bool {
    let (name, began) = (clients.run_state.node_name(node), clock::now());
    let taken = timeout(BACKUP_TIMEOUT, take(clients, node)).await;
    let messages = match taken.unwrap_or_else(|elapsed| Err(elapsed.into())) {
        Ok(messages) => messages,
        Err(error) => {
            trace::line(format_args!("no backup through {name}: {error}"));
            return false;
        }
    };
    clients.run_state.record_step("operator", "backup", clock::now() - began);
    if let Err(error) = restore_and_check(clients, spec, &messages, before) {
        let text = format!("the backup that {name} began at {} ms: {error}", began.as_millis());
        clients.run_state.report_violation(Violation::new(RULE, text));
    }
    true
}

async fn take(clients: &Clients, node: usize) -> Result<Vec<TakeBackupReply>, SimError> {
    let client = clients.connect_once(node)?;
    let (mut stream, mut messages) = (client.take_backup().await?, Vec::new());
    while let Some(message) = stream.next().await? {
        messages.push(message);
    }
    Ok(messages)
}

fn restore_and_check(
    clients: &Clients,
    spec: &WorkloadSpec,
    messages: &[TakeBackupReply],
    before: &Reads,
) -> Result<(), SimError> {
    let messages = || messages.iter().cloned().map(Ok::<_, Infallible>);
    let (backup, env) = (restore::verify_backup(messages())?, clock::env(spec.seed, RESTORE_RNG_STREAM));
    let keks = Setup { regions: clients.regions.len(), ..Setup::new(spec.seed, Network::default()) }.keks(0, false);
    let target = RestoreTarget {
        name: "restored".into(),
        region: RegionIndex(0),
        settings: backup.settings.clone(),
        vault: Arc::new(KekVault { keks, env: env.clone() }),
        min_incarnation: 0,
    };
    let disk = SimEngine::new();
    let report = restore::restore(&*disk, &backup, &target, messages(), &env, &mut |_| {})?;
    let map = disaster_recovery::latest_map(&[&*disk], &ShardMap::initial(&clients.regions, 1))?;
    let accounts = restored_accounts(&disk, &map)?;
    if report.accounts != accounts.len() as u64 {
        return Err(format!("the restore reports {} accounts but has {}", report.accounts, accounts.len()).into());
    }
    for (id, read) in before {
        let account = accounts.get(id).ok_or_else(|| format!("account {id} is missing"))?;
        let (version, seen) = (account.set_version % INCARNATION_NUMBERS, read.set_version % INCARNATION_NUMBERS);
        let sessions = account.sessions.iter().map(|session| session.id.as_bytes());
        let is_same_set = sessions.eq(read.sessions.iter().map(|session| &session.session[..]));
        if version < seen || (version == seen && !is_same_set) {
            return Err(format!("account {id} at version {version} lacks what was read at version {seen}").into());
        }
        if incarnation::of(account.next_session_seq) != report.incarnation {
            return Err(format!("account {id} would reuse session numbers").into());
        }
    }
    Ok(())
}

/// Fails unless each account is in one shard only, which serves it and to which the directory shard routes it.
fn restored_accounts(disk: &SimEngine, map: &ShardMap) -> Result<BTreeMap<AccountId, Account>, SimError> {
    let (mut accounts, view) = (BTreeMap::new(), |shard| StateView::new(disk, shard, FIRST_GENERATION));
    for (shard, _) in map.shards() {
        for account in view(shard).accounts(None, usize::MAX)? {
            let id = account.id.clone();
            let directory = map.directory(&id).ok_or("the map has no directory shard")?;
            let is_routed = match view(directory).get(&Key::Directory(id.clone()))? {
                Some(Record::Directory(entry)) => {
                    matches!(entry.state, DirectoryState::Home { .. }) && map.account(entry.home, &id) == Some(shard)
                }
                _ => false,
            };
            let is_served = account.migration.outbound.is_none();
            if accounts.insert(id.clone(), account).is_some() {
                return Err(format!("account {id} is in two shards").into());
            }
            if !is_routed || !is_served {
                return Err(format!("account {id} is in shard {shard}, where no request reaches it").into());
            }
        }
    }
    for shard in &map.directory {
        let is_stray = |key: &Key| matches!(key, Key::Directory(id) if map.directory(id) != Some(*shard));
        if let Some(key) = view(*shard).keys(None, usize::MAX)?.into_iter().find(is_stray) {
            return Err(format!("shard {shard} stores {key:?} without owning its slot").into());
        }
    }
    Ok(accounts)
}
