//! Users record their own results through random outages, and everything that health says is compared with that record.
//!
//! `KINDRED_TEST_OUTAGES` makes a run longer, and `KINDRED_TEST_SEED` selects other outages.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use kindred_check::health::{Attempt, Claim, Outage, Record, Statement};
use kindred_client::Client;
use kindred_core::env::Env;
use kindred_simulations::faults::Injection;
use kindred_simulations::scenarios::owner::Owner;
use kindred_simulations::world::{Network, Setup, World};
use kindred_wire::pb::admin::v1::ListAccountsRequest;
use kindred_wire::pb::status::v1::{Cause, DiagnoseRequest, JourneyState, JourneyStatus, Snapshot, Stage};
use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use tokio::time::{sleep, timeout};

const CALM: Duration = Duration::from_secs(90);
const PATIENCE: Duration = Duration::from_secs(10);
const NODES: [usize; 3] = [0, 1, 2];

type Shared = Rc<RefCell<Record>>;

fn setting(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |value| value.parse().unwrap())
}

/// Every kind of outage. Users must not be told of one that has a single injection.
fn kinds(ms: u64, [a, b, _]: [usize; 3]) -> [Vec<Injection>; 7] {
    let cut_off = |node| Injection::Partition { nodes: vec![node], clients: false, for_ms: ms };
    let kill = |node| Injection::CrashAndClose { node, down_ms: ms };
    [
        [a, b].map(kill).into(),
        [a, b].map(|node| Injection::Pause { node, for_ms: ms }).into(),
        [a, b].map(cut_off).into(),
        NODES.map(|node| Injection::Crash { node, down_ms: ms }).into(),
        NODES.map(|node| Injection::DiskLow { node, for_ms: ms }).into(),
        vec![kill(a)],
        vec![Injection::Partition { nodes: vec![a], clients: true, for_ms: ms }],
    ]
}

async fn attempt(client: Client, env: Env, name: String, record: Shared) {
    let start_ms = env.clock.wall_ms();
    let link = async { Owner::register(&client, env.clone(), &name, "amsterdam").await?.link(&client, &client).await };
    let has_succeeded = matches!(timeout(PATIENCE, link).await, Ok(Ok(_)));
    record.borrow_mut().attempts.push(Attempt { during: start_ms..env.clock.wall_ms(), has_succeeded });
}

fn claim(journeys: &[JourneyStatus]) -> Claim {
    match journeys.iter().find(|it| it.journey == "linking").unwrap().state() {
        JourneyState::Unspecified | JourneyState::Operational => Claim::Calm,
        JourneyState::Recovering => Claim::Recovering,
        JourneyState::Degraded | JourneyState::Outage => Claim::Failing,
    }
}

async fn listen(client: Client, env: Env, record: Shared) -> ! {
    let report = DiagnoseRequest { stage: Stage::Open.into(), error: "TIMEOUT".into(), ..Default::default() };
    loop {
        let start_ms = env.clock.wall_ms();
        let say = |interface, claim| {
            record.borrow_mut().statements.push(Statement { interface, during: start_ms..env.clock.wall_ms(), claim });
        };
        if let (Ok(summary), Ok(snapshot), Ok(diagnosis)) =
            tokio::join!(client.health_summary(), client.health(0), client.diagnose(report.clone()))
        {
            say("GetSummary", claim(&summary.journeys));
            say("GetHealth", claim(&snapshot.journeys));
            say("Diagnose", if diagnosis.cause() == Cause::Server { Claim::Failing } else { Claim::Calm });
        }
        sleep(Duration::from_secs(3)).await;
    }
}

/// Returns the report on the whole run, and the links that exist. A user who gave up may have one too.
fn conclude(world: &mut World) -> (Snapshot, u64) {
    let connector = world.connector("operator", &NODES);
    let (sender, receiver) = std::sync::mpsc::channel();
    world.client("operator", async move {
        let client = connector.connect()?;
        let mut request = ListAccountsRequest { page_size: 1_024, ..Default::default() };
        let mut links = 0;
        loop {
            let page = client.list_accounts(request.clone()).await?;
            links += page.accounts.iter().map(|it| u64::from(it.companions)).sum::<u64>();
            if page.next.is_empty() {
                return Ok(sender.send((client.health_history(86_400, 0).await?, links))?);
            }
            request.after = page.next;
        }
    });
    while !world.step().unwrap() {}
    receiver.recv().unwrap()
}

