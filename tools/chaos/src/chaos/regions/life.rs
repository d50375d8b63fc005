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
/// The first link may need retries while leadership is still moving to the home regions.
const FIRST_TRIES: usize = 5;
const BREATH: Duration = Duration::from_millis(400);
/// Longer than the link interval, so that there is always a companion to unlink.
const UNLINK_EVERY: Duration = Duration::from_millis(1_500);
const VALIDATE_EVERY: Duration = Duration::from_millis(50);
/// How long the gateway has to fetch the keys of all regions.
const READY_WITHIN: Duration = Duration::from_secs(30);

/// An operation whose delay is measured.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum What {
    Link,
    /// The primary unlinks a companion.
    Unlink,
}

/// The time from an operation's first attempt to its success.
#[derive(Clone, Copy, Debug)]
struct Wait {
    what: What,
    lane: usize,
    asked: Instant,
    answered: Instant,
}

/// An account and the region that its clients connect from.
struct Lane {
    household: TestAccount,
    clients: usize,
}

/// Validation results for sessions that stay live for the whole run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Verdicts {
    pub(super) asked: u64,
    /// Validations that got no reply, or a verdict other than VALID.
    pub(super) unanswered: u64,
    /// The longest time that one gateway went without a VALID verdict.
    pub(super) gap: Duration,
}

pub(super) struct Life<'w> {
    world: &'w World,
    lanes: Vec<Lane>,
    /// Sessions that are never unlinked.
    kept: Vec<KnownSession>,
    /// Whether each region's node is running. A partitioned node still is.
    lives: Vec<Cell<bool>>,
    waits: RefCell<Vec<Wait>>,
    verdicts: Cell<Verdicts>,
}

impl<'w> Life<'w> {
    /// Registers the accounts and links one permanent companion to each.
    pub(super) async fn begin(world: &'w World) -> anyhow::Result<Self> {
        let count = world.node_count();
        let lanes = (0..count * count).map(|lane| Lane::begin(world, lane / count, lane % count));
        let lanes = try_join_all(lanes).await?;
        let kept = lanes.iter().flat_map(|lane| {
            let companions = lane.household.companions();
            let first = companions.first().map(|companion| companion.session);
            let sessions = [Some(lane.household.primary().session), first].into_iter().flatten();
            sessions
                .map(|session| KnownSession { account: lane.household.account.clone(), session })
                .collect::<Vec<_>>()
        });
        let life = Self {
            world,
            kept: kept.collect(),
            lanes,
            lives: vec![Cell::new(true); count],
            waits: RefCell::default(),
            verdicts: Cell::default(),
        };
        let is_ready = async {
            for phone in 0..life.lanes.len() {
                while !life.lets_in(phone) {
                    sleep(VALIDATE_EVERY).await;
                }
            }
        };
        timeout(READY_WITHIN, is_ready).await.context("the gateway did not accept valid tokens before the timeout")?;
        Ok(life)
    }

    /// Runs all clients until the run ends.
    pub(super) async fn run(&self) {
        let links = join_all(self.lanes.iter().enumerate().map(|(number, lane)| self.links(number, lane)));
        let unlinks = join_all(self.lanes.iter().enumerate().map(|(number, lane)| self.unlinks(number, lane)));
        let gateways = join_all((0..self.lives.len()).map(|node| self.gateway(node)));
        tokio::join!(links, unlinks, gateways, self.edge());
    }

    pub(super) fn set_lives(&self, region: usize, lives: bool) {
        self.lives[region].set(lives);
    }

    /// Whether all clients outside the region `without` have completed a link and an unlink that started after `since`.
    pub(super) fn goes_on(&self, without: usize, since: Instant) -> bool {
        let waits = self.waits.borrow();
        let has = |lane: usize, what: What| waits.iter().any(|w| w.lane == lane && w.what == what && w.asked >= since);
        let mut others = (0..self.lanes.len()).filter(|lane| self.lanes[*lane].clients != without);
        others.all(|lane| has(lane, What::Link) && has(lane, What::Unlink))
    }

    /// The longest wait of any client outside the region `without`. Time before `since` does not count.
    pub(super) fn longest(&self, what: What, without: usize, since: Instant) -> Duration {
        let waits = self.waits.borrow();
        let of_others = waits.iter().filter(|wait| wait.what == what && self.lanes[wait.lane].clients != without);
        let waited = of_others.map(|wait| wait.answered.saturating_duration_since(wait.asked.max(since)));
        waited.max().unwrap_or_default()
    }

    pub(super) fn forget(&self) {
        self.waits.borrow_mut().clear();
    }

    pub(super) fn verdicts(&self) -> Verdicts {
        self.verdicts.get()
    }

    fn got(&self, what: What, lane: usize, asked: Instant) {
        self.waits.borrow_mut().push(Wait { what, lane, asked, answered: Instant::now() });
    }

