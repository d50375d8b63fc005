//! The `kindred.admin.v1.Admin` service, including account export and import. Only operators are authorized to call it.

mod account_migration;
mod backups;
mod bootstrap;
mod deleted_accounts;
mod listing;
mod placement;
mod slot_migration;
mod topology;
mod upgrade;

use std::pin::Pin;

use futures::{Stream, StreamExt as _};
use kindred_core::account::bundle::{Bundle, ExportPage};
use kindred_core::cluster::shard_map::FIRST_EPOCH;
use kindred_core::id::{AccountId, RegionIndex, ShardId};
use kindred_core::limits::{BUNDLE_BYTES_MAX, BUNDLE_RECORDS_MAX, COMPANION_LIMIT_MAX};
use kindred_core::state_machine::command::Command;
use kindred_core::state_machine::key_types::has_p256_session;
use kindred_core::state_machine::outcome::Outcome;
use kindred_core::state_machine::query::{Answer, Query};
use kindred_wire::caller::Caller;
use kindred_wire::convert::bundle::{bundle, decode_bundle, decode_cursor};
use kindred_wire::convert::{self, raw};
use kindred_wire::pb::admin::v1 as pb;
use kindred_wire::reason::Reason;
use kindred_wire::shards::Consistency;
use kindred_wire::status::Failure;
use tonic::{Request, Response, Status};

use crate::context::{ServiceContext, invalid, operator_submission, unexpected};
use crate::principal::require_operator;

const IMPORT_ITEMS_MAX: usize = 256;
/// Accounts of one request that are imported concurrently, so that their commands are batched into few log entries.
const IMPORT_CONCURRENCY: usize = 128;

type ExportStream = Pin<Box<dyn Stream<Item = Result<pb::ExportAccountsReply, Status>> + Send>>;

#[tonic::async_trait]
impl pb::admin_server::Admin for ServiceContext {
    type ExportAccountsStream = ExportStream;

    async fn export_accounts(
        &self,
        request: Request<pb::ExportAccountsRequest>,
    ) -> Result<Response<ExportStream>, Status> {
        let (cursor, map) = (request.into_inner().after, self.shards().map());
        let epoch = cursor.as_ref().map_or(map.epoch, |cursor| cursor.map_epoch.max(FIRST_EPOCH));
        let (shard, after) = decode_cursor(cursor).map_err(Failure::from)?;
        if epoch > map.epoch {
            return Err(Failure::new(Reason::ShardUnavailable).into());
        }
        // An export reads every account in a shard, so it would include the leftovers of an aborted migration.
        if epoch < map.epoch || map.moving().is_some() || !map.leftovers.is_empty() {
            return Err(resharding_failure().into());
        }
        let all = map.shards().into_iter();
        let shards = all.filter_map(|(id, home)| home.map(|home| (id, home))).filter(|(id, _)| id.0 >= shard);
        let shards: Vec<_> = shards.collect();
        // If the cursor's shard no longer exists, read the next shard from its start.
        let after = after.filter(|_| shards.first().is_some_and(|(id, _)| id.0 == shard));
        let export = Export { ctx: self.clone(), epoch, shards, index: 0, after, includes_deleted: true, done: false };
        Ok(Response::new(Box::pin(futures::stream::unfold(export, Export::step))))
    }

    async fn import_accounts(
        &self,
        request: Request<pb::ImportAccountsRequest>,
    ) -> Result<Response<pb::ImportAccountsReply>, Status> {
        let operator = request.extensions().get::<Caller>().map(|caller| caller.name.to_string()).unwrap_or_default();
        let results = import_all(request.into_inner().items, |item| self.import_one(item, &operator)).await?;
        Ok(Response::new(pb::ImportAccountsReply { results }))
    }

    async fn import_deleted_accounts(
        &self,
        request: Request<pb::ImportDeletedAccountsRequest>,
    ) -> Result<Response<pb::ImportDeletedAccountsReply>, Status> {
        let operator = request.extensions().get::<Caller>().map(|caller| caller.name.to_string()).unwrap_or_default();
        let results = import_all(request.into_inner().items, |item| self.import_deleted(item, &operator)).await?;
        Ok(Response::new(pb::ImportDeletedAccountsReply { results }))
    }

