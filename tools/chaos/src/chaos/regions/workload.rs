//! The client workload during region outages: one account for each pair of client region and home region. All clients
//! retry continuously, so any unavailability shows up as waiting time.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use futures::future::{join_all, try_join_all};
use kindred_check::Level;
use kindred_client::gateway;
use kindred_core::id::SessionId;
use kindred_recorder::driver::{Actor, KnownSession, Route, TestAccount};
use kindred_wire::pb::session::v1::validate_reply::Verdict;
use tokio::time::{Instant, sleep, timeout};

use crate::chaos::world::{World, link_via};

/// The default companion limit of an account.
const COMPANIONS_MAX: usize = 4;
/// Attempts at an account's first link, which may fail while leadership is still moving to the home regions.
const FIRST_LINK_ATTEMPTS: usize = 5;
const LINK_INTERVAL: Duration = Duration::from_millis(400);
/// The delay between unlinks; longer than that between links, so that there is always a companion to unlink.
const UNLINK_INTERVAL: Duration = Duration::from_millis(1_500);
const VALIDATE_INTERVAL: Duration = Duration::from_millis(50);
/// How long the gateway has to fetch the keys of all regions.
const READY_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WaitKind {
    Link,
    Unlink,
}

/// The time from an operation's first attempt to its success.
#[derive(Clone, Copy, Debug)]
struct Wait {
    kind: WaitKind,
    lane: usize,
    started: Instant,
    finished: Instant,
}

/// An account and the region that its clients connect from.
struct Lane {
    account: TestAccount,
    client_region: usize,
}

/// Validation results for sessions that stay live for the whole run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Verdicts {
    pub(super) total: u64,
    /// Validations that got no reply, or a verdict other than VALID.
    pub(super) unanswered: u64,
    /// The longest time that one gateway went without a VALID verdict.
    pub(super) gap: Duration,
}

pub(super) struct Workload<'w> {
    world: &'w World,
    lanes: Vec<Lane>,
    /// Sessions that are never unlinked.
    permanent: Vec<KnownSession>,
    /// Whether each region's node is running. A partitioned node counts as running.
    is_running: Vec<Cell<bool>>,
    waits: RefCell<Vec<Wait>>,
    verdicts: Cell<Verdicts>,
}

impl<'w> Workload<'w> {
    /// Registers the accounts and links one permanent companion to each.
    pub(super) async fn start(world: &'w World) -> anyhow::Result<Self> {
        let count = world.node_count();
        let lanes = (0..count * count).map(|lane| Lane::start(world, lane / count, lane % count));
        let lanes = try_join_all(lanes).await?;
        let permanent = lanes.iter().flat_map(|lane| {
            let companions = lane.account.companions();
            let first = companions.first().map(|companion| companion.session);
            let sessions = [Some(lane.account.primary().session), first].into_iter().flatten();
            sessions.map(|session| KnownSession { account: lane.account.account.clone(), session }).collect::<Vec<_>>()
        });
        let workload = Self {
            world,
            permanent: permanent.collect(),
            lanes,
            is_running: vec![Cell::new(true); count],
            waits: RefCell::default(),
            verdicts: Cell::default(),
        };
        let is_ready = async {
            for primary in 0..workload.lanes.len() {
                while !workload.accepts_token(primary) {
                    sleep(VALIDATE_INTERVAL).await;
                }
            }
        };
        timeout(READY_TIMEOUT, is_ready).await.context("the gateway did not accept valid tokens before the timeout")?;
        Ok(workload)
    }

    pub(super) async fn run(&self) {
        let links = join_all(self.lanes.iter().enumerate().map(|(number, lane)| self.run_links(number, lane)));
        let unlinks = join_all(self.lanes.iter().enumerate().map(|(number, lane)| self.run_unlinks(number, lane)));
        let gateways = join_all((0..self.is_running.len()).map(|node| self.run_gateway(node)));
        tokio::join!(links, unlinks, gateways, self.run_token_checks());
    }

    pub(super) fn set_running(&self, region: usize, is_running: bool) {
        self.is_running[region].set(is_running);
    }

    /// Whether all clients outside the region `without` have completed a link and an unlink that started after `since`.
    pub(super) fn has_progressed(&self, without: usize, since: Instant) -> bool {
        let waits = self.waits.borrow();
        let has =
            |lane: usize, kind: WaitKind| waits.iter().any(|w| w.lane == lane && w.kind == kind && w.started >= since);
        let mut others = (0..self.lanes.len()).filter(|lane| self.lanes[*lane].client_region != without);
        others.all(|lane| has(lane, WaitKind::Link) && has(lane, WaitKind::Unlink))
    }

    /// The longest wait of any client outside the region `without`. Time before `since` does not count.
    pub(super) fn longest_wait(&self, kind: WaitKind, without: usize, since: Instant) -> Duration {
        let waits = self.waits.borrow();
        let of_others = waits.iter().filter(|wait| wait.kind == kind && self.lanes[wait.lane].client_region != without);
        let waited = of_others.map(|wait| wait.finished.saturating_duration_since(wait.started.max(since)));
        waited.max().unwrap_or_default()
    }

    pub(super) fn clear_waits(&self) {
        self.waits.borrow_mut().clear();
    }

    pub(super) fn verdicts(&self) -> Verdicts {
        self.verdicts.get()
    }

