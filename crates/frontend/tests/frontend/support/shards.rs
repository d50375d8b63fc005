//! Shards without Raft. Each runs the core state machine on in-memory records.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use kindred_core::cluster::instance::Instance;
use kindred_core::cluster::membership::{self, ShardStatus};
use kindred_core::cluster::registry::{Node, Registry, RegistryStep, Site};
use kindred_core::cluster::settings::{ISSUER, Settings};
use kindred_core::cluster::shard_map::ShardMap;
use kindred_core::cluster::version::ClusterVersion;
use kindred_core::crypto::canonical::TicketKey;
use kindred_core::crypto::region_keys::{KeyStep, Purpose, RegionKeys};
use kindred_core::crypto::signatures::{SignedMessage, verify};
use kindred_core::crypto::ticket_keys::TicketKeys;
use kindred_core::disaster_recovery::incarnation;
use kindred_core::id::{AccountId, ClusterId, RegionIndex, RegionKeyId, RequestId, SessionId, ShardId, TicketId};
use kindred_core::limits::EVENT_RETENTION_MS_DEFAULT;
use kindred_core::migration::account::{MoveStep, StepTarget, pending_steps};
use kindred_core::model::{EndReason, Stub};
use kindred_core::outcome::{Aggregate, CommitResult, Effect, OutboxItem};
use kindred_core::state::{Key, Record, View, recovered};
use kindred_core::state_machine::apply::apply;
use kindred_core::state_machine::authenticate::{AuthenticationContext, authenticate};
use kindred_core::state_machine::command::{Command, Entry, Invocation, Principal, Submission};
use kindred_core::state_machine::memory::Memory;
use kindred_core::state_machine::query::{Answer, Query, answer};
use kindred_wire::pb::admin::v1::{
    BackupHeader, HoldBackupReply, HoldBackupRequest, OpenBackupReply, ReadBackupReply, ReadBackupRequest,
    TakeBackupReply, take_backup_reply,
};
use kindred_wire::pb::admin::v1::{BootstrapState, InitReply};
use kindred_wire::routing::health::{HealthObserver, HealthReply, HealthRequest};
use kindred_wire::routing::subscribers::Subscribers;
use kindred_wire::routing::subscribers::{AckQuery, AckReport};
use kindred_wire::shards::{
    BackupMessages, BoxFuture, ClusterView, Consistency, LocalReplicas, LocalView, NodeControl, PeerExchange,
    ReadResult, ShardData, ShardError,
};
use kindred_wire::token::signing::{Secret, Vault};
use parking_lot::Mutex;
use tokio::sync::watch;

use super::{CLUSTER, NODES, REGIONS};

/// Whether an injected error occurs before or after the command is committed.
#[derive(Clone, Copy, PartialEq)]
pub enum FailAt {
    Before,
    After,
}

#[derive(Default)]
struct Group {
    memory: Memory,
    index: u64,
    time_ms: u64,
    submit_errors: VecDeque<(FailAt, ShardError)>,
    query_error: Option<ShardError>,
    /// If set, the shard has no leader and local reads report this age.
    leaderless_for_ms: Option<u64>,
    /// If set, local reads see this stale state and its applied index.
    stale: Option<(Memory, u64)>,
}

pub struct Groups {
    map: Arc<ShardMap>,
    groups: Mutex<BTreeMap<ShardId, Group>>,
    changed: watch::Sender<u64>,
    /// The linearizable queries and the submissions so far, in order.
    leader_calls: Mutex<Vec<String>>,
    /// Whether outbox effects are delivered immediately.
    auto_deliver: Mutex<bool>,
    /// Remaining budget of account migration steps.
    migration_steps: Mutex<usize>,
    /// Whether the nodes have yet to read the registry.
    is_registry_unread: Mutex<bool>,
    /// The leaders' wall clock.
    wall_ms: AtomicU64,
    event_retention_ms: AtomicU64,
    /// If set, only this node believes that it leads. Otherwise all do.
    sole_leader: Mutex<Option<&'static str>>,
    /// How long each submission takes. They then take turns, as on one processor.
    submit_time: tokio::sync::Mutex<Duration>,
    /// If set, only the first node has replicas. Counts the local reads of the others.
    remote_reads: Mutex<Option<usize>>,
    /// The observers of the nodes that are up, by node name.
    observers: Mutex<BTreeMap<&'static str, Arc<dyn HealthObserver>>>,
}

