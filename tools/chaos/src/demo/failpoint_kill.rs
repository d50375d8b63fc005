//! The demo steps that pause a link at a failpoint and kill the leader of the shard involved.

use std::cell::Cell;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use kindred_core::id::ShardId;
use kindred_core::model::Receipt;
use kindred_launcher::failpoints::ArmedFailpoint;
use tokio::time::Instant;

use super::devices::Phone;
use super::narrator::{Kill, format_ms};
use super::placement::KillPlan;
use super::steps::Demo;
use crate::failpoint::Failpoint;
use crate::harness::millis;

/// The timeout for arming a failpoint, agreeing on a leader or converging.
pub(super) const CONTROL_TIMEOUT: Duration = Duration::from_secs(15);
const REACH_TIMEOUT: Duration = Duration::from_secs(20);
/// The least time that a frozen leader keeps its role: its followers first wait for the lease and an election timeout.
const FAILOVER_TIME_MIN: Duration = Duration::from_millis(700);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum KillStep {
    /// The ticket is approved, but the session does not exist yet.
    Approved,
    /// The link is committed, but the ticket is not settled.
    Linked,
    /// The ticket is settled, but neither device has the result.
    Settled,
}

impl KillStep {
    /// A step has the name of its failpoint.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Approved => Failpoint::Approved.name(),
            Self::Linked => Failpoint::Committed.name(),
            Self::Settled => Failpoint::Settled.name(),
        }
    }

    fn title(self) -> &'static str {
        match self {
            Self::Approved => "kill a leader after the approval, before the session exists (ticket.approved)",
            Self::Linked => "kill a leader after the link, before the ticket records it (link.committed)",
            Self::Settled => "kill a leader just before the devices get the result (ticket.settled)",
        }
    }

    fn explanation(self) -> &'static [&'static str] {
        match self {
            Self::Approved => &[
                "The link is paused once the ticket's shard has committed the approval, and that shard's leader",
                "is killed. The phone gets no reply and retries on another node with the same request id.",
            ],
            Self::Linked => &[
                "The link is paused once the account's shard has committed the new session, and that shard's",
                "leader is killed. The leader of the ticket's shard is frozen, so it cannot finish the link.",
                "A naive retry would create a second session; this one must return the existing session.",
            ],
            Self::Settled => &[
                "The link is complete, but no reply has been sent when the leader of the ticket's shard is killed.",
                "The phone and the browser lose their connections and must get the same session from another node.",
            ],
        }
    }
}

struct KilledNode {
    at: Instant,
    node: usize,
    log_index: u64,
}

struct ArmedFailpoints {
    /// The failpoint that triggers the kill.
    at_victim: ArmedFailpoint,
    /// An earlier failpoint on the victim, at which the leader of the ticket's shard is frozen.
    before: Option<ArmedFailpoint>,
    /// Failpoints that only keep the saga from finishing by another path.
    _others: Vec<ArmedFailpoint>,
}

