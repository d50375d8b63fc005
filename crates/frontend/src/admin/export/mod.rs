//! `ExportAccounts`: streams the accounts of all shards in id order, page by page.
//!
//! **Invariant:** an export has each account once, in a state that a shard served after the export began (I71).

mod scan;

use std::pin::Pin;
use std::sync::Arc;

use futures::Stream;
use kindred_core::cluster::shard_map::FIRST_EPOCH;
use kindred_core::cluster::version::ClusterVersion;
use kindred_core::crypto::canonical::sha256;
use kindred_core::id::{AccountId, RegionIndex};
use kindred_core::limits::{BUNDLE_BYTES_MAX, EXPORT_ACCOUNTS_MAX};
use kindred_core::migration::export::ExportFilter;
use kindred_core::state::{Key, PieceSet};
use kindred_core::state_machine::query::{Answer, Query};
use kindred_wire::convert::bundle::{bundle, decode_cursor, history_piece};
use kindred_wire::convert::raw;
use kindred_wire::pb::admin::v1 as pb;
use kindred_wire::pb::admin::v1::export_accounts_request::Filter;
use kindred_wire::reason::Reason;
use kindred_wire::shards::Consistency;
use kindred_wire::status::Failure;
use tonic::Status;

use self::scan::{Found, Scan, Snapshot, resharding_failure};
use crate::request::reply::unexpected;
use crate::routing::accounts::AccountRouter;
use crate::routing::version_checks::VersionChecks;
use crate::routing::{MIGRATION_RETRY_MS, ShardRouter};

/// How often an id is read while its account keeps migrating. The caller then resumes the export.
const READS_MAX: usize = 4;
/// The ids that one page covers, so that a filtered export shows its progress and can resume.
const IDS_PER_PAGE_MAX: usize = 8_192;

pub(super) type ExportStream = Pin<Box<dyn Stream<Item = Result<pb::ExportAccountsReply, Status>> + Send>>;

/// Starts an export, or resumes one after the request's cursor.
pub(super) fn start(
    accounts: Arc<AccountRouter>,
    versions: Arc<VersionChecks>,
    request: pb::ExportAccountsRequest,
) -> Result<ExportStream, Failure> {
    let router = accounts.router.clone();
    let map = router.shards().map();
    let epoch = request.after.as_ref().map_or(map.epoch, |cursor| cursor.map_epoch.max(FIRST_EPOCH));
    let (shard, after) = decode_cursor(request.after)?;
    crate::legacy::refuse_cursor_in(shard)?;
    if epoch > map.epoch {
        return Err(Failure::new(Reason::ShardUnavailable));
    }
    // An export reads every account in a shard, so it would include the leftovers of an aborted migration.
    if epoch < map.epoch || map.moving().is_some() || !map.leftovers.is_empty() {
        return Err(resharding_failure());
    }
    let filter = request.filter.and_then(|filter| match filter {
        Filter::Idle(is_set) => is_set.then_some(ExportFilter::Idle),
        Filter::EndedSinceMs(wall_ms) => Some(ExportFilter::EndedSince(wall_ms)),
    });
    let export = Export {
        scan: Scan::new(router.clone(), &map, after.as_ref(), filter),
        router: router.clone(),
        accounts,
        versions,
        accepts_pieces: request.accepts_pieces,
        after,
        held: None,
        history: None,
        done: false,
    };
    Ok(Box::pin(futures::stream::unfold(export, Export::step)))
}

/// An export in progress.
struct Export {
    router: Arc<ShardRouter>,
    accounts: Arc<AccountRouter>,
    versions: Arc<VersionChecks>,
    accepts_pieces: bool,
    scan: Scan,
    /// The last id exported.
    after: Option<AccountId>,
    /// The next id, if it did not fit in the previous page.
    held: Option<(AccountId, Found)>,
    history: Option<History>,
    done: bool,
}

/// An account whose pieces are being sent. It was read before them, and is sent after them.
struct History {
    head: Snapshot,
    /// Counts the pieces so far.
    set: PieceSet,
    /// The last record read.
    after: Option<Key>,
}

impl Export {
    async fn step(mut self) -> Option<(Result<pb::ExportAccountsReply, Status>, Self)> {
        if self.done {
            return None;
        }
        let reply = self.next_page().await.map(|page| self.with_position(page));
        self.done = reply.as_ref().map_or(true, |reply| reply.done);
        Some((reply.map_err(Status::from), self))
    }

