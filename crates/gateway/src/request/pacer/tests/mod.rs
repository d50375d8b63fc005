//! Waves of devices on the paused clock, so every time here is exact and independent of the machine.

mod requests;

use std::future::pending;

use futures::FutureExt as _;
use futures::future::join_all;
use http::Response;
use tokio::task::JoinSet;
use tokio::time::sleep_until;

use super::Priority::{LongWait, ShortWait, User};
use super::*;
use crate::request::paced::has_succeeded;

const MS: Duration = Duration::from_millis(1);
const LONG_WAIT: Priority = LongWait(Duration::from_secs(25));

impl Pacer {
    /// Runs the call of a device that stays linked.
    async fn call<B, F: Future<Output = Response<B>>>(
        &self,
        priority: Priority,
        start: impl FnOnce() -> F,
    ) -> Result<F::Output, Duration> {
        Ok(self.run(self.turn(priority, pending()).await?, start(), has_succeeded).await)
    }
}

/// A pacer in front of hardware that serves one call after another.
struct Site {
    pacer: Pacer,
    cost: Duration,
    busy_until: Mutex<Instant>,
}

impl Site {
    fn new(calls_per_second: u32) -> Arc<Self> {
        let cost = Duration::from_secs(1) / calls_per_second;
        Arc::new(Self { pacer: Pacer::new(1_024), cost, busy_until: Mutex::new(Instant::now()) })
    }

    async fn serve(&self, distance: Duration) -> Response<()> {
        let done = Instant::now().max(*self.busy_until.lock()) + self.cost;
        *self.busy_until.lock() = done;
        sleep_until(done + distance).await;
        Response::new(())
    }

    /// All devices come at once and retry like the SDKs. Returns the share of the hardware that they used until the
    /// last had started, and the refusals per device.
    async fn wave(self: &Arc<Self>, devices: u32, priority: Priority, distance: fn(u32) -> Duration) -> (f64, f64) {
        let began = Instant::now();
        let device = |number: u32| {
            let site = self.clone();
            async move {
                let mut refusals = 0;
                while let Err(delay) = site.pacer.call(priority, || site.serve(distance(number))).await {
                    refusals += 1;
                    sleep(delay + delay * ((number * 37 + refusals * 61) % 100) / 100).await;
                }
                refusals
            }
        };
        let refusals: u32 = (0..devices).map(device).collect::<JoinSet<_>>().join_all().await.iter().sum();
        let share = (self.cost * devices).div_duration_f64(*self.busy_until.lock() - began);
        (share, f64::from(refusals) / f64::from(devices))
    }
}

#[tokio::test(start_paused = true)]
async fn a_wave_keeps_the_hardware_busy_at_any_distance_and_with_a_hanging_shard() {
    let distances: [fn(u32) -> Duration; 3] = [|_| MS, |_| 60 * MS, |n| if n % 6 == 0 { 15_000 * MS } else { MS }];
    let mut waves = Vec::new();
    for calls_per_second in [1_000, 2_000] {
        for distance in distances {
            waves.push(Site::new(calls_per_second).wave(30_000, ShortWait, distance).await);
        }
    }
    assert!(waves.iter().all(|(share, refusals)| *share > 0.65 && *refusals < 2.0), "{waves:?}");
}

#[tokio::test(start_paused = true)]
async fn a_wave_at_most_doubles_the_time_of_a_pairing() {
    let site = Site::new(2_000);
    let pair = async || {
        let _user = site.pacer.give_way();
        let began = Instant::now();
        for _ in 0..5 {
            site.serve(2 * MS).await;
        }
        began.elapsed()
    };
    let calm = pair().await;
    let pairings = async {
        let mut total = Duration::ZERO;
        for _ in 0..100 {
            sleep(20 * MS).await;
            total += pair().await;
        }
        total / 100
    };
    let ((share, _), meanwhile) = tokio::join!(site.wave(10_000, ShortWait, |_| MS), pairings);
    assert!(meanwhile <= 2 * calm && share > 0.4, "{meanwhile:?} against {calm:?}, at a share of {share}");
}

