//! Every replica writes the same bytes for an entry as the copy of the shard that the reference model has checked. It
//! also has the same records as that copy after a snapshot, and at the end of the run (I14).

use std::collections::BTreeMap;

use kindred_core::id::ShardId;
use kindred_store::keys;

use crate::world::applied::{Records, Writes};

pub const RULE: &str = "replicas_differ";

/// A shard's log, as the effects of its entries.
#[derive(Default)]
pub struct ShardLog {
    /// The state from which the log starts. It is empty unless a disaster recovery made it.
    base: Records,
    base_index: u64,
    /// By log index, the term and the writes.
    entries: BTreeMap<u64, (u64, Writes)>,
}

pub type ShardLogs = BTreeMap<ShardId, ShardLog>;

impl ShardLog {
    pub fn starting_at(base_index: u64, base: Records) -> Self {
        Self { base, base_index, entries: BTreeMap::new() }
    }

    /// Whether the index is from before the latest disaster recovery.
    pub fn is_obsolete(&self, log_index: u64) -> bool {
        log_index < self.base_index
    }

    pub fn is_new(&self, log_index: u64) -> bool {
        log_index > self.entries.last_key_value().map_or(self.base_index, |(last, _)| *last)
    }

    /// The term of the latest entry.
    pub fn term(&self) -> Option<u64> {
        self.entries.last_key_value().map(|(_, (term, _))| *term)
    }

    pub fn push(&mut self, log_index: u64, term: u64, writes: Writes) {
        self.entries.insert(log_index, (term, writes));
    }

    pub fn check_entry(&self, log_index: u64, term: u64, writes: &Writes) -> Result<(), String> {
        match self.entries.get(&log_index) {
            Some((known, _)) if *known != term => Err(format!("applied an entry of term {term}, not {known}")),
            Some((_, expected)) if expected == writes => Ok(()),
            None if writes.is_empty() => Ok(()),
            known => {
                let expected = known.map_or(&[][..], |(_, expected)| expected);
                let extra = writes.iter().filter(|write| !expected.contains(write));
                let missing = expected.iter().filter(|write| !writes.contains(write));
                Err(format!(
                    "wrote a different {}",
                    extra.chain(missing).next().map_or("order".into(), |it| name(&it.0))
                ))
            }
        }
    }

    /// `may_lack` names the records that a fault has removed from some replica.
    pub fn check_state(&self, log_index: u64, found: &Records, may_lack: impl Fn(&[u8]) -> bool) -> Result<(), String> {
        let mut expected = self.base.clone();
        for (key, value) in self.entries.range(..=log_index).flat_map(|(_, (_, writes))| writes) {
            match value {
                Some(value) => expected.insert(key.clone(), value.clone()),
                None => expected.remove(key),
            };
        }
        if let Some(key) = expected.keys().find(|key| !found.contains_key(*key) && !may_lack(key)) {
            return Err(format!("lacks {}", name(key)));
        }
        match found.iter().find(|(key, value)| expected.get(*key) != Some(value)) {
            Some((key, _)) => Err(format!("has a different {}", name(key))),
            None => Ok(()),
        }
    }
}

fn name(key: &[u8]) -> String {
    keys::parse_record(key).map_or_else(|_| format!("record {key:?}"), |key| format!("{key:?}"))
}
