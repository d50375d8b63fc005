//! Migration of an account to another home region. See `docs/design/sharding.md`.
//!
//! ```text
//!   source       MoveHome: read-only ──► Fence: no reads ──────────────► Release: forwarding record
//!                  │                        │                               ▲
//!   directory      │                        └─► Commit: home, home_epoch    │
//!   destination    └─► Stage: invisible copy ──────► Activate: serves ──────┘
//! ```
//!
//! **Invariant:** the source serves the account until Fence and the destination from Activate on. In between, no shard
//! serves it.

use crate::id::{AccountId, RegionIndex};
use crate::limits::{ACCOUNT_PAYLOAD_BYTES_MAX, ACCOUNT_PAYLOAD_RECORDS_MAX, HISTORY_PIECE_BYTES_MAX};
use crate::migration::history::history_id;
use crate::migration::time_rebase::TimeRebase;
use crate::model::{DirectoryEntry, DirectoryState, OutboundMove, Redirect, TicketOutcome, TicketState, is_blocked};
use crate::mutant;
use crate::outcome::Outcome;
use crate::state::{AccountPayload, HistoryPiece, Key, ReadError, Record, Shard, View, record};

/// One step of a migration, issued by the cluster. Any step may be repeated, delayed or lost.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MoveStep {
    /// Destination: stores a piece of a long history for the Stage or Install that names it. A piece that none has
    /// named after `ACCOUNT_PAYLOAD_KEPT_MS` is removed.
    StagePiece(Box<HistoryPiece>),
    /// Destination: stores the payload without serving it.
    Stage(Box<AccountPayload>),
    /// Source: stops serving the account.
    Fence { account: AccountId, home_epoch: u64 },
    /// Source: cancels the migration. No effect after Fence.
    Abort { account: AccountId, home_epoch: u64 },
    /// Directory shard: sets the home region to `to` if it is `from` under a lower `home_epoch`. Returns the current
    /// entry.
    Commit { account: AccountId, from: RegionIndex, to: RegionIndex, home_epoch: u64 },
    /// Destination: starts serving the account, once the directory shard has committed.
    Activate { account: AccountId, home_epoch: u64 },
    /// Source: replaces the account with a forwarding record.
    Release { account: AccountId, home_epoch: u64 },
    /// Destination: drops the payload of an aborted migration.
    DiscardStaged { account: AccountId, home_epoch: u64 },
    /// Former home region: marks these status-list indexes as revoked.
    RevokeStatusIndexes { account: AccountId, status_indexes: Vec<u64> },
}

/// The shard that executes a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StepTarget {
    /// The source shard itself.
    Source,
    /// The account's directory shard.
    Directory,
    /// The account's shard in this region.
    Home(RegionIndex),
}

/// The next steps that the source, in `region`, must run in order. Empty once the migration has completed or been
/// aborted.
pub fn pending_steps(
    view: &dyn View,
    region: RegionIndex,
    id: &AccountId,
    home_epoch: u64,
) -> Result<Vec<(StepTarget, MoveStep)>, ReadError> {
    let outbound = view.account(id)?.and_then(|account| account.migration.outbound.clone());
    let Some(OutboundMove { to, is_fenced, .. }) = outbound.filter(|outbound| outbound.home_epoch == home_epoch) else {
        return Ok(Vec::new());
    };
    let account = || id.clone();
    if is_fenced {
        return Ok(vec![
            (StepTarget::Directory, MoveStep::Commit { account: account(), from: region, to, home_epoch }),
            (StepTarget::Home(to), MoveStep::Activate { account: account(), home_epoch }),
            (StepTarget::Source, MoveStep::Release { account: account(), home_epoch }),
        ]);
    }
    let staging = staging_steps(view, id)?.into_iter().map(|step| (StepTarget::Home(to), step));
    Ok(staging.chain([(StepTarget::Source, MoveStep::Fence { account: account(), home_epoch })]).collect())
}