#[tokio::test(start_paused = true)]
async fn devices_that_offer_to_wait_call_once_and_hold_back_neither_other_clients_nor_an_unlink() {
    let site = Site::new(2_000);
    let others = async {
        sleep(1_000 * MS).await;
        assert!(timeout(500 * MS, site.pacer.call(ShortWait, || site.serve(MS))).await.unwrap().is_ok());
        assert!(timeout(101 * MS, site.pacer.turn(LONG_WAIT, sleep(100 * MS))).await.unwrap().is_ok());
        assert_eq!(site.pacer.turn(LongWait(7_000 * MS), pending()).await.err(), Some(RETRY_MIN));
    };
    let ((share, refusals), ()) = tokio::join!(site.wave(20_000, LONG_WAIT, |_| MS), others);
    assert!(share > 0.9 && refusals == 0.0, "{refusals} refusals per device, at a share of {share}");
}

#[tokio::test(start_paused = true)]
async fn a_device_whose_wait_ends_while_many_still_wait_comes_back_later() {
    let pacer = Arc::new(Pacer::new(1));
    let _stopped = pacer.batch.lock().await;
    let wait = |pacer: Arc<Pacer>| async move { pacer.turn(LONG_WAIT, pending()).await.is_ok() };
    let _others: JoinSet<_> = (0..30_000).map(|_| wait(pacer.clone())).collect();
    assert_eq!(pacer.turn(LongWait(7_000 * MS), pending()).await.err(), Some(5 * RETRY_MIN));
}

#[tokio::test(start_paused = true)]
async fn the_queues_take_turns() {
    let pacer = Pacer::new(1);
    let (short, long) = tokio::join!(starts(&pacer, ShortWait, &[2; 4]), starts(&pacer, LONG_WAIT, &[2; 3]));
    assert_eq!((short, long), (vec![0, 2, 6, 10], vec![4, 8, 12]));
}

/// When calls of the given lengths start, in milliseconds, if all arrive at once.
async fn starts(pacer: &Pacer, priority: Priority, lengths: &[u32]) -> Vec<u128> {
    let arrived = Instant::now();
    let call = |length: u32| async move {
        let started = arrived.elapsed().as_millis();
        sleep(length * MS).await;
        Response::new(started)
    };
    let results = join_all(lengths.iter().map(|length| pacer.call(priority, move || call(*length)))).await;
    results.into_iter().map(|result| result.unwrap().into_body()).collect()
}

#[tokio::test(start_paused = true)]
async fn batches_pause_only_for_users_and_nothing_stops_them() {
    let lengths = [2, 2, 60_000, 60_000, 1];
    assert_eq!(starts(&Pacer::new(2), ShortWait, &lengths).await, [0, 0, 2, 2, 12]);
    let pacer = Pacer::new(2);
    let _user = pacer.give_way();
    assert_eq!(starts(&pacer, ShortWait, &lengths).await, [0, 0, 8, 8, 28]);
}

#[tokio::test(start_paused = true)]
async fn only_a_few_calls_overtake_and_the_rest_are_paced() {
    assert_eq!(starts(&Pacer::new(2), User, &[2; 12]).await, [0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 2, 2]);
}

#[tokio::test(start_paused = true)]
async fn quick_failures_do_not_enlarge_the_batches() {
    let pacer = Pacer::new(1_024);
    let size = pacer.size.lock().get();
    join_all((0..500).map(|_| pacer.call(ShortWait, || async { tonic::Status::unavailable("").into_http::<()>() })))
        .await;
    assert_eq!(pacer.size.lock().get(), size);
}

#[tokio::test(start_paused = true)]
async fn a_full_queue_refuses_calls_and_can_be_overtaken() {
    let pacer = Pacer::new(1);
    let hang = pending::<Response<()>>;
    let answer = || async { Response::new(()) };
    let mut herd: Vec<_> = (0..=WAITING_BATCHES).map(|_| Box::pin(pacer.call(ShortWait, hang))).collect();
    for call in &mut herd {
        assert!(tokio::task::unconstrained(call).now_or_never().is_none());
    }
    assert!(pacer.call(ShortWait, hang).await.is_err());
    assert!(pacer.call(User, answer).now_or_never().unwrap().is_ok());
    let ahead: Vec<_> = (0..OVERTAKING_BATCHES).map(|_| pacer.overtaking_users.try_acquire().unwrap()).collect();
    assert_eq!(pacer.call(User, hang).await.unwrap_err(), RETRY_MIN);
    drop(ahead);
    // Cancelled calls leave neither the queue nor the batch blocked.
    drop(herd);
    assert!(pacer.call(ShortWait, answer).await.is_ok());
}