impl Groups {
    pub fn new() -> Arc<Self> {
        let map = Arc::new(ShardMap::initial(&REGIONS.map(str::to_owned), 2));
        let groups = Mutex::new(map.shards().into_iter().map(|(id, _)| (id, Group::default())).collect());
        Arc::new(Self {
            map,
            groups,
            changed: watch::Sender::new(0),
            leader_calls: Mutex::default(),
            auto_deliver: Mutex::new(true),
            migration_steps: Mutex::new(usize::MAX),
            is_registry_unread: Mutex::default(),
            wall_ms: AtomicU64::new(1_700_000_000_000),
            event_retention_ms: AtomicU64::new(EVENT_RETENTION_MS_DEFAULT),
            sole_leader: Mutex::default(),
            submit_time: tokio::sync::Mutex::default(),
            remote_reads: Mutex::default(),
            observers: Mutex::default(),
        })
    }

    /// Publishes each region's keys, as the metadata shard's leader would.
    pub fn make_keys(&self) {
        let vault = PlaintextVault::default();
        for (region, named) in (0..).map(RegionIndex).zip(&self.map.regions) {
            for purpose in Purpose::ALL.repeat(3) {
                let (id, encrypted) = vault.generate(purpose, &named.name).unwrap();
                let step = KeyStep::Publish { purpose, region, id, encrypted };
                self.propose(self.map.directory[0], 0, vec![cluster_invocation(Command::RegionKeys(step))]);
            }
        }
    }

    /// Registers [`NODES`], assigned to the regions round-robin.
    pub fn announce_nodes(&self) {
        for (id, name) in (0..).zip(NODES) {
            let site = Site { region: RegionIndex(id % 3), zone: String::new() };
            let node = Node { id: id.into(), address: format!("{name}:1"), site };
            let step = RegistryStep::Announce { name: name.into(), node };
            self.propose(self.map.directory[0], 0, vec![cluster_invocation(Command::Registry(step))]);
        }
        let settings = Settings::of_map(&self.map).with(ISSUER, "");
        let step = RegistryStep::Finalize { version: ClusterVersion::LATEST, settings };
        self.propose(self.map.directory[0], 0, vec![cluster_invocation(Command::Registry(step))]);
    }

    /// Commits an operator's change to a rollout or an incident.
    pub fn change_linking(&self, step: kindred_core::linking::LinkingStep) {
        let invocation = cluster_invocation(Command::Registry(RegistryStep::Linking(step)));
        let invocation = Invocation { principal: Principal::Operator("root".into()), ..invocation };
        self.propose(self.map.directory[0], 0, vec![invocation]).remove(0).reply.unwrap();
    }

    pub fn set_registry_unread(&self, is_unread: bool) {
        *self.is_registry_unread.lock() = is_unread;
    }

    pub fn set_wall_ms(&self, wall_ms: u64) {
        self.wall_ms.store(wall_ms, Ordering::SeqCst);
    }

    pub fn set_event_retention_ms(&self, retention_ms: u64) {
        self.event_retention_ms.store(retention_ms, Ordering::SeqCst);
    }

    pub fn set_sole_leader(&self, node: &'static str) {
        *self.sole_leader.lock() = Some(node);
    }

    /// The other nodes then see no events, and their local reads take a round trip.
    pub fn keep_replicas_on_first_node(&self) {
        *self.remote_reads.lock() = Some(0);
    }

    /// The local reads that went to another node since the previous call.
    pub fn take_remote_reads(&self) -> usize {
        self.remote_reads.lock().replace(0).unwrap()
    }

    fn has_replicas(&self, node: &str) -> bool {
        node == NODES[0] || self.remote_reads.lock().is_none()
    }

    /// Makes one of the [`NODES`] stop answering its peers.
    pub fn disconnect(&self, node: &str) {
        self.observers.lock().remove(node);
    }

    pub fn region_keys(&self) -> RegionKeys {
        match self.groups.lock()[&self.map.directory[0]].memory.records.get(&Key::RegionKeys) {
            Some(Record::RegionKeys(keys)) => keys.clone(),
            _ => RegionKeys::default(),
        }
    }

    /// The ticket keys that this shard's leader would hold.
    fn ticket_keys(&self, shard: ShardId) -> TicketKeys {
        let keys = self.region_keys();
        let region = self.region_of(shard);
        let opened =
            keys.of(Purpose::Ticket, region).map(|key| TicketKey(key.encrypted.as_slice().try_into().unwrap()));
        TicketKeys::new(keys.active(Purpose::Ticket, region).map(|key| key.id), opened)
    }

