//! Runs the gate in paused time against a model of a node's shards.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::task::Poll;

use tokio::task::JoinSet;
use tokio::time::sleep;

use super::*;
use crate::limits::{CONCURRENCY_INITIAL, IN_PROGRESS_CONCURRENCY_MIN, LISTINGS_MAX};

const SECOND: Duration = Duration::from_secs(1);
/// The round trip of a shard that does not answer.
const DOWN_MS: u64 = 10_000;

#[derive(Clone, Debug, Default)]
struct Tally {
    linked: u64,
    commits: u64,
    commit_time: Duration,
    refusals: BTreeMap<(Priority, Scope), u64>,
}

/// Each write uses the node's one processor for `cpu`, and then waits for its shard's round trip.
struct Model {
    gate: Gate,
    cpu: Duration,
    cpu_free_at: Mutex<Instant>,
    round_trips_ms: Vec<AtomicU64>,
    /// How long a pairing of a load waits in the run queue after each wake-up.
    backlog_ms: AtomicU64,
    log_index: AtomicU64,
    tallies: Mutex<BTreeMap<&'static str, Tally>>,
}

impl Model {
    /// The factor is low enough to decide the target of a nearby shard.
    async fn start(shards: u32, round_trip_ms: u64, cpu_us: u64) -> Arc<Self> {
        Self::start_with(Config { latency_factor: 8, ..Config::default() }, shards, round_trip_ms, cpu_us).await
    }

    /// Starts with two idle seconds, in which the gate learns the baselines.
    async fn start_with(config: Config, shards: u32, round_trip_ms: u64, cpu_us: u64) -> Arc<Self> {
        let model = Arc::new(Self {
            gate: Gate::new(&config, Clock::tokio()),
            cpu: Duration::from_micros(cpu_us),
            cpu_free_at: Mutex::new(Instant::now()),
            round_trips_ms: (0..shards).map(|_| AtomicU64::new(round_trip_ms)).collect(),
            backlog_ms: AtomicU64::new(0),
            log_index: AtomicU64::new(0),
            tallies: Mutex::default(),
        });
        for shard in 0..shards {
            let started = Instant::now();
            while started.elapsed() < 2 * SECOND {
                assert!(model.pair("idle", shard, Flow::default()).await);
            }
        }
        model
    }

    async fn write(&self, name: &'static str, shard: u32, priority: Priority, flow: Flow) -> bool {
        let permit = self.gate.enter(Call { flow, ..call(shard, priority) }).await;
        if let Err(refusal) = &permit {
            *self.tallies.lock().entry(name).or_default().refusals.entry((priority, refusal.scope)).or_default() += 1;
            return false;
        }
        let started = Instant::now();
        let round_trip_ms = self.round_trips_ms[shard as usize].load(Relaxed);
        let commit = async {
            let computed = {
                let mut free_at = self.cpu_free_at.lock();
                *free_at = started.max(*free_at) + self.cpu;
                *free_at
            };
            tokio::time::sleep_until(computed + Duration::from_millis(round_trip_ms)).await;
            if round_trip_ms == DOWN_MS { 0 } else { self.log_index.fetch_add(1, Relaxed) + 1 }
        };
        let is_committed = self.gate.measure(shard, commit, |log_index| *log_index).await > 0;
        let mut tallies = self.tallies.lock();
        let tally = tallies.entry(name).or_default();
        (tally.commits, tally.commit_time) = (tally.commits + 1, tally.commit_time + started.elapsed());
        is_committed
    }

    /// Opens, scans and approves a ticket.
    async fn pair(&self, name: &'static str, shard: u32, flow: Flow) -> bool {
        for priority in [Priority::NewPairing, Priority::InProgress, Priority::InProgress] {
            if !self.write(name, shard, priority, flow.clone()).await {
                return false;
            }
        }
        self.tallies.lock().entry(name).or_default().linked += 1;
        true
    }

    async fn behind_backlog<T>(&self, future: impl Future<Output = T>) -> T {
        let mut future = pin!(future);
        loop {
            let mut is_woken = false;
            let output = poll_fn(|context| match std::mem::replace(&mut is_woken, true) {
                false => future.as_mut().poll(context).map(Some),
                true => Poll::Ready(None),
            });
            match (output.await, self.backlog_ms.load(Relaxed)) {
                (Some(output), _) => return output,
                (None, 0) => {}
                (None, backlog_ms) => sleep(Duration::from_millis(backlog_ms)).await,
            }
        }
    }

