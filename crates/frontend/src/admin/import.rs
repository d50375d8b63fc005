//! Imports exported accounts. A deleted account is installed without sessions and then deleted again.
//! The pieces of a long history are staged in the home region before their account is installed.

use std::sync::Arc;

use futures::StreamExt as _;
use kindred_core::cluster::version::ClusterVersion;
use kindred_core::id::{AccountId, ClaimId, RegionIndex, RequestId};
use kindred_core::limits::{BUNDLE_BYTES_MAX, BUNDLE_RECORDS_MAX, COMPANION_LIMIT_MAX, INCARNATION_NUMBERS};
use kindred_core::migration::account::MoveStep;
use kindred_core::migration::bundle::Bundle;
use kindred_core::model::{DirectoryState, Rejection};
use kindred_core::outcome::Outcome;
use kindred_core::state_machine::command::Command;
use kindred_core::state_machine::query::{Answer, Query};
use kindred_wire::convert;
use kindred_wire::convert::bundle::{decode_bundle, decode_history_piece};
use kindred_wire::pb::admin::v1 as pb;
use kindred_wire::reason::Reason;
use kindred_wire::shards::Consistency;
use kindred_wire::status::{Failure, WHY};

use crate::request::reply::{invalid, unexpected};
use crate::request::submission::{cluster_submission, operator_submission};
use crate::routing::ShardRouter;
use crate::routing::accounts::AccountRouter;
use crate::routing::version_checks::VersionChecks;
use crate::subsystems::Subsystems;

const IMPORT_ITEMS_MAX: usize = 256;
/// Accounts of one request that are imported concurrently, so that their commands are batched into few log entries.
const IMPORT_CONCURRENCY: usize = 128;

const NEVER_OVERWRITES: &str = "the account is already registered, and an import never overwrites one";

pub(super) struct Importer {
    router: Arc<ShardRouter>,
    versions: Arc<VersionChecks>,
    accounts: Arc<AccountRouter>,
}

impl Importer {
    pub(super) fn new(shared: &Subsystems) -> Self {
        Self { router: shared.router.clone(), versions: shared.versions.clone(), accounts: shared.accounts.clone() }
    }

    pub(super) async fn import_item(&self, mut item: pb::ImportItem, operator: &str) -> Result<pb::Installed, Failure> {
        match (item.account.is_some(), item.piece.take(), item.revoked_logins.take()) {
            (_, None, None) => return self.import_one(item, operator).await,
            (false, Some(piece), None) => self.stage_piece(piece, &item.home_region).await?,
            (false, None, Some(revoked)) => self.import_revocation(&revoked, operator).await?,
            _ => return Err(invalid("account").expecting("only one of account, piece and revoked_logins")),
        }
        Ok(pb::Installed::default())
    }

    /// It claims nothing, so the pieces of an abandoned import reserve no id.
    async fn stage_piece(&self, encoded: pb::HistoryPiece, home_region: &str) -> Result<(), Failure> {
        let home_region = if home_region.is_empty() { encoded.home_region.as_str() } else { home_region };
        let home = self.router.known_region(home_region, "home_region")?;
        let piece = decode_history_piece(encoded)?;
        self.versions.require(ClusterVersion::WHOLE_ACCOUNTS, "an account with a long history").await?;
        // An earlier attempt may have claimed the id in another region, and a lost account returns to its own.
        let home = match self.accounts.directory_entry(&piece.account).await {
            Ok(entry) => entry.home,
            Err(failure) if failure.reason == Reason::AccountNotFound => home,
            Err(failure) => return Err(failure),
        };
        let shard = self.router.account_shard(home, &piece.account)?;
        let submission = cluster_submission(Command::Move(MoveStep::StagePiece(Box::new(piece))));
        self.router.submit(shard, submission).await?.reply.map(drop).map_err(|rejection| Failure::from(&rejection))
    }