fn health_tells_the_truth(users_per_minute: u64, outages: u64) {
    let seed = setting("KINDRED_TEST_SEED", 1);
    let mut rng = StdRng::seed_from_u64(seed << 8 | users_per_minute);
    let mut order = Vec::from_iter(0..7);
    order.shuffle(&mut rng);
    let lengths: Vec<u64> = (0..outages).map(|_| rng.random_range(25_000..60_000)).collect();
    let length = lengths.iter().map(|ms| Duration::from_millis(*ms) + CALM).sum::<Duration>();
    let setup = Setup { regions: 1, time_limit: length + 5 * CALM, ..Setup::new(seed, Network::Messages) };
    let mut world = World::new(setup).unwrap();
    world.start_all().unwrap();
    while !NODES.iter().all(|node| world.is_ready(*node)) {
        world.step().unwrap();
    }

    let record = Shared::default();
    let (connector, env, shared) = (world.connector("users", &NODES), world.env(1), record.clone());
    let (sender, receiver) = std::sync::mpsc::channel();
    world.client("users", async move {
        let client = connector.connect()?;
        sender.send(env.clock.wall_ms())?;
        let arrive = async |number: u64| {
            sleep(Duration::from_millis(number * 60_000 / users_per_minute)).await;
            attempt(client.clone(), env.clone(), format!("user-{number}"), shared.clone()).await;
        };
        let users = (0..(length + CALM).as_secs() * users_per_minute / 60).map(arrive);
        tokio::select! {
            _ = futures::future::join_all(users) => Ok(()),
            never = listen(connector.connect()?, env.clone(), shared.clone()) => never,
        }
    });
    let origin = world.elapsed();
    world.run_for(CALM).unwrap();
    let origin_ms = receiver.recv().unwrap();
    for (ms, kind) in lengths.into_iter().zip(order.into_iter().cycle()) {
        let mut nodes = NODES;
        nodes.shuffle(&mut rng);
        let injections = &kinds(ms, nodes)[kind];
        injections.iter().for_each(|injection| world.inject(injection).unwrap());
        let start_ms = origin_ms + u64::try_from((world.elapsed() - origin).as_millis()).unwrap();
        println!("{start_ms}: {injections:?}");
        let outage = Outage { during: start_ms..start_ms + ms, breaks_linking: injections.len() > 1 };
        record.borrow_mut().outages.push(outage);
        world.run_for(Duration::from_millis(ms) + CALM).unwrap();
    }
    world.run_for(PATIENCE).unwrap();

    let (report, links) = conclude(&mut world);
    let record = record.borrow();
    let reported = report.faults.iter();
    let reported =
        reported.map(|it| Outage { during: it.started_ms..it.ended_ms, breaks_linking: !it.journeys.is_empty() });
    assert_eq!(record.check(&Vec::from_iter(reported)), [""; 0], "{:?}\n{:#?}", record.outages, report.faults);
    // A link counts on the node that proposed it, which may have failed before it learned of the commit.
    let is_interrupted = |it: &&Attempt| record.outages.iter().any(|outage| it.during.contains(&outage.during.start));
    let interrupted = record.attempts.iter().filter(is_interrupted).count() as u64;
    let linked: u64 = report.segments.iter().map(|segment| segment.linked).sum();
    assert!((links - interrupted..=links).contains(&linked), "{linked} links are counted, and {links} exist");
    let lost: u64 = report.series.iter().map(|interval| interval.failed).sum();
    let failed = record.attempts.iter().filter(|it| !it.has_succeeded).count() as u64;
    assert!(lost <= failed, "{lost} failed links are counted, and {failed} users have failed");
}

#[test]
fn with_4_users_a_minute() {
    health_tells_the_truth(4, setting("KINDRED_TEST_OUTAGES", 7));
}

#[test]
fn with_100_users_a_minute() {
    health_tells_the_truth(100, setting("KINDRED_TEST_OUTAGES", 3));
}
