//! What gateways say and hear by themselves, in the history.

use std::collections::BTreeMap;

use kindred_check::{Answer, Operation, Pending, Recorder};
use kindred_client::Client;
use kindred_client::gateway::{Gateway, Verdict};
use kindred_client::revocations::{Feed, News};
use kindred_core::id::{AccountId, SessionId};

use crate::{Token, record};

/// A gateway that judges by itself, and what the history calls it. One that begins anew, without what it knew, is another one:
/// it gets another name.
#[derive(Clone)]
pub struct Edge {
    /// Its name in the history.
    pub who: String,
    /// The gateway.
    pub gateway: Gateway,
}

impl Edge {
    /// The verdict on a token of this session.
    pub fn check(&self, recorder: &Recorder, (of, target): (&AccountId, SessionId), token: &Token) -> Verdict {
        let (account, session) = (of.to_string(), target.to_string());
        let op = Operation::Check { account, session, token: token.name().to_owned() };
        let pending = recorder.call(&self.who, op);
        let verdict = self.gateway.check(&token.jwt);
        recorder.ok(pending, record::checked(&verdict));
        verdict
    }
}

/// A gateway that follows the revocations.
pub struct Follower<'a> {
    recorder: &'a Recorder,
    who: &'a str,
    feed: Feed,
    waiting: Option<Pending>,
}

impl<'a> Follower<'a> {
    /// Follows all shards from their beginning on, through `client`.
    pub fn new(recorder: &'a Recorder, who: &'a str, client: &Client) -> Self {
        Self { recorder, who, feed: Feed::follow(client, BTreeMap::new()), waiting: None }
    }

    /// Goes on through another client from where it is.
    pub fn resume(&mut self, client: &Client) {
        self.feed = Feed::follow(client, self.feed.positions().clone());
    }

    /// Waits for the next news, and puts them in force. Dropping the future loses nothing.
    pub async fn next(&mut self) -> News {
        if self.waiting.is_none() {
            self.waiting = Some(self.recorder.call(self.who, Operation::Revocations));
        }
        let news = self.feed.next().await;
        // That nothing has ended is no news here.
        if let Some(told) = record::revoked(&news).filter(|told: &Answer| !told.tombstones.is_empty())
            && let Some(pending) = self.waiting.take()
        {
            self.recorder.ok(pending, told);
        }
        self.feed.applied();
        news
    }
}
