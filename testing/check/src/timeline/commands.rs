//! Determines which sessions a command *names*, that is, may end.
//!
//! An `unlink` or a replacing `approve` names its target. `unlink_others`, `replace_primary` and `delete` name the
//! affected sessions of one version: the call's `set_version`, or else the one before the version in the reply. Once a
//! reply shows tombstones, the command names exactly those. A refused command names none. A session exists from the
//! first reply or set that shows it, so a link whose reply was lost is protected too.

use std::collections::{BTreeMap, BTreeSet};

use crate::history::Operation;
use crate::timeline::{Op, SessionOrigin};

/// How long after its call a command such as `UnlinkOthers` can still end newly requested sessions. Without this bound,
/// one lost reply would excuse every later sibling loss. It is far longer than any request takes, because the recorder
/// can stall too.
const RESOLVED_WITHIN_US: u64 = 60_000_000;

/// The commands that can end several sessions, by request id.
///
/// A reply to one attempt applies to all attempts with that request id, including unanswered ones.
#[derive(Debug, Default)]
pub(crate) struct Commands<'a>(BTreeMap<&'a str, CommandScope<'a>>);

#[derive(Debug, Default)]
struct CommandScope<'a> {
    /// Time of the latest attempt.
    called_us: u64,
    /// The session set version that the command applied to.
    base_version: Option<u64>,
    /// The exact sessions that the command ended, if a reply lists them.
    ended: Option<BTreeSet<&'a str>>,
}

impl<'a> Commands<'a> {
    pub(crate) fn new(operations: &[Op<'a>]) -> Self {
        let mut known = BTreeMap::new();
        for op in operations {
            let (Operation::UnlinkOthers { request, .. }
            | Operation::ReplacePrimary { request, .. }
            | Operation::Delete { request, .. }) = op.op
            else {
                continue;
            };
            let known: &mut CommandScope<'a> = known.entry(request.as_str()).or_default();
            known.called_us = known.called_us.max(op.called_us);
            let Some(answer) = op.answer() else { continue };
            let ends_none = answer.tombstones.is_empty();
            let is_others = matches!(op.op, Operation::UnlinkOthers { .. });
            // A command that ended no session created no version.
            let made = u64::from(!(is_others && ends_none));
            known.base_version = answer.set_version.map(|version| version.saturating_sub(made));
            // The other commands always end a session, so a reply without tombstones just omits the list.
            let is_listed = !ends_none || is_others;
            known.ended = is_listed.then(|| answer.tombstones.iter().map(|t| t.session.as_str()).collect());
        }
        Self(known)
    }

    /// Whether `op` names `session` as one to end. `op` must not have been refused.
    pub(crate) fn names(&self, op: &Op<'_>, session: &str, origin: Option<&SessionOrigin<'_>>) -> bool {
        match op.op {
            Operation::Unlink { session: named, .. } => named == session,
            Operation::Approve { replaces: Some(named), .. } => named == session,
            Operation::UnlinkOthers { account, keep, set_version, request } => {
                keep != session && self.is_in_scope(request, *set_version, account, session, origin)
            }
            Operation::ReplacePrimary { ends: Some(named), .. } => named.iter().any(|named| named == session),
            Operation::ReplacePrimary { account, keep_companions, request, .. } => {
                let is_ended = !keep_companions || origin.is_none_or(|origin| origin.is_primary);
                is_ended && self.is_in_scope(request, None, account, session, origin)
            }
            Operation::Delete { account, request } => self.is_in_scope(request, None, account, session, origin),
            _ => false,
        }
    }

    /// Whether the session may have been in the set that the command applied to.
    fn is_in_scope(
        &self,
        request: &str,
        set_version: Option<u64>,
        account: &str,
        session: &str,
        origin: Option<&SessionOrigin<'_>>,
    ) -> bool {
        let known = self.0.get(request);
        if let Some(ended) = known.and_then(|known| known.ended.as_ref()) {
            return ended.contains(session);
        }
        let base_version = set_version.or_else(|| known.and_then(|known| known.base_version));
        let Some(origin) = origin else { return true };
        if known.is_some_and(|known| origin.requested_us > known.called_us + RESOLVED_WITHIN_US) {
            return false;
        }
        // A session linked after the command's base version is not named.
        origin.account == account
            && !matches!((base_version, origin.version), (Some(of), Some(created)) if created > of)
    }
}

#[cfg(test)]
mod tests {
    use crate::history::{Answer, Operation};
    use crate::tests::history_builder::HistoryBuilder;
    use crate::timeline::Timeline;

