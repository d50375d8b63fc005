//! Export and import of whole accounts between clusters.
//!
//! A bundle holds the minimum that preserves the invariants: the account with its live sessions, all tombstones and
//! stubs, the key index of the stubs, and link receipts. It omits membership changes (a watch gets a snapshot instead),
//! and stored replies and refused tickets (Install voids all earlier proofs and approvals).
//!
//! A deleted account is exported as an account whose sessions have all ended. An import installs and then deletes it.
//!
//! A history that is too long for a bundle travels in [pieces](crate::migration::history). Such an account keeps only
//! the receipts of its live sessions.

use std::collections::{BTreeMap, BTreeSet};

use crate::account::join::latest_sign_out;
use crate::account::name;
use crate::cluster::version::ClusterVersion;
use crate::crypto::canonical::Canonical;
use crate::disaster_recovery::incarnation::is_complete_sequence;
use crate::id::{AccountId, ClaimId, Digest, RegionIndex, RequestId, SessionId, TicketId};
use crate::invariants::check_account;
use crate::limits::{
    ACCOUNT_ID_BYTES_MAX, ACCOUNTS_SCANNED_MAX, BUNDLE_BYTES_MAX, BUNDLE_RECORDS_MAX, COMPANION_LIMIT_DEFAULT,
    COMPANION_LIMIT_MAX, COMPANION_LIMIT_MIN, COUNTER_MAX, EXPORT_ACCOUNTS_MAX, INCARNATION_NUMBERS, QUARANTINE_MS,
    SESSION_LIFETIME_MS_MAX, TICKET_KEPT_MS,
};
use crate::migration::time_rebase::TimeRebase;
use crate::model::{Account, Deletion, Receipt, Role, Session, Stub, TicketOutcome, Tombstone, oversized_field};
use crate::state::{HistoryPiece, Key, PieceSet, ReadError, Record, Shard, View, record};

/// A snapshot of one account.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Bundle {
    pub account: Account,
    /// The account's tombstones, ordered by seq.
    pub tombstones: Vec<Tombstone>,
    /// The account's stubs, ordered by seq.
    pub stubs: Vec<Stub>,
    /// Sorted key index entries ([`crate::state::key_hash`]) that point to stubs. Those that point to
    /// tombstones can be derived.
    pub key_hashes: Vec<(Digest, SessionId)>,
    /// Retained receipts of linked tickets, ordered by ticket id.
    pub linked: Vec<(TicketId, Receipt)>,
    /// The shard time that the bundle's timestamps are relative to.
    pub time_ms: u64,
    /// The idle clock ([`crate::account::activity`]) at the same instant.
    pub idle_ms: u64,
    /// The pieces that hold the tombstones, stubs and key index entries of a long history.
    pub pieces: Option<PieceSet>,
}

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
    /// Cursor for the next page; `None` if no accounts remain.
    pub last: Option<AccountId>,
}

enum Stored {
    Live(Box<Account>),
    Deleted(Deletion),
    Moved,
    Revoked(u64),
    /// The end of a scan of the account directory.
    Nothing,
}

