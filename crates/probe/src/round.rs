//! One round: runs the steps of the [journey](super::journey) within a time limit, and reports on them.

use std::sync::Arc;

use kindred_core::id::SessionId;
use parking_lot::Mutex;
use tokio::time::{Instant, timeout, timeout_at};

use super::flags::Config;
use super::http_client::http_client;
use super::journey::Journey;
use super::limits::CLEANUP_TIMEOUT;
use super::login;
use super::problem::{CHECK_ROUTE, Problem};
use super::report::{Failure, Report, Step, StepResult};
use super::transport::{Activity, Credential, Transport};

pub(super) struct Round<'a> {
    config: &'a Config,
    deadline: Instant,
    activity: Arc<Mutex<Activity>>,
    steps: Vec<StepResult>,
    /// The companion that is still to be unlinked.
    linked: Option<(Journey<'a>, SessionId)>,
}

impl<'a> Round<'a> {
    pub(super) fn new(config: &'a Config) -> Self {
        let deadline = Instant::now() + config.timeout;
        Self { config, deadline, activity: Arc::default(), steps: Vec::new(), linked: None }
    }

    pub(super) async fn run(&mut self) -> Report {
        let started_at_ms = self.config.env.clock.wall_ms();
        let failure = Box::pin(self.run_steps()).await.err();
        Report { ok: failure.is_none(), started_at_ms, steps: std::mem::take(&mut self.steps), failure }
    }

    /// Unlinks the companion of a round that did not finish. If that fails, a later round removes it.
    pub(super) async fn clean_up(self) {
        if let Some((journey, session)) = self.linked {
            _ = timeout(CLEANUP_TIMEOUT, Box::pin(journey.end_session(&session))).await;
        }
    }

    async fn run_steps(&mut self) -> Result<(), Failure> {
        let config = self.config;
        let journey = self.step(Step::SignIn, sign_in(config, self.activity.clone(), self.deadline)).await?;
        let companion = self.step(Step::Link, journey.link()).await?;
        self.linked = Some((journey.clone(), companion.session));
        self.step(Step::History, journey.transfer_history(&companion)).await?;
        let page = self.step(Step::Call, journey.call(&companion)).await?;
        if let Some(url) = &config.api_url {
            self.step(Step::Api, page.get(url)).await?;
        }
        self.step(Step::Unlink, journey.unlink(&companion, &page)).await?;
        self.linked = None;
        Ok(())
    }

    async fn step<T>(&mut self, step: Step, work: impl Future<Output = Result<T, Problem>>) -> Result<T, Failure> {
        let started = Instant::now();
        let result = timeout_at(self.deadline, Box::pin(work)).await.unwrap_or_else(|_| Err(self.explain_timeout()));
        let duration_ms = u64::try_from(started.elapsed().as_millis()).unwrap_or(u64::MAX);
        self.steps.push(StepResult { step, ok: result.is_ok(), duration_ms });
        result.map_err(|problem| Failure { step, problem })
    }

    fn explain_timeout(&self) -> Problem {
        let Activity { pending, retried } = std::mem::take(&mut *self.activity.lock());
        let (awaited, advice) = match pending.filter(|request| !request.contains("/Watch")) {
            Some(request) => (format!("{request} had no answer"), CHECK_ROUTE),
            None => (
                "a stream had not delivered its next event".to_owned(),
                "Turn off response buffering and compression in every proxy, and run `kindred ctl status`.",
            ),
        };
        let cause = format!("{awaited} when the round's {} s ran out", self.config.timeout.as_secs());
        retried.unwrap_or_else(|| Problem::new("TIMEOUT", cause, advice))
    }
}

async fn sign_in(config: &Config, activity: Arc<Mutex<Activity>>, deadline: Instant) -> Result<Journey<'_>, Problem> {
    let http = http_client(config.ca_file.as_deref())
        .map_err(|error| Problem::new("TLS", format!("{error:#}"), "Check the probe's --ca-file."))?;
    let jwt = timeout_at(deadline, config.login.jwt(&http)).await;
    let jwt = jwt.map_err(|_| login::problem("the test login gave no JWT within --timeout"))??;
    Journey::sign_in(config, Transport::new(http, config, activity), jwt.map_or(Credential::None, Credential::Login))
        .await
}