    /// A ticket's first QR reference.
    pub fn reference(&self, ticket: &TicketId) -> Vec<u8> {
        let shard = self.ticket_shard(ticket);
        let key = Key::Ticket(*ticket);
        let found = self.groups.lock()[&shard].memory.records.get(&key).cloned();
        let Some(Record::Ticket(found)) = found else { panic!("there is no such ticket") };
        self.ticket_keys(shard).of(&found).unwrap().reference(ticket, 0)
    }

    fn region_of(&self, shard: ShardId) -> RegionIndex {
        let found = self.map.shards().into_iter().find(|(id, _)| *id == shard).unwrap();
        found.1.unwrap_or(RegionIndex(0))
    }

    pub fn account_shard(&self, home: &str, account: &AccountId) -> ShardId {
        self.map.account(self.map.region(home).unwrap(), account).unwrap()
    }

    pub fn region(&self, name: &str) -> RegionIndex {
        self.map.region(name).unwrap()
    }

    /// Advances the shard's idle clock, as if other sessions had stayed active.
    pub fn advance_idle_clock(&self, shard: ShardId, ms: u64) {
        let mut groups = self.groups.lock();
        if let Some(Record::Shard(clock)) = groups.get_mut(&shard).unwrap().memory.records.get_mut(&Key::Shard) {
            clock.idle_ms += ms;
        }
    }

    pub fn ticket_shard(&self, ticket: &TicketId) -> ShardId {
        self.map.ticket(ticket).unwrap()
    }

    pub fn snapshot(&self) -> Vec<(ShardId, Memory)> {
        self.groups.lock().iter().map(|(id, group)| (*id, group.memory.clone())).collect()
    }

    pub fn all(&self) -> Vec<ShardId> {
        self.map.shards().into_iter().map(|(id, _)| id).collect()
    }

    /// Simulates a disaster recovery: restores `snapshot` and starts the next incarnation.
    pub fn recover(&self, snapshot: Vec<(ShardId, Memory)>) {
        let mut groups = self.groups.lock();
        for (shard, mut memory) in snapshot {
            let group = groups.get_mut(&shard).unwrap();
            let is_repairing = match memory.get(&Key::Shard).unwrap() {
                Some(Record::Shard(shard)) => recovered::is_in_repair_window(&shard),
                _ => false,
            };
            for record in memory.records.values_mut() {
                match record {
                    Record::Account(account) => {
                        *account = recovered::account(account.as_ref().clone(), is_repairing).into()
                    }
                    Record::Registry(registry) => registry.version += kindred_core::limits::INCARNATION_NUMBERS,
                    Record::Shard(shard) => {
                        *shard = recovered::shard(shard.clone());
                        group.time_ms = shard.time_ms;
                    }
                    _ => {}
                }
            }
            group.index = incarnation::with_incarnation(group.index, incarnation::of(group.index) + 1);
            group.memory = memory;
        }
        drop(groups);
        self.changed.send_modify(|n| *n += 1);
    }

    /// The requests that needed a leader since the previous call, such as `submit Open` and `read Account`.
    pub fn take_leader_calls(&self) -> Vec<String> {
        std::mem::take(&mut *self.leader_calls.lock())
    }

    fn note_leader_call(&self, kind: &str, request: &impl std::fmt::Debug) {
        let name: String = format!("{request:?}").chars().take_while(char::is_ascii_alphabetic).collect();
        self.leader_calls.lock().push(format!("{kind} {name}"));
    }

    pub fn set_submit_time(&self, time: Duration) {
        *self.submit_time.try_lock().unwrap() = time;
    }

    pub fn fail_submits(&self, shard: ShardId, errors: &[(FailAt, ShardError)]) {
        self.groups.lock().get_mut(&shard).unwrap().submit_errors.extend(errors);
    }

    pub fn fail_queries(&self, shard: ShardId, error: Option<ShardError>) {
        self.groups.lock().get_mut(&shard).unwrap().query_error = error;
    }

    /// Makes the shard leaderless, with local reads of age `for_ms`. `None` restores the leader.
    pub fn set_leaderless(&self, shard: ShardId, for_ms: Option<u64>) {
        self.groups.lock().get_mut(&shard).unwrap().leaderless_for_ms = for_ms;
    }

    /// Freezes the state that local reads see. Linearizable reads still see new writes.
    pub fn freeze_local_reads(&self, shard: ShardId) {
        let mut groups = self.groups.lock();
        let group = groups.get_mut(&shard).unwrap();
        group.stale = Some((group.memory.clone(), group.index));
    }

