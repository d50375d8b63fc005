//! A gateway keeps accepting a token that it has accepted, whatever is down (I10).
//!
//! After a VALID verdict, a single UNDETERMINED or STALE for the same token is a violation, unless the signing key was
//! retired or the token's day is over. Also, some time into a fault-free period, a gateway must reach a verdict on
//! every issued token.

use std::collections::BTreeMap;

use crate::calm::{Calm, calm};
use crate::history::{Note, Operation, Verdict};
use crate::report::Violation;
use crate::timeline::{Op, Position, Timeline};

pub const NAME: &str = "turned_away";

/// The token lifetime and the fail-static window are both one day. One hour is subtracted for clock skew.
const LASTS_US: u64 = 23 * 3_600_000_000;
/// A gateway must reach a verdict this long after the start of a fault-free period or its own first check.
const KNOWS_WITHIN_US: u64 = 30_000_000;

/// The issued tokens, and the events that may have invalidated them.
struct Tokens<'t, 'a> {
    given: BTreeMap<&'a str, &'t Op<'a>>,
    /// Earliest call that retires each key.
    retired: BTreeMap<&'a str, Position>,
    /// A clock fault was injected. The history does not show which clock was wrong when.
    are_clocks_wrong: bool,
}

pub fn check(timeline: &Timeline<'_>) -> Vec<Violation> {
    let (tokens, calm) = (Tokens::new(timeline), calm(timeline));
    let mut began: BTreeMap<&str, u64> = BTreeMap::new();
    let mut let_in: BTreeMap<(&str, &str), u64> = BTreeMap::new();
    let mut found = Vec::new();
    for op in &timeline.operations {
        let (Operation::Check { session, token, .. }, Some(answer)) = (op.op, op.answer()) else { continue };
        let began_us = *began.entry(op.client).or_insert(op.called_us);
        let verdict = match answer.verdict {
            Some(Verdict::Valid) => {
                let_in.entry((op.client, token.as_str())).or_insert(op.id);
                continue;
            }
            Some(verdict @ (Verdict::Undetermined | Verdict::Stale)) => verdict,
            _ => continue,
        };
        if tokens.may_be_void(token, (op, began_us), answer.problem.as_deref()) {
            continue;
        }
        let before = let_in.get(&(op.client, token.as_str()));
        let knows = |calm: &Calm| calm.has(op.call) && op.called_us >= calm.from_us.max(began_us) + KNOWS_WITHIN_US;
        let text = match before {
            Some(_) => format!("{} accepted session {session}, then returned {verdict:?} for the same token", op.client),
            None if verdict == Verdict::Undetermined && calm.iter().any(knows) => {
                format!("{} returned UNDETERMINED for session {session} long after all faults were healed", op.client)
            }
            None => continue,
        };
        found.push(Violation::new(NAME, session, text, before.into_iter().copied().chain([op.id])));
    }
    found
}

impl<'t, 'a> Tokens<'t, 'a> {
    fn new(timeline: &'t Timeline<'a>) -> Self {
        let (mut given, mut retired) = (BTreeMap::new(), BTreeMap::new());
        for op in &timeline.operations {
            match op.op {
                Operation::Renew { .. } => given.extend(op.answer().and_then(|a| Some((a.token.as_deref()?, op)))),
                Operation::TurnKey { key, retires: true } if !op.is_refused() => {
                    retired.entry(key.as_str()).or_insert(op.call);
                }
                _ => {}
            }
        }
        let is_clock = |note: &Note| matches!(note, Note::Fault { fault, .. } if fault.starts_with("clock_"));
        let are_clocks_wrong = timeline.notes.iter().any(|(.., note)| is_clock(note));
        Self { given, retired, are_clocks_wrong }
    }

    /// Whether the gateway may reject this token. True for a token that was never issued.
    fn may_be_void(&self, token: &str, (shown, began_us): (&Op<'_>, u64), problem: Option<&str>) -> bool {
        let Some(renewal) = self.given.get(token) else { return true };
        let key = renewal.answer().and_then(|answer| answer.key.as_deref()).unwrap_or_default();
        let is_retired = self.retired.get(key).is_some_and(|call| shown.done.is_some_and(|done| *call < done));
        let is_old = shown.called_us >= renewal.called_us.min(began_us) + LASTS_US;
        is_retired || is_old || (problem == Some("TOKEN_EXPIRED") && self.are_clocks_wrong)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkers::testing::{found, passes_good};
    use crate::history::Answer;
    use crate::story::Story;

    fn let_in() -> Story {
        let mut story = Story::family();
        story.renewed("s2");
        story.check("s2", Verdict::Undetermined, "");
        story.check("s2", Verdict::Valid, "");
        story
    }

    #[test]
    fn a_good_history_passes() {
        passes_good(check);
    }

    #[test]
    fn the_first_doubt_about_whoever_was_let_in_counts() {
        let mut story = let_in();
        assert_eq!(found(check, &story), Vec::<String>::new(), "the first verdict may be UNDETERMINED");
        story.pass(3_600_000_000);
        story.check("s2", Verdict::Undetermined, "");
        story.check("s2", Verdict::Valid, "");
        assert_eq!(found(check, &story), ["turned_away s2"]);
        let mut story = let_in();
        story.check("s2", Verdict::Stale, "TOKEN_KEY");
        assert_eq!(found(check, &story), ["turned_away s2"]);
    }

    #[test]
    fn a_token_goes_with_its_key_with_its_day_and_with_a_clock_that_is_wrong() {
        let mut story = let_in();
        story.ok("operator", Operation::TurnKey { key: "k".into(), retires: true }, Answer::default());
        story.check("s2", Verdict::Stale, "TOKEN_KEY");
        assert_eq!(found(check, &story), Vec::<String>::new());
        let mut story = let_in();
        story.pass(LASTS_US);
        story.check("s2", Verdict::Undetermined, "");
        assert_eq!(found(check, &story), Vec::<String>::new());
        let mut story = let_in();
        story.note(Note::Fault { fault: "clock_jump".into(), node: None, peer: None, detail: None });
        story.check("s2", Verdict::Stale, "TOKEN_EXPIRED");
        assert_eq!(found(check, &story), Vec::<String>::new());
        story.check("s2", Verdict::Undetermined, "");
        assert_eq!(found(check, &story), ["turned_away s2"]);
    }

    #[test]
    fn in_the_calm_a_gateway_judges_every_token_that_was_given() {
        let mut story = Story::family();
        story.renewed("s2");
        story.serve();
        story.check("s2", Verdict::Undetermined, "");
        story.check("s3", Verdict::Undetermined, "");
        assert_eq!(found(check, &story), Vec::<String>::new());
        story.pass(KNOWS_WITHIN_US);
        story.check("s3", Verdict::Undetermined, "");
        assert_eq!(found(check, &story), Vec::<String>::new(), "that token was never issued");
        story.check("s2", Verdict::Undetermined, "");
        assert_eq!(found(check, &story), ["turned_away s2"]);
    }
}
