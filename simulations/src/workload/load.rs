//! The load of the fault phase: primaries that run random operations, and gateways that validate sessions.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::future::LocalBoxFuture;
use futures::stream::FuturesUnordered;
use kindred_check::Level;
use kindred_client::request_id;
use kindred_core::limits::COMPANION_LIMIT_DEFAULT;
use kindred_node::JoinMode;
use kindred_recorder::driver::{Actor, LinkOptions, Route};
use kindred_wire::pb::session::v1::validate_reply::Verdict;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use tokio::time::sleep;

use super::checks::backups;
use super::clients::Clients;
use super::clients::account::{PendingChange, SimAccount};
use super::clients::mix::Action;
use super::injectors::topology_events;
use super::operations::{joins, long_histories, succession};
use super::run_state::Phase;
use super::spec::WorkloadSpec;
use super::{drills, extra_load, handoffs, script};

/// Gateways validate only this many of the latest sessions, which are the most likely to change.
const RECENT_SESSIONS: usize = 40;
/// Share of approvals that are not retried, so that the cluster must finish an interrupted link by itself.
const GIVE_UP_RATIO: f64 = 0.3;

/// Runs the load, the script and the topology events until the fault phase ends, and the drill to its end.
pub async fn run(clients: &Arc<Clients>, spec: &Rc<WorkloadSpec>) {
    let sim_accounts = clients.sim_accounts();
    let mut tasks: FuturesUnordered<LocalBoxFuture<'_, ()>> = FuturesUnordered::new();
    for (index, sim_account) in sim_accounts.iter().enumerate() {
        let mut rng = spec.rng(1_000 + index as u64);
        let task_count = if rng.random_bool(0.6) { 2 } else { 1 };
        for task in 0..task_count {
            tasks.push(Box::pin(run_primary(sim_account, spec, task, StdRng::from_rng(&mut rng))));
        }
        tasks.push(Box::pin(run_client_faults(sim_account, StdRng::from_rng(&mut rng))));
    }
    if spec.script.is_empty() {
        tasks.push(Box::pin(extra_load::run(clients, spec)));
    }
    if spec.has_successions {
        tasks.push(Box::pin(succession::run(clients, spec)));
    }
    if spec.has_long_histories {
        tasks.push(Box::pin(long_histories::run(clients, spec)));
    }
    if spec.join != JoinMode::Off {
        tasks.push(Box::pin(joins::run(clients, spec)));
    }
    if !sim_accounts.is_empty() {
        tasks.push(Box::pin(handoffs::run(clients, spec)));
    }
    for node in 0..clients.gateway_count {
        tasks.push(Box::pin(run_validator(clients, node, spec)));
    }
    tasks.push(Box::pin(drills::run(clients, spec)));
    tasks.push(Box::pin(script::run(clients, spec)));
    tasks.push(Box::pin(topology_events::run(clients, spec)));
    tasks.push(Box::pin(backups::run(clients, spec)));
    while tasks.next().await.is_some() {}
}

/// Runs one operation after another as the primary. An account may have two such tasks.
async fn run_primary(sim_account: &SimAccount, spec: &WorkloadSpec, task: u32, mut rng: StdRng) {
    let actor = sim_account.actor(&format!("phone {task}"));
    while sim_account.clients.run_state.phase() == Phase::Faults {
        let think_time = rng.random_range(spec.think_time_ms.clone());
        // The `hot_account` fault is temporary, so read the multiplier each time.
        let factor = sim_account.rate_multiplier().max(1);
        sleep(Duration::from_millis(think_time / factor)).await;
        let first_node = rng.random_range(0..sim_account.clients.node_count());
        if sim_account.resolve_pending(&actor, Route::write(first_node)).await
            && let Some(action) = spec.mix.choose(&mut rng)
        {
            sim_account.perform(action, &actor, spec, &mut rng).await;
        }
    }
}

/// Injects the client faults that the plan assigns to this account.
async fn run_client_faults(sim_account: &SimAccount, mut rng: StdRng) {
    let run_state = &sim_account.clients.run_state;
    while run_state.phase() == Phase::Faults {
        match run_state.take_client_fault(sim_account.index) {
            Some(fault) => sim_account.inject_fault(fault, &mut rng).await,
            None => sleep(Duration::from_millis(50)).await,
        }
    }
}