    async fn sweep_sessions(
        &self,
        request: Request<pb::SweepSessionsRequest>,
    ) -> Result<Response<pb::SweepSessionsReply>, Status> {
        let operator = require_operator(request.extensions())?;
        Ok(Response::new(self.sweep(&operator, request.into_inner()).await?))
    }

    async fn list_region_keys(
        &self,
        _: Request<pb::ListRegionKeysRequest>,
    ) -> Result<Response<pb::ListRegionKeysReply>, Status> {
        Ok(Response::new(pb::ListRegionKeysReply { keys: self.region_keys().await? }))
    }

    async fn rotate_region_key(
        &self,
        request: Request<pb::RotateRegionKeyRequest>,
    ) -> Result<Response<pb::RotateRegionKeyReply>, Status> {
        let operator = require_operator(request.extensions())?;
        let keys = self.start_key_rotation(&operator, request.into_inner()).await?;
        Ok(Response::new(pb::RotateRegionKeyReply { keys }))
    }

    async fn retire_region_key(
        &self,
        request: Request<pb::RetireRegionKeyRequest>,
    ) -> Result<Response<pb::RetireRegionKeyReply>, Status> {
        let operator = require_operator(request.extensions())?;
        let keys = self.retire_key(&operator, &request.into_inner().name).await?;
        Ok(Response::new(pb::RetireRegionKeyReply { keys }))
    }

    async fn get_topology(&self, _: Request<pb::GetTopologyRequest>) -> Result<Response<pb::GetTopologyReply>, Status> {
        Ok(Response::new(self.topology().await?))
    }

    async fn set_node_state(
        &self,
        request: Request<pb::SetNodeStateRequest>,
    ) -> Result<Response<pb::SetNodeStateReply>, Status> {
        let operator = require_operator(request.extensions())?;
        self.set_state(&operator, request.into_inner()).await?;
        Ok(Response::new(pb::SetNodeStateReply {}))
    }

    async fn move_shard(&self, request: Request<pb::MoveShardRequest>) -> Result<Response<pb::MoveShardReply>, Status> {
        let operator = require_operator(request.extensions())?;
        self.place_shard(&operator, request.into_inner()).await?;
        Ok(Response::new(pb::MoveShardReply {}))
    }

    async fn move_slots(&self, request: Request<pb::MoveSlotsRequest>) -> Result<Response<pb::MoveSlotsReply>, Status> {
        require_operator(request.extensions())?;
        self.start_slot_migration(request.into_inner()).await?;
        Ok(Response::new(pb::MoveSlotsReply {}))
    }

    async fn transfer_leader(
        &self,
        request: Request<pb::TransferLeaderRequest>,
    ) -> Result<Response<pb::TransferLeaderReply>, Status> {
        self.request_leader_transfer(request.into_inner()).await?;
        Ok(Response::new(pb::TransferLeaderReply {}))
    }

    async fn set_region_policy(
        &self,
        request: Request<pb::SetRegionPolicyRequest>,
    ) -> Result<Response<pb::SetRegionPolicyReply>, Status> {
        let operator = require_operator(request.extensions())?;
        self.set_policy(&operator, request.into_inner()).await?;
        Ok(Response::new(pb::SetRegionPolicyReply {}))
    }

    async fn move_account(
        &self,
        request: Request<pb::MoveAccountRequest>,
    ) -> Result<Response<pb::MoveAccountReply>, Status> {
        let operator = require_operator(request.extensions())?;
        self.start_account_migration(&operator, request.into_inner()).await?;
        Ok(Response::new(pb::MoveAccountReply {}))
    }

    async fn get_cluster_status(
        &self,
        _: Request<pb::GetClusterStatusRequest>,
    ) -> Result<Response<pb::GetClusterStatusReply>, Status> {
        Ok(Response::new(self.cluster_status().await?))
    }