    /// Lets local reads see the latest state again, and notifies watchers.
    pub fn catch_up_local_reads(&self) {
        self.groups.lock().values_mut().for_each(|group| group.stale = None);
        self.changed.send_modify(|n| *n += 1);
    }

    /// Makes local reads see `snapshot`, as at a replica that lags.
    pub fn rewind_local_reads(&self, snapshot: Vec<(ShardId, Memory)>) {
        let mut groups = self.groups.lock();
        for (shard, memory) in snapshot {
            groups.entry(shard).and_modify(|group| group.stale = Some((memory, group.index)));
        }
    }

    pub fn propose_as_leader(&self, shard: ShardId, command: Command) -> CommitResult {
        self.propose(shard, 0, vec![cluster_invocation(command)]).remove(0)
    }

    /// Gives the account the stubs of `count` sessions that ended long ago.
    pub fn add_stubs(&self, account: &AccountId, count: usize) {
        let shard = self.home_shard(account);
        let writes = (2..).take(count).map(|seq: u64| {
            let session = SessionId(u128::from(seq).to_be_bytes());
            let stub = Stub { session, seq, reason: EndReason::SelfLogout, log_index: 1, status_index: 0 };
            (Key::Stub(account.clone(), session), Some(Record::Stub(stub)))
        });
        let mut groups = self.groups.lock();
        let memory = &mut groups.get_mut(&shard).unwrap().memory;
        let mut record = memory.account(account).unwrap().unwrap().as_ref().clone();
        record.next_session_seq += count as u64;
        record.set_version += 2 * count as u64;
        let updated = (Key::Account(account.clone()), Some(Record::Account(record.into())));
        memory.write(&Vec::from_iter(writes.chain([updated])));
    }

    /// Reduces a tombstone to a stub, as happens after 90 days.
    pub fn reduce_to_stub(&self, account: &AccountId, session: &SessionId) {
        let shard = self.home_shard(account);
        let full = Key::Tombstone(account.clone(), *session);
        let stub = Key::Stub(account.clone(), *session);
        let mut groups = self.groups.lock();
        let memory = &mut groups.get_mut(&shard).unwrap().memory;
        let Some(Record::Tombstone(tombstone)) = memory.get(&full).unwrap() else { panic!("no tombstone") };
        memory.write(&[(full, None), (stub, Some(Record::Stub(Stub::from(&tombstone))))]);
    }

    pub fn set_auto_deliver(&self, enabled: bool) {
        *self.auto_deliver.lock() = enabled;
        if enabled {
            self.deliver_effects();
        }
    }

    /// Advances shard time on all shards and expires due tickets, as leaders would.
    pub fn advance(&self, ms: u64) {
        for shard in self.all() {
            let mut left_ms = ms;
            while left_ms > 0 {
                let step_ms = left_ms.min(5_000);
                left_ms -= step_ms;
                self.propose(shard, step_ms, vec![cluster_invocation(Command::Tick)]);
            }
            let due: Vec<_> = {
                let groups = self.groups.lock();
                let group = &groups[&shard];
                let timers = group.memory.timers(group.time_ms, 100).unwrap();
                timers
                    .into_iter()
                    .filter_map(|(_, timer)| match timer {
                        kindred_core::state::Timer::TicketDeadline(ticket) => Some(ticket),
                        _ => None,
                    })
                    .collect()
            };
            self.propose(shard, 0, vec![cluster_invocation(Command::Expire { tickets: due })]);
        }
    }

    fn propose(&self, shard: ShardId, elapsed_ms: u64, commands: Vec<Invocation>) -> Vec<CommitResult> {
        let region = self.region_of(shard);
        let mut groups = self.groups.lock();
        let group = groups.get_mut(&shard).unwrap();
        group.index += 1;
        let entry = Entry {
            elapsed_ms,
            wall_ms: self.wall_ms.load(Ordering::SeqCst),
            entropy: [7; 32],
            assigns_status_indexes: true,
            is_compact: true,
            event_retention_ms: self.event_retention_ms.load(Ordering::SeqCst),
            commands,
            has_revocation_rules: true,
            has_removal_rules: true,
            steady_wall_ms: self.wall_ms.load(Ordering::SeqCst),
            has_lock_events: true,
        };
        let applied = apply(&group.memory, &entry, group.index, region).unwrap();
        group.memory.write(&applied.changes);
        group.time_ms = applied.time_ms;
        let shard_time_ms = applied.time_ms;
        let committed = applied.replies.into_iter().map(|(reply, log_index)| CommitResult {
            reply,
            log_index,
            shard_time_ms,
            nonce: Vec::new(),
            shard: None,
        });
        let committed = committed.collect();
        drop(groups);
        let observers = self.observers.lock().clone();
        for (node, observer) in observers.into_iter().filter(|(node, _)| self.has_replicas(node)) {
            observer.applied(shard, &applied.events, node == NODES[0]);
        }
        self.changed.send_modify(|n| *n += 1);
        committed
    }

