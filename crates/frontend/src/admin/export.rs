//! `ExportAccounts`: streams the accounts of every shard, page by page.

use std::pin::Pin;
use std::sync::Arc;

use futures::Stream;
use kindred_core::account::bundle::{Bundle, ExportPage};
use kindred_core::cluster::shard_map::FIRST_EPOCH;
use kindred_core::id::{AccountId, RegionIndex, ShardId};
use kindred_core::model::Account;
use kindred_core::state_machine::query::{Answer, Query};
use kindred_wire::convert::bundle::{bundle, decode_cursor};
use kindred_wire::convert::raw;
use kindred_wire::labels::PROBE_PLATFORM;
use kindred_wire::pb::admin::v1 as pb;
use kindred_wire::reason::Reason;
use kindred_wire::shards::Consistency;
use kindred_wire::status::Failure;
use tonic::Status;

use crate::request::reply::{invalid, unexpected};
use crate::routing::ShardRouter;
use crate::routing::accounts::AccountRouter;

pub(super) type ExportStream = Pin<Box<dyn Stream<Item = Result<pb::ExportAccountsReply, Status>> + Send>>;

/// Starts an export, or resumes one after `cursor`.
pub(super) fn start(accounts: Arc<AccountRouter>, cursor: Option<pb::Cursor>) -> Result<ExportStream, Failure> {
    let router = accounts.router.clone();
    let map = router.shards().map();
    let epoch = cursor.as_ref().map_or(map.epoch, |cursor| cursor.map_epoch.max(FIRST_EPOCH));
    let (shard, after) = decode_cursor(cursor)?;
    if epoch > map.epoch {
        return Err(Failure::new(Reason::ShardUnavailable));
    }
    // An export reads every account in a shard, so it would include the leftovers of an aborted migration.
    if epoch < map.epoch || map.moving().is_some() || !map.leftovers.is_empty() {
        return Err(resharding_failure());
    }
    let all = map.shards().into_iter();
    let shards = all.filter_map(|(id, home)| home.map(|home| (id, home))).filter(|(id, _)| id.0 >= shard);
    let shards: Vec<_> = shards.collect();
    // If the cursor's shard no longer exists, read the next shard from its start.
    let after = after.filter(|_| shards.first().is_some_and(|(id, _)| id.0 == shard));
    let export = Export { router, accounts, epoch, shards, index: 0, after, includes_deleted: true, done: false };
    Ok(Box::pin(futures::stream::unfold(export, Export::step)))
}

fn resharding_failure() -> Failure {
    invalid("after").with(
        "why",
        "a shard split or merge could make the export miss accounts; start a new export when it has finished",
    )
}

/// An export in progress. Holds one page at a time.
struct Export {
    router: Arc<ShardRouter>,
    accounts: Arc<AccountRouter>,
    /// The shard map epoch when the export began.
    epoch: u64,
    shards: Vec<(ShardId, RegionIndex)>,
    index: usize,
    /// The last account exported from `shards[index]`.
    after: Option<AccountId>,
    /// False once a leader that does not export deleted accounts has answered.
    includes_deleted: bool,
    done: bool,
}

impl Export {
    async fn step(mut self) -> Option<(Result<pb::ExportAccountsReply, Status>, Self)> {
        if self.done {
            return None;
        }
        let reply = self.next().await;
        self.done = reply.as_ref().map_or(true, |reply| reply.done);
        Some((reply.map_err(Status::from), self))
    }

    async fn next(&mut self) -> Result<pb::ExportAccountsReply, Failure> {
        while let Some((shard, home)) = self.shards.get(self.index).copied() {
            let query = Query::Export(self.after.clone());
            let mut page = match self.router.query(shard, query, Consistency::Linearizable).await?.answer {
                Answer::Export(page) => page,
                _ => return Err(unexpected()),
            };
            if self.router.map_at(shard).await?.is_some_and(|map| map.epoch > self.epoch) {
                return Err(resharding_failure());
            }
            for bundle in &page.bundles {
                self.require_current(&bundle.account).await?;
            }
            for account in std::mem::take(&mut page.too_large) {
                if !self.belongs_to_probe(&account).await? {
                    page.too_large.push(account);
                }
            }
            self.includes_deleted &= page.deleted.is_some();
            if let Some(last) = page.last.clone() {
                self.after = Some(last);
                return Ok(self.reply(shard, home, &page));
            }
            self.index += 1;
            self.after = None;
        }
        Ok(pb::ExportAccountsReply { done: true, ..self.empty_reply() })
    }

    /// A region keeps its copy of a migrated account until it learns that the new one serves it. Importing a copy that
    /// is out of date would revive the sessions that have ended since.
    async fn require_current(&self, copy: &Account) -> Result<(), Failure> {
        if !copy.migration.outbound.as_ref().is_some_and(|outbound| outbound.is_fenced) {
            return Ok(());
        }
        let exported = |it: &Account| {
            let sessions: Vec<_> = it.sessions.iter().map(|it| (it.id, it.device_key, it.pinned)).collect();
            (it.set_version, it.auth_epoch, it.companion_limit, it.locked_at_ms.is_some(), sessions)
        };
        match self.accounts.read(&copy.id, "").await {
            Ok((_, current, _)) if exported(&current) == exported(copy) => Ok(()),
            // Also ACCOUNT_MOVING, which does not show that no region has served the account since the fence.
            Err(failure) if failure.reason != Reason::AccountNotFound => Err(failure),
            _ => Err(invalid("after")
                .with("why", format!("account {} has changed in the middle of its move; start a new export", copy.id))),
        }
    }

    /// A probe's account outgrows a bundle within a day. An export is complete without it, because the probe registers
    /// it again.
    async fn belongs_to_probe(&self, id: &AccountId) -> Result<bool, Failure> {
        match self.accounts.read(id, "").await {
            Ok((_, account, _)) => Ok(account.primary().is_some_and(|it| it.device.platform == PROBE_PLATFORM)),
            Err(failure) if failure.reason == Reason::AccountNotFound => Ok(false),
            Err(failure) => Err(failure),
        }
    }

    fn empty_reply(&self) -> pb::ExportAccountsReply {
        let includes_deleted = self.includes_deleted;
        let instance = self.router.shards().instance().0;
        pb::ExportAccountsReply { includes_deleted, instance, ..pb::ExportAccountsReply::default() }
    }

    fn reply(&self, shard: ShardId, home: RegionIndex, page: &ExportPage) -> pb::ExportAccountsReply {
        let region = self.router.region_name(home);
        let last = page.last.as_ref().map(|last| raw(last.as_bytes())).unwrap_or_default();
        let encode = |bundles: &[Bundle]| bundles.iter().map(|b| bundle(b, region.clone())).collect();
        pb::ExportAccountsReply {
            accounts: encode(&page.bundles),
            deleted_accounts: encode(page.deleted.as_deref().unwrap_or_default()),
            cursor: Some(pb::Cursor { shard: shard.0, account: last, map_epoch: self.epoch }),
            too_large: page.too_large.iter().map(|id| raw(id.as_bytes())).collect(),
            ..self.empty_reply()
        }
    }
}
