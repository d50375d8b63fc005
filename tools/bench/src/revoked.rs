//! Revocation latency: the time from an Unlink reply until each of many subscribed gateways receives the revocation.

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

const FEEDS_PER_CLIENT: usize = 50;
/// Time allowed for all feeds to catch up, or to deliver a revocation.
const TOLD_WITHIN: Duration = Duration::from_secs(30);

enum Heard {
    /// The gateway has caught up with every shard.
    All,
    /// The gateway received this session's revocation at this time.
    Ended(SessionId, Instant),
}

impl Lab<'_> {
    /// Unlinks sessions one at a time and records one latency per gateway for each. Gateways are spread over the nodes.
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
        let bar = busy("waiting for gateways to catch up");
        let mut ready = 0;
        while ready < gateways {
            let next = timeout(TOLD_WITHIN, heard.recv()).await.context("timed out waiting for the gateways to catch up")?;
            ready += usize::from(matches!(next, Some(Heard::All)));
        }
        bar.finish_and_clear();

        let owners = self.owners(self.workshop.homes).await?;
        let bar = progress(ends, "sessions unlinked");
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
        ensure!(feeds.len() == gateways, "a revocation feed ended unexpectedly");
        Ok(measured)
    }

    async fn end_one(&self, owner: &Owner) -> Result<SessionId, String> {
        let (workshop, client) = (&self.workshop, &self.workshop.clients[owner.home]);
        let message = workshop.ticket(owner.phone.clone(), owner.home, owner.home).await;
        let message = message.map_err(|error| error.to_string())?;
        let session = client.send_approval(message).await.map_err(name)?.session;
        client.unlink(&owner.phone, &session, request_id(workshop.env)).await.map_err(name)?;
        Ok(session)
    }
}

/// Records the time from the reply until each gateway received the revocation; 0 if it arrived before the reply.
async fn tell_late(
    load: &mut Load,
    heard: &mut mpsc::UnboundedReceiver<Heard>,
    ended: SessionId,
    gateways: usize,
) -> anyhow::Result<()> {
    let (answered, mut told) = (Instant::now(), 0);
    while told < gateways {
        let next = timeout(TOLD_WITHIN, heard.recv()).await.context("timed out waiting for the revocation to reach all gateways")?;
        if let Some(Heard::Ended(session, at)) = next
            && session == ended
        {
            load.record(at.saturating_duration_since(answered), None);
            told += 1;
        }
    }
    Ok(())
}

/// Forwards the events of one gateway's feed until the task is aborted.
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