impl Demo<'_> {
    /// Creates an account with one companion, then links a second one and kills a node at `point`.
    pub(super) async fn kill_at(&mut self, point: KillStep, account: &str) -> anyhow::Result<()> {
        let harness = self.harness;
        self.narrator.begin(point.name(), point.title(), point.explanation());
        let regions = self.choose_regions(point).await?;
        let phone = harness.register(account, regions.home).await?;
        self.link(&phone, "laptop", regions.home).await?;
        let region = |index: usize| harness.map.regions[index].name.as_str();
        self.narrator.say(&format!(
            "{account} (home region {}) has a linked laptop; a new browser opens a ticket in {}",
            region(regions.home),
            region(regions.opened_in)
        ));

        let browser = harness.companion(&phone, "browser");
        let displayed = harness.open(&browser, regions.opened_in).await?;
        let actor = format!("{account}/phone");
        let member = harness.scan(&phone, &displayed, &actor).await?;
        let ticket_shard = harness.map.ticket(&displayed.ticket).context("the ticket belongs to no shard")?;
        let plan = self.plan_kill(point, &regions, ticket_shard, &phone).await?;
        let armed = self.arm(point, &plan, &phone).await?;
        // If a follower still lagged, the link's commit would need the node that is about to be frozen.
        self.failpoints.wait_converged(CONTROL_TIMEOUT).await?;

        let received = Cell::new(0);
        let approving = timed(&received, harness.approve(&member, &displayed, &actor, plan.victim));
        let watching = timed(&received, harness.await_linked(&browser, &displayed, plan.victim));
        self.narrator.wait(&format!("the link to reach {}", point.name()));
        let killing = self.kill_when_reached(point, &plan, armed, &phone, &received);
        let (approved, watched, killed) = tokio::try_join!(approving, watching, killing)?;
        check_receipts(account, &approved.0, &watched.0)?;
        self.report_kill(point, plan.shard, &killed, [approved.1, watched.1]);
        self.validate_all(account, Some(killed.node)).await?;
        self.restart(killed.node).await?;
        self.narrator.end(&harness.recorder);
        Ok(())
    }

    async fn arm(&self, point: KillStep, plan: &KillPlan, phone: &Phone) -> anyhow::Result<ArmedFailpoints> {
        let account = &phone.member.account;
        let at_victim = self.failpoints.arm(plan.victim, point.name(), account, CONTROL_TIMEOUT).await?;
        let before = match plan.freeze {
            Some(_) => {
                Some(self.failpoints.arm(plan.victim, KillStep::Approved.name(), account, CONTROL_TIMEOUT).await?)
            }
            None => None,
        };
        let mut others = Vec::new();
        for node in (0..self.harness.node_count()).filter(|node| *node != plan.victim) {
            others.push(self.failpoints.arm(node, point.name(), account, CONTROL_TIMEOUT).await?);
        }
        if let Some(node) = plan.phone_paused_at {
            others.push(self.failpoints.arm(node, KillStep::Linked.name(), account, CONTROL_TIMEOUT).await?);
        }
        Ok(ArmedFailpoints { at_victim, before, _others: others })
    }

    /// Waits for the victim to reach the failpoint, verifies the state, kills the leader and releases the failpoints.
    async fn kill_when_reached(
        &mut self,
        point: KillStep,
        plan: &KillPlan,
        mut armed: ArmedFailpoints,
        phone: &Phone,
        received: &Cell<u8>,
    ) -> anyhow::Result<KilledNode> {
        let mut frozen = None;
        if let (Some(mut before), Some(node)) = (armed.before.take(), plan.freeze) {
            self.await_reached(&mut before, KillStep::Approved, phone).await?;
            self.cluster.nodes[node].freeze();
            frozen = Some((node, Instant::now()));
        }
        let log_index = self.await_reached(&mut armed.at_victim, point, phone).await?;
        self.check_session_count(point, plan.victim, phone).await?;
        ensure!(received.get() == 0, "{}: a device received the result before the kill", point.name());
        let node = if self.failpoints.led_by(plan.victim).await.contains(&plan.shard) {
            plan.victim
        } else {
            self.failpoints.leader(plan.shard, CONTROL_TIMEOUT).await?
        };
        if let Some((ticket_leader, since)) = frozen
            && since.elapsed() > FAILOVER_TIME_MIN
        {
            let name = &self.cluster.nodes[ticket_leader].name;
            self.narrator.say(&format!(
                "the freeze lasted {}; {name} may have lost its leadership",
                format_ms(millis(since.elapsed()))
            ));
        }
        let at = self.kill(node, point, plan.shard, log_index);
        drop(armed);
        if let Some((node, _)) = frozen {
            self.cluster.nodes[node].thaw();
        }
        self.narrator.wait("the phone and the browser to get the result");
        Ok(KilledNode { at, node, log_index })
    }

    async fn await_reached(
        &self,
        failpoint: &mut ArmedFailpoint,
        point: KillStep,
        phone: &Phone,
    ) -> anyhow::Result<u64> {
        match tokio::time::timeout(REACH_TIMEOUT, failpoint.reached()).await {
            Ok(reached) => reached,
            Err(_) => bail!(
                "timed out after {} s waiting for {}'s link to reach {} on {}",
                REACH_TIMEOUT.as_secs(),
                phone.account,
                point.name(),
                self.cluster.nodes[failpoint.node].name
            ),
        }
    }

    /// Confirms with a linearizable read that the new session exists, or does not yet, as `point` implies.
    async fn check_session_count(&self, point: KillStep, node: usize, phone: &Phone) -> anyhow::Result<()> {
        let listed = self.harness.list(&phone.member.account, "witness", node).await?.sessions.len();
        let expected = if point == KillStep::Approved { 2 } else { 3 };
        ensure!(
            listed == expected,
            "at {}, {} has {listed} sessions instead of {expected}: the link is paused at the wrong step",
            point.name(),
            phone.account
        );
        Ok(())
    }

    fn kill(&mut self, node: usize, point: KillStep, shard: ShardId, log_index: u64) -> Instant {
        let name = self.cluster.nodes[node].name.clone();
        let pid = self.cluster.nodes[node].pid().unwrap_or_default();
        self.harness.note_kill("demo", node, point.name(), Some(shard), Some(log_index));
        let at = Instant::now();
        self.cluster.nodes[node].kill();
        self.narrator.say(&format!(
            "paused at log index {log_index}; sent SIGKILL to {name} (pid {pid}), the leader of shard {shard}"
        ));
        at
    }

    fn report_kill(&mut self, point: KillStep, shard: ShardId, killed: &KilledNode, received: [Instant; 2]) {
        let [phone_ms, companion_ms] = received.map(|at| millis(at.saturating_duration_since(killed.at)));
        self.narrator.say(&format!(
            "one new session, none lost; result received {} (phone) and {} (browser) after the kill",
            format_ms(phone_ms),
            format_ms(companion_ms)
        ));
        self.narrator.record_kill(Kill {
            node: self.cluster.nodes[killed.node].name.clone(),
            shard: Some(shard.0),
            point: point.name().to_owned(),
            log_index: Some(killed.log_index),
            phone_told_ms: Some(phone_ms),
            companion_told_ms: Some(companion_ms),
        });
    }
}

/// Returns the result of `work` with its completion time, and increments the counter.
async fn timed<T>(received: &Cell<u8>, work: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<(T, Instant)> {
    let done = work.await?;
    received.set(received.get() + 1);
    Ok((done, Instant::now()))
}

/// Checks that both devices got the same session and that the link added exactly one session and removed none.
fn check_receipts(account: &str, approved: &Receipt, received: &Receipt) -> anyhow::Result<()> {
    ensure!(
        approved.session == received.session,
        "{account}'s phone received session {} but the browser received session {}",
        approved.session,
        received.session
    );
    let kept = approved.sessions_before.iter().all(|session| approved.sessions_after.contains(session));
    ensure!(kept, "linking {account}'s browser removed a sibling session: {approved:?}");
    ensure!(
        approved.sessions_after.len() == approved.sessions_before.len() + 1,
        "linking {account}'s browser did not create exactly one session: {approved:?}"
    );
    Ok(())
}