    /// Returns the account's shard. For an unknown account, returns the directory shard instead.
    fn home_shard(&self, account: &AccountId) -> ShardId {
        let directory = self.map.directory(account).unwrap();
        let groups = self.groups.lock();
        match groups[&directory].memory.get(&Key::Directory(account.clone())).unwrap() {
            Some(Record::Directory(entry)) => self.map.account(entry.home, account).unwrap(),
            _ => directory,
        }
    }

    /// Lets account migrations run `steps` more steps and then pause. They are unlimited by default.
    pub fn allow_migration_steps(&self, steps: usize) {
        *self.migration_steps.lock() = steps;
        self.deliver_effects();
    }

    /// Runs an account migration, as the source shard's leader would. Returns true once it is complete.
    fn run_migration(&self, shard: ShardId, account: &AccountId, home_epoch: u64) -> bool {
        loop {
            let left = {
                let groups = self.groups.lock();
                pending_steps(&groups[&shard].memory, self.region_of(shard), account, home_epoch).unwrap()
            };
            if left.is_empty() {
                return true;
            }
            for (target, step) in left {
                let Some(steps) = self.migration_steps.lock().checked_sub(1) else { return false };
                *self.migration_steps.lock() = steps;
                let at = match target {
                    StepTarget::Source => shard,
                    StepTarget::Directory => self.map.directory(account).unwrap(),
                    StepTarget::Home(home) => self.map.account(home, account).unwrap(),
                };
                self.propose(at, 0, vec![cluster_invocation(Command::Move(step))]).remove(0).reply.unwrap();
            }
        }
    }

    /// Delivers all outbox effects, as leaders would.
    fn deliver_effects(&self) {
        if !*self.auto_deliver.lock() {
            return;
        }
        for shard in self.all() {
            let items: Vec<OutboxItem> = self.groups.lock()[&shard].memory.outbox(0, 100).unwrap();
            for item in items {
                let (target, command) = match item.effect {
                    Effect::MoveHome { account, home_epoch } => {
                        if self.run_migration(shard, &account, home_epoch) {
                            let ack = Command::AckEffects { effects: vec![item.id] };
                            self.propose(shard, 0, vec![cluster_invocation(ack)]);
                        }
                        continue;
                    }
                    Effect::RevokeStatusIndexes { account, home, status_indexes, .. } => {
                        let at = self.map.account(home, &account).unwrap();
                        (at, Command::Move(MoveStep::RevokeStatusIndexes { account, status_indexes }))
                    }
                    Effect::Settle { ticket, outcome } => {
                        (self.map.ticket(&ticket).unwrap(), Command::Settle { ticket, outcome })
                    }
                    Effect::ConfirmClaim { account, claim, home_epoch } => {
                        (self.map.directory(&account).unwrap(), Command::ConfirmClaim { account, claim, home_epoch })
                    }
                    Effect::MarkDeleted { account, claim } => {
                        (self.map.directory(&account).unwrap(), Command::MarkDeleted { account, claim })
                    }
                    Effect::AttachCode { account, ticket, requester, lookup } => {
                        (self.home_shard(&account), Command::AttachCode { account, ticket, requester, lookup })
                    }
                    Effect::HoldCode { account, ticket } => {
                        (self.home_shard(&account), Command::HoldCode { account, ticket })
                    }
                    Effect::DetachCode { account, ticket } => {
                        (self.home_shard(&account), Command::DetachCode { account, ticket })
                    }
                };
                self.propose(target, 0, vec![cluster_invocation(command)]);
                self.propose(shard, 0, vec![cluster_invocation(Command::AckEffects { effects: vec![item.id] })]);
            }
        }
    }
}

fn cluster_invocation(command: Command) -> Invocation {
    Invocation { request: RequestId([0; 16]), policy_version: 0, principal: Principal::Cluster, command }
}

/// A vault with deterministic, unencrypted keys.
#[derive(Default)]
pub struct PlaintextVault(AtomicU64);

