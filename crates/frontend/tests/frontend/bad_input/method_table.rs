//! Every public RPC is queued and logged as its row in the method table says.

use std::cell::RefCell;
use std::io;

use kindred_frontend::metrics::ADMISSION_WAIT_SECONDS;
use kindred_wire::caller::Role;
use kindred_wire::methods::row_of;
use kindred_wire::pb::account::v1::SignOutPrimaryRequest;
use metrics::{Counter, Gauge, Histogram, Key, KeyName, Metadata, Recorder, SharedString, Unit};
use prost::Message as _;
use tracing_subscriber::filter::EnvFilter;

use super::fixture::{Fixture, public_methods, roles};

/// The priorities of the queues that calls have entered.
#[derive(Default)]
struct Queues(RefCell<Vec<String>>);

impl Recorder for Queues {
    fn describe_counter(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
    fn describe_gauge(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
    fn describe_histogram(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn register_counter(&self, _: &Key, _: &Metadata<'_>) -> Counter {
        Counter::noop()
    }

    fn register_gauge(&self, _: &Key, _: &Metadata<'_>) -> Gauge {
        Gauge::noop()
    }

    fn register_histogram(&self, key: &Key, _: &Metadata<'_>) -> Histogram {
        if key.name() == ADMISSION_WAIT_SECONDS {
            self.0.borrow_mut().extend(key.labels().map(|label| label.value().to_owned()));
        }
        Histogram::noop()
    }
}

#[tokio::test]
async fn calls_enter_the_queue_of_their_priority() {
    for method in public_methods() {
        let fixture = Fixture::new().await;
        let queues = Queues::default();
        let request = fixture.valid_request(&method);
        let _recording = metrics::set_default_local_recorder(&queues);
        let answer = fixture.send_as(roles(&method)[0], &method, request).await;
        let expected = Vec::from_iter(row_of(&format!("/{method}")).priority.label());
        assert_eq!(*queues.0.borrow(), expected, "{method}: {answer:?}");
    }
}

thread_local! {
    static LOG: RefCell<Vec<u8>> = RefCell::default();
}

/// Keeps each test's log lines apart.
struct ThreadLog;

impl io::Write for ThreadLog {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        LOG.with_borrow_mut(|log| log.write(bytes))
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[tokio::test]
async fn operator_calls_are_logged_if_their_row_says_so() {
    // Global, because `tracing` caches across threads whether an event is enabled.
    let filter = EnvFilter::new("kindred_frontend::middleware::operator_log=info");
    tracing_subscriber::fmt().with_env_filter(filter).with_writer(|| ThreadLog).init();
    let fixture = Fixture::new().await;
    for method in public_methods() {
        // An empty request has no device proof, so it is the operator's own, whether or not it succeeds.
        let answer = fixture.send_as(Role::Operator, &method, Vec::new()).await;
        let log = String::from_utf8(LOG.take()).unwrap();
        let lines = log.lines().filter(|line| line.contains("operator action") && line.contains(&method)).count();
        assert_eq!(lines, usize::from(row_of(&format!("/{method}")).is_logged), "{method}: {answer:?}: {log}");
    }

    let sign_out = "kindred.account.v1.Lifecycle/SignOutPrimary";
    let replay = "kindred.events.v1.Events/ReplayWebhook";
    let set_name = "kindred.account.v1.Logins/SetName";
    let account = "bob".into();
    let request_id = vec![1; 16].into();
    let by_operator = SignOutPrimaryRequest { account, request_id, end_companions: true, ..Default::default() };
    for (role, method, request, words) in [
        (Role::Gateway, sign_out, fixture.valid_request(sign_out), &[][..]),
        (Role::Operator, sign_out, by_operator.encode_to_vec(), &["bob", "end_companions=true"]),
        (Role::Operator, set_name, fixture.valid_request(set_name), &["ann", "name_bytes=7"]),
        (Role::Operator, replay, fixture.valid_request(replay), &["push", "since_wall_ms=1"]),
    ] {
        fixture.send_as(role, method, request).await.unwrap();
        let log = String::from_utf8(LOG.take()).unwrap();
        assert!(log.is_empty() == words.is_empty() && words.iter().all(|word| log.contains(word)), "{method}: {log}");
    }
}
