//! An issued token is accepted until it expires (I11).
//!
//! An issued token is never MALFORMED. It is STALE only if an earlier call retired its signing key or rotated its
//! session's device key; neither a renewal nor a signing-key rotation invalidates it. It does not expire within minutes
//! of being issued, unless a clock fault was injected. The same applies to a gateway's local checks, except that a
//! gateway may not have a new key yet. [`super::failstatic`] covers the keys that it has.

use std::collections::BTreeMap;

use crate::history::{Note, Operation, Verdict};
use crate::report::Violation;
use crate::timeline::{Op, Timeline};

pub const NAME: &str = "token_not_taken";

/// The shortest token lifetime, five minutes, minus one minute for clock skew.
const LIVES_US: u64 = 4 * 60_000_000;

pub fn check(timeline: &Timeline<'_>) -> Vec<Violation> {
    let renewals = timeline.operations.iter().filter(|op| matches!(op.op, Operation::Renew { .. }));
    let given: BTreeMap<&str, &Op<'_>> = renewals.filter_map(|op| Some((op.answer()?.token.as_deref()?, op))).collect();
    let mut found = Vec::new();
    for op in &timeline.operations {
        let (Operation::Validate { session, token: Some(token), .. } | Operation::Check { session, token, .. }) = op.op
        else {
            continue;
        };
        let Some(answer) = op.answer() else { continue };
        let Some(renewal) = given.get(token.as_str()) else { continue };
        let problem = answer.problem.as_deref().unwrap_or("no reason");
        let is_wrong = match answer.verdict {
            Some(Verdict::Malformed) => true,
            Some(Verdict::Stale) => !has_cause(timeline, problem, (renewal, op), session),
            _ => false,
        };
        if is_wrong {
            let text = format!("a token of session {session} was rejected ({problem}), but nothing had invalidated it");
            found.push(Violation::new(NAME, session, text, [renewal.id, op.id]));
        }
    }
    found
}

/// Whether something that may have happened before the reply justifies `problem`.
fn has_cause(timeline: &Timeline<'_>, problem: &str, (renewal, shown): (&Op<'_>, &Op<'_>), session: &str) -> bool {
    if problem == "TOKEN_KEY" && matches!(shown.op, Operation::Check { .. }) {
        return true;
    }
    let key = renewal.answer().and_then(|answer| answer.key.as_deref());
    let is_cause = |op: &Operation| match op {
        Operation::TurnKey { key: turned, retires: true } => problem == "TOKEN_KEY" && Some(turned.as_str()) == key,
        Operation::RotateKey { session: rotated, .. } => problem == "TOKEN_ROTATED" && rotated == session,
        _ => false,
    };
    let before = |op: &&Op<'_>| !op.is_refused() && shown.done.is_some_and(|done| op.call < done);
    if problem == "TOKEN_EXPIRED" {
        let is_clock = |note: &Note| matches!(note, Note::Fault { fault, .. } if fault.starts_with("clock_"));
        return shown.called_us >= renewal.done_us + LIVES_US || timeline.notes.iter().any(|(.., note)| is_clock(note));
    }
    timeline.operations.iter().filter(before).any(|op| is_cause(op.op))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkers::testing::{found, passes_good};
    use crate::history::{Answer, Level};
    use crate::story::Story;

    /// Issues `token` to s2, signed by key `k`.
    fn renewed(story: &mut Story, token: &str) {
        let answer = Answer { token: Some(token.into()), key: Some("k".into()), ..Answer::default() };
        story.ok("web2", Operation::Renew { account: "a".into(), session: "s2".into() }, answer);
    }

    fn shown(story: &mut Story, token: &str, verdict: Verdict, problem: &str) {
        let (account, session, level) = ("a".into(), "s2".into(), Level::Linearizable);
        let op = Operation::Validate { account, session, level, token: Some(token.into()) };
        let problem = Some(problem.to_owned()).filter(|problem| !problem.is_empty());
        story.ok("gateway", op, Answer { verdict: Some(verdict), problem, ..Answer::default() });
    }

    fn turned(story: &mut Story, key: &str, retires: bool) {
        story.ok("operator", Operation::TurnKey { key: key.into(), retires }, Answer::default());
    }

    #[test]
    fn a_good_history_passes() {
        passes_good(check);
    }

    #[test]
    fn neither_a_renewal_nor_a_key_that_takes_its_turn_voids_a_token() {
        let mut story = Story::family();
        renewed(&mut story, "t1");
        renewed(&mut story, "t2");
        turned(&mut story, "k", false);
        turned(&mut story, "other", true);
        shown(&mut story, "t1", Verdict::Valid, "");
        assert_eq!(found(check, &story), Vec::<String>::new());
        shown(&mut story, "t1", Verdict::Stale, "TOKEN_KEY");
        assert_eq!(found(check, &story), ["token_not_taken s2"]);
    }

    #[test]
    fn a_retired_key_and_another_device_key_void_it() {
        let mut story = Story::family();
        renewed(&mut story, "t1");
        turned(&mut story, "k", true);
        shown(&mut story, "t1", Verdict::Stale, "TOKEN_KEY");
        let (account, session, device_key) = ("a".into(), "s2".into(), "k9".into());
        let rotate = Operation::RotateKey { account, session, device_key, request: "r9".into() };
        story.ok("web2", rotate, Answer::default());
        shown(&mut story, "t1", Verdict::Stale, "TOKEN_ROTATED");
        assert_eq!(found(check, &story), Vec::<String>::new());
    }

    #[test]
    fn it_is_not_out_of_time_when_it_is_given() {
        let mut story = Story::family();
        renewed(&mut story, "t1");
        let before = story.events.len();
        shown(&mut story, "t1", Verdict::Stale, "TOKEN_EXPIRED");
        assert_eq!(found(check, &story), ["token_not_taken s2"]);
        let mut later = Story { events: story.events.clone() };
        later.events[before..].iter_mut().for_each(|event| event.at_us += LIVES_US);
        assert_eq!(found(check, &later), Vec::<String>::new());
        let fault = Note::Fault { fault: "clock_jump".into(), node: None, peer: None, detail: None };
        story.note(fault);
        assert_eq!(found(check, &story), Vec::<String>::new(), "a clock fault excuses any expiry");
    }

    #[test]
    fn a_gateway_may_not_know_a_new_key_yet_and_still_takes_what_was_given() {
        let mut story = Story::family();
        story.renewed("s2");
        story.check("s2", Verdict::Stale, "TOKEN_KEY");
        assert_eq!(found(check, &story), Vec::<String>::new());
        story.check("s2", Verdict::Malformed, "TOKEN_SIGNATURE");
        assert_eq!(found(check, &story), ["token_not_taken s2"]);
    }

    #[test]
    fn what_was_given_is_never_malformed() {
        let mut story = Story::family();
        renewed(&mut story, "t1");
        shown(&mut story, "never given", Verdict::Malformed, "TOKEN_SIGNATURE");
        assert_eq!(found(check, &story), Vec::<String>::new());
        shown(&mut story, "t1", Verdict::Malformed, "TOKEN_SIGNATURE");
        assert_eq!(found(check, &story), ["token_not_taken s2"]);
    }
}
