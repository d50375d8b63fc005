//! The whole control loop on a paused clock, around a model of a node that does its work in order of arrival.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use tokio::time::{Instant, sleep, sleep_until};

use super::*;
use crate::AddressPrefix;
use crate::limits::{CREDIT_BUSY_TTL, CREDIT_TTL, LINE_RETRY_MAX};

/// Pairings per second. Each is an opening and three commits of equal cost.
const CAPACITY: f64 = 100.0;

fn seconds(value: f64) -> Duration {
    Duration::from_secs_f64(value)
}

#[derive(Clone, Copy)]
enum Habit {
    Obeys,
    IgnoresDelay,
    NeverReturns,
}

/// Users who arrive at `load` times the capacity.
#[derive(Clone, Copy)]
struct Crowd {
    load: f64,
    /// `None` for a gateway that knows no credit.
    gateway: Option<usize>,
    habit: Habit,
    address: Option<AddressPrefix>,
    scan_lag: f64,
}

const STORM: Crowd = Crowd { load: 10.0, gateway: Some(0), habit: Habit::Obeys, address: None, scan_lag: 0.0 };

#[derive(Clone, Debug, Default)]
struct Tally {
    pairings: u32,
    refusals: u32,
    /// Of all commits.
    delay: Duration,
}

struct World {
    issuer: CreditIssuer,
    rooms: [WaitingRoom; 3],
    busy_until: Mutex<Instant>,
    rng: Mutex<StdRng>,
    tallies: Mutex<[Tally; 4]>,
}

impl World {
    fn new() -> Arc<Self> {
        Arc::new(Self {
            issuer: CreditIssuer::default(),
            rooms: [1, 2, 3].map(WaitingRoom::new),
            busy_until: Mutex::new(Instant::now()),
            rng: Mutex::new(StdRng::seed_from_u64(68)),
            tallies: Mutex::default(),
        })
    }

    fn random(&self) -> f64 {
        self.rng.lock().random()
    }

    /// Returns the time in the queue.
    async fn work(&self) -> Duration {
        let now = Instant::now();
        let start = now.max(*self.busy_until.lock());
        let end = start + seconds(0.25 / CAPACITY);
        *self.busy_until.lock() = end;
        sleep_until(end).await;
        start - now
    }

    async fn open(&self, crowd: Crowd, device: &[u8]) -> Result<(), Duration> {
        let room = crowd.gateway.map(|index| &self.rooms[index]);
        if let Some(room) = room {
            room.enter(device, crowd.address).await?;
            self.issuer.observe_claim(room.claim());
        } else {
            self.issuer.admit_unclaimed(device, crowd.address).await.map_err(|refusal| refusal.retry_after)?;
        }
        self.issuer.observe_delay(Delay::Thread, *self.busy_until.lock() - Instant::now());
        self.work().await;
        self.issuer.observe_ticket(Duration::ZERO);
        if let Some(room) = room {
            room.set_credit(self.issuer.credit());
            room.leave(device);
        }
        Ok(())
    }

    async fn pair(self: Arc<Self>, index: usize, crowd: Crowd) {
        let device = self.random().to_be_bytes();
        while let Err(delay) = self.open(crowd, &device).await {
            assert!((seconds(1.0)..=LINE_RETRY_MAX).contains(&delay));
            self.tallies.lock()[index].refusals += 1;
            match crowd.habit {
                Habit::Obeys => sleep(delay.mul_f64(1.0 + self.random())).await,
                Habit::IgnoresDelay => sleep(seconds(0.25)).await,
                Habit::NeverReturns => return,
            }
        }
        let lag = seconds(crowd.scan_lag * (0.3 + 1.4 * self.random()));
        sleep(lag).await;
        self.issuer.observe_scan(lag);
        for _ in 0..3 {
            let delay = self.work().await;
            self.issuer.observe_delay(Delay::Commit, delay);
            self.tallies.lock()[index].delay += delay;
        }
        self.tallies.lock()[index].pairings += 1;
    }

    /// Lets the `crowds` arrive for this many seconds, and returns what happened to each meanwhile.
    async fn run(self: &Arc<Self>, crowds: &[Crowd], duration: u32) -> [Tally; 4] {
        for _ in 0..duration * 100 {
            for (index, crowd) in crowds.iter().enumerate() {
                for _ in 0..(crowd.load * CAPACITY / 100.0 + self.random()) as u32 {
                    tokio::spawn(self.clone().pair(index, *crowd));
                }
            }
            sleep(Duration::from_millis(10)).await;
        }
        std::mem::take(&mut *self.tallies.lock())
    }
}