    async fn links(&self, number: usize, lane: &Lane) {
        let (who, household) = (lane.household.actor("phone"), &lane.household);
        let mut since = None;
        while !self.world.is_over() {
            if self.world.is_up(lane.clients) {
                let asked = *since.get_or_insert_with(Instant::now);
                let companions = household.companions();
                // The first companion is permanent.
                let oldest = companions.get(1).filter(|_| companions.len() >= COMPANIONS_MAX);
                let replaces = oldest.map(|companion| companion.session);
                if household.link(&who, &link_via(lane.clients, lane.clients, replaces)).await.is_some() {
                    self.got(What::Link, number, asked);
                    since = None;
                } else {
                    lane.tidy(self.world, &who).await;
                }
            } else {
                // The region's clients go down with it.
                since = None;
            }
            sleep(BREATH).await;
        }
    }

    async fn unlinks(&self, number: usize, lane: &Lane) {
        let (who, household) = (lane.household.actor("phone"), &lane.household);
        let mut since = None;
        while !self.world.is_over() {
            let latest = household.companions().into_iter().skip(1).next_back();
            if !self.world.is_up(lane.clients) {
                since = None;
            } else if let Some(latest) = latest {
                let asked = *since.get_or_insert_with(Instant::now);
                if household
                    .unlink(&who, &household.primary(), latest.session, Route::write(lane.clients))
                    .await
                    .is_some()
                {
                    self.got(What::Unlink, number, asked);
                    since = None;
                }
            }
            sleep(UNLINK_EVERY).await;
        }
    }

    /// Validates sessions with local reads at the region's node.
    async fn gateway(&self, region: usize) {
        let who = format!("gateway in {}", self.world.map.regions[region].name);
        let mut since = None;
        for known in self.kept.iter().cycle() {
            if self.world.is_over() {
                return;
            }
            if self.lives[region].get() {
                let asked = Instant::now();
                let asking = self.world.ask(region, &who).validate((&known.account, known.session), Level::Local);
                let told = asking.await.ok().and_then(|reply| reply.verdict);
                // A gateway goes down with its region, so its last attempt does not count.
                if self.lives[region].get() {
                    self.told(&mut since, asked, matches!(told, Some(Verdict::Valid(_))));
                }
            } else {
                since = None;
            }
            sleep(VALIDATE_EVERY).await;
        }
    }

    /// Checks every primary's token locally at the gateway.
    async fn edge(&self) {
        let mut since = None;
        for phone in (0..self.lanes.len()).cycle() {
            if self.world.is_over() {
                return;
            }
            self.told(&mut since, Instant::now(), self.lets_in(phone));
            sleep(VALIDATE_EVERY).await;
        }
    }

    fn lets_in(&self, phone: usize) -> bool {
        let Some((known, token)) = self.world.recent_token(phone) else { return false };
        let verdict = self.world.edge.check(&self.world.recorder, (&known.account, known.session), &token);
        matches!(verdict, gateway::Verdict::Valid(_))
    }

    /// Counts a verdict. `since` is when the gateway's current run of failures began.
    fn told(&self, since: &mut Option<Instant>, asked: Instant, is_valid: bool) {
        let mut verdicts = self.verdicts.get();
        verdicts.asked += 1;
        if !is_valid {
            verdicts.unanswered += 1;
            since.get_or_insert(asked);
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
    async fn begin(world: &World, home: usize, clients: usize) -> anyhow::Result<Self> {
        let regions = &world.map.regions;
        let name = format!("{}.from.{}", regions[home].name, regions[clients].name);
        let household = world.register(&name, home).await;
        let lane = Self { household: household.with_context(|| format!("cannot register account {name}"))?, clients };
        let (who, phone) = (lane.household.actor("phone"), lane.household.primary());
        for _ in 0..FIRST_TRIES {
            if lane.household.link(&who, &link_via(clients, clients, None)).await.is_some() {
                break;
            }
        }
        ensure!(!lane.household.companions().is_empty(), "cannot link the first companion of {name}");
        world.renew(&lane.household, &who, &phone, clients).await;
        Ok(lane)
    }

    /// Unlinks companions whose receipt was never received, since they count towards the limit.
    async fn tidy(&self, world: &World, who: &Actor) {
        let (household, phone) = (&self.household, self.household.primary());
        let listing = world.retry(who, Route::read(self.clients), async |ask| ask.list(&household.account).await);
        let Some(reply) = listing.await.ok() else { return };
        let mut known: Vec<_> = household.companions().iter().map(|companion| companion.session).collect();
        known.push(phone.session);
        let listed = reply.sessions.iter().filter_map(|session| SessionId::from_slice(&session.session));
        for lost in listed.filter(|session| !known.contains(session)) {
            household.unlink(who, &phone, lost, Route::write(self.clients)).await;
        }
    }
}