impl Vault for PlaintextVault {
    fn has_region(&self, _: &str) -> bool {
        true
    }
    fn generate(&self, purpose: Purpose, region: &str) -> Option<(RegionKeyId, Vec<u8>)> {
        let number = self.0.fetch_add(1, Ordering::SeqCst).to_be_bytes();
        let secret = kindred_core::crypto::canonical::sha256(&[region.as_bytes(), &number]).0;
        Some((Secret::new(secret).id(purpose), secret.to_vec()))
    }
    fn decrypt(&self, _: Purpose, _: &str, _: &RegionKeyId, encrypted: &[u8]) -> Option<Secret> {
        Some(Secret::new(encrypted.try_into().ok()?))
    }
}

/// One node's view of the shards.
pub struct MemoryShards {
    groups: Arc<Groups>,
    region: RegionIndex,
    gateways: Arc<Subscribers>,
    /// One of the [`NODES`], or `None` for a frontend that takes no part in pairing health.
    node: Option<&'static str>,
    /// No call to a shard ever completes.
    is_unresponsive: bool,
    is_cut_off: Arc<AtomicBool>,
}

impl MemoryShards {
    pub fn at(groups: Arc<Groups>, region: RegionIndex) -> Self {
        Self {
            groups,
            region,
            gateways: Arc::default(),
            node: None,
            is_unresponsive: false,
            is_cut_off: Arc::default(),
        }
    }

    pub fn named(self, node: &'static str) -> Self {
        Self { node: Some(node), ..self }
    }

    pub fn unresponsive(&self) -> Self {
        Self {
            groups: self.groups.clone(),
            gateways: self.gateways.clone(),
            is_unresponsive: true,
            is_cut_off: self.is_cut_off.clone(),
            ..*self
        }
    }

    /// Makes this node's reads fail from now on, while those of the others work.
    pub fn cut_off(&self) {
        self.is_cut_off.store(true, Ordering::SeqCst);
    }
}

impl ShardData for MemoryShards {
    fn map(&self) -> Arc<ShardMap> {
        self.groups.map.clone()
    }

    fn region(&self) -> RegionIndex {
        self.region
    }

    fn submit(&self, shard: ShardId, submission: Submission) -> BoxFuture<'_, Result<CommitResult, ShardError>> {
        if self.is_unresponsive {
            return Box::pin(std::future::pending());
        }
        self.groups.note_leader_call("submit", &submission.envelope.command);
        Box::pin(async move {
            if self.groups.groups.lock()[&shard].leaderless_for_ms.is_some() {
                return Err(ShardError::Unavailable { retry_after_ms: 1 });
            }
            let turn = self.groups.submit_time.lock().await;
            if !turn.is_zero() {
                tokio::time::sleep(*turn).await;
            }
            drop(turn);
            let fault = self.groups.groups.lock().get_mut(&shard).unwrap().submit_errors.pop_front();
            if let Some((FailAt::Before, error)) = fault {
                return Err(error);
            }
            let keys = self.groups.ticket_keys(shard);
            let gate = |now_ms| AuthenticationContext { cluster: &CLUSTER, shard, keys: &keys, now_ms };
            let authenticated = {
                let groups = self.groups.groups.lock();
                let group = &groups[&shard];
                authenticate(&group.memory, &gate(group.time_ms), &submission).unwrap()
            };
            let committed = match authenticated {
                Ok(invocation) => {
                    let committed = self.groups.propose(shard, 1, vec![invocation]).remove(0);
                    let nonce = gate(committed.shard_time_ms).next_nonce(&submission);
                    CommitResult { nonce, ..committed }
                }
                Err(committed) => committed,
            };
            self.groups.deliver_effects();
            match fault {
                Some((FailAt::After, error)) => Err(error),
                _ => Ok(committed),
            }
        })
    }

    fn query(&self, shard: ShardId, query: Query, level: Consistency) -> BoxFuture<'_, Result<ReadResult, ShardError>> {
        if self.is_unresponsive {
            return Box::pin(std::future::pending());
        }
        if self.is_cut_off.load(Ordering::SeqCst) {
            return Box::pin(std::future::ready(Err(ShardError::Unavailable { retry_after_ms: 1_000 })));
        }
        if level == Consistency::Linearizable {
            self.groups.note_leader_call("read", &query);
        }
        Box::pin(async move {
            if level == Consistency::Local && !self.has_replica(shard) {
                self.groups.remote_reads.lock().iter_mut().for_each(|reads| *reads += 1);
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
            let keys = self.groups.ticket_keys(shard);
            let groups = self.groups.groups.lock();
            let group = &groups[&shard];
            if let Some(error) = group.query_error {
                return Err(error);
            }
            if group.leaderless_for_ms.is_some() && level == Consistency::Linearizable {
                return Err(ShardError::Unavailable { retry_after_ms: 1 });
            }
            let stale = group.stale.as_ref().filter(|_| level == Consistency::Local);
            let (memory, applied_index) = stale.map_or((&group.memory, group.index), |(it, at)| (it, *at));
            let answer = match &query {
                Query::Sign { key, encrypted, message } => {
                    let secret = PlaintextVault::default().decrypt(Purpose::Token, "", key, encrypted);
                    Answer::Signed(secret.map(|secret| secret.signer().sign(message)))
                }
                _ => answer(memory, &keys, group.time_ms, &query).unwrap(),
            };
            let age_ms = group.leaderless_for_ms.unwrap_or_default();
            Ok(ReadResult { shard, answer, age_ms, shard_time_ms: group.time_ms, applied_index })
        })
    }
}