    async fn finalize_upgrade(
        &self,
        request: Request<pb::FinalizeUpgradeRequest>,
    ) -> Result<Response<pb::FinalizeUpgradeReply>, Status> {
        require_operator(request.extensions())?;
        Ok(Response::new(pb::FinalizeUpgradeReply { cluster_version: self.finalize().await?.0 }))
    }

    async fn set_cluster_setting(
        &self,
        request: Request<pb::SetClusterSettingRequest>,
    ) -> Result<Response<pb::SetClusterSettingReply>, Status> {
        let operator = require_operator(request.extensions())?;
        self.set_setting(&operator, request.into_inner()).await?;
        Ok(Response::new(pb::SetClusterSettingReply {}))
    }
}

/// Describes a field that failed the bundle's check. Two of the names have other limits in other calls.
fn invalid_bundle(field: &'static str) -> Failure {
    invalid(field).expecting(match field {
        "size" => format!("at most {BUNDLE_BYTES_MAX} bytes and {BUNDLE_RECORDS_MAX} records of each kind"),
        "sessions" => format!("at most one primary and {COMPANION_LIMIT_MAX} companions, by seq, with different keys"),
        _ => return invalid(field),
    })
}

fn resharding_failure() -> Failure {
    invalid("after").with(
        "why",
        "a shard split or merge could make the export miss accounts; start a new export when it has finished",
    )
}

/// An export in progress. Holds one page at a time.
struct Export {
    ctx: ServiceContext,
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
            let page = match self.ctx.query(shard, query, Consistency::Linearizable).await?.answer {
                Answer::Export(page) => page,
                _ => return Err(unexpected()),
            };
            if self.ctx.map_at(shard).await?.is_some_and(|map| map.epoch > self.epoch) {
                return Err(resharding_failure());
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

    fn empty_reply(&self) -> pb::ExportAccountsReply {
        let (includes_deleted, instance) = (self.includes_deleted, self.ctx.shards().instance().0);
        pb::ExportAccountsReply { includes_deleted, instance, ..pb::ExportAccountsReply::default() }
    }

    fn reply(&self, shard: ShardId, home: RegionIndex, page: &ExportPage) -> pb::ExportAccountsReply {
        let region = self.ctx.region_name(home);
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

/// Imports the items concurrently and returns their results in order.
async fn import_all<F: Future<Output = Result<pb::Installed, Failure>>>(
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

impl ServiceContext {
    /// Imports one account: claims its id at the directory shard, then installs it in its home region.
    async fn import_one(&self, item: pb::ImportItem, operator: &str) -> Result<pb::Installed, Failure> {
        let request = convert::request_id(&item.request_id, "request_id")?;
        let encoded = item.account.ok_or_else(|| invalid("account").expecting("an exported account"))?;
        let home_region = if item.home_region.is_empty() { &encoded.home_region } else { &item.home_region };
        let home = self.known_region(home_region, "home_region")?;
        let bundle = decode_bundle(encoded, home)?;
        // Validate first: an unused claim would reserve the id permanently.
        bundle.check().map_err(invalid_bundle)?;
        self.require_p256_if(has_p256_session(&bundle.account.sessions, &bundle.tombstones)).await?;
        let (account, claim) = (bundle.account.id.clone(), bundle.claim(&request, home));
        let (claim, home) = self.claim_for_import(&account, claim, home, request).await?;
        let command = Command::Install { bundle: Box::new(bundle), claim, home };
        let committed =
            self.submit(self.account_shard(home, &account)?, operator_submission(request, operator, command));
        // The claim is committed, so later failures must not report that the request had no effect.
        let unknown = |_| Failure::new(Reason::OutcomeUnknown);
        match committed.await.map_err(unknown)?.reply {
            Ok(Outcome::Installed { set_version, auth_epoch, again }) => {
                Ok(pb::Installed { set_version, auth_epoch, again })
            }
            Ok(_) => Err(unexpected()),
            Err(rejection) => Err(Failure::from(&rejection)),
        }
    }
}