/// The steps that copy the account to its destination, in order; none if it is not migrating.
pub fn staging_steps(view: &dyn View, id: &AccountId) -> Result<Vec<MoveStep>, ReadError> {
    let Some(mut payload) = AccountPayload::collect(view, id)? else { return Ok(Vec::new()) };
    let is_long = long_history_bytes(&payload.records).is_some();
    let pieces = if is_long { payload.take_pieces(HISTORY_PIECE_BYTES_MAX) } else { Vec::new() };
    let pieces = pieces.into_iter().map(|piece| MoveStep::StagePiece(Box::new(piece)));
    Ok(pieces.chain([MoveStep::Stage(Box::new(payload))]).collect())
}

/// The step that resolves a payload staged in `region`, given the directory entry; `None` while the migration is
/// undecided. A stale entry is safe, because the decision on an attempt is final.
pub fn resolve_staged(
    id: &AccountId,
    home_epoch: u64,
    region: RegionIndex,
    entry: &DirectoryEntry,
) -> Option<MoveStep> {
    let account = id.clone();
    match entry.state {
        DirectoryState::Home { home_epoch: at } if at == home_epoch && entry.home == region => {
            Some(MoveStep::Activate { account, home_epoch })
        }
        DirectoryState::Home { home_epoch: at } if at < home_epoch => None,
        DirectoryState::Home { .. } | DirectoryState::Deleted => Some(MoveStep::DiscardStaged { account, home_epoch }),
        DirectoryState::Unclaimed | DirectoryState::Claimed | DirectoryState::Lost => None,
    }
}

/// The redirect for an account that this shard does not serve. With `is_write`, a read-only account also gets one.
pub(crate) fn redirect_for(view: &dyn View, id: &AccountId, is_write: bool) -> Result<Option<Redirect>, ReadError> {
    match view.account(id)? {
        Some(account) => Ok(is_blocked(&account, is_write).then_some(Redirect::Moving)),
        None => redirect_for_absent(id, |key| view.get(key)),
    }
}

/// The redirect for an absent account that has left or is staged here. A forwarding record takes precedence, because it
/// leads to the current owner.
pub(crate) fn redirect_for_absent(
    id: &AccountId,
    get: impl Fn(&Key) -> Result<Option<Record>, ReadError>,
) -> Result<Option<Redirect>, ReadError> {
    if let Some(Record::Moved(moved)) = get(&Key::Moved(id.clone()))? {
        return Ok(Some(Redirect::Moved(moved)));
    }
    Ok(get(&Key::StagedPayload(id.clone()))?.map(|_| Redirect::Moving))
}

impl AccountPayload {
    /// Collects the account's current records; `None` if it is not migrating.
    pub fn collect(view: &dyn View, id: &AccountId) -> Result<Option<Self>, ReadError> {
        let Some(account) = view.account(id)? else { return Ok(None) };
        let Some(OutboundMove { home_epoch, .. }) = account.migration.outbound else { return Ok(None) };
        let Shard { time_ms, idle_ms, .. } = Shard::of(view)?;
        let records = trim_to_fit(view.account_records(id, usize::MAX)?);
        mutant!(let records = crate::mutants::move_forgets_records(records));
        let from = account.home;
        Ok(Some(Self { account: id.clone(), from, shard: None, home_epoch, time_ms, idle_ms, records, pieces: None }))
    }

    /// The [deletion](crate::id::ClaimId::deleted_version) that the migrating account follows.
    pub fn deleted_version(&self) -> Option<u64> {
        self.records.iter().find_map(|(_, it)| record!(Account, Some(it))?.claim.deleted_version())
    }

    /// Whether `entry` is about an earlier, deleted account of the same id, and so says nothing about this migration.
    pub fn is_newer_than(&self, entry: &DirectoryEntry) -> bool {
        self.deleted_version() > entry.claim.deleted_version()
    }

    /// Whether the account is small enough to migrate before cluster version 5.
    pub(crate) fn fits(view: &dyn View, id: &AccountId) -> Result<bool, ReadError> {
        let all = view.account_records(id, ACCOUNT_PAYLOAD_RECORDS_MAX + 1)?;
        let needed: usize =
            all.iter().filter(|(key, _)| !is_change(key)).map(|(_, record)| record.size_estimate()).sum();
        Ok(all.len() <= ACCOUNT_PAYLOAD_RECORDS_MAX && needed <= ACCOUNT_PAYLOAD_BYTES_MAX)
    }

