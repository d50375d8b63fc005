//! Users who link and validate while a deployment changes.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use kindred_client::{Client, LinkedDevice, RetryPolicy};
use kindred_tests::users::{Level, validate, wait_verdict};
use kindred_tests::{TestUsers, ValidationResult};
use parking_lot::Mutex;
use tokio::time::sleep;

/// Runs `change` under load, and returns the devices that were linked. Each validation has one attempt, and must pass.
pub async fn during(connect: impl Fn() -> Client, users: &TestUsers, change: impl Future) -> Vec<LinkedDevice> {
    let is_done = AtomicBool::new(false);
    let running = || (0..).take_while(|_| !is_done.load(Ordering::Relaxed));
    let devices = Mutex::new(vec![users.register(&connect(), "first", "main").await.unwrap()]);
    let link = async {
        for number in running() {
            // A new connection, so that both certificates are checked again.
            let client = connect().with_retry_policy(RetryPolicy::default());
            let mut phone = users.register(&client, &format!("user-{number}"), "main").await.unwrap();
            let companion = users.link(&mut phone, &client, &client).await.unwrap().companion;
            devices.lock().extend([phone, companion]);
            sleep(Duration::from_millis(250)).await;
        }
    };
    let check = async {
        let mut validations = 0;
        for _ in running() {
            let client = connect();
            let latest: Vec<_> = devices.lock().iter().rev().take(20).cloned().collect();
            for LinkedDevice { account, session, .. } in &latest {
                assert_eq!(validate(&client, account, session, Level::Linearizable).await, ValidationResult::Valid);
                validations += 1;
                sleep(Duration::from_millis(10)).await;
            }
        }
        eprintln!("{validations} validations of {} sessions passed", devices.lock().len());
    };
    let change = async {
        change.await;
        is_done.store(true, Ordering::Relaxed);
    };
    tokio::join!(Box::pin(link), Box::pin(check), Box::pin(change));
    devices.into_inner()
}

pub async fn assert_valid(client: &Client, devices: &[LinkedDevice]) {
    for LinkedDevice { account, session, .. } in devices {
        assert_eq!(wait_verdict(client, account, session).await.unwrap(), ValidationResult::Valid);
    }
}
