//! Two phones that register one id at the same time.

use std::time::Duration;

use futures::future::join_all;
use kindred_client::request_id;
use kindred_core::id::AccountId;
use kindred_recorder::RecordingClient;
use kindred_recorder::driver::{Actor, Driver, Route, device_info};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

/// Races that [`race_until`] runs at once.
const CONCURRENT_RACES: u64 = 6;
/// Races that each of its tasks runs at most.
const RACES_MAX: u32 = 12;

/// Runs races on new ids, several at a time, until `is_over`. The ids are derived from `seed`.
pub async fn race_until(cluster: (&Driver, usize), seed: u64, is_over: &dyn Fn() -> bool) {
    let run = async |task: u64| {
        let mut rng = StdRng::seed_from_u64(seed ^ task);
        for number in (0..RACES_MAX).take_while(|_| !is_over()) {
            race(cluster, &format!("raced{seed:x}.{task}.{number}"), &mut rng).await;
        }
    };
    join_all((0..CONCURRENT_RACES).map(run)).await;
}

/// Registers `name` from two phones, each through its own node and for its own home region, then lists the account. The
/// first phone sometimes abandons its attempt, which may leave a claim without an account.
pub async fn race((driver, nodes): (&Driver, usize), name: &str, rng: &mut StdRng) {
    let Some(account) = AccountId::new(name.as_bytes()) else { return };
    let mut draw_place = || (Route::write(rng.random_range(0..nodes)), rng.random_range(0..driver.regions.len()));
    let (mut first_route, first_home) = draw_place();
    let (second_route, second_home) = draw_place();
    // The second phone starts during any step of the first one's registration, or soon after.
    let mut delay = Duration::from_millis(rng.random_range(0..150));
    if rng.random_bool(0.3) {
        let abandon_after = Duration::from_millis(rng.random_range(50..400));
        first_route = Route { abandon_after: Some(abandon_after), gives_up: true, ..first_route };
        delay += abandon_after;
    }
    let register = async |role: &str, route: Route, home: usize| {
        let device = driver.device();
        let request = request_id(&driver.env);
        let info = device_info("phone", name);
        let attempt = async |caller: RecordingClient<'_>| {
            caller.register(&device, &account, (&info, &driver.regions[home]), request).await
        };
        if let Some((primary, _)) = driver.retry(&Actor::new(format!("{name}/{role}")), route, attempt).await.ok() {
            driver.add_session(&account, primary.session);
        }
    };
    let second = async {
        tokio::time::sleep(delay).await;
        register("other phone", second_route, second_home).await;
    };
    tokio::join!(register("phone", first_route, first_home), second);
    let reader = Actor::new(format!("{name}/auditor"));
    driver.retry(&reader, Route::read(second_route.first), async |caller| caller.list(&account).await).await;
}
