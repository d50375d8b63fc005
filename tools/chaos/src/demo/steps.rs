//! The steps of the demo, in order.

use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use kindred_check::Level;
use kindred_core::id::{ShardId, hex};
use kindred_core::model::Receipt;
use kindred_launcher::cluster::Cluster;
use kindred_launcher::failpoints::FailpointClients;
use kindred_node::failpoints::pb::ShardStatus;
use kindred_wire::pb::session::v1::validate_reply::Verdict;
use kindred_wire::pb::session::v1::why_signed_out_reply::Answer as WhyAnswer;
use tokio::time::Instant;

use super::devices::Phone;
use super::failpoint_kill::KillStep;
use super::harness::{DemoHarness, DemoSession, REQUEST_DEADLINE};
use super::narrator::{Kill, Narrator, format_ms};
use crate::harness::millis;

/// The number of steps, including the start of the cluster.
pub(super) const STEPS: usize = 7;
const READY_TIMEOUT: Duration = Duration::from_secs(60);
/// The delay before repeating a validation that had no definite verdict.
const RETRY_INTERVAL: Duration = Duration::from_millis(40);

pub(super) struct Demo<'a> {
    pub(super) harness: &'a DemoHarness,
    pub(super) cluster: &'a mut Cluster,
    pub(super) failpoints: FailpointClients,
    pub(super) narrator: &'a mut Narrator,
}

impl Demo<'_> {
    pub(super) async fn run(&mut self) -> anyhow::Result<()> {
        let alice = self.link_three_at_once().await?;
        self.kill_at(KillStep::Approved, "bob").await?;
        self.kill_at(KillStep::Linked, "carol").await?;
        self.kill_at(KillStep::Settled, "dave").await?;
        self.unlink_one(&alice).await?;
        self.power_loss().await
    }

    async fn link_three_at_once(&mut self) -> anyhow::Result<Phone> {
        let harness = self.harness;
        self.narrator.begin(
            "concurrent_links",
            "link three devices to alice's account at once, one from each region",
            &[
                "Each new device opens a ticket (a pairing attempt) in its own region and shows a QR code, which",
                "alice's phone scans and approves. All three links race to update the same set of sessions.",
            ],
        );
        self.narrator.wait("three concurrent links");
        let phone = harness.register("alice", 0).await?;
        let names = ["laptop", "browser", "tablet"];
        let linking = names.iter().enumerate().map(|(at, name)| {
            let phone = &phone;
            async move { link(harness, phone, name, at, &format!("alice/phone {}", at + 1)).await }
        });
        let receipts = futures::future::try_join_all(linking).await?;
        for (name, receipt) in names.iter().zip(&receipts) {
            self.narrator.say(&format!(
                "{name:8} session {}, session set version {} -> {}",
                receipt.session, receipt.version_before, receipt.version_after
            ));
        }
        self.validate_all("alice", None).await?;
        self.narrator.end(&harness.recorder);
        Ok(phone)
    }

    pub(super) async fn link(&mut self, phone: &Phone, device_name: &str, at: usize) -> anyhow::Result<Receipt> {
        link(self.harness, phone, device_name, at, &format!("{}/phone", phone.account)).await
    }

    async fn unlink_one(&mut self, alice: &Phone) -> anyhow::Result<()> {
        let harness = self.harness;
        self.narrator.begin(
            "unlink",
            "unlink alice's tablet and look up why it was signed out",
            &["Every sign-out has a permanent record (a tombstone): who ended the session, when and by which command."],
        );
        let tablet = harness.demo_sessions().into_iter().find(|tracked| tracked.name == "alice's tablet");
        let tablet = tablet.context("alice has no tablet")?;
        harness.unlink(alice, &tablet).await?;
        match harness.why_signed_out(&tablet, 1).await?.answer {
            Some(WhyAnswer::Ended(tombstone)) => {
                self.narrator.say(&kindred_reports::records::describe_tombstone(&tombstone));
                self.narrator.say(&format!("command {}, log index {}", hex(&tombstone.command), tombstone.log_index));
            }
            Some(WhyAnswer::Active(_) | WhyAnswer::Suspended(_)) | None => {
                bail!("alice's tablet was unlinked, but WhySignedOut returned no tombstone")
            }
        }
        self.validate_all("alice", None).await?;
        self.narrator.say("the tablet is signed out; the laptop and the browser are still valid");
        self.narrator.end(&harness.recorder);
        Ok(())
    }

    async fn power_loss(&mut self) -> anyhow::Result<()> {
        let harness = self.harness;
        self.narrator.begin(
            "power_loss",
            "simulate a power loss: kill all three nodes, restart them and verify every session",
            &["Acknowledged writes are on disk on a majority, so every session and every sign-out must survive."],
        );
        let status = self.failpoints.status().await;
        for (index, node) in self.cluster.nodes.iter().enumerate() {
            let node = node.name.clone();
            let point = "power_loss".to_owned();
            let (shard, log_index) =
                status.get(index).and_then(|shards| busiest_shard(shards.as_deref()?, &node)).unzip();
            harness.note_kill("demo", index, &point, shard.map(ShardId), log_index);
            let kill = Kill { node, shard, point, log_index, phone_told_ms: None, companion_told_ms: None };
            self.narrator.record_kill(kill);
        }
        self.cluster.kill_all();
        let killed_at = Instant::now();
        for index in 0..self.cluster.nodes.len() {
            harness.respawn("demo", self.cluster, index)?;
        }
        self.narrator.wait("the nodes to restart");
        harness.await_all_up(self.cluster, READY_TIMEOUT).await?;
        self.narrator.say(&format!("all three nodes are ready again after {}", format_ms(millis(killed_at.elapsed()))));
        for account in ["alice", "bob", "carol", "dave"] {
            self.validate_all(account, None).await?;
        }
        let (unlinked, live): (Vec<_>, Vec<_>) =
            harness.demo_sessions().into_iter().partition(|tracked| tracked.is_unlinked);
        self.narrator.say(&format!(
            "{} sessions are still valid and {} is still signed out",
            live.len(),
            unlinked.len()
        ));
        self.narrator.end(&harness.recorder);
        Ok(())
    }

    pub(super) async fn restart(&mut self, node: usize) -> anyhow::Result<()> {
        self.narrator.wait(&format!("{} to restart", self.cluster.nodes[node].name));
        self.harness.respawn("demo", self.cluster, node)?;
        self.cluster.wait_ready(READY_TIMEOUT).await?;
        self.harness.set_up(node, true);
        self.narrator.say(&format!("{} has restarted", self.cluster.nodes[node].name));
        Ok(())
    }

    /// Checks on every node but `down` that each of the account's sessions gets the right verdict and that exactly the
    /// live ones are listed.
    pub(super) async fn validate_all(&self, account: &str, down: Option<usize>) -> anyhow::Result<()> {
        let harness = self.harness;
        let mut all = harness.demo_sessions();
        all.retain(|tracked| tracked.account.as_bytes() == account.as_bytes());
        let nodes: Vec<_> = (0..harness.node_count()).filter(|node| Some(*node) != down).collect();
        self.narrator.wait(&format!("validation of {account}'s sessions"));
        for tracked in &all {
            futures::future::try_join_all(nodes.iter().map(|node| await_verdict(harness, tracked, *node))).await?;
        }
        let id = &all.first().context("the account has no acknowledged session")?.account;
        let live: Vec<_> =
            all.iter().filter(|known| !known.is_unlinked).map(|known| known.session.to_string()).collect();
        for &node in &nodes {
            let listed = harness.list(id, "auditor", node).await?;
            let received: Vec<_> = listed.sessions.iter().map(|s| hex(&s.session)).collect();
            ensure!(
                received.len() == live.len() && live.iter().all(|session| received.contains(session)),
                "the cluster lists {received:?} for {account}, but the live sessions are {live:?}"
            );
        }
        Ok(())
    }
}

