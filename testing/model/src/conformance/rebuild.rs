//! Checks a cluster that was rebuilt from a backup or from surviving disks. It may be behind, but everything in it must
//! be a state that once existed, field by field, with only the changes that a disaster recovery makes (I24, I34).

use std::collections::{BTreeMap, BTreeSet};

use kindred_core::id::ShardId;
use kindred_core::model::{DirectoryEntry, DirectoryState};

use super::abstraction::{self, Access, State, access};
use super::difference::require_equal;
use super::times::{Kind, Times as _};
use super::{Conformance, Mismatch, Position, RealShard, Version};
use crate::spec::{Account, Pairing, Status, Subject, Timeout, deletion_before};

type Shards = BTreeMap<ShardId, RealShard>;

/// Where a rebuilt cluster came from.
pub struct Source<'a> {
    /// The incarnations that it has advanced.
    pub incarnations: u64,
    /// Whether the rebuilt cluster must reflect the entry at this position.
    pub includes: &'a dyn Fn(Position) -> bool,
    /// The shards as a disaster recovery found them, which may be with entries that were never committed. Empty for a
    /// backup, from which no account may be missing.
    pub survivors: &'a Shards,
}

impl Conformance {
    pub fn check_rebuilt(&self, rebuilt: &Shards, source: &Source<'_>) -> Result<(), Mismatch> {
        let stored = rebuilt.values().flat_map(|real| real.memory.records.keys()).filter_map(abstraction::subject_of);
        for subject in stored.chain(self.history.keys().cloned()).collect::<BTreeSet<_>>() {
            let result = self.check_subject(rebuilt, source, &subject);
            result.map_err(|text| Mismatch { subject: Some(subject), text })?;
        }
        Ok(())
    }

    /// Continues from a rebuilt cluster, whose earlier history no longer counts.
    pub fn restart(&mut self, rebuilt: Shards, at_us: u64) {
        self.model.accounts.clear();
        self.model.pairings.clear();
        self.model.directory.clear();
        self.model.unannounced_stalls.clear();
        let model = std::mem::take(&mut self.model);
        let move_requests = std::mem::take(&mut self.move_requests);
        *self = Self { model, move_requests, ..Self::default() };
        for (shard, real) in rebuilt {
            self.load(Position { shard, log_index: 0, at_us }, real);
        }
    }

    fn check_subject(&self, rebuilt: &Shards, source: &Source<'_>, subject: &Subject) -> Result<(), String> {
        let history = self.history(subject);
        let oldest = history.iter().rposition(|version| (source.includes)(version.since));
        let allowed = &history[oldest.unwrap_or(0)..];
        let (shard, found) = match &self.served(rebuilt, subject)[..] {
            [] => {
                // A disaster recovery loses a subject that one shard has given up and the next has not received.
                let has_moved =
                    !source.survivors.is_empty() && allowed.iter().any(|it| it.since.shard != allowed[0].since.shard);
                let is_removed = self.is_removed_by_survivors(source.survivors, subject);
                let may_be_absent =
                    oldest.is_none() || has_moved || is_removed || allowed.iter().any(|it| !it.state.exists());
                return if may_be_absent { Ok(()) } else { Err("no shard serves it".into()) };
            }
            [one] => one.clone(),
            [(one, _), (other, _), ..] => return Err(format!("shards {one} and {other} both serve it")),
        };
        if access(&rebuilt[&shard].memory, subject) != Access::Write {
            return Err(format!("shard {shard} does not accept writes to it"));
        }
        if let State::Account(account) = &found
            && account.status != Status::Unregistered
        {
            self.check_route(rebuilt, shard, account)?;
        }
        let versions = allowed.iter().map(|Version { since, state }| (since.shard, state.clone()));
        let candidates: Vec<_> = versions.chain(self.served(source.survivors, subject)).collect();
        let mut first_difference = None;
        for (from, candidate) in candidates.iter().rev().filter(|(_, state)| state.exists()) {
            for was_repairing in [false, true] {
                match differing(candidate, &found, source.incarnations, was_repairing, *from == shard) {
                    None => return Ok(()),
                    Some(states) => _ = first_difference.get_or_insert(states),
                }
            }
        }
        // Describing a difference costs far more than finding it.
        let text = first_difference.and_then(|[expected, found]| require_equal("state", &expected, &found).err());
        Err(format!("it is in no state that it may be in; of the latest, {}", text.unwrap_or_default()))
    }