#[tokio::test(start_paused = true)]
async fn a_storm_completes_pairings_at_capacity_with_short_queues() {
    for (scan_lag, settling) in [(0.0, 20), (10.0, 120)] {
        let world = World::new();
        let storm = [Crowd { scan_lag, habit: Habit::NeverReturns, ..STORM }];
        let [onset, ..] = world.run(&storm, settling).await;
        assert!(f64::from(onset.pairings) > 0.7 * CAPACITY * f64::from(settling), "{scan_lag}: {onset:?}");
        let [steady, ..] = world.run(&storm, 30).await;
        assert!(f64::from(steady.pairings) > 0.9 * CAPACITY * 30.0, "{scan_lag}: {steady:?}");
        assert!(steady.delay / (3 * steady.pairings) < seconds(0.06), "{scan_lag}: {steady:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_start_of_a_storm_is_limited_while_the_queues_are_short() {
    let issuer = CreditIssuer::default();
    let claim = WaitingRoom::new(1).claim();
    for _ in 0..6 {
        for _ in 0..200 {
            issuer.observe_claim(claim);
            issuer.observe_ticket(Duration::ZERO);
            issuer.observe_delay(Delay::Thread, seconds(0.15));
        }
        sleep(Duration::from_millis(100)).await;
    }
    assert!(matches!(issuer.credit(), Credit::PerSecond(rate) if rate.get() < 500), "{}", issuer.credit());
}

#[tokio::test(start_paused = true)]
async fn nothing_is_refused_without_overload() {
    let world = World::new();
    let calm = [Crowd { load: 0.2, ..STORM }];
    for _ in 0..2 {
        for _ in 0..300 {
            tokio::spawn(world.clone().pair(0, STORM));
        }
        assert_eq!(world.run(&calm, 10).await[0].refusals, 0);
        // As in an election.
        *world.busy_until.lock() = Instant::now() + seconds(2.0);
        assert_eq!(world.run(&calm, 10).await[0].refusals, 0);
        assert_eq!(world.run(&[Crowd { load: 0.9, ..STORM }], 10).await[0].refusals, 0);
        sleep(seconds(600.0)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn everyone_is_served_and_the_limit_ends_with_the_storm() {
    let world = World::new();
    let [during, ..] = world.run(&[STORM], 3).await;
    let [after, ..] = world.run(&[Crowd { load: 0.0, ..STORM }, Crowd { load: 0.1, ..STORM }], 80).await;
    assert!(during.refusals > 0);
    assert_eq!(during.pairings + after.pairings, 3_000);
    assert_eq!(world.issuer.credit(), Credit::Unlimited);
}

#[tokio::test(start_paused = true)]
async fn gateways_get_equal_shares_whether_or_not_they_know_credit() {
    let world = World::new();
    let crowds = [(Some(0), 5.0), (Some(1), 1.0), (None, 4.0), (Some(2), 0.1)];
    let crowds = crowds.map(|(gateway, load)| Crowd { load, gateway, ..STORM });
    world.run(&crowds, 30).await;
    let [busy @ .., quiet] = world.run(&crowds, 10).await;
    assert!(busy.iter().all(|tally| (260..340).contains(&tally.pairings)), "{busy:?}");
    assert_eq!(quiet.refusals, 0);
}

#[tokio::test(start_paused = true)]
async fn callers_without_credit_are_left_to_the_gate_while_they_are_alone() {
    assert_eq!(World::new().run(&[Crowd { gateway: None, ..STORM }], 3).await[0].refusals, 0);
}

#[tokio::test(start_paused = true)]
async fn users_who_wait_are_served_among_users_who_do_not() {
    for habit in [Habit::IgnoresDelay, Habit::NeverReturns] {
        let world = World::new();
        let rivals = Crowd { load: 2.0, habit, ..STORM };
        world.run(&[rivals], 10).await;
        let [_, first, ..] = world.run(&[rivals, Crowd { load: 1.0, ..STORM }], 1).await;
        let [_, later, ..] = world.run(&[rivals], 40).await;
        assert_eq!(first.pairings + later.pairings, 100);
    }
}

#[tokio::test(start_paused = true)]
async fn a_flood_from_one_network_does_not_refuse_the_others() {
    let world = World::new();
    let flood = Crowd { address: AddressPrefix::parse("192.0.2.1"), ..STORM };
    world.run(&[flood], 20).await;
    let [_, others, ..] = world.run(&[flood, Crowd { load: 0.3, ..STORM }], 10).await;
    assert_eq!(others.refusals, 0);
}

#[tokio::test(start_paused = true)]
async fn the_limit_of_a_silent_node_expires() {
    let room = WaitingRoom::new(1);
    room.set_credit(Credit::PerSecond(NonZeroU32::MIN));
    assert!(room.is_limited());
    sleep(CREDIT_TTL).await;
    assert!(!room.is_limited());

    let room = Arc::new(room);
    room.set_credit(Credit::PerSecond(NonZeroU32::MIN));
    for user in 0..10 * CREDIT_BUSY_TTL.as_secs() {
        assert!(room.is_limited());
        let room = room.clone();
        tokio::spawn(async move { room.enter(&user.to_be_bytes(), None).await });
        sleep(Duration::from_millis(100)).await;
    }
    assert!(!room.is_limited());
}

#[tokio::test(start_paused = true)]
async fn an_overload_is_noticed_although_its_calls_are_read_in_bursts() {
    let issuer = CreditIssuer::default();
    let claim = WaitingRoom::new(1).claim();
    for window in 0..20 {
        if window % 10 == 0 {
            (0..200).for_each(|_| issuer.observe_claim(claim));
        }
        (0..10).for_each(|_| issuer.observe_delay(Delay::Commit, seconds(f64::from(window % 2))));
        sleep(Duration::from_millis(100)).await;
    }
    assert_ne!(issuer.credit(), Credit::Unlimited);
}

#[test]
fn metadata_survives_a_round_trip_and_additions() {
    let mut rng = StdRng::seed_from_u64(68);
    for _ in 0..1_000 {
        let claim =
            Claim { gateway: rng.random(), is_limited: rng.random(), wants_more: rng.random(), refusals: rng.random() };
        let rate = NonZeroU32::new(rng.random::<u32>() >> rng.random_range(0..32_u32));
        let credit = rate.map_or(Credit::Unlimited, Credit::PerSecond);
        for suffix in ["", " later"] {
            assert_eq!(Claim::parse(&format!("{claim}{suffix}")), Some(claim));
            assert_eq!(Credit::parse(&format!("{credit}{suffix}")), Some(credit));
        }
        let mut damaged = claim.to_string();
        damaged.insert(rng.random_range(0..=damaged.len()), 'é');
        assert_eq!(Claim::parse(&damaged), None);
    }
    for text in ["", "0", "-1", "1.5", "4294967296"] {
        assert_eq!((Credit::parse(text), Claim::parse(text)), (None, None), "{text}");
    }
}
