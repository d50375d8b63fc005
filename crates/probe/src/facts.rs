//! Tells the nodes of failed rounds, so that they become a fault.

use std::time::Duration;

use kindred_client::Client;
use kindred_core::env::Env;
use kindred_health::facts::{Fact, FactKind, Log};
use kindred_health::steps::Journey;
use kindred_wire::gateways::REPORT_INTERVAL_MS;
use kindred_wire::reason::Reason;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::report::{Failure, Step};

const INTERVAL: Duration = Duration::from_millis(REPORT_INTERVAL_MS / 2);

/// `lasted` is the time since the first of the failed rounds began.
pub(super) fn fact(origin: &str, Failure { step, problem }: &Failure, lasted: Duration) -> Fact {
    let journeys: &[Journey] = match step {
        Step::SignIn if Reason::from_name(&problem.reason).is_some() => &[Journey::SigningIn],
        // This is where an unreachable URL fails.
        Step::SignIn => &Journey::ALL,
        Step::Link => &[Journey::Linking],
        Step::History => &[Journey::LoadingHistory],
        Step::Call | Step::Api | Step::Unlink => &[Journey::StayingConnected],
    };
    let detail = format!("step {}, {}", step.name(), problem.cause);
    let lasted_ms = u64::try_from(lasted.as_millis()).unwrap_or_default();
    Fact { journeys: journeys.into(), lasted_ms, ..Fact::new(FactKind::ProbeFailed, origin, &detail) }
}

/// Runs until dropped.
pub(super) async fn report(nodes: Client, env: Env, present: watch::Receiver<Option<Fact>>) {
    let mut log = Log::new(u64::from_be_bytes(env.random()));
    let mut sent_ms = 0;
    let mut has_failed = false;
    loop {
        log.observe(env.clock.wall_ms(), present.borrow().as_slice());
        if let Some(news) = log.news(sent_ms) {
            let until_ms = news.until_ms;
            match timeout(INTERVAL, nodes.report_facts(news)).await {
                Ok(Ok(())) => (sent_ms, has_failed) = (until_ms, false),
                Ok(Err(error)) if !std::mem::replace(&mut has_failed, true) => {
                    eprintln!("kindred: cannot tell the nodes at --address of the failure: {error}");
                }
                _ => {}
            }
        }
        sleep(INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::problem::Problem;

    #[test]
    fn a_refused_login_breaks_only_signing_in() {
        let failures = ["PROOF_INVALID", "UNREACHABLE"]
            .map(|it| Failure { step: Step::SignIn, problem: Problem::new(it, "", "") });
        assert_eq!(failures.map(|it| fact("", &it, Duration::ZERO).journeys.len()), [1, 4]);
    }
}
