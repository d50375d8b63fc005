//! Checks migrations between shards: one shard owns an account per `home_epoch`, and the session set and tombstones
//! arrive unchanged (I16, I3, I5).

use std::collections::BTreeMap;

use super::{AppliedState, HOME, INVARIANTS, Problem, ids};
use crate::history::Tombstone;

#[derive(Debug, Default)]
pub(super) struct Owner {
    /// The highest `home_epoch` seen, and the shard that owns the account in it.
    home: (u64, u32),
    /// The account's latest state in the shard that owns it.
    last: AppliedState,
    /// The account's last version in each shard that formerly owned it.
    left_at: BTreeMap<u32, u64>,
    /// The latest copy of a slot migration. It takes over once its shard uses it or the owner deletes the original.
    staged: Option<AppliedState>,
    /// The owner has written the account since that copy, which is allowed only after an abort.
    is_staged_outdated: bool,
}

impl Owner {
    /// Checks that a newly reported state leaves the account with exactly one owning shard, and tracks that owner.
    pub(super) fn observe(&mut self, applied: &AppliedState) -> Vec<Problem> {
        let (epoch, shard) = self.home;
        if self.last.log_index > 0 && applied.shard != shard && applied.is_slot_import && applied.home_epoch == epoch {
            (self.staged, self.is_staged_outdated) = (Some(applied.clone()), false);
            // A batch can arrive after an abort, when the owner has gone on. Such a copy must never take over.
            let is_late = applied.set_version < self.last.set_version;
            return if is_late { Vec::new() } else { check_arrival(&self.last, applied) };
        }
        let Some(staged) = self.staged.take() else { return self.observe_owned(applied) };
        if applied.shard == staged.shard && applied.is_moved_out {
            return Vec::new();
        }
        if applied.shard == staged.shard && applied.is_unowned {
            let text = format!("shard {} changed the account without owning its slot (I16)", applied.shard);
            let problem = (applied.set_version != staged.set_version).then_some((HOME, text));
            self.staged = Some(staged);
            return problem.into_iter().collect();
        }
        // Nothing shows whether the copy's shard or the owner has sent the account to another region.
        if applied.home_epoch > epoch {
            self.left_at.insert(staged.shard, staged.set_version);
            return self.observe_owned(applied);
        }
        if applied.shard == staged.shard || (applied.shard == shard && applied.is_moved_out) {
            let mut problems = self.hand_over(&staged);
            let text = format!("shard {shard} wrote the account after it was copied to shard {} (I16)", staged.shard);
            problems.extend(self.is_staged_outdated.then_some((HOME, text)));
            problems.extend(self.observe_owned(applied));
            return problems;
        }
        self.is_staged_outdated |= applied.shard == shard;
        self.staged = Some(staged);
        self.observe_owned(applied)
    }

    fn hand_over(&mut self, arrived: &AppliedState) -> Vec<Problem> {
        let problems = check_arrival(&self.last, arrived);
        self.left_at.insert(self.home.1, self.last.set_version);
        self.home = (arrived.home_epoch, arrived.shard);
        self.last = arrived.clone();
        problems
    }

    /// Checks a state that is not the copy of a slot migration.
    fn observe_owned(&mut self, applied: &AppliedState) -> Vec<Problem> {
        let (epoch, shard) = self.home;
        let is_known = self.last.log_index > 0;
        if !is_known || shard == applied.shard {
            let is_gone = is_known && applied.is_moved_out;
            if !is_gone {
                self.home = (epoch.max(applied.home_epoch), applied.shard);
                self.last = applied.clone();
            }
            return is_gone
                .then(|| (HOME, "the account left its shard before another shard had it".to_owned()))
                .into_iter()
                .collect();
        }
        if applied.is_moved_out {
            return Vec::new();
        }
        if applied.home_epoch > epoch {
            return self.hand_over(applied);
        }
        let here = applied.home_epoch;
        if here == epoch {
            return vec![(HOME, format!("shard {shard} also owns the account at home_epoch {epoch} (I16)"))];
        }
        // The former owner briefly keeps a copy that it does not serve. The copy's slot may move in that time.
        if applied.is_slot_import && self.left_at.values().any(|version| *version == applied.set_version) {
            self.left_at.insert(applied.shard, applied.set_version);
        }
        let stays = self.left_at.get(&applied.shard) == Some(&applied.set_version);
        let text = format!(
            "the account has version {} at home_epoch {here}, but shard {shard} owns it at home_epoch {epoch} (I16)",
            applied.set_version
        );
        (!stays).then_some((HOME, text)).into_iter().collect()
    }
}

/// Checks that an account arrives in a shard unchanged.
fn check_arrival(before: &AppliedState, after: &AppliedState) -> Vec<Problem> {
    let mut problems = Vec::new();
    let seqs = |applied: &AppliedState| {
        applied.sessions.iter().map(|live| (live.id.clone(), live.seq)).collect::<BTreeMap<_, _>>()
    };
    if (before.set_version, seqs(before)) != (after.set_version, seqs(after)) {
        let (left, arrived) = (ids(before), ids(after));
        let text = format!(
            "version {} with {left:?} left shard {}, but version {} with {arrived:?} arrived (I5)",
            before.set_version, before.shard, after.set_version
        );
        problems.push((HOME, text));
    }
    let now: BTreeMap<&str, &Tombstone> = after.tombstones.iter().map(|t| (t.session.as_str(), t)).collect();
    for tombstone in &before.tombstones {
        if !now.get(tombstone.session.as_str()).is_some_and(|other| tombstone.agrees(other)) {
            let text = format!("the tombstone of {} was lost or changed in the migration (I3)", tombstone.session);
            problems.push((INVARIANTS, text));
        }
    }
    problems
}