impl LocalReplicas for MemoryShards {
    fn query_applied(&self, shard: ShardId, query: &Query) -> Option<ReadResult> {
        if self.is_unresponsive || self.is_cut_off.load(Ordering::SeqCst) || !self.has_replica(shard) {
            return None;
        }
        let keys = self.groups.ticket_keys(shard);
        let groups = self.groups.groups.lock();
        let group = groups.get(&shard).filter(|it| it.query_error.is_none() && it.leaderless_for_ms.is_none())?;
        let (memory, applied_index) = group.stale.as_ref().map_or((&group.memory, group.index), |(it, at)| (it, *at));
        let answer = answer(memory, &keys, group.time_ms, query).unwrap();
        Some(ReadResult { shard, answer, age_ms: 0, shard_time_ms: group.time_ms, applied_index })
    }

    fn has_replica(&self, shard: ShardId) -> bool {
        shard == self.groups.map.directory[0] || self.node.is_none_or(|node| self.groups.has_replicas(node))
    }

    fn is_leader(&self, _: ShardId) -> bool {
        self.groups.sole_leader.lock().is_none_or(|leader| self.node == Some(leader))
    }

    fn changed(&self, _: ShardId, _: Aggregate, timeout_ms: u64) -> BoxFuture<'static, ()> {
        if self.is_unresponsive {
            return Box::pin(std::future::pending());
        }
        let mut changed = self.groups.changed.subscribe();
        Box::pin(async move {
            let _ = tokio::time::timeout(Duration::from_millis(timeout_ms), changed.changed()).await;
        })
    }

    fn notified_index(&self, shard: ShardId) -> Option<u64> {
        let groups = self.groups.groups.lock();
        groups.get(&shard).map(|group| group.stale.as_ref().map_or(group.index, |(_, index)| *index))
    }

    fn shards_with_suspensions(&self) -> Vec<ShardId> {
        let groups = self.groups.groups.lock();
        let holds = |group: &Group| !group.memory.suspensions(None, 1).unwrap().is_empty();
        groups.iter().filter(|(_, group)| holds(group)).map(|(shard, _)| *shard).collect()
    }

    fn ticket_keys(&self, region: RegionIndex) -> Arc<TicketKeys> {
        let shard = self.groups.map.slot(region, kindred_core::id::Slot::of(b""));
        Arc::new(shard.map(|shard| self.groups.ticket_keys(shard)).unwrap_or_default())
    }

    fn verify_proof(&self, proof: SignedMessage) -> BoxFuture<'_, bool> {
        Box::pin(std::future::ready(verify(&proof.key, &proof.message, &proof.signature)))
    }
}

impl ClusterView for MemoryShards {
    fn any_node_has_key(&self, region: &str) -> bool {
        self.map().region(region).is_some()
    }

    fn cluster(&self) -> Option<ClusterId> {
        Some(CLUSTER)
    }

    fn instance(&self) -> Instance {
        Instance::default()
    }

    fn cluster_version(&self) -> ClusterVersion {
        ClusterVersion::LATEST
    }

    fn registry(&self) -> Arc<Registry> {
        match self.groups.groups.lock()[&self.groups.map.directory[0]].memory.records.get(&Key::Registry) {
            Some(Record::Registry(registry)) if !*self.groups.is_registry_unread.lock() => Arc::new(registry.clone()),
            _ => Arc::default(),
        }
    }

