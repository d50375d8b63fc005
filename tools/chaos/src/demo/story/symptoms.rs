//! The steps in which the apps fail although every server works. Each symptom is noticed, named and ended.

use anyhow::{Context as _, ensure};
use kindred_client::request_id;
use kindred_health::diagnosis::{Diagnosis, Report};
use kindred_health::outcome::Outcome;
use kindred_health::snapshot::{Anomaly, Stage};
use kindred_wire::convert::raw;
use kindred_wire::pb::admin::v1::{ChangeRolloutRequest, LinkingPolicy, RolloutAction, RolloutStage, RolloutState};
use kindred_wire::pb::status::v1::Condition;
use tokio::time::Instant;

use super::outcome::Symptom;
use super::steps::Story;
use super::users::{BAD_COMPANION, BAD_PHONE, Fault};
use crate::demo::narrator::format_ms;
use crate::harness::millis;

/// An unfinished scan shows when its ticket expires, which by default takes 160 s.
const TICKET_TTL_MS: u64 = 8_000;

struct Act {
    name: &'static str,
    title: &'static str,
    explanation: &'static str,
    fault: Fault,
    outcome: Outcome,
    /// The platform or app version that must be named.
    subject: &'static str,
    /// What an affected companion sees.
    error: (Stage, &'static str),
    fix: &'static str,
}

const SIGN_OUTS: Act = Act {
    name: "sign_outs",
    title: "a phone release unlinks its companions",
    explanation: "Each unlink is a valid request with a tombstone. Only their number is wrong.",
    fault: Fault::UnlinksCompanions,
    outcome: Outcome::SignedOut,
    subject: BAD_PHONE.1,
    error: (Stage::Session, "SIGNED_OUT"),
    fix: "the app team turns the release's device clean-up off",
};
const SCANS: Act = Act {
    name: "unfinished_scans",
    title: "phones scan and never approve",
    explanation: "The server refuses nothing. A policy shortens the tickets' life to 8 s, to save waiting.",
    fault: Fault::NeverApproves,
    outcome: Outcome::ScanUnfinished,
    subject: BAD_PHONE.1,
    error: (Stage::Approve, "TICKET_EXPIRED"),
    fix: "the app team turns the new approval screen off",
};
const SIGNATURES: Act = Act {
    name: "bad_signatures",
    title: "a phone release signs its approvals badly",
    explanation: "Companions of every platform and version fail alike, and none of them is at fault.",
    fault: Fault::SignsBadly,
    outcome: Outcome::LinkFailed,
    subject: BAD_PHONE.1,
    error: (Stage::Approve, "PROOF_INVALID"),
    fix: "the app team turns the new signing code off",
};
const HISTORY: Act = Act {
    name: "stuck_history",
    title: "one platform is stuck on \"loading chats\"",
    explanation: "Every link succeeds, but the new devices never fetch their history.",
    fault: Fault::LoadsNoHistory,
    outcome: Outcome::HandoffStalled,
    subject: BAD_COMPANION.0,
    error: (Stage::History, "TIMEOUT"),
    fix: "the app team repairs that platform's downloads",
};

impl Story<'_> {
    pub(super) async fn replay_symptoms(&mut self) -> anyhow::Result<()> {
        let mut policy_version = 0;
        for act in [SIGN_OUTS, SCANS, SIGNATURES, HISTORY] {
            self.narrator.begin(act.name, act.title, &[act.explanation]);
            if act.fault == Fault::NeverApproves {
                policy_version = self.shorten_tickets().await?;
            }
            let symptom = self.replay(&act).await?;
            self.figures.symptoms.push(symptom);
            self.narrator.end(&self.harness.recorder);
        }
        let request_id = raw(request_id(&self.harness.env).as_bytes());
        let action = RolloutAction::RollBack.into();
        let request = ChangeRolloutRequest { request_id, policy_version, action, note: String::new() };
        self.operator.change_rollout(request).await?;
        Ok(())
    }

    async fn shorten_tickets(&self) -> anyhow::Result<u64> {
        let policy = LinkingPolicy { qr_ticket_ttl_ms: TICKET_TTL_MS, ..Default::default() };
        let stage = RolloutStage { percent: 50, bake_ms: 1_000, ..Default::default() };
        let version = self.roll_out(policy, vec![stage]).await?;
        self.until("the shorter tickets", async || {
            let state = self.operator.get_linking().await?.rollouts.first().map(|rollout| rollout.state());
            ensure!(state == Some(RolloutState::Completed), "the rollout is {state:?}");
            Ok(version)
        })
        .await
    }

    async fn replay(&mut self, act: &Act) -> anyhow::Result<Symptom> {
        let began = Instant::now();
        self.users.act.set(Some((act.fault, true)));
        let (anomaly, status, diagnosis) = self.until("the cluster to notice", async || self.notice(act).await).await?;
        let noticed_after_ms = millis(began.elapsed());
        self.narrator.say(&format!("noticed:  after {}, {anomaly}", format_ms(noticed_after_ms)));
        self.say_sentences("status:", &status);
        self.say_sentences("diagnose:", &diagnosis.message);

        let fixed = Instant::now();
        self.users.act.set(Some((act.fault, false)));
        self.narrator.say(&format!("fix:      {}", act.fix));
        self.until("the anomaly to end", async || {
            let anomalies = self.anomalies().await?;
            anomalies.iter().find(|it| it.outcome == act.outcome).map_or(Ok(()), |it| anyhow::bail!("{it}"))
        })
        .await?;
        let ended_after_ms = millis(fixed.elapsed());
        self.narrator
            .say(&format!("ended:    {} after the fix; the status follows minutes later", format_ms(ended_after_ms)));
        if act.fault == Fault::UnlinksCompanions {
            self.relink().await?;
        }
        Ok(Symptom { name: act.name, noticed_after_ms, anomaly, status, diagnosis, ended_after_ms })
    }

    /// Succeeds once pairing health, the public status and Diagnose all show the fault.
    async fn notice(&self, act: &Act) -> anyhow::Result<(Anomaly, String, Diagnosis)> {
        let is_named = |it: &Anomaly| it.outcome == act.outcome && it.value == act.subject;
        let anomaly = self.anomalies().await?.into_iter().find(is_named).context("too little evidence so far")?;
        let summary = self.operator.health_summary().await?;
        ensure!(matches!(summary.condition(), Condition::Degraded | Condition::Outage), "{}", summary.message);
        let platform = BAD_COMPANION.0.to_owned();
        let app_version = BAD_COMPANION.1.to_owned();
        let report =
            Report { stage: act.error.0, error: act.error.1.into(), platform, app_version, ..Report::default() };
        let diagnosis = Diagnosis::from(self.operator.diagnose(report.into()).await?);
        ensure!(diagnosis.subject == act.subject, "Diagnose says: {}", diagnosis.message);
        Ok((anomaly, summary.message, diagnosis))
    }

    async fn anomalies(&self) -> anyhow::Result<Vec<Anomaly>> {
        Ok(self.health().await?.anomalies)
    }

    async fn relink(&mut self) -> anyhow::Result<()> {
        let unlinked = self.users.unlinked.borrow().clone();
        for (phone, _) in &unlinked {
            self.until("the unlinked companions to link again", async || self.users.relink(phone).await).await?;
        }
        self.figures.sessions_unlinked = unlinked.len();
        self.narrator.say(&format!("the owners of the {} unlinked companions have linked them again", unlinked.len()));
        Ok(())
    }
}
