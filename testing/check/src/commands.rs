//! Determines which sessions a command names, that is, may end. See `docs/testing/history-format.md`.

use std::collections::{BTreeMap, BTreeSet};

use crate::history::Operation;
use crate::timeline::{Birth, Op};

/// A node resolves "all other sessions" within this time or not at all, so the command does not name sessions requested
/// later. Without this bound, one lost reply would excuse every later sibling loss. It is far longer than any request
/// takes, because the recorder can stall too.
const FINDS_OUT_WITHIN_US: u64 = 60_000_000;

/// The commands that name several sessions, by request id.
///
/// A reply to one attempt applies to all attempts with that request id, including unanswered ones.
#[derive(Debug, Default)]
pub(crate) struct Commands<'a>(BTreeMap<&'a str, Known<'a>>);

#[derive(Debug, Default)]
struct Known<'a> {
    /// Time of the latest attempt.
    called_us: u64,
    /// The version whose sessions it names: the one before the version it created.
    about: Option<u64>,
    /// The exact sessions that it ended, if a reply lists them.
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
            let known: &mut Known<'a> = known.entry(request.as_str()).or_default();
            known.called_us = known.called_us.max(op.called_us);
            let Some(answer) = op.answer() else { continue };
            let ends_nobody = answer.tombstones.is_empty();
            let is_others = matches!(op.op, Operation::UnlinkOthers { .. });
            // A command that ended no session created no version.
            let made = u64::from(!(is_others && ends_nobody));
            known.about = answer.set_version.map(|version| version.saturating_sub(made));
            // The other commands always end a session, so a reply without tombstones just omits the list.
            let is_told = !ends_nobody || is_others;
            known.ended = is_told.then(|| answer.tombstones.iter().map(|t| t.session.as_str()).collect());
        }
        Self(known)
    }

    /// Whether `op`, which was not refused, names `session`.
    pub(crate) fn names(&self, op: &Op<'_>, session: &str, birth: Option<&Birth<'_>>) -> bool {
        match op.op {
            Operation::Unlink { session: named, .. } => named == session,
            Operation::Approve { replaces: Some(named), .. } => named == session,
            Operation::UnlinkOthers { account, keep, set_version, request } => {
                keep != session && self.is_among(request, *set_version, account, (session, birth))
            }
            Operation::ReplacePrimary { ends: Some(named), .. } => named.iter().any(|named| named == session),
            Operation::ReplacePrimary { account, keep_companions, request, .. } => {
                let goes = !keep_companions || birth.is_none_or(|birth| birth.is_primary);
                goes && self.is_among(request, None, account, (session, birth))
            }
            Operation::Delete { account, request } => self.is_among(request, None, account, (session, birth)),
            _ => false,
        }
    }

    /// Whether the session may have been in the set that the command applied to.
    fn is_among(
        &self,
        request: &str,
        set_version: Option<u64>,
        account: &str,
        (session, birth): (&str, Option<&Birth<'_>>),
    ) -> bool {
        let known = self.0.get(request);
        if let Some(ended) = known.and_then(|known| known.ended.as_ref()) {
            return ended.contains(session);
        }
        let about = set_version.or_else(|| known.and_then(|known| known.about));
        let Some(birth) = birth else { return true };
        if known.is_some_and(|known| birth.asked_us > known.called_us + FINDS_OUT_WITHIN_US) {
            return false;
        }
        // A session linked after the command's base version is not named.
        birth.account == account && !matches!((about, birth.version), (Some(of), Some(born)) if born > of)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use crate::history::{Answer, Operation};
    use crate::story::Story;
    use crate::timeline::Timeline;

    fn replace_primary(keep_companions: bool, ends: Option<Vec<String>>) -> Operation {
        let (account, device_key, request) = ("a".into(), "k9".into(), "r9".into());
        Operation::ReplacePrimary { account, device_key, keep_companions, request, ends }
    }

    #[track_caller]
    fn named(story: &Story) -> Vec<&'static str> {
        let timeline = Timeline::new(&story.events).unwrap();
        let last = timeline.operations.last().unwrap();
        ["s1", "s2", "s3"].into_iter().filter(|session| timeline.names(last, session)).collect()
    }

    #[test]
    fn another_phone_names_the_primary_and_companions_only_if_they_are_not_kept() {
        let called = |op| {
            let mut story = Story::family();
            story.call("operator", op);
            story
        };
        assert_eq!(named(&called(replace_primary(true, None))), ["s1"]);
        assert_eq!(named(&called(replace_primary(false, None))), ["s1", "s2", "s3"]);
        assert_eq!(named(&called(replace_primary(false, Some(vec!["s1".into(), "s3".into()])))), ["s1", "s3"]);
    }

    #[test]
    fn what_the_answer_says_is_exact() {
        let mut story = Story::family();
        let answer = Answer { session: Some("s4".into()), ..Story::ended(&[("s1", "r9", 4), ("s2", "r9", 4)]) };
        story.ok("operator", replace_primary(false, None), answer);
        assert_eq!(named(&story), ["s1", "s2"]);
    }

    #[test]
    fn a_deletion_names_everybody() {
        let mut story = Story::family();
        story.call("operator", Operation::Delete { account: "a".into(), request: "r9".into() });
        assert_eq!(named(&story), ["s1", "s2", "s3"]);
        story.call("operator", Operation::Delete { account: "b".into(), request: "r9".into() });
        assert_eq!(named(&story), Vec::<&str>::new());
    }

    #[test]
    fn a_command_without_an_answer_does_not_name_who_was_linked_long_after_it() {
        let mut story = Story::family();
        let lost = story.call("phone", Story::unlink_others("s1", "r9", None));
        story.ret(lost, crate::history::Outcome::Unknown);
        let named = |story: &Story| {
            let timeline = Timeline::new(&story.events).unwrap();
            let of = |op: &&crate::timeline::Op<'_>| matches!(op.op, Operation::UnlinkOthers { .. });
            let others = timeline.operations.iter().find(of).unwrap();
            ["s3", "s4"].map(|session| timeline.names(others, session))
        };
        let before = story.events.len();
        story.ok("phone", Story::approve("t4", "k4"), Story::linked("s4", 4, &["s1", "s2", "s3", "s4"]));
        assert_eq!(named(&story), [true, true], "the command may have seen the new session");
        story.events[before..].iter_mut().for_each(|event| event.at_us += super::FINDS_OUT_WITHIN_US + 100);
        assert_eq!(named(&story), [true, false]);
    }

    #[test]
    fn a_lock_and_a_new_key_name_nobody() {
        let mut story = Story::family();
        story.call("operator", Operation::Lock { account: "a".into(), request: "r9".into() });
        assert_eq!(named(&story), Vec::<&str>::new());
        let (account, session) = ("a".into(), "s2".into());
        story.call("web2", Operation::RotateKey { account, session, device_key: "k9".into(), request: "r8".into() });
        assert_eq!(named(&story), Vec::<&str>::new());
    }
}
