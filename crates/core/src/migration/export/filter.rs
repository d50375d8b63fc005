//! Lets a shard pass over the accounts that a scan does not need, without reading their histories.

use std::collections::BTreeSet;

use crate::account::activity::{IdleAction, due_action};
use crate::id::{AccountId, SessionId};
use crate::limits::ACCOUNTS_SCANNED_MAX;
use crate::model::Account;
use crate::state::{Key, ReadError, Record, Shard, View};

const TOMBSTONES_SCANNED_MAX: usize = 4 * ACCOUNTS_SCANNED_MAX;

/// The accounts that an export must have. It may have others too, as it does from a node before release 0.5.0.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExportFilter {
    /// Those with a session that is due for an idle warning or expiry.
    Idle,
    /// Those with a tombstone from this wall-clock time or later.
    EndedSince(u64),
}

/// Consecutive live accounts, with the record of each that the filter selects.
pub(super) struct Filtered {
    pub(super) accounts: Vec<(AccountId, Option<Account>)>,
    /// Whether no account follows them.
    pub(super) is_last: bool,
}

impl ExportFilter {
    /// Examines up to [`ACCOUNTS_SCANNED_MAX`] accounts after `after`.
    pub(super) fn apply(self, view: &dyn View, after: Option<&AccountId>) -> Result<Filtered, ReadError> {
        match self {
            Self::Idle => idle(view, after),
            Self::EndedSince(wall_ms) => ended_since(view, after, wall_ms),
        }
    }
}

fn idle(view: &dyn View, after: Option<&AccountId>) -> Result<Filtered, ReadError> {
    let idle_ms = Shard::of(view)?.idle_ms;
    let is_due = |it: &Account| it.live_sessions().any(|session| due_action(session, idle_ms) != IdleAction::Nothing);
    let scanned = view.accounts(after, ACCOUNTS_SCANNED_MAX)?;
    let is_last = scanned.len() < ACCOUNTS_SCANNED_MAX;
    Ok(Filtered { accounts: scanned.into_iter().map(|it| (it.id.clone(), Some(it).filter(is_due))).collect(), is_last })
}

fn ended_since(view: &dyn View, after: Option<&AccountId>, wall_ms: u64) -> Result<Filtered, ReadError> {
    let mut ids = view.account_ids(after, ACCOUNTS_SCANNED_MAX)?;
    let mut is_last = ids.len() < ACCOUNTS_SCANNED_MAX;
    let Some((first, last)) = ids.first().zip(ids.last()) else {
        return Ok(Filtered { accounts: Vec::new(), is_last });
    };
    let key = |id: &AccountId, byte| Key::Tombstone(id.clone(), SessionId([byte; SessionId::LEN]));
    let tombstones = view.records(key(first, 0)..=key(last, u8::MAX), TOMBSTONES_SCANNED_MAX)?;
    let is_recent = |record: &Record| matches!(record, Record::Tombstone(it) if it.wall_ms >= wall_ms);
    let recent = tombstones.iter().filter(|(_, record)| is_recent(record));
    let mut selected: BTreeSet<_> = recent.filter_map(|(key, _)| key.belongs_to()).collect();
    // The account at which the scan stopped may have further tombstones.
    if let Some(unfinished) = tombstones.get(TOMBSTONES_SCANNED_MAX - 1).and_then(|(key, _)| key.belongs_to()) {
        ids.retain(|id| id <= unfinished);
        selected.insert(unfinished);
        is_last = false;
    }
    let read = |id: AccountId| {
        let account = if selected.contains(&id) { view.account(&id)?.as_deref().cloned() } else { None };
        Ok((id, account))
    };
    Ok(Filtered { accounts: ids.into_iter().map(read).collect::<Result<_, _>>()?, is_last })
}
