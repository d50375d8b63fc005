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

use std::collections::BTreeSet;

use crate::account::join::latest_sign_out;
use crate::account::name;
use crate::cluster::version::ClusterVersion;
use crate::crypto::canonical::Canonical;
use crate::disaster_recovery::incarnation::is_complete_sequence;
use crate::id::{ClaimId, Digest, RegionIndex, RequestId, SessionId, TicketId};
use crate::invariants::check_account;
use crate::limits::{
    BUNDLE_BYTES_MAX, BUNDLE_RECORDS_MAX, COMPANION_LIMIT_MAX, COMPANION_LIMIT_MIN, COUNTER_MAX, INCARNATION_NUMBERS,
    QUARANTINE_MS, SESSION_LIFETIME_MS_MAX,
};
use crate::migration::time_rebase::TimeRebase;
use crate::model::{Account, Receipt, Role, Session, Stub, Tombstone, oversized_field};
use crate::state::{HistoryPiece, Key, PieceSet, Record};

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
