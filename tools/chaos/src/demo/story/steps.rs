//! The steps of the bad rollout, and the final count of the sessions.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use kindred_check::Level;
use kindred_client::{Client, request_id};
use kindred_core::id::{AccountId, SessionId};
use kindred_health::diagnosis::{Cause, Diagnosis};
use kindred_health::funnel::Segment;
use kindred_health::guardrail::CANDIDATE_FAILURES_MIN;
use kindred_health::snapshot::{Cohort, Snapshot};
use kindred_recorder::driver::KnownSession;
use kindred_wire::convert::raw;
use kindred_wire::pb::admin::v1::{LinkingPolicy, RolloutPlan, RolloutStage, RolloutState, StartRolloutRequest};
use kindred_wire::pb::session::v1::EndReason;
use kindred_wire::pb::session::v1::validate_reply::Verdict;
use kindred_wire::pb::session::v1::why_signed_out_reply::Answer;
use kindred_wire::pb::session::v1::why_signed_out_request::Which;
use tokio::time::{Instant, sleep};

use super::outcome::{Figures, Rollback, Success};
use super::traffic::{APPS, Traffic};
use super::users::Users;
use crate::demo::narrator::{Narrator, format_ms};
use crate::harness::{Harness, millis};

/// The number of steps, including the start of the cluster.
pub(super) const STEPS: usize = 12;
/// Far more than a step needs on an idle machine.
const STEP_TIMEOUT: Duration = Duration::from_secs(240);
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The longest window, so that it holds the whole story however slowly that runs.
const WINDOW_SECONDS: u32 = 3600;
const NORMAL_LINKS: u64 = 150;
/// Links without a refusal between them that count as recovery. The bad policy refuses one attempt in six.
const RECOVERY_LINKS: u64 = 100;
const CANARY_PERCENT: u32 = 40;
/// Longer than the story, so that only the guardrail can end the stage.
const BAKE_MS: u64 = 3_600_000;
const CONCURRENT_CALLS: usize = 6;

pub(super) struct Story<'a> {
    pub(super) harness: &'a Harness,
    pub(super) traffic: &'a Traffic<'a>,
    pub(super) users: &'a Users<'a>,
    pub(super) operator: Client,
    pub(super) narrator: &'a mut Narrator,
    pub(super) figures: &'a mut Figures,
}

