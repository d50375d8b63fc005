//! Users record their own results through random outages, and everything that health says is compared with that record.
//!
//! `KINDRED_TEST_OUTAGES` makes a run longer, and `KINDRED_TEST_SEED` selects other outages.

use std::time::Duration;

use futures::StreamExt as _;
use kindred_check::health::{Attempt, Claim, NOTICED_MS, Outage, Record, Statement};
use kindred_client::{Client, LinkedDevice};
use kindred_core::crypto::canonical::sha256;
use kindred_reports::health::answer::{Answer, Scope, Verdict};
use kindred_reports::moment::now_ms;
use kindred_tests::{Cluster, REGIONS, TestUsers, run_long_test};
use kindred_wire::pb::admin::v1::ListAccountsRequest;
use kindred_wire::pb::status::v1::JourneyState;
use tokio::time::{sleep, timeout};

use crate::support::{ctl, net, start_with_stable_leaders, wait_for};

/// How long a killed node may not have stored a count.
const UNSAVED_MS: u64 = 5_000;
const FIRST_CALM_MS: u64 = 20_000;
const CALM_MS: u64 = 80_000;
const PATIENCE: Duration = Duration::from_secs(10);
const NOTICE: &str = "We are on it.";

#[derive(Clone, Copy, Debug, PartialEq)]
enum Kind {
    KillTwo,
    FreezeTwo,
    KillAll,
    /// Users must not be told of this one.
    KillOne,
}

fn setting(name: &str) -> u64 {
    std::env::var(name).map_or(1, |value| value.parse().unwrap())
}

/// Each outage with its length in ms. The first always takes the quorum.
fn plan(users_per_minute: u64) -> Vec<(Kind, u64)> {
    let draw = |number: u64| {
        let seed = [setting("KINDRED_TEST_SEED"), users_per_minute, number].map(u64::to_be_bytes).concat();
        let [kind, seconds, ..] = sha256(&[&seed]).0;
        let kinds = [Kind::KillTwo, Kind::FreezeTwo, Kind::KillAll, Kind::KillOne];
        (kinds[usize::from(kind) % if number == 0 { 2 } else { 4 }], 1_000 * (25 + u64::from(seconds) % 20))
    };
    (0..setting("KINDRED_TEST_OUTAGES")).map(draw).collect()
}

/// Node 0 answers for health, so it fails only together with all others.
async fn cause_outages(cluster: &mut Cluster, plan: &[(Kind, u64)]) -> Vec<Outage> {
    let mut outages = Vec::new();
    sleep(Duration::from_millis(FIRST_CALM_MS)).await;
    for &(kind, ms) in plan {
        let victims = match kind {
            Kind::KillAll => 0..3,
            Kind::KillTwo | Kind::FreezeTwo => 1..3,
            Kind::KillOne => 2..3,
        };
        let start_ms = now_ms();
        for node in &mut cluster.nodes[victims.clone()] {
            if kind == Kind::FreezeTwo { node.freeze() } else { node.kill() }
        }
        sleep(Duration::from_millis(NOTICED_MS)).await;
        let notice = outages.is_empty().then(|| ctl(cluster, &["incident", "open", "--message", NOTICE]));
        sleep(Duration::from_millis(ms - NOTICED_MS)).await;
        if let Some(notice) = notice {
            assert_eq!(notice.await.unwrap().unwrap()["notice"], NOTICE);
        }
        for node in &mut cluster.nodes[victims] {
            if kind == Kind::FreezeTwo { node.thaw() } else { node.spawn().unwrap() }
        }
        let end_ms = now_ms();
        cluster.wait_serving().await.unwrap();
        outages.push(Outage { during: start_ms..end_ms, breaks_linking: kind != Kind::KillOne });
        sleep(Duration::from_millis(CALM_MS)).await;
    }
    outages
}

async fn attempt(users: &TestUsers, client: &Client, mut phone: LinkedDevice, delay_ms: u64) -> Attempt {
    sleep(Duration::from_millis(delay_ms)).await;
    let start_ms = now_ms();
    let has_succeeded = matches!(timeout(PATIENCE, users.link(&mut phone, client, client)).await, Ok(Ok(_)));
    Attempt { during: start_ms..now_ms(), has_succeeded }
}