    fn registry_lag(&self) -> std::time::Duration {
        std::time::Duration::ZERO
    }

    fn node_name(&self) -> String {
        self.node.unwrap_or_default().to_owned()
    }

    fn leader(&self, shard: ShardId) -> Option<String> {
        self.groups.groups.lock()[&shard].leaderless_for_ms.is_none().then(|| NODES[0].to_owned())
    }

    fn shard_bytes(&self, _shard: ShardId) -> Option<u64> {
        None
    }

    fn shard_status(&self, _: ShardId) -> BoxFuture<'_, Option<ShardStatus>> {
        if self.is_unresponsive {
            return Box::pin(std::future::pending());
        }
        let member = |(id, name): (u16, &str)| membership::Member {
            replica: id.into(),
            node: name.into(),
            region: RegionIndex(id % 3),
            is_voter: id < 3,
            is_reachable: true,
            is_dead: false,
            lag: 0,
            lacks_keys: id == 2,
        };
        let voters = || NODES[..3].iter().map(|name| (*name).to_owned()).collect();
        let status = ShardStatus {
            version: 4,
            leader: NODES[0].into(),
            members: (0..).zip(NODES).map(member).collect(),
            desired_voters: voters(),
            may_lead: NODES[..2].iter().map(|name| (*name).to_owned()).collect(),
            blocked_reason: String::new(),
        };
        Box::pin(std::future::ready(Some(status)))
    }

    fn local_view(&self) -> LocalView {
        LocalView::default()
    }
}

impl PeerExchange for MemoryShards {
    fn subscribers(&self) -> &Arc<Subscribers> {
        &self.gateways
    }

    fn peers(&self) -> Vec<String> {
        Vec::new()
    }

    fn peer_acks(&self, _peer: String, _query: AckQuery) -> BoxFuture<'_, Option<AckReport>> {
        Box::pin(std::future::ready(None))
    }

    fn set_observer(&self, observer: Arc<dyn HealthObserver>) {
        self.groups.observers.lock().extend(self.node.map(|node| (node, observer)));
    }

    fn health_peers(&self) -> BTreeMap<String, bool> {
        let peers = NODES.into_iter().filter(|peer| self.node.is_some_and(|node| node != *peer));
        peers.map(|peer| (peer.to_owned(), self.groups.observers.lock().contains_key(peer))).collect()
    }

    fn peer_health(&self, peer: String, request: HealthRequest) -> BoxFuture<'_, Option<HealthReply>> {
        let observer = self.groups.observers.lock().get(peer.as_str()).cloned();
        Box::pin(async move { Some(observer?.answer(request)) })
    }
}

impl NodeControl for MemoryShards {
    fn request_bootstrap(&self) {}

    fn bootstrap_status(&self) -> InitReply {
        InitReply { state: BootstrapState::Formed.into(), node: self.node_name(), ..InitReply::default() }
    }

    fn transfer_leader(&self, _: ShardId, to: String) -> BoxFuture<'_, bool> {
        Box::pin(std::future::ready(to == NODES[1]))
    }

    /// Only a header: these shards have no stored form. Real replicas are backed up in the node crate's tests.
    fn backup(&self) -> BoxFuture<'_, Result<BackupMessages, tonic::Status>> {
        if self.is_unresponsive {
            return Box::pin(std::future::pending());
        }
        let header = BackupHeader { cluster: CLUSTER.as_bytes().to_vec().into(), ..BackupHeader::default() };
        let message = TakeBackupReply { part: Some(take_backup_reply::Part::Header(header)) };
        Box::pin(std::future::ready(Ok(Box::pin(futures::stream::iter([Ok(message)])) as BackupMessages)))
    }

    fn open_backup(&self) -> BoxFuture<'_, Result<OpenBackupReply, tonic::Status>> {
        empty_reply(self.is_unresponsive)
    }

    fn read_backup(&self, _: ReadBackupRequest) -> BoxFuture<'_, Result<ReadBackupReply, tonic::Status>> {
        empty_reply(self.is_unresponsive)
    }

    fn hold_backup(&self, _: HoldBackupRequest) -> BoxFuture<'_, Result<HoldBackupReply, tonic::Status>> {
        empty_reply(self.is_unresponsive)
    }
}

fn empty_reply<T: Default + Send + 'static>(is_unresponsive: bool) -> BoxFuture<'static, Result<T, tonic::Status>> {
    if is_unresponsive { Box::pin(std::future::pending()) } else { Box::pin(std::future::ready(Ok(T::default()))) }
}