    /// Whether it is a ticket that a surviving log has removed on time, with an entry that no replica had applied.
    fn is_removed_by_survivors(&self, survivors: &Shards, subject: &Subject) -> bool {
        let (Subject::Ticket(id), Some(real)) = (subject, self.owners.get(subject).and_then(|it| survivors.get(it)))
        else {
            return false;
        };
        let now_ms = abstraction::shard(real).clock.now_ms;
        let is_due = |pairing: &Pairing| pairing.due(now_ms).iter().any(|it| matches!(it, Timeout::TicketIsRemoved));
        self.model.pairings.get(id).is_some_and(is_due) && self.served(survivors, subject).is_empty()
    }

    /// The directory must lead to every account, and reserve the id of a deleted one.
    fn check_route(&self, rebuilt: &Shards, shard: ShardId, account: &Account) -> Result<(), String> {
        let entries = self.served(rebuilt, &Subject::Directory(account.id.clone()));
        let [(_, State::Directory(Some(DirectoryEntry { claim, home, state, .. })))] = &entries[..] else {
            return Err("it has no directory entry".into());
        };
        let is_routed = match state {
            DirectoryState::Home { .. } => {
                account.status == Status::Live && (*claim, *home) == (account.claim, account.home)
            }
            DirectoryState::Deleted => account.status != Status::Live,
            DirectoryState::Unclaimed | DirectoryState::Claimed | DirectoryState::Lost => false,
        };
        let is_home = *home == rebuilt[&shard].region;
        if is_routed && is_home { Ok(()) } else { Err(format!("it is in shard {shard}, but its entry is {entries:?}")) }
    }

    /// Each shard that has the subject, with its state there.
    fn served(&self, shards: &Shards, subject: &Subject) -> Vec<(ShardId, State)> {
        let owners = shards.iter().filter(|(_, real)| access(&real.memory, subject) != Access::None);
        let states = owners.map(|(id, real)| (*id, State::read(&real.memory, subject, &self.move_requests)));
        states.filter(|(_, state)| state.exists()).collect()
    }
}

/// The expected state and the found one, without what a rebuild may change, unless they are equal.
fn differing(
    before: &State,
    found: &State,
    incarnations: u64,
    was_repairing: bool,
    has_clock: bool,
) -> Option<[State; 2]> {
    let mut expected = before.clone();
    let mut found = found.clone();
    match (&mut expected, &found) {
        (State::Directory(Some(expected)), State::Directory(Some(found))) if may_rewrite(expected, found) => {
            expected.clone_from(found);
        }
        (State::Directory(Some(expected)), State::Directory(Some(found))) => expected.home = found.home,
        (State::Account(expected), State::Account(found)) => match (expected.status, found.status) {
            // The deletion was lost, and was repeated because the directory knew of it.
            (Status::Deleted(lost), Status::Deleted(repeated)) if lost.log_index < repeated.log_index => return None,
            _ => {
                let recovered = expected.after_disaster_recovery(incarnations, was_repairing);
                **expected = Account { home: found.home, home_epoch: found.home_epoch, ..recovered };
            }
        },
        _ => {}
    }
    for state in [&mut expected, &mut found] {
        // A migration that the rebuild completes converts timestamps, and excuses silence.
        if has_clock { state.erase(Kind::LastHeard) } else { state.erase_times() }
    }
    (expected != found).then_some([expected, found])
}

/// Entries are rewritten to fit the accounts, but never so that an account which was deleted is live again (I9, I43).
fn may_rewrite(before: &DirectoryEntry, after: &DirectoryEntry) -> bool {
    let [earlier, later] = [before, after].map(|entry| deletion_before(entry.claim));
    match after.state {
        _ if later > earlier => true,
        DirectoryState::Home { .. } if later < earlier => false,
        // The claim of a later account that was lost is dropped.
        DirectoryState::Deleted if later < earlier => true,
        _ => before.state != DirectoryState::Deleted,
    }
}
