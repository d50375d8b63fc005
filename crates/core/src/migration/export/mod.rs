//! Reads a shard's accounts into [bundles](Bundle), one page at a time.

mod filter;
mod past;

use std::collections::{BTreeMap, BTreeSet};

pub use self::filter::ExportFilter;
use self::filter::Filtered;
use self::past::Past;
use crate::id::{AccountId, ClaimId, Digest, RegionIndex, TicketId};
use crate::limits::{
    ACCOUNT_ID_BYTES_MAX, ACCOUNTS_SCANNED_MAX, BUNDLE_BYTES_MAX, BUNDLE_RECORDS_MAX, COMPANION_LIMIT_DEFAULT,
    EXPORT_ACCOUNTS_MAX, TICKET_KEPT_MS,
};
use crate::migration::bundle::Bundle;
use crate::model::{Account, Deletion, Receipt, Session, Stub, TicketOutcome};
use crate::state::{Key, ReadError, Record, Shard, View, record};

/// One page of a shard's accounts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ExportPage {
    /// One bundle per account, in order of account id.
    pub bundles: Vec<Bundle>,
    /// The deleted accounts in the same range of ids. Optional, as the message between nodes has it.
    pub deleted: Option<Vec<Bundle>>,
    /// Accounts that are too large for a bundle.
    pub too_large: Vec<AccountId>,
    /// Accounts that have migrated away. Empty before release 0.5.0.
    pub moved: Vec<AccountId>,
    /// Ids for which the shard has only a [revocation](crate::account::access), with its wall-clock time. Empty before
    /// release 0.5.0.
    pub revoked: Vec<(AccountId, u64)>,
    /// The live accounts that a filter has left out.
    pub passed: Vec<AccountId>,
    /// Cursor for the next page; `None` if no accounts remain.
    pub last: Option<AccountId>,
}

enum Stored {
    Live(Box<Account>),
    Deleted(Deletion),
    Moved,
    Passed,
    Revoked(u64),
    /// The end of a scan of the account directory.
    Nothing,
}

/// Exports what the shard has under the ids after `after`: at most [`BUNDLE_BYTES_MAX`], but at least one id. One scan
/// covers every kind of record, so an id that is registered, deleted or migrated during an export appears exactly once.
pub(crate) fn export_page(
    view: &dyn View,
    after: Option<&AccountId>,
    filter: Option<ExportFilter>,
    now_ms: u64,
) -> Result<ExportPage, ReadError> {
    let mut page = ExportPage::default();
    let mut deleted = Vec::new();
    let mut bytes = 0;
    let (stored, ids_max) = match filter {
        Some(filter) => (filtered_after(view, after, filter)?, ACCOUNTS_SCANNED_MAX),
        None => (stored_after(view, after)?, EXPORT_ACCOUNTS_MAX),
    };
    let live = stored.iter().take(ids_max).filter(|(_, stored)| matches!(stored, Stored::Live(_)));
    let mut pasts = Past::of_page(view, live.map(|(id, _)| id))?;
    for (id, stored) in stored.into_iter().take(ids_max) {
        let exported = match stored {
            Stored::Live(account) => Some((read(view, *account, pasts.remove(&id), now_ms)?, &mut page.bundles)),
            Stored::Deleted(deletion) => Some((read_deleted(view, &id, &deletion, now_ms)?, &mut deleted)),
            Stored::Moved => {
                page.moved.push(id.clone());
                None
            }
            Stored::Passed => {
                page.passed.push(id.clone());
                None
            }
            Stored::Revoked(wall_ms) => {
                page.revoked.push((id.clone(), wall_ms));
                None
            }
            Stored::Nothing => None,
        };
        match exported {
            Some((Some(bundle), list)) => {
                // A single bundle always fits.
                bytes += bundle.size_estimate();
                if bytes > BUNDLE_BYTES_MAX {
                    break;
                }
                list.push(bundle);
            }
            Some((None, _)) => page.too_large.push(id.clone()),
            None => {}
        }
        page.last = Some(id);
    }
    Ok(ExportPage { deleted: Some(deleted), ..page })
}

