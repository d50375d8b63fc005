//! The demo steps that pause a link at a failpoint and kill the leader of the shard involved.

use std::cell::Cell;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use kindred_check::Note;
use kindred_cli::points::Hold;
use kindred_core::id::ShardId;
use kindred_core::model::Receipt;
use tokio::time::Instant;

use super::people::Phone;
use super::placing::Stand;
use super::steps::Stage;
use super::tour::{Kill, millis, spell};

/// The timeout for arming a failpoint, agreeing on a leader or converging.
pub(super) const SOON: Duration = Duration::from_secs(15);
const REACHED_WITHIN: Duration = Duration::from_secs(20);
/// A frozen leader keeps its role at least this long: its followers first wait for the lease and an election timeout.
const NOT_REPLACED_FOR: Duration = Duration::from_millis(700);

/// Where the pairing saga is paused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Point {
    /// The ticket is approved, but the session does not exist yet.
    Approved,
    /// The link is committed, but the ticket is not settled.
    Linked,
    /// The ticket is settled, but neither device has the result.
    Settled,
}

impl Point {
    /// The name in the failpoint service and in the history.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Approved => "ticket.approved",
            Self::Linked => "link.committed",
            Self::Settled => "ticket.settled",
        }
    }

    fn title(self) -> &'static str {
        match self {
            Self::Approved => "kill a leader after the approval, before the session exists (ticket.approved)",
            Self::Linked => "kill a leader after the link, before the ticket records it (link.committed)",
            Self::Settled => "kill a leader just before the devices get the result (ticket.settled)",
        }
    }

    fn why(self) -> &'static [&'static str] {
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

struct Fallen {
    at: Instant,
    node: usize,
    log_index: u64,
}

/// The armed failpoints.
struct Holds {
    /// The failpoint that triggers the kill.
    at_victim: Hold,
    /// An earlier failpoint on the victim, at which the leader of the ticket's shard is frozen.
    before: Option<Hold>,
    /// Failpoints that only keep the saga from finishing by another path.
    _others: Vec<Hold>,
}

impl Stage<'_> {
    /// Creates an account with one companion, then links a second one and kills a node at `point`.
    pub(super) async fn kill_at(&mut self, point: Point, account: &str) -> anyhow::Result<()> {
        let lab = self.lab;
        self.tour.begin(point.name(), point.title(), point.why());
        let place = self.place(point).await?;
        let phone = lab.register(account, place.home).await?;
        self.link(&phone, "laptop", place.home).await?;
        let region = |index: usize| lab.map.regions[index].name.as_str();
        self.tour.say(&format!(
            "{account} (home region {}) has a linked laptop; a new browser opens a ticket in {}",
            region(place.home),
            region(place.opened_in)
        ));

        let browser = lab.companion(&phone, "browser");
        let shown = lab.open(&browser, place.opened_in).await?;
        let who = format!("{account}/phone");
        let member = lab.scan(&phone, &shown, &who).await?;
        let ticket_shard = lab.map.ticket(&shown.ticket).context("the ticket belongs to no shard")?;
        let stand = self.stand(point, &place, ticket_shard, &phone).await?;
        let holds = self.arm(point, &stand, &phone).await?;
        // If a follower still lagged, the link's commit would need the node that is about to be frozen.
        self.doors.level(SOON).await?;

        let told = Cell::new(0);
        let approving = timed(&told, lab.approve(&member, &shown, &who, stand.phone_at));
        let watching = timed(&told, lab.await_linked(&browser, &shown, stand.victim));
        self.tour.wait(&format!("the link to reach {}", point.name()));
        let striking = self.strike(point, &stand, holds, &phone, &told);
        let (approved, watched, fallen) = tokio::try_join!(approving, watching, striking)?;
        judge_link(account, &approved.0, &watched.0)?;
        self.tell_fall(point, stand.shard, &fallen, [approved.1, watched.1]);
        self.validate_all(account, Some(fallen.node)).await?;
        self.revive(fallen.node).await?;
        self.tour.end(&lab.recorder);
        Ok(())
    }

    async fn arm(&self, point: Point, stand: &Stand, phone: &Phone) -> anyhow::Result<Holds> {
        let account = &phone.member.account;
        let at_victim = self.doors.hold(stand.victim, point.name(), account, SOON).await?;
        let before = match stand.freeze {
            Some(_) => Some(self.doors.hold(stand.victim, Point::Approved.name(), account, SOON).await?),
            None => None,
        };
        let mut others = Vec::new();
        for node in (0..self.lab.node_count()).filter(|node| *node != stand.victim) {
            others.push(self.doors.hold(node, point.name(), account, SOON).await?);
        }
        if let Some(node) = stand.phone_held_at {
            others.push(self.doors.hold(node, Point::Linked.name(), account, SOON).await?);
        }
        Ok(Holds { at_victim, before, _others: others })
    }

    /// Waits for the victim to reach the failpoint, verifies the state, kills the leader and releases the failpoints.
    async fn strike(
        &mut self,
        point: Point,
        stand: &Stand,
        mut holds: Holds,
        phone: &Phone,
        told: &Cell<u8>,
    ) -> anyhow::Result<Fallen> {
        let mut frozen = None;
        if let (Some(mut before), Some(node)) = (holds.before.take(), stand.freeze) {
            self.reached(&mut before, Point::Approved, phone).await?;
            self.cluster.nodes[node].freeze();
            frozen = Some((node, Instant::now()));
        }
        let log_index = self.reached(&mut holds.at_victim, point, phone).await?;
        self.witness(point, stand.victim, phone).await?;
        ensure!(told.get() == 0, "{}: a device received the result before the kill", point.name());
        let node = if self.doors.led_by(stand.victim).await.contains(&stand.shard) {
            stand.victim
        } else {
            self.doors.leader(stand.shard, SOON).await?
        };
        if let Some((ticket_leader, since)) = frozen
            && since.elapsed() > NOT_REPLACED_FOR
        {
            let name = &self.cluster.nodes[ticket_leader].name;
            self.tour.say(&format!("the freeze lasted {}; {name} may have lost its leadership", spell(millis(since.elapsed()))));
        }
        let at = self.kill(node, point, stand.shard, log_index);
        drop(holds);
        if let Some((node, _)) = frozen {
            self.cluster.nodes[node].thaw();
        }
        self.tour.wait("the phone and the browser to get the result");
        Ok(Fallen { at, node, log_index })
    }

    async fn reached(&self, hold: &mut Hold, point: Point, phone: &Phone) -> anyhow::Result<u64> {
        match tokio::time::timeout(REACHED_WITHIN, hold.reached()).await {
            Ok(reached) => reached,
            Err(_) => bail!(
                "timed out after {} s waiting for {}'s link to reach {} on {}",
                REACHED_WITHIN.as_secs(),
                phone.account,
                point.name(),
                self.cluster.nodes[hold.node].name
            ),
        }
    }

    /// Confirms with a linearizable read that the new session exists, or does not yet, as `point` implies.
    async fn witness(&self, point: Point, node: usize, phone: &Phone) -> anyhow::Result<()> {
        let listed = self.lab.list(&phone.member.account, "witness", node).await?.sessions.len();
        let expected = if point == Point::Approved { 2 } else { 3 };
        ensure!(
            listed == expected,
            "at {}, {} has {listed} sessions instead of {expected}: the link is paused at the wrong step",
            point.name(),
            phone.account
        );
        Ok(())
    }

    fn kill(&mut self, node: usize, point: Point, shard: ShardId, log_index: u64) -> Instant {
        let name = self.cluster.nodes[node].name.clone();
        let pid = self.cluster.nodes[node].pid().unwrap_or_default();
        self.lab.recorder.note(
            "demo",
            Note::Kill {
                node: name.clone(),
                shard: Some(shard.0),
                point: point.name().to_owned(),
                log_index: Some(log_index),
            },
        );
        self.lab.set_up(node, false);
        let at = Instant::now();
        self.cluster.nodes[node].kill();
        self.tour.say(&format!(
            "paused at log index {log_index}; sent SIGKILL to {name} (pid {pid}), the leader of shard {shard}"
        ));
        at
    }

    fn tell_fall(&mut self, point: Point, shard: ShardId, fallen: &Fallen, told: [Instant; 2]) {
        let [phone_ms, companion_ms] = told.map(|at| millis(at.saturating_duration_since(fallen.at)));
        self.tour.say(&format!(
            "one new session, none lost; result received {} (phone) and {} (browser) after the kill",
            spell(phone_ms),
            spell(companion_ms)
        ));
        self.tour.killed(Kill {
            node: self.cluster.nodes[fallen.node].name.clone(),
            shard: Some(shard.0),
            point: point.name().to_owned(),
            log_index: Some(fallen.log_index),
            phone_told_ms: Some(phone_ms),
            companion_told_ms: Some(companion_ms),
        });
    }
}

/// Returns the result of `work` with its completion time, and increments the counter.
async fn timed<T>(told: &Cell<u8>, work: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<(T, Instant)> {
    let done = work.await?;
    told.set(told.get() + 1);
    Ok((done, Instant::now()))
}

/// Stops the demo at once if a link went wrong. The reported figures come from the history checkers.
fn judge_link(account: &str, approved: &Receipt, told: &Receipt) -> anyhow::Result<()> {
    ensure!(
        approved.session == told.session,
        "{account}'s phone received session {} but the browser received session {}",
        approved.session,
        told.session
    );
    let kept = approved.sessions_before.iter().all(|session| approved.sessions_after.contains(session));
    ensure!(kept, "linking {account}'s browser removed a sibling session: {approved:?}");
    ensure!(
        approved.sessions_after.len() == approved.sessions_before.len() + 1,
        "linking {account}'s browser did not create exactly one session: {approved:?}"
    );
    Ok(())
}
