//! Who links, unlinks and asks while regions are lost: for the clients of each region a household at home in each region. All of them
//! ask again and again, so that whatever is out of service is waited for.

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

/// As many companions as an account may have, unless its limit is changed.
const COMPANIONS_MAX: usize = 4;
/// Leaders may still be on their way home when the first companion is linked.
const FIRST_TRIES: usize = 5;
/// Between two links of a household.
const BREATH: Duration = Duration::from_millis(400);
/// Between two unlinks of a household: it links faster, so that there is always somebody to unlink.
const UNLINK_EVERY: Duration = Duration::from_millis(1_500);
/// Between two questions of a gateway.
const VALIDATE_EVERY: Duration = Duration::from_millis(50);
/// A gateway that judges by itself knows the keys of all regions within this time.
const READY_WITHIN: Duration = Duration::from_secs(30);

/// What is waited for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum What {
    /// A companion that is told its session, and its phone the receipt.
    Link,
    /// The answer to the primary that ends a companion.
    Unlink,
}

/// Something that was asked for, as often as it took.
#[derive(Clone, Copy, Debug)]
struct Wait {
    what: What,
    lane: usize,
    asked: Instant,
    answered: Instant,
}

/// One household, and the region of those who ask for it.
struct Lane {
    household: TestAccount,
    clients: usize,
}

/// What gateways were told of sessions that are there all the time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Verdicts {
    /// Questions.
    pub(super) asked: u64,
    /// Those that were not answered, or by anything but VALID.
    pub(super) unanswered: u64,
    /// Longest time in which one gateway knew of no answer.
    pub(super) gap: Duration,
}

/// Everybody.
pub(super) struct Life<'w> {
    world: &'w World,
    lanes: Vec<Lane>,
    /// Sessions that nobody ends.
    kept: Vec<KnownSession>,
    /// Whether the node of a region lives; one that is cut off does.
    lives: Vec<Cell<bool>>,
    waits: RefCell<Vec<Wait>>,
    verdicts: Cell<Verdicts>,
}

impl<'w> Life<'w> {
    /// Registers the households; each has a companion that stays.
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
        timeout(READY_WITHIN, is_ready).await.context("a gateway that judges by itself refuses good tokens")?;
        Ok(life)
    }

    /// Everybody, until the world is over.
    pub(super) async fn run(&self) {
        let links = join_all(self.lanes.iter().enumerate().map(|(number, lane)| self.links(number, lane)));
        let unlinks = join_all(self.lanes.iter().enumerate().map(|(number, lane)| self.unlinks(number, lane)));
        let gateways = join_all((0..self.lives.len()).map(|node| self.gateway(node)));
        tokio::join!(links, unlinks, gateways, self.edge());
    }

    /// The node of this region died, or serves again.
    pub(super) fn set_lives(&self, region: usize, lives: bool) {
        self.lives[region].set(lives);
    }

    /// Whether everybody outside that region has got a link and an unlink that they asked for since then.
    pub(super) fn goes_on(&self, without: usize, since: Instant) -> bool {
        let waits = self.waits.borrow();
        let has = |lane: usize, what: What| waits.iter().any(|w| w.lane == lane && w.what == what && w.asked >= since);
        let mut others = (0..self.lanes.len()).filter(|lane| self.lanes[*lane].clients != without);
        others.all(|lane| has(lane, What::Link) && has(lane, What::Unlink))
    }

    /// The longest that anybody outside that region has waited since then. What was asked for before counts from then on.
    pub(super) fn longest(&self, what: What, without: usize, since: Instant) -> Duration {
        let waits = self.waits.borrow();
        let of_others = waits.iter().filter(|wait| wait.what == what && self.lanes[wait.lane].clients != without);
        let waited = of_others.map(|wait| wait.answered.saturating_duration_since(wait.asked.max(since)));
        waited.max().unwrap_or_default()
    }

    /// What was waited for until now is of no interest any more.
    pub(super) fn forget(&self) {
        self.waits.borrow_mut().clear();
    }

    /// What gateways were told so far.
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
                // The first one stays.
                let oldest = companions.get(1).filter(|_| companions.len() >= COMPANIONS_MAX);
                let replaces = oldest.map(|companion| companion.session);
                if household.link(&who, &link_via(lane.clients, lane.clients, replaces)).await.is_some() {
                    self.got(What::Link, number, asked);
                    since = None;
                } else {
                    lane.tidy(self.world, &who).await;
                }
            } else {
                // Whoever asked is lost with the region.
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

    /// Asks the node of its region, which says whatever it has.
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
                // Otherwise the gateway is lost with its region.
                if self.lives[region].get() {
                    self.told(&mut since, asked, matches!(told, Some(Verdict::Valid(_))));
                }
            } else {
                since = None;
            }
            sleep(VALIDATE_EVERY).await;
        }
    }

    /// A gateway that judges the tokens of all phones by itself.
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

    /// Counts an answer. `since` is when the gateway first asked in vain.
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
        let lane = Self { household: household.with_context(|| format!("nobody registers {name}"))?, clients };
        let (who, phone) = (lane.household.actor("phone"), lane.household.primary());
        for _ in 0..FIRST_TRIES {
            if lane.household.link(&who, &link_via(clients, clients, None)).await.is_some() {
                break;
            }
        }
        ensure!(!lane.household.companions().is_empty(), "the first companion of {name} is not linked");
        world.renew(&lane.household, &who, &phone, clients).await;
        Ok(lane)
    }

    /// Ends companions of which nobody was told: they take the places of others.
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