async fn listen(operator: &Client, statements: &mut Vec<Statement>) -> ! {
    loop {
        let start_ms = now_ms();
        if let (Ok(summary), Ok(snapshot)) = tokio::join!(operator.health_summary(), operator.health(0)) {
            let mut say =
                |interface, claim| statements.push(Statement { interface, during: start_ms..now_ms(), claim });
            for journey in ["linking", "signing_in"] {
                say(
                    journey,
                    match summary.journeys.iter().find(|it| it.journey == journey).unwrap().state() {
                        JourneyState::Unspecified | JourneyState::Operational => Claim::Calm,
                        JourneyState::Recovering => Claim::Recovering,
                        JourneyState::Degraded | JourneyState::Outage => Claim::Failing,
                    },
                );
            }
            let is_critical = Answer::new(&snapshot.into(), Scope::Present).verdict == Verdict::Critical;
            say("ctl health", if is_critical { Claim::Failing } else { Claim::Calm });
            if summary.incidents.iter().any(|it| it.message == NOTICE) {
                say(NOTICE, Claim::Failing);
            }
        }
        sleep(Duration::from_secs(2)).await;
    }
}

/// The links that exist. A user who gave up may have one too.
async fn count_companions(operator: &Client) -> u64 {
    let mut request = ListAccountsRequest { page_size: 1_024, ..Default::default() };
    let mut companions = 0;
    loop {
        let page = operator.list_accounts(request.clone()).await.unwrap();
        companions += page.accounts.iter().map(|it| u64::from(it.companions)).sum::<u64>();
        if page.next.is_empty() {
            return companions;
        }
        request.after = page.next;
    }
}

async fn health_tells_the_truth(users_per_minute: u64) {
    let plan = plan(users_per_minute);
    let mut cluster = start_with_stable_leaders().await;
    let client = cluster.client(&[0, 1, 2]).unwrap();
    let users = TestUsers::new(&client).await.unwrap();
    let operator = Client::connect(net(&cluster.tls_dir(), "operator"), &[cluster.nodes[0].gateway.clone()]).unwrap();
    let gap_ms = 60_000 / users_per_minute;
    let length_ms = FIRST_CALM_MS + plan.iter().map(|(_, ms)| ms + CALM_MS).sum::<u64>();
    let register = async |number| users.register(&client, &format!("user-{number}"), REGIONS[0]).await.unwrap();
    let phones: Vec<_> = futures::stream::iter(0..length_ms / gap_ms).map(register).buffered(8).collect().await;

    let attempts = phones.into_iter().zip(0..).map(|(phone, number)| attempt(&users, &client, phone, number * gap_ms));
    let mut statements = Vec::new();
    let (outages, attempts) = tokio::select! {
        both = async { tokio::join!(cause_outages(&mut cluster, &plan), futures::future::join_all(attempts)) } => both,
        never = listen(&operator, &mut statements) => never,
    };
    assert!(statements.iter().any(|it| it.interface == NOTICE), "users never saw the operator's message");

    let companions = count_companions(&operator).await;
    let is_unsaved = |attempt: &&Attempt| {
        let killed = outages.iter().zip(&plan).filter(|(_, (kind, _))| *kind != Kind::FreezeTwo);
        killed
            .map(|(it, _)| it.during.start)
            .any(|ms| attempt.during.start <= ms && ms < attempt.during.end + UNSAVED_MS)
    };
    let possible = companions.saturating_sub(attempts.iter().filter(is_unsaved).count() as u64)..=companions;
    let report = wait_for("the report to count every link", async || {
        let report = operator.health_history(86_400, 0).await.map_err(|error| error.to_string())?;
        let linked = report.segments.iter().map(|segment| segment.linked).sum();
        if possible.contains(&linked) { Ok(report) } else { Err(format!("{linked}, not {possible:?}")) }
    })
    .await;
    let reported = report.faults.iter();
    let reported =
        reported.map(|it| Outage { during: it.started_ms..it.ended_ms, breaks_linking: !it.journeys.is_empty() });
    let record = Record { outages, attempts, statements };
    assert_eq!(record.check(&Vec::from_iter(reported)), [""; 0], "{:?}\n{:#?}", record.outages, report.faults);
}

fn timeout_factor() -> u32 {
    1 + u32::try_from(setting("KINDRED_TEST_OUTAGES")).unwrap()
}

#[tokio::test]
async fn with_4_users_a_minute() {
    run_long_test(timeout_factor(), health_tells_the_truth(4)).await;
}

#[tokio::test]
async fn with_100_users_a_minute() {
    run_long_test(timeout_factor(), health_tells_the_truth(100)).await;
}