    /// Voids the id's logins until now, which includes those that the source had voided.
    async fn import_revocation(&self, revoked: &pb::RevokedLogins, operator: &str) -> Result<(), Failure> {
        let account = convert::account_id(&revoked.account, "revoked_logins.account")?;
        let shard = self.router.shards().map().directory(&account).ok_or_else(unexpected)?;
        let submission = cluster_submission(Command::RevokeUnclaimed { account: account.clone() });
        let home = match self.router.submit(shard, submission).await?.reply {
            Ok(Outcome::Claimed(entry)) => entry.home,
            Ok(_) => return Ok(()),
            Err(rejection) => return Err(Failure::from(&rejection)),
        };
        match self.accounts.read(&account, "").await {
            Ok(_) => Err(Failure::new(Reason::AccountExists).with(WHY, NEVER_OVERWRITES)),
            Err(failure) if failure.reason == Reason::AccountNotFound => self.revoke(&account, home, operator).await,
            Err(failure) => Err(failure),
        }
    }

    /// Voids the logins of an id that has a home region, but no account.
    async fn revoke(&self, account: &AccountId, home: RegionIndex, operator: &str) -> Result<(), Failure> {
        let command = Command::RevokeAccess { account: account.clone(), end_companions: false, set_version: 0 };
        let submission = operator_submission(self.router.random_request_id(), operator, command);
        let revoked = self.router.submit(self.router.account_shard(home, account)?, submission).await;
        revoked.ok().and_then(|it| it.reply.ok()).map(drop).ok_or_else(|| Failure::new(Reason::OutcomeUnknown))
    }

    /// Imports one account: claims its id at the directory shard, then installs it in its home region.
    async fn import_one(&self, item: pb::ImportItem, operator: &str) -> Result<pb::Installed, Failure> {
        let request = convert::request_id(&item.request_id, "request_id")?;
        let encoded = item.account.ok_or_else(|| invalid("account").expecting("an exported account"))?;
        let home_region = if item.home_region.is_empty() { &encoded.home_region } else { &item.home_region };
        let home = self.router.known_region(home_region, "home_region")?;
        let bundle = decode_bundle(encoded, home)?;
        // Validate first: an unused claim would reserve the id permanently.
        bundle.check().map_err(invalid_bundle)?;
        let what = "an account with void logins, a long history or a reused id";
        self.versions.require(bundle.required_version(), what).await?;
        let account = bundle.account.id.clone();
        let claim = bundle.claim(&request, home);
        let (claim, home) = self.claim_for_import(&bundle, claim, home, request, operator).await?;
        let command = Command::Install { bundle: Box::new(bundle), claim, home };
        let committed = self
            .router
            .submit(self.router.account_shard(home, &account)?, operator_submission(request, operator, command));
        // The claim is committed, so later failures must not report that the request had no effect.
        let unknown = |_| Failure::new(Reason::OutcomeUnknown);
        match committed.await.map_err(unknown)?.reply {
            Ok(Outcome::Installed { set_version, auth_epoch, again }) => {
                Ok(pb::Installed { set_version, auth_epoch, again })
            }
            Ok(_) => Err(unexpected()),
            Err(Rejection::AccountExists) => Err(Failure::new(Reason::AccountExists).with(WHY, NEVER_OVERWRITES)),
            Err(rejection) => Err(Failure::from(&rejection)),
        }
    }

    /// Like [`AccountRouter::claim`], but an account that a disaster recovery lost returns to its former claim and home
    /// region.
    async fn claim_for_import(
        &self,
        bundle: &Bundle,
        claim: ClaimId,
        home: RegionIndex,
        request: RequestId,
        operator: &str,
    ) -> Result<(ClaimId, RegionIndex), Failure> {
        let account = &bundle.account.id;
        match self.accounts.claim(account, claim, home, request).await {
            Err(exists) if exists.reason == Reason::AccountExists => {
                let entry = self.accounts.directory_entry(account).await?;
                if entry.state == DirectoryState::Lost {
                    Ok((entry.claim, entry.home))
                } else if bundle.kept_generation().is_some() && entry.claim == bundle.account.claim {
                    // The entry has taken the claim of an account of this generation. Its shard recognizes a retry.
                    Ok((claim, entry.home))
                } else {
                    Err(exists.with(WHY, NEVER_OVERWRITES))
                }
            }
            // The id was revoked before it had a home region, from which the account will take the revocation.
            Ok(entry) if entry.state == DirectoryState::Claimed && entry.logins_revoked_wall_ms > 0 => {
                self.revoke(account, entry.home, operator).await?;
                Ok((claim, entry.home))
            }
            claimed => Ok((claim, claimed?.home)),
        }
    }

