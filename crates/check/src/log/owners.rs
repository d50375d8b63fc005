//! Accounts that move from shard to shard: one shard has an account under one home_epoch, the set goes on from where the last home
//! left it, and what has ended there has ended here (I16, I3, I5).

use std::collections::BTreeMap;

use super::{Applied, HOME, LAW, ids};
use crate::history::Tombstone;

type Wrong = (&'static str, String);

/// What is known of an account in whatever shard it lives.
#[derive(Debug, Default)]
pub(super) struct Owner {
    /// The highest home_epoch that was seen, and the shard that has the account under it.
    home: (u64, u32),
    /// As it was there last.
    last: Applied,
    /// The last version in each shard that had it before.
    left_at: BTreeMap<u32, u64>,
}

impl Owner {
    /// The next state of it that some replica was the first to have.
    pub(super) fn see(&mut self, applied: &Applied) -> Vec<Wrong> {
        let (epoch, shard) = self.home;
        let is_known = self.last.log_index > 0;
        if !is_known || shard == applied.shard {
            let is_gone = is_known && applied.is_away;
            if !is_gone {
                self.home = (epoch.max(applied.home_epoch), applied.shard);
                self.last = applied.clone();
            }
            return is_gone.then(|| (HOME, "it left, and lives nowhere else".to_owned())).into_iter().collect();
        }
        if applied.is_away {
            return Vec::new();
        }
        if applied.home_epoch > epoch || (applied.is_brought && applied.home_epoch == epoch) {
            let wrong = came(&self.last, applied);
            self.left_at.insert(shard, self.last.set_version);
            self.home = (applied.home_epoch, applied.shard);
            self.last = applied.clone();
            return wrong;
        }
        let here = applied.home_epoch;
        if here == epoch {
            return vec![(HOME, format!("shard {shard} has it too, under the same home_epoch {epoch} (I16)"))];
        }
        // The old home still has it for a moment, and answers nobody; its slot may move meanwhile.
        if applied.is_brought && self.left_at.values().any(|version| *version == applied.set_version) {
            self.left_at.insert(applied.shard, applied.set_version);
        }
        let stays = self.left_at.get(&applied.shard) == Some(&applied.set_version);
        let text = format!(
            "version {} under home_epoch {here}, and shard {shard} has it under {epoch} (I16)",
            applied.set_version
        );
        (!stays).then_some((HOME, text)).into_iter().collect()
    }
}

/// A shard has it that did not have it before: it is what it was.
fn came(before: &Applied, after: &Applied) -> Vec<Wrong> {
    let mut wrong = Vec::new();
    let seqs =
        |applied: &Applied| applied.sessions.iter().map(|live| (live.id.clone(), live.seq)).collect::<BTreeMap<_, _>>();
    if (before.set_version, seqs(before)) != (after.set_version, seqs(after)) {
        let (left, came) = (ids(before), ids(after));
        let text = format!(
            "version {} with {left:?} left shard {}, and version {} with {came:?} came (I5)",
            before.set_version, before.shard, after.set_version
        );
        wrong.push((HOME, text));
    }
    let now: BTreeMap<&str, &Tombstone> = after.tombstones.iter().map(|t| (t.session.as_str(), t)).collect();
    for tombstone in &before.tombstones {
        if !now.get(tombstone.session.as_str()).is_some_and(|other| tombstone.agrees(other)) {
            wrong.push((LAW, format!("the tombstone of {} did not come along (I3)", tombstone.session)));
        }
    }
    wrong
}
