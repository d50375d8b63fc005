//! Replays account watches to derive the session set after each event and to find gaps.

use std::collections::BTreeMap;

use crate::history::{Operation, SetMember, Tombstone, WatchEvent};
use crate::timeline::{Op, Position};

#[derive(Debug)]
pub(crate) struct View {
    /// Index of the operation that delivered the last event.
    pub(crate) op: usize,
    pub(crate) done: Position,
    pub(crate) version: u64,
    /// The live sessions, sorted by id.
    pub(crate) sessions: Vec<SetMember>,
}

/// A watch event that does not follow from the earlier ones.
#[derive(Debug)]
pub struct Gap {
    /// Index of the operation that delivered the event.
    pub op: usize,
    pub text: String,
}

#[derive(Default)]
struct Watcher {
    version: u64,
    /// The session set derived so far; `None` if the watch started midway or had a gap.
    set: Option<BTreeMap<String, SetMember>>,
    is_deleted: bool,
}

/// Replays every client's watches in order of delivery.
pub(crate) fn replay<'a>(operations: &[Op<'a>]) -> (BTreeMap<&'a str, Vec<View>>, Vec<Gap>) {
    let mut views: BTreeMap<&str, Vec<View>> = BTreeMap::new();
    let mut gaps = Vec::new();
    let mut watchers: BTreeMap<(&str, &str), Watcher> = BTreeMap::new();
    let replies = operations.iter().enumerate().filter_map(|(index, op)| match op.op {
        Operation::Watch { account, from } => Some((op.done?, index, account.as_str(), *from)),
        _ => None,
    });
    let mut replies: Vec<_> = replies.collect();
    replies.sort_unstable();
    for (done, index, account, from) in replies {
        let Some(answer) = operations[index].answer() else { continue };
        let watcher = watchers.entry((operations[index].client, account)).or_default();
        watcher.resume(from);
        for step in &answer.told {
            if let Err(text) = watcher.apply(step) {
                gaps.push(Gap { op: index, text });
            }
            if let Some(set) = watcher.set.as_ref().filter(|_| !matches!(step, WatchEvent::Same { .. })) {
                let sessions = set.values().cloned().collect();
                views.entry(account).or_default().push(View { op: index, done, version: watcher.version, sessions });
            }
        }
    }
    (views, gaps)
}

impl Watcher {
    /// Resumes at version `from`. The set is unknown unless that is 0 or the last delivered version.
    fn resume(&mut self, from: u64) {
        if from == 0 {
            *self = Self { set: Some(BTreeMap::new()), ..Self::default() };
        } else if from != self.version {
            *self = Self { version: from, ..Self::default() };
        }
    }

    fn apply(&mut self, step: &WatchEvent) -> Result<(), String> {
        let previous = self.version;
        let version = step.set_version();
        // A resumed watch may repeat the deletion.
        if self.is_deleted && matches!(step, WatchEvent::Deleted { .. }) && version == previous {
            return Ok(());
        }
        if self.is_deleted {
            return Err(format!("version {version} arrived after the account was deleted"));
        }
        match step {
            WatchEvent::Snapshot { sessions, .. } => {
                self.version = version;
                self.set = Some(sessions.iter().map(|member| (member.id.clone(), member.clone())).collect());
            }
            WatchEvent::Change { added, ended, .. } => {
                self.version = version;
                if version != previous.saturating_add(1) {
                    self.set = None;
                    return Err(format!("version {version} arrived after version {previous}"));
                }
                return self.apply_change(added, ended);
            }
            WatchEvent::Same { .. } if version != previous => {
                return Err(format!(
                    "heartbeat reports version {version}, but the last delivered version was {previous}"
                ));
            }
            WatchEvent::Same { .. } => {}
            WatchEvent::Deleted { .. } => {
                (self.version, self.set, self.is_deleted) = (version, Some(BTreeMap::new()), true);
            }
        }
        if version < previous {
            return Err(format!("version {version} arrived after version {previous}"));
        }
        Ok(())
    }

    fn apply_change(&mut self, added: &[SetMember], ended: &[Tombstone]) -> Result<(), String> {
        let version = self.version;
        if let Some(other) = ended.iter().find(|t| t.set_version != version && !t.is_stub()) {
            return Err(format!("the change to version {version} has a tombstone with version {}", other.set_version));
        }
        let Some(set) = &mut self.set else { return Ok(()) };
        for tombstone in ended {
            if set.remove(&tombstone.session).is_none() {
                return Err(format!(
                    "session {} ended at version {version}, but was not in the set",
                    tombstone.session
                ));
            }
        }
        for member in added {
            if set.insert(member.id.clone(), member.clone()).is_some() {
                return Err(format!(
                    "session {} was added at version {version}, but was already in the set",
                    member.id
                ));
            }
        }
        if added.is_empty() && ended.is_empty() {
            return Err(format!("the change to version {version} is empty"));
        }
        Ok(())
    }
}
