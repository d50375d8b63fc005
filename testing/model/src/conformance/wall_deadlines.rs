//! An outage does not extend a lifetime: a Tick ends each session whose time has passed on the wall clock (I51).

use std::collections::{BTreeMap, BTreeSet};

use kindred_core::id::{AccountId, SessionId, ShardId};
use kindred_core::limits::TICK_EXPIRIES_MAX;
use kindred_core::state::{Change, Key, Record};
use kindred_core::state_machine::command::{Command, Entry};
use kindred_core::state_machine::memory::Memory;

use super::abstraction::{Access, access};
use crate::spec::Subject;

/// The sessions that each shard has added at cluster version 5, by their end on the wall clock.
#[derive(Clone, Debug, Default)]
pub(super) struct WallDeadlines(BTreeMap<ShardId, BTreeSet<(u64, AccountId, SessionId)>>);

impl WallDeadlines {
    /// A session is judged once, by the first Tick that finds it due. One that is migrating then is let off.
    pub(super) fn check(
        &mut self,
        shard: ShardId,
        before: &Memory,
        entry: &Entry,
        changes: &[Change],
    ) -> Result<(), String> {
        let deadlines = self.0.entry(shard).or_default();
        let tick = entry.commands.iter().position(|it| it.command == Command::Tick);
        let due: Vec<_> =
            deadlines.extract_if(.., |(end_ms, ..)| tick.is_some() && *end_ms <= entry.steady_wall_ms).collect();
        let ended = changes.iter().filter(|(key, _)| matches!(key, Key::Tombstone(..) | Key::Stub(..))).count();
        for (_, id, session) in due.into_iter().filter(|_| tick == Some(0) && ended < TICK_EXPIRIES_MAX) {
            let key = Key::Account(id.clone());
            let after =
                changes.iter().find(|(it, _)| *it == key).map_or(before.records.get(&key), |(_, it)| it.as_ref());
            let is_live = matches!(after, Some(Record::Account(account)) if account.session(&session).is_some());
            if is_live && access(before, &Subject::Account(id)) == Access::Write {
                return Err(format!("session {session} is live, although its lifetime has passed on the wall clock"));
            }
        }
        for change in changes.iter().filter(|_| entry.has_removal_rules) {
            if let (Key::Change(id, _), Some(Record::Change(change))) = change {
                let added = change.added.iter().filter(|it| it.linked_wall_ms == entry.wall_ms);
                deadlines.extend(added.filter_map(|it| Some((it.expires_wall_ms()?, id.clone(), it.id))));
            }
        }
        Ok(())
    }
}