    fn record_wait(&self, kind: WaitKind, lane: usize, started: Instant) {
        self.waits.borrow_mut().push(Wait { kind, lane, started, finished: Instant::now() });
    }

    async fn run_links(&self, number: usize, lane: &Lane) {
        let actor = lane.account.actor("phone");
        let account = &lane.account;
        let mut since = None;
        while !self.world.is_over() {
            if self.world.is_up(lane.client_region) {
                let started = *since.get_or_insert_with(Instant::now);
                let companions = account.companions();
                // The first companion is permanent.
                let oldest = companions.get(1).filter(|_| companions.len() >= COMPANIONS_MAX);
                let replaces = oldest.map(|companion| companion.session);
                if account.link(&actor, &link_via(lane.client_region, lane.client_region, replaces)).await.is_some() {
                    self.record_wait(WaitKind::Link, number, started);
                    since = None;
                } else {
                    lane.unlink_orphans(self.world, &actor).await;
                }
            } else {
                // The region's clients go down with it.
                since = None;
            }
            sleep(LINK_INTERVAL).await;
        }
    }

    async fn run_unlinks(&self, number: usize, lane: &Lane) {
        let actor = lane.account.actor("phone");
        let account = &lane.account;
        let mut since = None;
        while !self.world.is_over() {
            let latest = account.companions().into_iter().skip(1).next_back();
            if !self.world.is_up(lane.client_region) {
                since = None;
            } else if let Some(latest) = latest {
                let started = *since.get_or_insert_with(Instant::now);
                if account
                    .unlink(&actor, &account.primary(), latest.session, Route::write(lane.client_region))
                    .await
                    .is_some()
                {
                    self.record_wait(WaitKind::Unlink, number, started);
                    since = None;
                }
            }
            sleep(UNLINK_INTERVAL).await;
        }
    }

    /// Validates sessions with local reads at the region's node.
    async fn run_gateway(&self, region: usize) {
        let actor = format!("gateway in {}", self.world.map.regions[region].name);
        let mut since = None;
        for known in self.permanent.iter().cycle() {
            if self.world.is_over() {
                return;
            }
            if self.is_running[region].get() {
                let started = Instant::now();
                let validating =
                    self.world.recording(region, &actor).validate((&known.account, known.session), Level::Local);
                let verdict = validating.await.ok().and_then(|reply| reply.verdict);
                // A gateway goes down with its region, so its last attempt does not count.
                if self.is_running[region].get() {
                    self.record_verdict(&mut since, started, matches!(verdict, Some(Verdict::Valid(_))));
                }
            } else {
                since = None;
            }
            sleep(VALIDATE_INTERVAL).await;
        }
    }

    async fn run_token_checks(&self) {
        let mut since = None;
        for primary in (0..self.lanes.len()).cycle() {
            if self.world.is_over() {
                return;
            }
            self.record_verdict(&mut since, Instant::now(), self.accepts_token(primary));
            sleep(VALIDATE_INTERVAL).await;
        }
    }

    fn accepts_token(&self, primary: usize) -> bool {
        let Some((known, token)) = self.world.recent_token(primary) else { return false };
        let verdict = self.world.edge.check(&self.world.recorder, (&known.account, known.session), &token);
        matches!(verdict, gateway::Verdict::Valid(_))
    }

    /// Counts a verdict. `since` is when the gateway's current run of failures began.
    fn record_verdict(&self, since: &mut Option<Instant>, started: Instant, is_valid: bool) {
        let mut verdicts = self.verdicts.get();
        verdicts.total += 1;
        if !is_valid {
            verdicts.unanswered += 1;
            since.get_or_insert(started);
        }
        if let Some(since) = since {
            verdicts.gap = verdicts.gap.max(since.elapsed());
        }
        if is_valid {
            *since = None;
        }
        self.verdicts.set(verdicts);
    }
}

impl Lane {
    async fn start(world: &World, home: usize, client_region: usize) -> anyhow::Result<Self> {
        let regions = &world.map.regions;
        let name = format!("{}.from.{}", regions[home].name, regions[client_region].name);
        let account = world.register(&name, home).await;
        let lane = Self { account: account.with_context(|| format!("cannot register account {name}"))?, client_region };
        let actor = lane.account.actor("phone");
        let primary = lane.account.primary();
        for _ in 0..FIRST_LINK_ATTEMPTS {
            if lane.account.link(&actor, &link_via(client_region, client_region, None)).await.is_some() {
                break;
            }
        }
        ensure!(!lane.account.companions().is_empty(), "cannot link the first companion of {name}");
        world.renew(&lane.account, &actor, &primary, client_region).await;
        Ok(lane)
    }

    /// Unlinks companions whose receipt was never received, since they count towards the limit.
    async fn unlink_orphans(&self, world: &World, actor: &Actor) {
        let account = &self.account;
        let primary = self.account.primary();
        let listing =
            world.retry(actor, Route::read(self.client_region), async |client| client.list(&account.account).await);
        let Some(reply) = listing.await.ok() else { return };
        let mut known: Vec<_> = account.companions().iter().map(|companion| companion.session).collect();
        known.push(primary.session);
        let listed = reply.sessions.iter().filter_map(|session| SessionId::from_slice(&session.session));
        for orphan in listed.filter(|session| !known.contains(session)) {
            account.unlink(actor, &primary, orphan, Route::write(self.client_region)).await;
        }
    }
}