    /// Upper bound on the encoded size, in bytes.
    pub fn size_estimate(&self) -> usize {
        self.records.iter().map(|(_, record)| record.size_estimate()).sum()
    }

    /// Converts all timestamps to another shard's clocks.
    pub(crate) fn rebased(self, now_ms: u64, idle_ms: u64) -> Self {
        let rebase = TimeRebase { from_ms: self.time_ms, now_ms, idle: Some((self.idle_ms, idle_ms)) };
        let mut records = self.records;
        records.iter_mut().for_each(|(_, record)| rebase.record(record));
        Self { records, time_ms: now_ms, idle_ms, ..self }
    }
}

fn is_change(key: &Key) -> bool {
    matches!(key, Key::Change(..))
}

/// The size of the history among an account's records, if that is too long for a payload.
fn long_history_bytes(records: &[(Key, Record)]) -> Option<usize> {
    let account = records.iter().find_map(|(_, it)| record!(Account, Some(it)))?;
    let history = records.iter().filter(|(key, _)| history_id(key, account).is_some());
    let bytes: usize = history.map(|(_, record)| record.size_estimate()).sum();
    (bytes > ACCOUNT_PAYLOAD_BYTES_MAX).then_some(bytes)
}

/// Drops the oldest membership changes until the payload fits. A watch that asks for them gets a snapshot.
fn trim_to_fit(all: Vec<(Key, Record)>) -> Vec<(Key, Record)> {
    let (changes, mut kept): (Vec<_>, Vec<_>) = all.into_iter().partition(|(key, _)| is_change(key));
    let needed: usize = kept.iter().map(|(_, record)| record.size_estimate()).sum();
    let in_pieces = long_history_bytes(&kept).unwrap_or(0);
    let mut room = ACCOUNT_PAYLOAD_BYTES_MAX.saturating_sub(needed - in_pieces);
    for (key, record) in changes.into_iter().rev() {
        let Some(left) = room.checked_sub(record.size_estimate()) else { break };
        room = left;
        kept.push((key, record));
    }
    kept
}

impl Record {
    /// Upper bound on the encoded size of the record and its key, in bytes.
    pub fn size_estimate(&self) -> usize {
        const SMALL: usize = 256;
        const SESSION: usize = 1_024;
        let sessions = match self {
            Record::StagedPayload(payload) => return payload.size_estimate(),
            Record::StagedPiece(piece) => return piece.size_estimate(),
            Record::Ticket(ticket)
                if let TicketState::Approved { envelope, .. } | TicketState::Linked { envelope, .. } =
                    &ticket.state =>
            {
                4 + envelope.len() / SESSION
            }
            Record::Handoff(handoff) => {
                return SESSION + handoff.manifest.references.iter().map(|bytes| bytes.len() + 4).sum::<usize>();
            }
            Record::Suspensions(all) => all.len() / 4,
            Record::Stub(_) | Record::KeyIndex(_) | Record::CodeIndex(_) | Record::EventSequence(_) => return SMALL,
            Record::Directory(_) => return 2 * SMALL,
            Record::Outcome(TicketOutcome::Linked(receipt)) => {
                return SMALL + 20 * (receipt.sessions_before.len() + receipt.sessions_after.len());
            }
            Record::Account(account) => {
                let recovery = usize::from(account.account_recovery.is_some());
                account.sessions.len()
                    + recovery
                    + account.audit_trail.len() / 4
                    + account.migration.former_indexes.len() / 16
            }
            Record::Change(change) => change.added.len() + change.ended.len(),
            Record::Reply(kept) => match &kept.reply {
                Ok(Outcome::EndedOthers { tombstones, .. } | Outcome::Replaced { tombstones, .. }) => tombstones.len(),
                _ => 1,
            },
            _ => 1,
        };
        SESSION * (1 + sessions)
    }
}
