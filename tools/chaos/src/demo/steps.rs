//! The steps of the demo, in order.

use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use kindred_check::{Level, Note};
use kindred_cli::cluster::Cluster;
use kindred_cli::points::Doors;
use kindred_core::id::hex;
use kindred_core::model::Receipt;
use kindred_node::points::pb::ShardStatus;
use kindred_wire::pb::session::v1::validate_reply::Verdict;
use kindred_wire::pb::session::v1::why_signed_out_reply::Answer as WhyAnswer;
use tokio::time::Instant;

use super::kills::Point;
use super::lab::{ANSWER_WITHIN, Known, Lab};
use super::people::Phone;
use super::tour::{Kill, Tour};

/// The number of steps, including the start of the cluster.
pub(super) const STEPS: usize = 7;
const READY_WITHIN: Duration = Duration::from_secs(60);
/// The delay before repeating a validation that had no definite verdict.
const PAUSE: Duration = Duration::from_millis(40);

pub(super) struct Stage<'a> {
    pub(super) lab: &'a Lab,
    pub(super) cluster: &'a mut Cluster,
    pub(super) doors: Doors,
    pub(super) tour: &'a mut Tour,
}

impl Stage<'_> {
    /// Runs every step after the start of the cluster.
    pub(super) async fn play(&mut self) -> anyhow::Result<()> {
        let alice = self.link_three_at_once().await?;
        self.kill_at(Point::Approved, "bob").await?;
        self.kill_at(Point::Linked, "carol").await?;
        self.kill_at(Point::Settled, "dave").await?;
        self.unlink_one(&alice).await?;
        self.power_loss().await
    }

    async fn link_three_at_once(&mut self) -> anyhow::Result<Phone> {
        let lab = self.lab;
        self.tour.begin(
            "concurrent_links",
            "link three devices to alice's account at once, one from each region",
            &[
                "Each new device opens a ticket (a pairing attempt) in its own region and shows a QR code, which",
                "alice's phone scans and approves. All three links race to update the same set of sessions.",
            ],
        );
        self.tour.wait("three concurrent links");
        let phone = lab.register("alice", 0).await?;
        let names = ["laptop", "browser", "tablet"];
        let linking = names.iter().enumerate().map(|(at, name)| {
            let phone = &phone;
            async move { link(lab, phone, name, at, &format!("alice/phone {}", at + 1)).await }
        });
        let receipts = futures::future::try_join_all(linking).await?;
        for (name, receipt) in names.iter().zip(&receipts) {
            self.tour.say(&format!(
                "{name:8} session {}, session set version {} -> {}",
                receipt.session, receipt.version_before, receipt.version_after
            ));
        }
        self.validate_all("alice", None).await?;
        self.tour.end(&lab.recorder);
        Ok(phone)
    }

    /// Links a companion without any fault.
    pub(super) async fn link(&mut self, phone: &Phone, what: &str, at: usize) -> anyhow::Result<Receipt> {
        link(self.lab, phone, what, at, &format!("{}/phone", phone.account)).await
    }

    async fn unlink_one(&mut self, alice: &Phone) -> anyhow::Result<()> {
        let lab = self.lab;
        self.tour.begin(
            "unlink",
            "unlink alice's tablet and look up why it was signed out",
            &["Every sign-out has a permanent record (a tombstone): who ended the session, when and by which command."],
        );
        let tablet = lab.known().into_iter().find(|known| known.name == "alice's tablet");
        let tablet = tablet.context("alice has no tablet")?;
        lab.unlink(alice, &tablet).await?;
        match lab.why(&tablet, 1).await?.answer {
            Some(WhyAnswer::Ended(tombstone)) => {
                self.tour.say(&kindred_cli::records::why(&tombstone));
                self.tour.say(&format!("command {}, log index {}", hex(&tombstone.command), tombstone.log_index));
            }
            Some(WhyAnswer::Active(_) | WhyAnswer::Suspended(_)) | None => {
                bail!("alice's tablet was unlinked, but WhySignedOut returned no tombstone")
            }
        }
        self.validate_all("alice", None).await?;
        self.tour.say("the tablet is signed out; the laptop and the browser are still valid");
        self.tour.end(&lab.recorder);
        Ok(())
    }

    async fn power_loss(&mut self) -> anyhow::Result<()> {
        let lab = self.lab;
        self.tour.begin(
            "power_loss",
            "simulate a power loss: kill all three nodes, restart them and verify every session",
            &["Acknowledged writes are on disk on a majority, so every session and every sign-out must survive."],
        );
        let stood = self.doors.status().await;
        for (index, node) in self.cluster.nodes.iter().enumerate() {
            lab.set_up(index, false);
            let (node, point) = (node.name.clone(), "power_loss".to_owned());
            let (shard, log_index) = stood.get(index).and_then(|shards| led(shards.as_deref()?, &node)).unzip();
            lab.recorder.note("demo", Note::Kill { node: node.clone(), shard, point: point.clone(), log_index });
            self.tour.killed(Kill { node, shard, point, log_index, phone_told_ms: None, companion_told_ms: None });
        }
        self.cluster.kill_all();
        let dark = Instant::now();
        for index in 0..self.cluster.nodes.len() {
            self.start(index)?;
        }
        self.tour.wait("the nodes to restart");
        self.cluster.ready(READY_WITHIN).await?;
        for index in 0..self.cluster.nodes.len() {
            lab.set_up(index, true);
        }
        self.tour
            .say(&format!("all three nodes are ready again after {}", super::tour::spell(super::tour::millis(dark.elapsed()))));
        for account in ["alice", "bob", "carol", "dave"] {
            self.validate_all(account, None).await?;
        }
        let (gone, live): (Vec<_>, Vec<_>) = lab.known().into_iter().partition(|known| known.is_unlinked);
        self.tour.say(&format!("{} sessions are still valid and {} is still signed out", live.len(), gone.len()));
        self.tour.end(&lab.recorder);
        Ok(())
    }

    /// Restarts a killed node and waits until it is ready.
    pub(super) async fn revive(&mut self, node: usize) -> anyhow::Result<()> {
        self.tour.wait(&format!("{} to restart", self.cluster.nodes[node].name));
        self.start(node)?;
        self.cluster.ready(READY_WITHIN).await?;
        self.lab.set_up(node, true);
        self.tour.say(&format!("{} has restarted", self.cluster.nodes[node].name));
        Ok(())
    }

    fn start(&mut self, node: usize) -> anyhow::Result<()> {
        self.cluster.nodes[node].spawn()?;
        self.lab.recorder.note("demo", Note::Restart { node: self.cluster.nodes[node].name.clone() });
        Ok(())
    }

    /// Checks on every node but `down` that each of the account's sessions gets the right verdict and that exactly the
    /// live ones are listed.
    pub(super) async fn validate_all(&self, account: &str, down: Option<usize>) -> anyhow::Result<()> {
        let lab = self.lab;
        let all: Vec<_> =
            lab.known().into_iter().filter(|known| known.account.as_bytes() == account.as_bytes()).collect();
        let nodes: Vec<_> = (0..lab.node_count()).filter(|node| Some(*node) != down).collect();
        self.tour.wait(&format!("validation of {account}'s sessions"));
        for known in &all {
            futures::future::try_join_all(nodes.iter().map(|node| verdict(lab, known, *node))).await?;
        }
        let id = &all.first().context("the account has no acknowledged session")?.account;
        let live: Vec<_> = all.iter().filter(|k| !k.is_unlinked).map(|k| k.session.to_string()).collect();
        for &node in &nodes {
            let listed = lab.list(id, "auditor", node).await?;
            let told: Vec<_> = listed.sessions.iter().map(|s| hex(&s.session)).collect();
            ensure!(
                told.len() == live.len() && live.iter().all(|session| told.contains(session)),
                "the cluster lists {told:?} for {account}, but the live sessions are {live:?}"
            );
        }
        Ok(())
    }
}

