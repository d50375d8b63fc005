//! No handoff command changes a session set (I12).
//!
//! An entry may hold other commands too, so the set may change by the sessions that those link or name.

use super::{AppliedState, ids};

pub const NAME: &str = "handoff_isolation";

/// Checks one account before and after an entry.
pub(super) fn step(before: &AppliedState, after: &AppliedState) -> Option<String> {
    if !after.has_handoff_command || before.is_moved_out || after.is_moved_out {
        return None;
    }
    let is_explained = |session: &&str| after.linked.iter().chain(&after.named).any(|named| named == session);
    let changed: Vec<_> =
        ids(before).symmetric_difference(&ids(after)).copied().filter(|id| !is_explained(id)).collect();
    if !changed.is_empty() {
        return Some(format!("a handoff command added or ended sessions {changed:?} (I12)"));
    }
    let is_alone = after.linked.is_empty() && after.named.is_empty();
    (is_alone && before.set_version != after.set_version)
        .then(|| format!("a handoff command changed version {} to {} (I12)", before.set_version, after.set_version))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::LiveSession;

    fn state(set_version: u64, sessions: &[&str]) -> AppliedState {
        let sessions = sessions.iter().map(|id| LiveSession { id: (*id).into(), ..LiveSession::default() }).collect();
        AppliedState { set_version, sessions, has_handoff_command: true, ..AppliedState::default() }
    }

    #[test]
    fn only_other_commands_of_the_entry_may_change_the_set() {
        let (before, shrunk) = (state(2, &["s1", "s2"]), state(3, &["s1"]));
        assert_eq!(step(&before, &before), None);
        assert!(step(&before, &shrunk).unwrap().contains("s2"));
        assert!(step(&before, &state(3, &["s1", "s2"])).unwrap().contains("version 2 to 3"));
        assert_eq!(step(&before, &AppliedState { named: vec!["s2".into()], ..shrunk }), None);
    }
}