/// Opens, scans and approves a ticket through one node while the companion waits for the result.
async fn link(
    harness: &DemoHarness,
    phone: &Phone,
    device_name: &str,
    at: usize,
    actor: &str,
) -> anyhow::Result<Receipt> {
    let companion = harness.companion(phone, device_name);
    let displayed = harness.open(&companion, at).await?;
    let approving = async {
        let member = harness.scan(phone, &displayed, actor).await?;
        harness.approve(&member, &displayed, actor, at).await
    };
    let (receipt, received) = tokio::try_join!(approving, harness.await_linked(&companion, &displayed, at))?;
    ensure!(receipt.session == received.session, "the phone and the companion received different sessions");
    Ok(receipt)
}

/// Validates until the verdict is definite: VALID if the session is live, else SIGNED_OUT with a tombstone.
async fn await_verdict(harness: &DemoHarness, tracked: &DemoSession, node: usize) -> anyhow::Result<()> {
    let deadline = Instant::now() + REQUEST_DEADLINE;
    let actor = format!("auditor {}", node + 1);
    loop {
        let reply = harness.validate(tracked, &actor, node, Level::Linearizable).await;
        let verdict = reply.ok().and_then(|reply| reply.verdict);
        match (verdict, tracked.is_unlinked) {
            (Some(Verdict::Valid(_)), false) => return Ok(()),
            (Some(Verdict::SignedOut(out)), true) if out.tombstone.is_some() => return Ok(()),
            (Some(Verdict::Valid(_)), true) => bail!("{} is valid again after its unlink", tracked.name),
            (Some(Verdict::SignedOut(_)), _) => {
                bail!("{} was reported as signed out without an unlink or without a tombstone", tracked.name)
            }
            _ if Instant::now() >= deadline => {
                bail!(
                    "timed out after {} s waiting for a verdict on {} ({})",
                    REQUEST_DEADLINE.as_secs(),
                    tracked.name,
                    tracked.session
                )
            }
            _ => tokio::time::sleep(RETRY_INTERVAL).await,
        }
    }
}

/// Returns the shard with the highest applied index, and that index. Shards that the node leads take precedence.
fn busiest_shard(shards: &[ShardStatus], node: &str) -> Option<(u32, u64)> {
    let busiest = shards.iter().max_by_key(|shard| (shard.leader == node, shard.applied_index))?;
    Some((busiest.shard, busiest.applied_index))
}
