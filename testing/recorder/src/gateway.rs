//! Records gateways' local token checks and the revocations that they receive.

use std::collections::BTreeMap;

use kindred_check::{Answer, Operation, Pending, Recorder};
use kindred_client::Client;
use kindred_client::gateway::{Gateway, Verdict};
use kindred_client::revocations::{Feed, News};
use kindred_core::id::{AccountId, SessionId};

use crate::{Token, record};

/// A gateway that verifies tokens locally, and its name in the history. A gateway that restarts without its state must
/// get a new name.
#[derive(Clone)]
pub struct Edge {
    pub who: String,
    pub gateway: Gateway,
}

impl Edge {
    /// Checks a token of this session and records the verdict.
    pub fn check(&self, recorder: &Recorder, (of, target): (&AccountId, SessionId), token: &Token) -> Verdict {
        let (account, session) = (of.to_string(), target.to_string());
        let op = Operation::Check { account, session, token: token.name().to_owned() };
        let pending = recorder.call(&self.who, op);
        let verdict = self.gateway.check(&token.jwt);
        recorder.ok(pending, record::checked(&verdict));
        verdict
    }
}

/// A subscriber of the revocation feed that records the ended sessions it receives.
pub struct Follower<'a> {
    recorder: &'a Recorder,
    who: &'a str,
    feed: Feed,
    waiting: Option<Pending>,
}

impl<'a> Follower<'a> {
    /// Subscribes to all shards from the beginning.
    pub fn new(recorder: &'a Recorder, who: &'a str, client: &Client) -> Self {
        Self { recorder, who, feed: Feed::follow(client, BTreeMap::new()), waiting: None }
    }

    /// Resumes from the current positions through another client.
    pub fn resume(&mut self, client: &Client) {
        self.feed = Feed::follow(client, self.feed.positions().clone());
    }

    /// Waits for the next event and marks it as applied. Cancel-safe.
    pub async fn next(&mut self) -> News {
        if self.waiting.is_none() {
            self.waiting = Some(self.recorder.call(self.who, Operation::Revocations));
        }
        let news = self.feed.next().await;
        // Events without an ended session are not recorded.
        if let Some(told) = record::revoked(&news).filter(|told: &Answer| !told.tombstones.is_empty())
            && let Some(pending) = self.waiting.take()
        {
            self.recorder.ok(pending, told);
        }
        self.feed.applied();
        news
    }
}