/// Opens, scans and approves a ticket through one node while the companion waits for the result.
async fn link(lab: &Lab, phone: &Phone, what: &str, at: usize, who: &str) -> anyhow::Result<Receipt> {
    let companion = lab.companion(phone, what);
    let shown = lab.open(&companion, at).await?;
    let approving = async {
        let member = lab.scan(phone, &shown, who).await?;
        lab.approve(&member, &shown, who, at).await
    };
    let (receipt, told) = tokio::try_join!(approving, lab.await_linked(&companion, &shown, at))?;
    ensure!(receipt.session == told.session, "the phone and the companion received different sessions for one link");
    Ok(receipt)
}

/// Validates until the verdict is definite. It must be VALID for a live session, and SIGNED_OUT with a tombstone for an
/// unlinked one.
async fn verdict(lab: &Lab, known: &Known, node: usize) -> anyhow::Result<()> {
    let deadline = Instant::now() + ANSWER_WITHIN;
    let who = format!("auditor {}", node + 1);
    loop {
        let verdict = match lab.validate(known, &who, node, Level::Linearizable).await {
            Ok(reply) => reply.verdict,
            Err(_) => None,
        };
        match (verdict, known.is_unlinked) {
            (Some(Verdict::Valid(_)), false) => return Ok(()),
            (Some(Verdict::SignedOut(out)), true) if out.tombstone.is_some() => return Ok(()),
            (Some(Verdict::Valid(_)), true) => bail!("{} is valid again after its unlink", known.name),
            (Some(Verdict::SignedOut(_)), _) => bail!("{} was reported as signed out without an unlink or without a tombstone", known.name),
            _ if Instant::now() >= deadline => {
                bail!("timed out after {} s waiting for a verdict on {} ({})", ANSWER_WITHIN.as_secs(), known.name, known.session)
            }
            _ => tokio::time::sleep(PAUSE).await,
        }
    }
}

/// Returns the shard with the highest applied index, and that index. Shards that the node leads take precedence.
fn led(shards: &[ShardStatus], node: &str) -> Option<(u32, u64)> {
    let busiest = shards.iter().max_by_key(|shard| (shard.leader == node, shard.applied_index))?;
    Some((busiest.shard, busiest.applied_index))
}