    fn replace_primary(keep_companions: bool, ends: Option<Vec<String>>) -> Operation {
        let account = "a".into();
        let device_key = "k9".into();
        let request = "r9".into();
        Operation::ReplacePrimary { account, device_key, keep_companions, request, ends }
    }

    #[track_caller]
    fn named(history: &HistoryBuilder) -> Vec<&'static str> {
        let timeline = Timeline::new(&history.events).unwrap();
        let last = timeline.operations.last().unwrap();
        ["s1", "s2", "s3"].into_iter().filter(|session| timeline.names(last, session)).collect()
    }

    #[test]
    fn replace_primary_names_companions_unless_kept() {
        let called = |op| {
            let mut history = HistoryBuilder::base();
            history.call("operator", op);
            history
        };
        assert_eq!(named(&called(replace_primary(true, None))), ["s1"]);
        assert_eq!(named(&called(replace_primary(false, None))), ["s1", "s2", "s3"]);
        assert_eq!(named(&called(replace_primary(false, Some(vec!["s1".into(), "s3".into()])))), ["s1", "s3"]);
    }

    #[test]
    fn reply_lists_the_exact_sessions() {
        let mut history = HistoryBuilder::base();
        let answer =
            Answer { session: Some("s4".into()), ..HistoryBuilder::ended(&[("s1", "r9", 4), ("s2", "r9", 4)]) };
        history.ok("operator", replace_primary(false, None), answer);
        assert_eq!(named(&history), ["s1", "s2"]);
    }

    #[test]
    fn delete_names_all_sessions() {
        let mut history = HistoryBuilder::base();
        history.call("operator", Operation::Delete { account: "a".into(), request: "r9".into() });
        assert_eq!(named(&history), ["s1", "s2", "s3"]);
        history.call("operator", Operation::Delete { account: "b".into(), request: "r9".into() });
        assert_eq!(named(&history), Vec::<&str>::new());
    }

    #[test]
    fn unanswered_command_does_not_name_much_later_links() {
        let mut history = HistoryBuilder::base();
        history.unanswered("phone", HistoryBuilder::unlink_others("s1", "r9", None));
        let named = |history: &HistoryBuilder| {
            let timeline = Timeline::new(&history.events).unwrap();
            let of = |op: &&crate::timeline::Op<'_>| matches!(op.op, Operation::UnlinkOthers { .. });
            let others = timeline.operations.iter().find(of).unwrap();
            ["s3", "s4"].map(|session| timeline.names(others, session))
        };
        let before = history.events.len();
        history.link_s4("k4");
        assert_eq!(named(&history), [true, true], "the command may have seen the new session");
        history.events[before..].iter_mut().for_each(|event| event.at_us += super::RESOLVED_WITHIN_US + 100);
        assert_eq!(named(&history), [true, false]);
    }

    #[test]
    fn lock_and_key_rotation_name_no_session() {
        let mut history = HistoryBuilder::base();
        history.call("operator", Operation::Lock { account: "a".into(), request: "r9".into() });
        assert_eq!(named(&history), Vec::<&str>::new());
        let account = "a".into();
        let session = "s2".into();
        history.call("web2", Operation::RotateKey { account, session, device_key: "k9".into(), request: "r8".into() });
        assert_eq!(named(&history), Vec::<&str>::new());
    }
}
