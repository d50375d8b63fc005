//! Revocations: from the answer to an Unlink until a gateway has it, with many gateways that follow all shards.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use kindred_client::revocations::{Feed, News};
use kindred_client::{Client, request_id};
use kindred_core::id::SessionId;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

use super::lab::{Lab, Measured, busy, progress};
use super::load::Load;
use super::people::{Owner, name};

/// Feeds that share the connections of one client.
const FEEDS_PER_CLIENT: usize = 50;
/// All feeds are complete, or have told an end, within this time.
const TOLD_WITHIN: Duration = Duration::from_secs(30);

/// What a gateway says.
enum Heard {
    /// It has heard of every shard.
    All,
    /// This session has ended.
    Ended(SessionId, Instant),
}

impl Lab<'_> {
    /// Latency from the answer to an Unlink until each of so many gateways would refuse the session. One end after the other;
    /// nodes are followed through in turn.
    pub(super) async fn revocations(&self, gateways: usize, ends: usize) -> anyhow::Result<Measured> {
        let (tell, mut heard) = mpsc::unbounded_channel();
        let mut feeds = JoinSet::new();
        let addresses = self.cluster.gateways();
        for number in (0..gateways).step_by(FEEDS_PER_CLIENT) {
            let first = number / FEEDS_PER_CLIENT % addresses.len();
            let client = Client::connect(self.net.clone(), &[&addresses[first..], &addresses[..first]].concat())?;
            for _ in number..gateways.min(number + FEEDS_PER_CLIENT) {
                feeds.spawn(follow(Feed::follow(&client, BTreeMap::new()), tell.clone()));
            }
        }
        let bar = busy("gateways hear of all shards");
        let mut ready = 0;
        while ready < gateways {
            let next = timeout(TOLD_WITHIN, heard.recv()).await.context("not all gateways were told in time")?;
            ready += usize::from(matches!(next, Some(Heard::All)));
        }
        bar.finish_and_clear();

        let owners = self.owners(self.workshop.homes).await?;
        let bar = progress(ends, "sessions ended");
        let ended = async {
            let (mut load, started) = (Load::new()?, Instant::now());
            for owner in owners.iter().cycle().take(ends) {
                match self.end_one(owner).await {
                    Ok(session) => tell_late(&mut load, &mut heard, session, gateways).await?,
                    Err(error) => load.fail(error),
                }
                bar.inc(1);
            }
            load.elapsed = started.elapsed();
            Ok(load)
        };
        let measured = self.measure(ended).await?;
        bar.finish_and_clear();
        ensure!(feeds.len() == gateways, "a feed ended");
        Ok(measured)
    }

    /// Links a companion and unlinks it.
    async fn end_one(&self, owner: &Owner) -> Result<SessionId, String> {
        let (workshop, client) = (&self.workshop, &self.workshop.clients[owner.home]);
        let message = workshop.ticket(owner.phone.clone(), owner.home, owner.home).await;
        let message = message.map_err(|error| error.to_string())?;
        let session = client.send_approval(message).await.map_err(name)?.session;
        client.unlink(&owner.phone, &session, request_id(workshop.env)).await.map_err(name)?;
        Ok(session)
    }
}

/// How long after the answer each gateway heard of it; those that heard of it before count as 0.
async fn tell_late(
    load: &mut Load,
    heard: &mut mpsc::UnboundedReceiver<Heard>,
    ended: SessionId,
    gateways: usize,
) -> anyhow::Result<()> {
    let (answered, mut told) = (Instant::now(), 0);
    while told < gateways {
        let next = timeout(TOLD_WITHIN, heard.recv()).await.context("not all gateways were told in time")?;
        if let Some(Heard::Ended(session, at)) = next
            && session == ended
        {
            load.record(at.saturating_duration_since(answered), None);
            told += 1;
        }
    }
    Ok(())
}

/// Says what one gateway hears, for as long as anybody listens.
async fn follow(mut feed: Feed, tell: mpsc::UnboundedSender<Heard>) {
    let (mut complete, mut is_ready) = (BTreeSet::new(), false);
    loop {
        let news = feed.next().await;
        feed.applied();
        match news {
            News::Ended { sessions, .. } => {
                let now = Instant::now();
                sessions.iter().for_each(|ended| _ = tell.send(Heard::Ended(ended.session, now)));
            }
            News::Alive { shard, .. } if !is_ready => {
                complete.insert(shard);
                is_ready = complete == *feed.shards();
                if is_ready {
                    let _ = tell.send(Heard::All);
                }
            }
            News::Alive { .. } | News::Snapshot { .. } | News::Suspended { .. } => {}
        }
    }
}