impl Story<'_> {
    pub(super) async fn replay_rollout(&mut self) -> anyhow::Result<()> {
        self.normal_traffic().await?;
        let version = self.start_rollout().await?;
        self.watch_failures().await?;
        self.diagnose(version).await?;
        self.await_rollback(version).await?;
        self.recover().await
    }

    async fn normal_traffic(&mut self) -> anyhow::Result<()> {
        self.narrator.begin(
            "normal_traffic",
            "users link devices in three regions, on three platforms",
            &["Each node counts the pairings that it serves. These are the figures of `kindred ctl health`."],
        );
        let snapshot = self
            .until(&format!("{NORMAL_LINKS} links"), async || {
                let snapshot = self.health().await?;
                let linked = Success::of(&snapshot.funnel.segments).linked;
                ensure!(linked >= NORMAL_LINKS, "{linked} so far");
                Ok(snapshot)
            })
            .await?;
        let names: [fn(&Segment) -> String; 2] =
            [|segment| segment.region.clone(), |segment| format!("{} {}", segment.platform, segment.app_version)];
        for name in names {
            let mut groups = BTreeMap::<String, Vec<&Segment>>::new();
            snapshot.funnel.segments.iter().for_each(|segment| groups.entry(name(segment)).or_default().push(segment));
            for (name, segments) in groups {
                self.narrator.say(&format!("{name:16} link success {}", Success::of(segments)));
            }
        }
        self.figures.normal = Some(Success::of(&snapshot.funnel.segments));
        self.narrator.end(&self.harness.recorder);
        Ok(())
    }

    async fn start_rollout(&mut self) -> anyhow::Result<u64> {
        self.narrator.begin(
            "rollout",
            "an operator rolls out a policy with a typing mistake",
            &[
                "It should require web version 5.2.0, but says 5.20. That is a valid version, and newer than any",
                "that exists. The first stage gives it to some web users and keeps the others as a control.",
            ],
        );
        let policy = LinkingPolicy { min_app_versions: [("web".into(), "5.20".into())].into(), ..Default::default() };
        let everyone = RolloutStage { percent: 50, bake_ms: BAKE_MS, min_attempts: 100, ..Default::default() };
        let canary = RolloutStage { platforms: vec!["web".into()], percent: CANARY_PERCENT, ..everyone.clone() };
        self.figures.sessions_before_rollout = self.harness.session_count() + self.users.sessions.borrow().len();
        let version = self.roll_out(policy, vec![canary, everyone]).await?;
        self.narrator
            .say(&format!("policy {version} requires web 5.20; stage 1 of 2 gives it to {CANARY_PERCENT} % of web"));
        self.figures.policy_version = Some(version);
        self.narrator.end(&self.harness.recorder);
        Ok(version)
    }

    /// Starts a rollout, and returns its policy's version.
    pub(super) async fn roll_out(&self, policy: LinkingPolicy, stages: Vec<RolloutStage>) -> anyhow::Result<u64> {
        let plan = RolloutPlan { policy: Some(policy), stages, ..Default::default() };
        let request_id = raw(request_id(&self.harness.env).as_bytes());
        let request = StartRolloutRequest { request_id, plan: Some(plan), dry_run: false };
        // A new cluster accepts rollouts once it has recorded its version.
        let start = async || anyhow::Ok(self.operator.start_rollout(request.clone()).await?);
        let rollout = self.until("the rollout to start", start).await?.rollout;
        Ok(rollout.and_then(|rollout| rollout.plan?.policy).context("the rollout has no policy")?.version)
    }

    async fn watch_failures(&mut self) -> anyhow::Result<()> {
        self.narrator.begin(
            "failures",
            "link success falls in one cohort",
            &["The total hardly moves at first. The comparison with the control shows the damage at once."],
        );
        let row = |cells: [&str; 4]| format!("{:8} {:22} {:22} {}", cells[0], cells[1], cells[2], cells[3]);
        self.narrator.say(&row(["after", "new policy", "control", "all users"]));
        let started = Instant::now();
        let mut next_row_at = 1_u64;
        // The guardrail cannot act on fewer failures, so this many occur however quickly it acts.
        let (candidate, control) = self
            .until("failures in the cohort", async || {
                let segments = self.health().await?.funnel.segments;
                let [candidate, control] = [Cohort::Candidate, Cohort::Control].map(|c| Success::of_arm(&segments, c));
                let failed = candidate.attempts - candidate.linked;
                if failed >= next_row_at.min(CANDIDATE_FAILURES_MIN) {
                    next_row_at = failed + 2;
                    let [new, old, all] = [candidate, control, Success::of(&segments)].map(|arm| arm.to_string());
                    self.narrator.say(&row([&format_ms(millis(started.elapsed())), &new, &old, &all]));
                }
                ensure!(failed >= CANDIDATE_FAILURES_MIN && control.linked > 0, "{failed} so far");
                Ok((candidate, control))
            })
            .await?;
        ensure!(candidate.rate() < control.rate(), "the cohort linked {candidate}, and the control {control}");
        (self.figures.candidate, self.figures.control) = (Some(candidate), Some(control));
        self.narrator.end(&self.harness.recorder);
        Ok(())
    }

    async fn diagnose(&mut self, version: u64) -> anyhow::Result<()> {
        self.narrator.begin(
            "diagnose",
            "a refused user asks: is it me or the server?",
            &["The error blames the app version, and every failure is on the web. Diagnose tests each explanation."],
        );
        let (report, diagnosis) = self
            .until("Diagnose to name the rollout", async || {
                let report = self.traffic.refused.borrow().last().context("no device was refused")?.1.clone();
                let diagnosis = Diagnosis::from(self.operator.diagnose(report.clone().into()).await?);
                let is_named = diagnosis.cause == Cause::Rollout && diagnosis.subject == version.to_string();
                ensure!(is_named, "it says {:?}: {}", diagnosis.cause, diagnosis.message);
                Ok((report, diagnosis))
            })
            .await?;
        let app = format!("{} {}", report.platform, report.app_version);
        let region = &report.region;
        self.narrator.say(&format!("report:   {} from {app} in {region}", report.error));
        self.say_sentences("cause:", &format!("ROLLOUT of policy {}. {}", diagnosis.subject, diagnosis.message));
        self.narrator.say("evidence, scored by what each group explains that the others do not:");
        for evidence in diagnosis.evidence.iter().filter(|evidence| evidence.dimension != "all") {
            let group = format!("{} {}", evidence.dimension.replace('_', " "), evidence.value);
            let failures = evidence.failures;
            let attempts = evidence.attempts;
            let score = evidence.score;
            self.narrator.say(&format!("        {group:18} {failures:3} of {attempts:3} failed, score {score:5.1}"));
        }
        self.figures.diagnosis = Some(diagnosis);
        self.narrator.end(&self.harness.recorder);
        Ok(())
    }

    async fn await_rollback(&mut self, version: u64) -> anyhow::Result<()> {
        self.narrator.begin(
            "rollback",
            "the guardrail rolls the policy back",
            &["It has compared the cohort with the control since the rollout began. No operator is involved."],
        );
        let (rollout, active) = self
            .until("the rollback", async || {
                let linking = self.operator.get_linking().await?;
                let rollout = linking.rollouts.into_iter().next().context("there is no rollout")?;
                ensure!(rollout.state() == RolloutState::RolledBack, "the rollout is {:?}", rollout.state());
                Ok((rollout, linking.active.unwrap_or_default().version))
            })
            .await?;
        let (start, end) = rollout.events.first().zip(rollout.events.last()).context("the rollout has no events")?;
        ensure!(end.is_automatic && active != version, "the cluster did not restore the previous policy by itself");
        let after_ms = end.wall_ms.saturating_sub(start.wall_ms);
        self.narrator.say(&format!("rolled back to policy {active}, {} after the rollout began", format_ms(after_ms)));
        self.narrator.say(&end.note);
        self.figures.rollback = Some(Rollback { after_ms, is_automatic: end.is_automatic, note: end.note.clone() });
        self.narrator.end(&self.harness.recorder);
        Ok(())
    }

    async fn recover(&mut self) -> anyhow::Result<()> {
        self.narrator.begin("recovery", "linking recovers, and the refused users try again", &[]);
        let before = Success::of(&self.until("pairing health", async || self.health().await).await?.funnel.segments);
        self.traffic.linked_since_refusal.set(0);
        self.until(&format!("{RECOVERY_LINKS} links without a refusal"), async || {
            let linked = self.traffic.linked_since_refusal.get();
            ensure!(linked >= RECOVERY_LINKS, "{linked} so far");
            Ok(())
        })
        .await?;
        let refused = self.traffic.refused.borrow().clone();
        self.figures.devices_refused = refused.len();
        self.narrator.wait("the refused devices to link");
        let retries = stream::iter(&refused).map(|(companion, _)| self.traffic.retry(companion));
        let results: Vec<bool> = retries.buffer_unordered(CONCURRENT_CALLS).collect().await;
        let relinked = results.into_iter().filter(|is_linked| *is_linked).count();
        self.figures.refused_devices_linked = relinked;
        ensure!(relinked == refused.len(), "only {relinked} of the {} refused devices linked", refused.len());
        let segments = self.until("pairing health", async || self.health().await).await?.funnel.segments;
        // The arms kept growing until the rollback.
        self.figures.candidate = Some(Success::of_arm(&segments, Cohort::Candidate));
        self.figures.control = Some(Success::of_arm(&segments, Cohort::Control));
        let recovered = Success::of(&segments).since(before);
        self.narrator.say(&format!("link success since the rollback: {recovered}"));
        self.narrator.say(&format!("{relinked} of {} refused devices linked with the same key", refused.len()));
        self.figures.recovered = Some(recovered);
        self.narrator.end(&self.harness.recorder);
        Ok(())
    }

    pub(super) async fn validate_sessions(&mut self) -> anyhow::Result<()> {
        self.narrator.begin(
            "sessions",
            "validate every session",
            &["Only the sessions that phones unlinked may have ended, and each of those needs its tombstone."],
        );
        let sessions = self.harness.sessions();
        let checks = stream::iter(sessions.iter().enumerate()).map(|(index, known)| self.is_valid(known, index));
        let mut verdicts: Vec<bool> = checks.buffer_unordered(CONCURRENT_CALLS).try_collect().await?;
        let kept = self.users.sessions.take();
        let unlinked = self.users.unlinked.take();
        for (account, session) in &kept {
            verdicts.push(self.tombstone(account, session).await?.is_none());
        }
        for (phone, session) in &unlinked {
            let reason = self.tombstone(&phone.account, session).await?;
            verdicts.push(reason == Some(EndReason::UserUnlinkedFromPrimary));
        }
        let validated = verdicts.len();
        let lost = verdicts.into_iter().filter(|is_valid| !is_valid).count();
        (self.figures.sessions_validated, self.figures.sessions_lost) = (validated, Some(lost));
        self.figures.links_completed = self.traffic.linked.get();
        self.narrator.say(&format!("{validated} sessions: {} unlinked by their phones, {lost} lost", unlinked.len()));
        ensure!(lost == 0, "{lost} sessions were signed out");
        self.narrator.end(&self.harness.recorder);
        Ok(())
    }

    async fn is_valid(&self, known: &KnownSession, index: usize) -> anyhow::Result<bool> {
        let actor = format!("auditor {index}");
        self.until("a verdict on each session", async || {
            let client = self.harness.recording(index, &actor);
            match client.validate((&known.account, known.session), Level::Linearizable).await?.verdict {
                Some(Verdict::Valid(_)) => Ok(true),
                Some(Verdict::SignedOut(_)) => Ok(false),
                other => bail!("session {} got {other:?}", known.session),
            }
        })
        .await
    }

    /// The reason for which a session has ended, if it has.
    async fn tombstone(&self, account: &AccountId, session: &SessionId) -> anyhow::Result<Option<EndReason>> {
        let which = || Which::Session(raw(session.as_bytes()));
        let why = async || anyhow::Ok(self.operator.why(account, which(), "").await?);
        match self.until("a verdict on each session", why).await?.answer {
            Some(Answer::Ended(tombstone)) => Ok(Some(tombstone.reason())),
            _ => Ok(None),
        }
    }

    pub(super) fn say_sentences(&self, mut label: &str, text: &str) {
        for sentence in text.split_inclusive(". ") {
            self.narrator.say(&format!("{:9} {}", std::mem::take(&mut label), sentence.trim_end()));
        }
    }

    /// The anomalies, and all nodes' counts of the rollout's users.
    pub(super) async fn health(&self) -> anyhow::Result<Snapshot> {
        let mut snapshot = Snapshot::from(self.operator.health(WINDOW_SECONDS).await?);
        snapshot.funnel.segments.retain(|it| APPS.contains(&(it.platform.as_str(), it.app_version.as_str())));
        ensure!(snapshot.nodes_missing.is_empty(), "no counts from {}", snapshot.nodes_missing.join(", "));
        Ok(snapshot)
    }

    /// Repeats `check` until it succeeds. Its error says how far the condition is from being met.
    pub(super) async fn until<T>(
        &self,
        what: &str,
        mut check: impl AsyncFnMut() -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        let deadline = Instant::now() + STEP_TIMEOUT;
        self.narrator.wait(what);
        loop {
            match check().await {
                Ok(value) => return Ok(value),
                Err(error) if Instant::now() >= deadline => {
                    bail!("waited {} s for {what}: {error:#}", STEP_TIMEOUT.as_secs())
                }
                Err(error) => self.narrator.wait(&format!("{what}: {error}")),
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}
