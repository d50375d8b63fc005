//! `RevokeAccess`: voids an id's earlier logins, in the shard that decides its next registration or recovery.

use std::sync::Arc;

use kindred_core::id::{AccountId, RegionIndex};
use kindred_core::outcome::Outcome;
use kindred_core::state_machine::command::Command;
use kindred_core::state_machine::query::{Answer, Query};
use kindred_wire::convert;
use kindred_wire::pb::account::v1 as pb;
use kindred_wire::reason::Reason;
use kindred_wire::shards::Consistency;
use kindred_wire::status::Failure;

use crate::disaster_recovery::Repairs;
use crate::request::principal::RequestPrincipal;
use crate::request::reply::{feed_position, unexpected};
use crate::request::submission::cluster_submission;
use crate::routing::ShardRouter;
use crate::routing::accounts::AccountRouter;
use crate::subsystems::Subsystems;

pub(super) struct Revoker {
    router: Arc<ShardRouter>,
    accounts: Arc<AccountRouter>,
    repairs: Repairs,
}

impl Revoker {
    pub(super) fn new(shared: &Subsystems) -> Self {
        Self { router: shared.router.clone(), accounts: shared.accounts.clone(), repairs: Repairs::new(shared) }
    }

    /// Reads `set_version` first. The command ends nothing if the session set has changed since (I2).
    pub(super) async fn revoke(
        &self,
        principal: &RequestPrincipal,
        end_companions: bool,
    ) -> Result<pb::RevokeAccessReply, Failure> {
        let account = principal.account();
        let found = self.find(account).await?;
        if !matches!(found, Some((_, 1..))) {
            self.repairs.require_renewal(account).await?;
        }
        let (home, set_version) = match found {
            Some(found) => found,
            None => match self.revoke_unclaimed(account).await? {
                Some(home) => (home, 0),
                None => return Ok(pb::RevokeAccessReply::default()),
            },
        };
        let submission =
            principal.submission(Command::RevokeAccess { account: account.clone(), end_companions, set_version });
        match self.accounts.submit(account, &self.router.region_name(home), submission).await? {
            (Outcome::EndedOthers { tombstones, set_version, auth_epoch }, committed) => {
                let tombstones = tombstones.iter().map(convert::tombstone).collect();
                Ok(pb::RevokeAccessReply { tombstones, set_version, auth_epoch, position: feed_position(&committed) })
            }
            (Outcome::Done, _) => Ok(pb::RevokeAccessReply::default()),
            _ => Err(unexpected()),
        }
    }

    /// The account's home region and `set_version`, which is 0 if it was deleted.
    async fn find(&self, account: &AccountId) -> Result<Option<(RegionIndex, u64)>, Failure> {
        match self.accounts.query(account, "", Query::Account(account.clone()), Consistency::Linearizable).await {
            Ok((home, read)) => Ok(match read.answer {
                Answer::Account(Some(found)) => Some((home, found.set_version)),
                Answer::Deleted(_) => Some((home, 0)),
                _ => None,
            }),
            Err(failure) if failure.reason == Reason::AccountNotFound => Ok(None),
            Err(failure) => Err(failure),
        }
    }

    /// Returns the home region instead if the id has a claim, whose registration may be under way.
    async fn revoke_unclaimed(&self, account: &AccountId) -> Result<Option<RegionIndex>, Failure> {
        let shard = self.router.shards().map().directory(account).ok_or_else(unexpected)?;
        let submission = cluster_submission(Command::RevokeUnclaimed { account: account.clone() });
        match self.router.submit(shard, submission).await?.reply {
            Ok(Outcome::Claimed(entry)) => Ok(Some(entry.home)),
            Ok(_) => Ok(None),
            Err(rejection) => Err(Failure::from(&rejection)),
        }
    }
}