/// The first [`EXPORT_ACCOUNTS_MAX`] entries are complete. If an id has several records, the later kind counts.
fn stored_after(view: &dyn View, after: Option<&AccountId>) -> Result<BTreeMap<AccountId, Stored>, ReadError> {
    let mut stored = BTreeMap::new();
    let entries = records_after(view, Key::Directory, after, ACCOUNTS_SCANNED_MAX)?;
    if let Some((Key::Directory(id), _)) = entries.get(ACCOUNTS_SCANNED_MAX - 1) {
        stored.insert(id.clone(), Stored::Nothing);
    }
    let revoked = records_after(view, Key::LoginsRevoked, after, EXPORT_ACCOUNTS_MAX)?;
    let moved = records_after(view, Key::Moved, after, EXPORT_ACCOUNTS_MAX)?;
    stored.extend(entries.into_iter().chain(revoked).chain(moved).filter_map(|pair| match pair {
        (_, Record::Directory(entry)) if entry.logins_revoked_wall_ms > 0 => {
            Some((entry.account, Stored::Revoked(entry.logins_revoked_wall_ms)))
        }
        (Key::LoginsRevoked(id), Record::LoginsRevoked(wall_ms)) => Some((id, Stored::Revoked(wall_ms))),
        (Key::Moved(id), _) => Some((id, Stored::Moved)),
        _ => None,
    }));
    for account in view.accounts(after, EXPORT_ACCOUNTS_MAX)? {
        stored.insert(account.id.clone(), Stored::Live(Box::new(account)));
    }
    for (id, deletion) in view.deletions(after, EXPORT_ACCOUNTS_MAX)? {
        stored.insert(id, Stored::Deleted(deletion));
    }
    Ok(stored)
}

/// Like [`stored_after`], with only live accounts and forwarding records. The first [`ACCOUNTS_SCANNED_MAX`] entries
/// are complete.
fn filtered_after(
    view: &dyn View,
    after: Option<&AccountId>,
    filter: ExportFilter,
) -> Result<BTreeMap<AccountId, Stored>, ReadError> {
    let Filtered { accounts, is_last } = filter.apply(view, after)?;
    let is_covered = |id: &AccountId| is_last || accounts.last().is_some_and(|(last, _)| id <= last);
    let moved = records_after(view, Key::Moved, after, ACCOUNTS_SCANNED_MAX)?.into_iter();
    let moved = moved.filter_map(|(key, _)| if let Key::Moved(id) = key { Some(id) } else { None });
    let moved: Vec<_> = moved.filter(is_covered).map(|id| (id, Stored::Moved)).collect();
    let live = accounts.into_iter().map(|(id, it)| (id, it.map_or(Stored::Passed, |it| Stored::Live(Box::new(it)))));
    Ok(moved.into_iter().chain(live).collect())
}

/// Up to `limit` records of a kind that has one for each id, starting after `after`.
fn records_after(
    view: &dyn View,
    key: fn(AccountId) -> Key,
    after: Option<&AccountId>,
    limit: usize,
) -> Result<Vec<(Key, Record)>, ReadError> {
    let (Some(lowest), Some(highest)) = (AccountId::new(&[0]), AccountId::new(&[0xFF; ACCOUNT_ID_BYTES_MAX])) else {
        unreachable!("both ids have a valid length")
    };
    let skipped = after.cloned().map(key);
    let found = view.records(key(after.cloned().unwrap_or(lowest))..=key(highest), limit + 1)?;
    Ok(found.into_iter().filter(|(at, _)| Some(at) != skipped.as_ref()).take(limit).collect())
}

/// Exports one live or deleted account without its history, which the caller reads afterwards.
pub(crate) fn export_head(view: &dyn View, id: &AccountId, time_ms: u64) -> Result<Option<ExportPage>, ReadError> {
    if let Some(account) = view.account(id)? {
        let mut linked = BTreeMap::new();
        for session in account.live_sessions() {
            let Some(ticket) = session.ticket else { continue };
            let receipt = match record!(Outcome, view.get(&Key::Outcome(id.clone(), ticket))?) {
                Some(TicketOutcome::Linked(receipt)) if receipt.session == session.id => Some(receipt),
                _ => receipt_in_ticket(view, id, ticket, session)?,
            };
            linked.extend(receipt.map(|receipt| (ticket, receipt)));
        }
        let head = without_history(view, Account::clone(&account), time_ms)?;
        let bundles = vec![Bundle { linked: linked.into_iter().collect(), ..head }];
        return Ok(Some(ExportPage { bundles, ..ExportPage::default() }));
    }
    let Some(deletion) = record!(Deleted, view.get(&Key::Deleted(id.clone()))?) else { return Ok(None) };
    let account = deleted_account(view, id, &deletion, &all_as_stubs(view, id, usize::MAX)?)?;
    Ok(Some(ExportPage { deleted: Some(vec![without_history(view, account, time_ms)?]), ..ExportPage::default() }))
}

/// Up to `limit` stubs and as many tombstones, ordered by seq. The tombstones of a deleted account await erasure, and
/// their personal data must not reach the file.
fn all_as_stubs(view: &dyn View, id: &AccountId, limit: usize) -> Result<Vec<Stub>, ReadError> {
    let mut stubs = view.stubs(id, limit)?;
    stubs.extend(view.tombstones(id, limit)?.iter().map(Stub::from));
    stubs.sort_by_key(|stub| stub.seq);
    Ok(stubs)
}