    /// A retry with the same request id continues after whichever step was committed.
    pub(super) async fn import_deleted(&self, item: pb::ImportItem, operator: &str) -> Result<pb::Installed, Failure> {
        let request = convert::request_id(&item.request_id, "request_id")?;
        let bundle = item.account.as_ref().ok_or_else(|| invalid("account").expecting("an exported account"))?;
        let account = convert::account_id(&bundle.account, "account")?;
        let set_version = bundle.set_version;
        if !bundle.sessions.is_empty() {
            return Err(invalid("sessions").expecting("no live sessions in a deleted account"));
        }
        let installed = match self.import_one(item, operator).await {
            Err(exists) if exists.reason == Reason::AccountExists => return self.already_deleted(&account).await,
            installed => installed?,
        };
        // The account gained a session after an interrupted attempt, and an import must not end it.
        if installed.set_version % INCARNATION_NUMBERS != set_version % INCARNATION_NUMBERS {
            return Err(Failure::new(Reason::AccountExists));
        }
        self.delete_installed(&account, installed, request, operator).await
    }

    async fn delete_installed(
        &self,
        account: &AccountId,
        installed: pb::Installed,
        request: RequestId,
        operator: &str,
    ) -> Result<pb::Installed, Failure> {
        let command = Command::Delete { account: account.clone(), set_version: installed.set_version };
        match self.accounts.submit(account, "", operator_submission(request, operator, command)).await {
            Ok((Outcome::Deleted { set_version, .. }, _)) => {
                Ok(pb::Installed { set_version, again: false, ..installed })
            }
            Ok(_) => Err(unexpected()),
            // The account is installed, so the failure must not report that the request had no effect.
            Err(failure) if failure.retry_after_ms.is_some() => Err(Failure::new(Reason::OutcomeUnknown)),
            Err(failure) => Err(failure),
        }
    }

    /// Succeeds if the id is taken by a deleted account, and fails with ACCOUNT_EXISTS otherwise.
    async fn already_deleted(&self, account: &AccountId) -> Result<pb::Installed, Failure> {
        let query = Query::Account(account.clone());
        match self.accounts.query(account, "", query, Consistency::Linearizable).await?.1.answer {
            Answer::Deleted(deletion) => {
                Ok(pb::Installed { set_version: deletion.set_version, auth_epoch: 0, again: true })
            }
            _ => Err(Failure::new(Reason::AccountExists)),
        }
    }
}

/// Imports the items concurrently and returns their results in order.
pub(super) async fn import_all<F: Future<Output = Result<pb::Installed, Failure>>>(
    items: Vec<pb::ImportItem>,
    import: impl Fn(pb::ImportItem) -> F,
) -> Result<Vec<pb::ImportResult>, Failure> {
    if items.len() > IMPORT_ITEMS_MAX {
        return Err(invalid("items").expecting(format!("at most {IMPORT_ITEMS_MAX} accounts per request")));
    }
    let to_proto = |result: Result<_, Failure>| pb::ImportResult {
        result: Some(match result {
            Ok(installed) => pb::import_result::Result::Installed(installed),
            Err(failure) => pb::import_result::Result::Refused(failure.refusal()),
        }),
    };
    let work: Vec<_> = items.into_iter().map(import).collect();
    let results: Vec<_> = futures::stream::iter(work).buffered(IMPORT_CONCURRENCY).collect().await;
    Ok(results.into_iter().map(to_proto).collect())
}

/// Describes a field that failed the bundle's check. Two of the names have other limits in other calls.
fn invalid_bundle(field: &'static str) -> Failure {
    invalid(field).expecting(match field {
        "size" => format!("at most {BUNDLE_BYTES_MAX} bytes and {BUNDLE_RECORDS_MAX} records of each kind"),
        "sessions" => format!("at most one primary and {COMPANION_LIMIT_MAX} companions, by seq, with different keys"),
        _ => return invalid(field),
    })
}