impl SimAccount {
    async fn perform(&self, action: Action, actor: &Actor, spec: &WorkloadSpec, rng: &mut StdRng) {
        let nodes = self.clients.node_count();
        let first_node = rng.random_range(0..nodes);
        let at = rng.random_range(0..nodes);
        let abandon_after = rng.random_bool(spec.abandon_ratio).then(|| Duration::from_millis(rng.random_range(1..80)));
        let companion_at = if rng.random_bool(0.5) { self.home } else { at };
        let gives_up = rng.random_bool(GIVE_UP_RATIO);
        let options = LinkOptions { abandon_after, gives_up, ..LinkOptions::via(companion_at, first_node) };
        let route = Route { abandon_after, ..Route::write(first_node) };
        let companions = self.companions();
        let one = companions.choose(rng);
        let other = companions.choose(rng);
        match (action, one, other) {
            (Action::List, ..) => {
                self.list(actor, first_node).await;
            }
            (Action::Deny | Action::Cancel, ..) => self.drop_ticket(actor, at, action == Action::Deny).await,
            (Action::CancelLate, ..) => {
                let after = Duration::from_millis(rng.random_range(0..120));
                let options = LinkOptions { companion_at: at, ..options };
                self.cancel_late(actor, &options, after).await;
                Box::pin(self.cancel_during_scan(actor, &options, after)).await;
            }
            (Action::ApproveLate, ..) => self.approve_late(actor, &LinkOptions { companion_at: at, ..options }).await,
            (Action::LinkAgain, ..) => match self.past_tickets().choose(rng) {
                Some(before) => self.link_again(actor, before, &options).await,
                None => drop(self.link(actor, &options).await),
            },
            (Action::CompareNetworks, ..) => _ = self.compare_networks(actor, route, rng).await,
            (Action::Lock, ..) => self.lock_for(actor, rng.random_range(200..4_000), first_node).await,
            (Action::Renew, ..) => self.renew(actor, one, first_node, rng).await,
            (Action::TurnKey, ..) => self.rotate_region_key(actor, &options, rng).await,
            (Action::MoveHome, ..) => self.migrate(actor, &options, rng).await,
            (Action::ReplacePrimary, ..) => {
                let device = self.clients.device();
                let keep = rng.random_bool(0.7);
                let request = request_id(&self.clients.env);
                self.change_primary(actor, PendingChange::Replace { device, keep, request }, route).await;
            }
            (Action::UnlinkOthers, ..) => self.unlink_others(actor, route).await,
            (Action::LinkByCode, ..) => self.link_with_typos(actor, &options, rng).await,
            (Action::Link | Action::LinkByCompanion, _, Some(_)) if companions.len() >= self.unlink_threshold(rng) => {
                self.unlink(actor, &self.primary(), companions[0].session, route).await;
            }
            (Action::LinkByCompanion, Some(one), _) => {
                drop(self.link(actor, &LinkOptions { approver: Some(one.clone()), ..options }).await);
            }
            (Action::LinkReplacing, Some(one), _) => {
                drop(self.link(actor, &LinkOptions { replaces: Some(one.session), ..options }).await);
            }
            (Action::Unlink, Some(one), _) => {
                self.unlink(actor, &self.primary(), one.session, route).await;
                if rng.random_bool(0.2) {
                    self.new_token(actor, one, at).await;
                }
            }
            (Action::UnlinkSelf, Some(one), _) => {
                self.unlink(actor, one, one.session, route).await;
            }
            (Action::UnlinkSibling, Some(one), Some(other)) => {
                self.unlink(actor, one, other.session, route).await;
            }
            (Action::RotateKey, Some(one), _) if rng.random_bool(0.7) => self.rotate_companion(actor, one, route).await,
            (Action::RotateKey, ..) => {
                let device = self.clients.device();
                let request = request_id(&self.clients.env);
                self.change_primary(actor, PendingChange::Rotate { device, request }, route).await;
            }
            (Action::Validate, Some(one), _) => {
                self.validate(actor, one.session, (Level::Linearizable, first_node)).await
            }
            (Action::ValidateLocal, Some(one), _) => {
                self.validate(actor, one.session, (Level::Local, first_node)).await
            }
            (Action::Why, ..) => match self.ended().choose(rng) {
                Some(ended) => self.why_signed_out(actor, *ended, first_node).await,
                None => {
                    self.list(actor, first_node).await;
                }
            },
            _ => self.link_or_make_room(actor, &options).await,
        }
    }

    async fn link_with_typos(&self, actor: &Actor, options: &LinkOptions, rng: &mut StdRng) {
        let wrong_tries = if rng.random_bool(0.25) { rng.random_range(4..7) } else { rng.random_range(0..3) };
        // A code typed at once races with the ticket's way to the account.
        let delay = Duration::from_millis(if rng.random_bool(0.3) { 0 } else { 400 });
        self.link_by_code(actor, delay, wrong_tries, options).await;
    }

    /// Links whose replies were lost may have filled the account with companions that no client knows.
    async fn link_or_make_room(&self, actor: &Actor, options: &LinkOptions) {
        if self.link(actor, options).await.is_none() {
            self.make_room().await;
        }
    }

    /// Companion count at which a link is replaced by an unlink. Sometimes above the limit, to test the refusal.
    fn unlink_threshold(&self, rng: &mut StdRng) -> usize {
        COMPANION_LIMIT_DEFAULT as usize + usize::from(rng.random_bool(0.15))
    }
}

/// Validates recent sessions on one node, without retries. If a linearizable read fails, settles for a local one, which
/// then reaches the replicas that are most likely to be stale.
async fn run_validator(clients: &Clients, node: usize, spec: &WorkloadSpec) {
    let mut rng = spec.rng(500 + node as u64);
    let actor = Actor::new(format!("gateway {node}"));
    while clients.run_state.phase() == Phase::Faults {
        let age = rng.random_range(0..RECENT_SESSIONS);
        if let Some(known) = clients.recent_session(age) {
            let level = if rng.random_bool(0.35) { Level::Local } else { Level::Linearizable };
            // Nodes that joined later have no gateway of their own.
            let has_grown = clients.node_count() > clients.gateway_count;
            let members = clients.run_state.members();
            let at = members.choose(&mut rng).copied().filter(|_| has_grown).unwrap_or(node);
            let name = actor.name();
            let is_streamed = rng.random_bool(0.4);
            let caller = clients.recording(at, &name);
            let subject = (&known.account, known.session);
            let validate = async |level: Level| match is_streamed {
                true => caller.validate_streamed(subject, level).await,
                false => caller.validate(subject, level).await,
            };
            let verdict = validate(level).await.ok().and_then(|reply| reply.verdict);
            if level == Level::Linearizable && matches!(verdict, None | Some(Verdict::Undetermined(_))) {
                let _ = validate(Level::Local).await;
            }
        }
        sleep(Duration::from_millis(rng.random_range(spec.validate_interval_ms.clone()))).await;
    }
}