    /// Starts `per_second` pairings, each with a new device, until the result is dropped.
    fn load(self: &Arc<Self>, name: &'static str, per_second: u64, user: fn(u64) -> (u32, u64)) -> JoinSet<()> {
        let model = self.clone();
        let mut load = JoinSet::new();
        let started = Instant::now();
        load.spawn(async move {
            let mut users = JoinSet::new();
            for number in 0.. {
                let due = started + Duration::from_micros(number * 1_000_000 / per_second);
                if due > Instant::now() {
                    tokio::time::sleep_until(due).await;
                }
                let model = model.clone();
                let (shard, version) = user(number);
                let flow = Flow::new(&version.to_be_bytes(), &number.to_be_bytes());
                users.spawn(async move { model.behind_backlog(model.pair(name, shard, flow)).await });
                while users.try_join_next().is_some() {}
            }
        });
        load
    }

    async fn measure(&self, seconds: u32) -> BTreeMap<&'static str, Tally> {
        self.tallies.lock().clear();
        sleep(seconds * SECOND).await;
        self.tallies.lock().clone()
    }
}

fn call(shard: u32, priority: Priority) -> Call {
    Call { shard, priority, flow: Flow::default(), deadline: Instant::now() + 30 * SECOND }
}

impl Tally {
    fn mean_commit_ms(&self) -> u128 {
        self.commit_time.as_millis() / u128::from(self.commits)
    }

    fn refused(&self) -> Vec<(Priority, Scope)> {
        self.refusals.keys().copied().collect()
    }
}

#[tokio::test(start_paused = true)]
async fn storm_keeps_throughput_and_latency_for_as_long_as_it_lasts() {
    // Capacity is 111 pairings per second, and a commit takes 4 ms without load.
    let model = Model::start(1, 1, 3_000).await;
    let storm = model.load("storm", 1_110, |_| (0, 0));
    sleep(3 * SECOND).await;
    for _ in 0..3 {
        let tally = &model.measure(10).await["storm"];
        assert!(tally.linked >= 1_000 && tally.mean_commit_ms() <= 45, "{tally:?}");
        assert!(tally.refused().iter().all(|(priority, _)| *priority == Priority::NewPairing), "{tally:?}");
    }
    drop(storm);
    let _calm = model.load("calm", 50, |_| (0, 0));
    let tally = &model.measure(5).await["calm"];
    assert!(tally.refusals.is_empty() && tally.mean_commit_ms() <= 6, "{tally:?}");
    assert_eq!(model.gate.status().queued, 0);
}

#[tokio::test(start_paused = true)]
async fn backlog_of_refusals_does_not_cost_throughput() {
    // Capacity is 666 pairings per second, and a commit takes 2 ms without load.
    let model = Model::start_with(Config::default(), 1, 1, 500).await;
    model.backlog_ms.store(20, Relaxed);
    let _storm = model.load("storm", 2_000, |_| (0, 0));
    sleep(5 * SECOND).await;
    let tally = &model.measure(5).await["storm"];
    assert!(tally.linked >= 3_000 && tally.mean_commit_ms() <= 70, "{tally:?}");
}

#[tokio::test(start_paused = true)]
async fn many_shards_share_the_node() {
    let model = Model::start(64, 1, 3_000).await;
    let _storm = model.load("storm", 1_110, |number| (number as u32 % 64, 0));
    sleep(3 * SECOND).await;
    let tally = &model.measure(10).await["storm"];
    assert!(tally.linked >= 1_000 && tally.mean_commit_ms() <= 45, "{tally:?}");
    assert!(tally.refused().contains(&(Priority::NewPairing, Scope::Node)), "{tally:?}");
}

#[tokio::test(start_paused = true)]
async fn distant_shard_gets_the_concurrency_that_it_needs() {
    // 500 pairings per second need 225 concurrent writes. Capacity is 666.
    let model = Model::start(1, 150, 500).await;
    let _load = model.load("load", 500, |_| (0, 0));
    sleep(10 * SECOND).await;
    let tally = &model.measure(5).await["load"];
    assert!(tally.refusals.is_empty() && tally.linked >= 2_450, "{tally:?}");
}