/// Exports what the shard has under the ids after `after`: at most [`EXPORT_ACCOUNTS_MAX`] ids and
/// [`BUNDLE_BYTES_MAX`], but at least one id. One scan covers every kind of record, so an id that is registered,
/// deleted or migrated during an export appears exactly once.
pub(crate) fn export_page(view: &dyn View, after: Option<&AccountId>, now_ms: u64) -> Result<ExportPage, ReadError> {
    let mut page = ExportPage::default();
    let mut deleted = Vec::new();
    let mut bytes = 0;
    for (id, stored) in stored_after(view, after)?.into_iter().take(EXPORT_ACCOUNTS_MAX) {
        let exported = match stored {
            Stored::Live(account) => Some((read(view, *account, now_ms)?, &mut page.bundles)),
            Stored::Deleted(deletion) => Some((read_deleted(view, &id, &deletion, now_ms)?, &mut deleted)),
            Stored::Moved => {
                page.moved.push(id.clone());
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
fn read(view: &dyn View, account: Account, time_ms: u64) -> Result<Option<Bundle>, ReadError> {
    let mut tombstones = view.tombstones(&account.id, BUNDLE_RECORDS_MAX + 1)?;
    let mut stubs = view.stubs(&account.id, BUNDLE_RECORDS_MAX + 1)?;
    let mut outcomes: BTreeMap<_, _> = view.outcomes(&account.id, BUNDLE_RECORDS_MAX + 1)?.into_iter().collect();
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

impl Bundle {
    /// Derives the directory claim of an import. Retries with the same request id and bundle get the same claim.
    pub fn claim(&self, request: &RequestId, home: RegionIndex) -> ClaimId {
        let digest = Canonical::new("kindred/import/v1")
            .bytes(request.as_bytes())
            .bytes(self.account.id.as_bytes())
            .u64(home.0.into())
            .u64(self.account.set_version)
            .bytes(self.account.set_digest.as_bytes())
            .digest();
        let mut claim = [0; ClaimId::LEN];
        claim.copy_from_slice(&digest.0[..ClaimId::LEN]);
        ClaimId(claim)
    }

    /// The [generation](Account::generation) that an import keeps; `None` for the first account of an id.
    pub fn kept_generation(&self) -> Option<u64> {
        self.account.claim.deleted_version().filter(|deleted| *deleted < self.account.set_version)
    }

    /// The cluster version that can store the bundle.
    pub fn required_version(&self) -> ClusterVersion {
        // An earlier version would drop these, except for a sign-out that it finds in the tombstones.
        let has_void_logins = self.account.logins_revoked_wall_ms > 0
            || self.account.signed_out_wall_ms > latest_sign_out(&self.tombstones).unwrap_or(0);
        if self.pieces.is_some() || has_void_logins || self.kept_generation().is_some() {
            ClusterVersion::WHOLE_ACCOUNTS
        } else {
            ClusterVersion::PREVIOUS
        }
    }

    /// The live sessions, then those of the tombstones.
    fn sessions(&self) -> impl Iterator<Item = &Session> {
        self.account.live_sessions().chain(self.tombstones.iter().map(|tombstone| &tombstone.session))
    }

    /// Upper bound on the encoded size, in bytes.
    pub fn size_estimate(&self) -> usize {
        const BASE: usize = 512;
        let session = |s: &Session| BASE + s.device.platform.len() + s.device.display_name.len();
        let receipt = |r: &Receipt| 128 + 20 * (r.sessions_before.len() + r.sessions_after.len());
        BASE + self.account.name.len()
            + self.account.live_sessions().map(session).sum::<usize>()
            + self.tombstones.iter().map(|t| 256 + session(&t.session)).sum::<usize>()
            + 64 * (self.stubs.len() + self.key_hashes.len())
            + self.linked.iter().map(|(_, r)| receipt(r)).sum::<usize>()
    }

    /// Validates the bundle for import, returning the name of the invalid field. An exported bundle always passes.
    ///
    /// The digest cannot be checked without the change history. A client that has a view of the account can check it
    /// with Reconcile. A history in pieces is checked when it is added.
    pub fn check(&self) -> Result<(), &'static str> {
        let most = self.tombstones.len().max(self.stubs.len()).max(self.key_hashes.len()).max(self.linked.len());
        if self.size_estimate() > BUNDLE_BYTES_MAX || most > BUNDLE_RECORDS_MAX {
            return Err("size");
        }
        self.check_content()
    }

    fn check_content(&self) -> Result<(), &'static str> {
        self.check_set()?;
        if self.pieces.is_none() {
            self.check_ended()?;
        }
        self.check_times()?;
        self.check_lifetimes()?;
        self.check_linked()
    }

    /// Adds the records of the bundle's pieces, and validates the whole account. The pieces were read one after
    /// another, so a session may have both a tombstone and the stub that replaced it.
    pub(crate) fn add_history(&mut self, pieces: Vec<HistoryPiece>) -> Result<(), &'static str> {
        for piece in pieces {
            for pair in piece.rebased_records(self.time_ms, self.idle_ms) {
                match pair {
                    (_, Record::Tombstone(tombstone)) => self.tombstones.push(tombstone),
                    (_, Record::Stub(stub)) => self.stubs.push(stub),
                    (Key::KeyIndex(_, hash), Record::KeyIndex(session)) => self.key_hashes.push((hash, session)),
                    _ => return Err("pieces"),
                }
            }
        }
        let stubbed: BTreeSet<_> = self.stubs.iter().map(|stub| stub.session).collect();
        self.tombstones.retain(|tombstone| !stubbed.contains(&tombstone.session.id));
        self.tombstones.sort_by_key(|tombstone| tombstone.session.seq);
        self.stubs.sort_by_key(|stub| stub.seq);
        self.stubs.dedup_by_key(|stub| (stub.session, stub.seq));
        self.key_hashes.retain(|(_, session)| stubbed.contains(session));
        self.key_hashes.sort();
        self.pieces = None;
        self.check_content()
    }

    fn check_set(&self) -> Result<(), &'static str> {
        let account = &self.account;
        if !(COMPANION_LIMIT_MIN..=COMPANION_LIMIT_MAX).contains(&account.companion_limit) {
            return Err("companion_limit");
        }
        if !name::is_valid(&account.name) {
            return Err("account_name");
        }
        // An epoch that overflowed would violate an invariant and stop every replica.
        let epochs = 1..=COUNTER_MAX;
        if !epochs.contains(&account.auth_epoch) || !epochs.contains(&account.home_epoch) {
            return Err("epoch");
        }
        let versions = account.live_sessions().flat_map(|s| [s.record_version, s.key_generation]);
        if versions.chain([account.record_version]).any(|version| version > COUNTER_MAX) {
            return Err("record_version");
        }
        let primaries = account.live_sessions().filter(|s| s.role == Role::Primary).count();
        // The current limit may have been lowered, so check against the highest possible one.
        let companions = u32::try_from(account.sessions.len() - primaries).unwrap_or(u32::MAX);
        if primaries > 1 || companions > COMPANION_LIMIT_MAX || check_account(account).is_err() {
            return Err("sessions");
        }
        if account.live_sessions().any(|s| oversized_field(&s.device).is_some()) {
            return Err("sessions.device");
        }
        Ok(())
    }

    /// Checks that every issued `seq` has exactly one live session, tombstone or stub (I3, I4).
    fn check_ended(&self) -> Result<(), &'static str> {
        let account = &self.account;
        let mut numbers = BTreeSet::new();
        let mut ids = BTreeSet::new();
        for session in self.sessions() {
            let known = session.seq >= 1 && session.seq < account.next_session_seq;
            if !known || !numbers.insert(session.seq) || !ids.insert(session.id) {
                return Err("session.seq");
            }
            if oversized_field(&session.device).is_some() {
                return Err("tombstones.device");
            }
        }
        for stub in &self.stubs {
            let known = stub.seq >= 1 && stub.seq < account.next_session_seq;
            if !known || !numbers.insert(stub.seq) || !ids.insert(stub.session) {
                return Err("session.seq");
            }
        }
        let issued = u64::try_from(numbers.len()).unwrap_or(u64::MAX);
        // A larger value could overflow in the next disaster recovery.
        let is_bounded = account.next_session_seq <= COUNTER_MAX;
        if issued == 0 || !is_bounded || !is_complete_sequence(&numbers, account.next_session_seq) {
            return Err("next_session_seq");
        }
        // Each change adds at most one session, and ends at least one if it adds none (I5).
        let ended = u64::try_from(self.tombstones.len() + self.stubs.len()).unwrap_or(u64::MAX);
        let changes = account.set_version % INCARNATION_NUMBERS;
        if changes < issued || changes > issued + ended || account.set_version > COUNTER_MAX {
            return Err("set_version");
        }
        let stubbed: BTreeSet<_> = self.stubs.iter().map(|stub| stub.session).collect();
        let in_order = self.key_hashes.windows(2).all(|two| two[0].0 < two[1].0);
        if !in_order || !self.key_hashes.iter().all(|(_, session)| stubbed.contains(session)) {
            return Err("key_marks");
        }
        if self.tombstones.iter().any(|t| t.set_version < 2 || t.set_version > account.set_version) {
            return Err("tombstones.set_version");
        }
        let in_order = self.tombstones.windows(2).all(|two| two[0].session.seq < two[1].session.seq);
        if !in_order || !self.stubs.windows(2).all(|two| two[0].seq < two[1].seq) {
            return Err("tombstones");
        }
        Ok(())
    }

    fn check_times(&self) -> Result<(), &'static str> {
        let is_past = |s: &Session| {
            s.linked_at_ms <= self.time_ms && s.quarantine_until_ms <= self.time_ms.saturating_add(QUARANTINE_MS)
        };
        let all = self.sessions().all(is_past)
            && self.tombstones.iter().all(|tombstone| tombstone.at_ms <= self.time_ms)
            && self.account.registered_at_ms <= self.time_ms
            && self.account.locked_at_ms.is_none_or(|at_ms| at_ms <= self.time_ms);
        if all { Ok(()) } else { Err("time_ms") }
    }

    fn check_lifetimes(&self) -> Result<(), &'static str> {
        let is_valid = |session: &Session| match session.time_left_ms(self.time_ms, 0) {
            Some(left_ms) => {
                session.role == Role::Companion
                    && (1..=SESSION_LIFETIME_MS_MAX).contains(&session.lifetime_ms)
                    && left_ms <= SESSION_LIFETIME_MS_MAX
            }
            None => session.lifetime_ms == 0,
        };
        if self.sessions().all(is_valid) { Ok(()) } else { Err("expires_at_ms") }
    }

    /// Checks that each receipt matches a session linked by its ticket. A stub has no ticket id, so it matches any.
    fn check_linked(&self) -> Result<(), &'static str> {
        let linked_sessions: BTreeSet<_> = self.sessions().map(|s| (s.ticket, s.id, s.seq)).collect();
        let stubbed: BTreeSet<_> = self.stubs.iter().map(|stub| (stub.session, stub.seq)).collect();
        let is_valid = |(ticket, receipt): &(TicketId, Receipt)| {
            (linked_sessions.contains(&(Some(*ticket), receipt.session, receipt.seq))
                || stubbed.contains(&(receipt.session, receipt.seq)))
                && receipt.version_after <= self.account.set_version
        };
        let in_order = self.linked.windows(2).all(|two| two[0].0 < two[1].0);
        if in_order && self.linked.iter().all(is_valid) { Ok(()) } else { Err("linked") }
    }

    /// Converts timestamps to a clock that reads `now_ms`, preserving ages and remaining quarantine.
    pub(crate) fn rebased(mut self, now_ms: u64) -> Self {
        let rebase = TimeRebase { from_ms: self.time_ms, now_ms, idle: None };
        rebase.account(&mut self.account);
        self.tombstones.iter_mut().for_each(|tombstone| rebase.tombstone(tombstone));
        self.time_ms = now_ms;
        self
    }
}