    async fn next_page(&mut self) -> Result<pb::ExportAccountsReply, Failure> {
        if let Some(history) = self.history.take() {
            return self.continue_history(history).await;
        }
        let mut page = pb::ExportAccountsReply::default();
        let mut bytes = 0;
        for count in 0..IDS_PER_PAGE_MAX {
            if count - page.passed as usize == EXPORT_ACCOUNTS_MAX {
                break;
            }
            let Some((id, found)) = self.next_id().await? else {
                page.done = count == 0;
                break;
            };
            let has_pieces = matches!(found, Found::TooLarge)
                && self.accepts_pieces
                && self.versions.has_reached(ClusterVersion::WHOLE_ACCOUNTS).await?;
            if let Found::Account(snapshot) = &found {
                bytes += snapshot.bundle.size_estimate();
            }
            if count > 0 && (has_pieces || bytes > BUNDLE_BYTES_MAX) {
                self.held = Some((id, found));
                break;
            }
            match found {
                Found::TooLarge if has_pieces => {
                    if let Some(history) = self.begin_history(&id).await? {
                        return self.continue_history(history).await;
                    }
                }
                Found::TooLarge => page.too_large.push(raw(id.as_bytes())),
                Found::Account(snapshot) => self.add(&mut page, &snapshot),
                Found::Revoked(wall_ms) => {
                    page.revoked_logins.push(pb::RevokedLogins { account: raw(id.as_bytes()), wall_ms });
                }
                Found::Passed => page.passed += 1,
                Found::Moved | Found::Nothing => {}
            }
            self.after = Some(id);
        }
        Ok(page)
    }

    /// Returns [`Found::Moved`] only if the account exists nowhere, or is deleted and a filter leaves it out.
    async fn next_id(&mut self) -> Result<Option<(AccountId, Found)>, Failure> {
        if let Some(held) = self.held.take() {
            return Ok(Some(held));
        }
        for _ in 0..READS_MAX {
            let next = self.scan.next().await?;
            let Some((id, Found::Moved)) = &next else { return Ok(next) };
            // The destination was read before the account arrived. This query waits until a region serves it.
            match self.query_home(id, Query::Account(id.clone())).await? {
                None => return Ok(next),
                Some((_, Answer::Deleted(_))) if self.scan.filter.is_some() => return Ok(next),
                Some(_) => self.scan.rewind(self.after.as_ref()),
            }
        }
        Err(Failure::new(Reason::AccountMoving).after(MIGRATION_RETRY_MS))
    }

    async fn begin_history(&self, id: &AccountId) -> Result<Option<History>, Failure> {
        let Some((home, answer)) = self.query_home(id, Query::ExportHead(id.clone())).await? else { return Ok(None) };
        let Answer::Export(page) = answer else { return Err(unexpected()) };
        let head = Snapshot::all(page.bundles, page.deleted, home).pop().ok_or_else(unexpected)?;
        let set = PieceSet { id: sha256(&[self.router.random_request_id().as_bytes()]), count: 0 };
        Ok(Some(History { head, set, after: None }))
    }

    /// Returns a page with the next piece, or with the account after the last.
    async fn continue_history(&mut self, mut history: History) -> Result<pb::ExportAccountsReply, Failure> {
        let id = history.head.bundle.account.id.clone();
        let query = Query::History(id.clone(), history.after.take());
        let Some((_, Answer::History(mut piece))) = self.query_home(&id, query).await? else {
            return Err(unexpected());
        };
        let mut page = pb::ExportAccountsReply::default();
        history.after = piece.records.last().map(|(key, _)| key.clone());
        if history.after.is_none() {
            history.head.bundle.pieces = Some(history.set);
            self.add(&mut page, &history.head);
            self.after = Some(id);
            return Ok(page);
        }
        piece.retain_ended_in(&history.head.bundle.account);
        if history.head.is_deleted {
            piece.erase_tombstones();
        }
        piece.set = history.set.id;
        piece.number = history.set.count;
        page.piece = Some(history_piece(&piece, self.router.region_name(history.head.home)));
        history.set.count += 1;
        self.history = Some(history);
        Ok(page)
    }

    /// The account's home region and its answer; `None` if the id has neither an account nor a deletion.
    async fn query_home(&self, id: &AccountId, query: Query) -> Result<Option<(RegionIndex, Answer)>, Failure> {
        match self.accounts.query(id, "", query, Consistency::Linearizable).await {
            Ok((_, read)) if matches!(read.answer, Answer::Account(None)) => Ok(None),
            Ok((home, read)) => Ok(Some((home, read.answer))),
            Err(failure) if failure.reason == Reason::AccountNotFound => Ok(None),
            Err(failure) => Err(failure),
        }
    }

    fn add(&self, page: &mut pb::ExportAccountsReply, snapshot: &Snapshot) {
        let list = if snapshot.is_deleted { &mut page.deleted_accounts } else { &mut page.accounts };
        list.push(bundle(&snapshot.bundle, self.router.region_name(snapshot.home)));
    }

    fn with_position(&self, page: pb::ExportAccountsReply) -> pb::ExportAccountsReply {
        let account = self.after.as_ref().map(|last| raw(last.as_bytes())).unwrap_or_default();
        pb::ExportAccountsReply {
            cursor: Some(pb::Cursor { shard: 0, account, map_epoch: self.scan.epoch }),
            includes_deleted: true,
            instance: self.router.shards().instance().0,
            ..page
        }
    }
}