#[tokio::test(start_paused = true)]
async fn limit_follows_a_leader_to_another_region_and_back() {
    let model = Model::start(1, 1, 500).await;
    let _load = model.load("load", 200, |_| (0, 0));
    for round_trip_ms in [150, 1] {
        model.round_trips_ms[0].store(round_trip_ms, Relaxed);
        sleep(15 * SECOND).await;
        let tally = &model.measure(5).await["load"];
        assert!(tally.refusals.is_empty() && tally.linked >= 980, "{round_trip_ms} ms: {tally:?}");
    }
    let _storm = model.load("storm", 2_000, |_| (0, 0));
    sleep(3 * SECOND).await;
    let tally = &model.measure(2).await["storm"];
    assert!(tally.mean_commit_ms() <= 20, "the distant baseline is forgotten: {tally:?}");
}

#[tokio::test(start_paused = true)]
async fn unreachable_shard_blocks_no_other_and_recovers_at_once() {
    let model = Model::start(2, 1, 500).await;
    let _loads = (model.load("healthy", 200, |_| (0, 0)), model.load("lost", 200, |_| (1, 0)));
    model.round_trips_ms[1].store(DOWN_MS, Relaxed);
    let tally = &model.measure(20).await["healthy"];
    assert!(tally.refusals.is_empty() && tally.linked >= 3_950, "{tally:?}");
    model.round_trips_ms[1].store(1, Relaxed);
    sleep(SECOND).await;
    let tally = &model.measure(5).await["lost"];
    assert!(tally.refusals.is_empty() && tally.linked >= 1_000, "{tally:?}");
}

#[tokio::test(start_paused = true)]
async fn version_that_retries_fifty_times_as_often_costs_the_others_nothing() {
    let model = Model::start(1, 1, 3_000).await;
    let _loads = (model.load("others", 42, |number| (0, number % 3)), model.load("faulty", 14 * 50, |_| (0, 3)));
    let tallies = model.measure(20).await;
    assert!(tallies["others"].refusals.is_empty() && tallies["others"].linked >= 830, "{tallies:?}");
    assert!(tallies["faulty"].linked >= 1_000, "the faulty version gets what is left: {tallies:?}");
}

#[tokio::test(start_paused = true)]
async fn invented_versions_do_not_take_the_share_of_a_known_one() {
    let model = Model::start(1, 1, 3_000).await;
    model.gate.observe_version(&0_u64.to_be_bytes());
    let _loads = (model.load("real", 5, |_| (0, 0)), model.load("invented", 2_000, |number| (0, number + 1)));
    let tally = &model.measure(10).await["real"];
    assert!(tally.refusals.is_empty() && tally.linked >= 48, "{tally:?}");
}

#[tokio::test(start_paused = true)]
async fn incident_throttle_is_fair_and_spares_pairings_in_progress() {
    let model = Model::start(1, 1, 500).await;
    model.gate.set_incident_rate(NonZeroU32::new(10));
    let _loads = (model.load("quiet", 3, |_| (0, 0)), model.load("loud", 500, |_| (0, 1)));
    sleep(SECOND).await;
    let tallies = model.measure(10).await;
    assert!(tallies["quiet"].refusals.is_empty(), "{tallies:?}");
    assert!((99..=101).contains(&(tallies["quiet"].linked + tallies["loud"].linked)), "{tallies:?}");
    assert_eq!(tallies["loud"].refused(), [(Priority::NewPairing, Scope::Incident)]);
    assert!(model.gate.enter(call(0, Priority::Listing)).await.is_ok());
    model.gate.set_incident_rate(None);
    sleep(5 * SECOND).await;
    assert!(model.measure(2).await["loud"].refusals.is_empty());
}

#[tokio::test(start_paused = true)]
async fn incident_throttle_is_fair_across_shards() {
    let model = Model::start(16, 1, 500).await;
    model.gate.set_incident_rate(NonZeroU32::new(4));
    let quiet = model.load("quiet", 1, |number| (number as u32 * 7 % 16, 0));
    let _loads = (quiet, model.load("loud", 200, |number| (number as u32 % 16, 1)));
    let tally = &model.measure(20).await["quiet"];
    assert!(tally.refusals.is_empty() && tally.linked >= 19, "{tally:?}");
}

