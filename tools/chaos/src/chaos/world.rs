//! The clients' side of a chaos run: the harness, a gateway, and the accounts, tokens and watch gaps seen so far.

use std::cell::RefCell;
use std::ops::Deref;

use anyhow::Context as _;
use kindred_client::gateway::{Gateway, Options};
use kindred_client::{LinkedDevice, request_id};
use kindred_core::id::{AccountId, SessionId, ShardId};
use kindred_recorder::driver::{Actor, KnownSession, LinkOptions, Route, TestAccount};
use kindred_recorder::{RecordingGateway, Token};

use crate::harness::Harness;

pub(super) struct World {
    harness: Harness,
    pub(super) edge: RecordingGateway,
    /// Starts the name of every account of the workload.
    pub(super) account_prefix: String,
    pub(super) accounts: RefCell<Vec<AccountId>>,
    /// The changes that account watches skipped.
    pub(super) gaps: RefCell<Vec<String>>,
    tokens: RefCell<Vec<(KnownSession, Token)>>,
}

impl Deref for World {
    type Target = Harness;

    fn deref(&self) -> &Harness {
        &self.harness
    }
}

impl World {
    pub(super) fn new(harness: Harness) -> anyhow::Result<Self> {
        let gateway = Gateway::start(&harness.any_node, &harness.env, Options::default()).context("start a gateway")?;
        let (account_prefix, accounts, gaps, tokens) = Default::default();
        Ok(Self {
            harness,
            edge: RecordingGateway { actor: "edge".to_owned(), gateway },
            account_prefix,
            accounts,
            gaps,
            tokens,
        })
    }

    /// Registers an account and includes it in the final checks.
    pub(super) async fn register(&self, name: &str, home: usize) -> Option<TestAccount> {
        let account = TestAccount::register(&self.driver, name, home).await?;
        self.accounts.borrow_mut().push(account.account.clone());
        Some(account)
    }

    /// Renews a device's token. The gateway keeps checking the new token, even after the session ends.
    pub(super) async fn renew(&self, account: &TestAccount, actor: &Actor, signer: &LinkedDevice, first: usize) {
        let signer = account.with_epoch(signer);
        let request = request_id(&self.env);
        let reply = self.retry(actor, Route::read(first), async |client| client.renew(&signer, request).await).await;
        if let Some(Some(token)) = reply.ok() {
            self.tokens.borrow_mut().push((KnownSession { account: signer.account, session: signer.session }, token));
        }
    }

    pub(super) fn tokens(&self, session: SessionId) -> Vec<Token> {
        let tokens = self.tokens.borrow();
        tokens.iter().filter(|(known, _)| known.session == session).map(|(_, token)| token.clone()).collect()
    }

    /// The token `back` places before the newest, or the oldest if there are too few.
    pub(super) fn recent_token(&self, back: usize) -> Option<(KnownSession, Token)> {
        let tokens = self.tokens.borrow();
        tokens.get(tokens.len().saturating_sub(back + 1)).cloned()
    }

    /// The writes in flight: each one's node and the shards that decide it, the account's shard first.
    pub(super) fn write_routes(&self) -> Vec<(usize, Vec<ShardId>)> {
        let writes = self.writes_in_flight().into_iter().map(|(node, write)| {
            let ticket = write.ticket.and_then(|ticket| self.map.ticket(&ticket));
            (node, self.account_shard(write.home, &write.account).into_iter().chain(ticket).collect())
        });
        writes.collect()
    }
}

/// Options for a link through the given nodes that adds the session as soon as either device has the receipt.
pub(super) fn link_via(companion_at: usize, primary_at: usize, replaces: Option<SessionId>) -> LinkOptions {
    LinkOptions { replaces, adds_early: true, ..LinkOptions::via(companion_at, primary_at) }
}