/// Reads what remains of a deleted account into a bundle; `None` if that exceeds the bundle limits.
fn read_deleted(
    view: &dyn View,
    id: &AccountId,
    deletion: &Deletion,
    time_ms: u64,
) -> Result<Option<Bundle>, ReadError> {
    let stubs = all_as_stubs(view, id, BUNDLE_RECORDS_MAX + 1)?;
    if stubs.len() > BUNDLE_RECORDS_MAX {
        return Ok(None);
    }
    let head = without_history(view, deleted_account(view, id, deletion, &stubs)?, time_ms)?;
    Ok(Some(Bundle { stubs, key_hashes: view.key_hashes(id, BUNDLE_RECORDS_MAX)?, ..head }))
}

/// Fields that the deletion erased get initial values.
fn deleted_account(view: &dyn View, id: &AccountId, deletion: &Deletion, stubs: &[Stub]) -> Result<Account, ReadError> {
    Ok(Account {
        id: id.clone(),
        home: RegionIndex(0),
        home_epoch: 1,
        auth_epoch: 1,
        // Deleting the imported account ends no session, and so keeps this version.
        set_version: deletion.set_version,
        set_digest: Digest([0; Digest::LEN]),
        next_session_seq: stubs.last().map_or(0, |stub| stub.seq) + 1,
        companion_limit: COMPANION_LIMIT_DEFAULT,
        claim: ClaimId([0; ClaimId::LEN]),
        registered_at_ms: 0,
        sessions: Vec::new(),
        locked_at_ms: None,
        record_version: 0,
        migration: Default::default(),
        audit_trail: Vec::new(),
        account_recovery: None,
        awaits_primary: false,
        logins_revoked_wall_ms: record!(LoginsRevoked, view.get(&Key::LoginsRevoked(id.clone()))?).unwrap_or(0),
        name: String::new(),
        signed_out_wall_ms: 0,
        never_had_primary: false,
    })
}

/// Reads the account's records into a bundle; `None` if they exceed the bundle limits.
fn read(view: &dyn View, account: Account, past: Option<Past>, time_ms: u64) -> Result<Option<Bundle>, ReadError> {
    let Past { mut tombstones, mut stubs, mut outcomes } =
        past.map_or_else(|| Past::of_account(view, &account.id), Ok)?;
    let sessions = account.live_sessions().chain(tombstones.iter().map(|tombstone| &tombstone.session));
    for session in sessions.filter(|session| time_ms.saturating_sub(session.linked_at_ms) <= TICKET_KEPT_MS) {
        if let Some(id) = session.ticket.filter(|id| !outcomes.contains_key(id))
            && let Some(receipt) = receipt_in_ticket(view, &account.id, id, session)?
        {
            outcomes.insert(id, TicketOutcome::Linked(receipt));
        }
    }
    // At most one per ended session.
    let key_hashes_max = if stubs.is_empty() { 0 } else { 2 * BUNDLE_RECORDS_MAX };
    let mut key_hashes = view.key_hashes(&account.id, key_hashes_max)?;
    if tombstones.len().max(stubs.len()).max(outcomes.len()) > BUNDLE_RECORDS_MAX {
        return Ok(None);
    }
    let stubbed: BTreeSet<_> = stubs.iter().map(|stub| stub.session).collect();
    key_hashes.retain(|(_, session)| stubbed.contains(session));
    tombstones.sort_by_key(|tombstone| tombstone.session.seq);
    stubs.sort_by_key(|stub| stub.seq);
    let linked = outcomes.into_iter().filter_map(|(ticket, outcome)| match outcome {
        TicketOutcome::Linked(receipt) => Some((ticket, receipt)),
        _ => None,
    });
    let head = without_history(view, account, time_ms)?;
    let bundle = Bundle { tombstones, stubs, key_hashes, linked: linked.collect(), ..head };
    Ok((bundle.size_estimate() <= BUNDLE_BYTES_MAX).then_some(bundle))
}

/// The receipt of a link within one shard is only in its ticket, for as long as that is kept.
fn receipt_in_ticket(
    view: &dyn View,
    account: &AccountId,
    ticket: TicketId,
    session: &Session,
) -> Result<Option<Receipt>, ReadError> {
    let stored = record!(Ticket, view.get(&Key::Ticket(ticket))?);
    Ok(match stored.and_then(|stored| stored.outcome_at(account)) {
        Some(TicketOutcome::Linked(receipt)) if receipt.session == session.id => Some(receipt),
        _ => None,
    })
}

fn without_history(view: &dyn View, account: Account, time_ms: u64) -> Result<Bundle, ReadError> {
    // The audit trail refers to this cluster's commands and log positions, so it is not exported. Nor is an account
    // recovery: the file would miss a later objection (I27).
    let account = Account { audit_trail: Vec::new(), account_recovery: None, never_had_primary: false, ..account };
    Ok(Bundle {
        account,
        tombstones: Vec::new(),
        stubs: Vec::new(),
        key_hashes: Vec::new(),
        linked: Vec::new(),
        time_ms,
        idle_ms: Shard::of(view)?.idle_ms,
        pieces: None,
    })
}