#[tokio::test(start_paused = true)]
async fn storm_sheds_listings_and_delays_no_higher_priority() {
    let model = Model::start(1, 1, 3_000).await;
    let _storm = model.load("storm", 1_110, |_| (0, 0));
    sleep(3 * SECOND).await;
    let started = Instant::now();
    for priority in [Priority::Unlink, Priority::Renew, Priority::InProgress] {
        assert!(model.gate.enter(call(0, priority)).await.is_ok());
    }
    assert_eq!(started.elapsed(), Duration::ZERO);
    let refusal = model.gate.enter(call(0, Priority::Listing)).await.err().unwrap();
    assert!(refusal.scope.is_overload() && refusal.retry_after == SECOND, "{refusal}");
}

#[tokio::test(start_paused = true)]
async fn no_ticket_is_issued_while_pairings_in_progress_are_refused() {
    // The first load outlasts the longest wait, and the second overflows the queue.
    for (calls, refused_after) in [(500, PROTECTED_WAIT_MAX), (PROTECTED_QUEUED_MAX + 500, Duration::ZERO)] {
        let gate = Arc::new(Gate::new(&Config::default(), Clock::tokio()));
        let mut load = JoinSet::new();
        for _ in 0..calls {
            let gate = gate.clone();
            load.spawn(async move {
                let _permit = gate.enter(call(0, Priority::InProgress)).await;
                sleep(30 * SECOND).await;
            });
        }
        sleep(refused_after + SECOND / 10).await;
        load.shutdown().await;
        let soon = Call { deadline: Instant::now() + SECOND / 10, ..call(0, Priority::NewPairing) };
        assert!(gate.enter(soon).await.is_err(), "{calls} calls");
        assert!(gate.enter(call(0, Priority::NewPairing)).await.is_ok(), "{calls} calls");
    }
}

#[tokio::test(start_paused = true)]
async fn short_deadline_of_a_pairing_in_progress_stops_no_ticket() {
    let gate = Gate::new(&Config::default(), Clock::tokio());
    let mut permits = Vec::new();
    for _ in 0..2 * CONCURRENCY_INITIAL.max(IN_PROGRESS_CONCURRENCY_MIN) {
        permits.push(gate.enter(call(0, Priority::InProgress)).await.unwrap());
    }
    let soon = |priority| Call { deadline: Instant::now() + SECOND / 10, ..call(0, priority) };
    assert!(gate.enter(soon(Priority::NewPairing)).await.is_ok(), "new pairings keep a small share");
    assert!(gate.enter(soon(Priority::InProgress)).await.is_err());
    drop(permits);
    assert!(gate.enter(soon(Priority::NewPairing)).await.is_ok());
}

#[tokio::test(start_paused = true)]
async fn cancelled_and_forgotten_calls_free_their_places() {
    let gate = Gate::new(&Config::default(), Clock::tokio());
    let mut permits = Vec::new();
    for _ in 0..LISTINGS_MAX {
        permits.push(gate.enter(call(0, Priority::Listing)).await.unwrap());
    }
    assert!(tokio::time::timeout(SECOND, gate.enter(call(0, Priority::Listing))).await.is_err());
    assert_eq!(gate.status().queued, 0);
    assert!(gate.enter(call(0, Priority::Listing)).await.is_ok(), "the leases have ended");
}

#[tokio::test(start_paused = true)]
async fn pass_is_used_once_and_expires() {
    let gate = Gate::new(&Config::default(), Clock::tokio());
    gate.give_pass(b"a");
    gate.give_pass(b"b");
    assert_eq!([gate.take_pass(b"a"), gate.take_pass(b"a"), gate.take_pass(b"c")], [true, false, false]);
    sleep(PASS_TTL).await;
    assert!(!gate.take_pass(b"b"));
}

#[tokio::test(start_paused = true)]
async fn slow_writes_lower_the_limit_unless_they_may_have_lingered() {
    for (may_linger, callers, is_lowered) in [(false, 1, true), (true, 1, false), (true, 8, true)] {
        let model = Model::start(1, 1, 100).await;
        let mut writers = JoinSet::new();
        for _ in 0..callers {
            let model = model.clone();
            writers.spawn(async move {
                for _ in 0..20 {
                    let _permit = model.gate.enter(call(0, Priority::InProgress)).await.unwrap();
                    let commit = async {
                        sleep(Duration::from_millis(50)).await;
                        model.log_index.fetch_add(1, Relaxed) + 1
                    };
                    model.gate.measure_lingering(0, may_linger, commit, |log_index| *log_index).await;
                }
            });
        }
        writers.join_all().await;
        assert_eq!(model.gate.status().limit < CONCURRENCY_INITIAL, is_lowered, "{may_linger}, {callers} callers");
    }
}
