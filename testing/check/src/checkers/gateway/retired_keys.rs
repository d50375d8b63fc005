//! A token is rejected once its key is gone (I11).
//!
//! No gateway or node accepts a token [`REJECTED_WITHIN_US`] after the retirement of its signing key, in a fault-free
//! period. A linearizable `validate` rejects a token as soon as its device key is rotated. A recovery may undo either.

use std::collections::BTreeMap;

use crate::Violation;
use crate::history::{Operation, Verdict};
use crate::timeline::healthy_periods::{HealthyPeriod, healthy_periods};
use crate::timeline::{Op, Position, Timeline};

pub const NAME: &str = "retired_key_accepted";

/// As for a revocation: the gateway learns of new keys from the revocation feed.
const REJECTED_WITHIN_US: u64 = 30_000_000;

pub fn check(timeline: &Timeline<'_>) -> Vec<Violation> {
    let healthy = healthy_periods(timeline);
    let mut issued: BTreeMap<&str, &Op<'_>> = BTreeMap::new();
    let mut retired: BTreeMap<&str, &Op<'_>> = BTreeMap::new();
    // Per session, each acknowledged rotation of its device key, with the first call of that request.
    let mut rotated: BTreeMap<&str, Vec<(Position, &Op<'_>)>> = BTreeMap::new();
    let mut first_calls = BTreeMap::new();
    let mut found = Vec::new();
    for op in &timeline.operations {
        let first_call = op.op.request().map_or(op.call, |request| *first_calls.entry(request).or_insert(op.call));
        let Some(answer) = op.answer() else { continue };
        match op.op {
            Operation::Renew { .. } => issued.extend(answer.token.as_deref().map(|token| (token, op))),
            Operation::TurnKey { key, retires: true } => _ = retired.entry(key).or_insert(op),
            Operation::RotateKey { session, .. } => rotated.entry(session).or_default().push((first_call, op)),
            _ => {}
        }
        let (Operation::Validate { session, token: Some(token), .. } | Operation::Check { session, token, .. }) = op.op
        else {
            continue;
        };
        let Some(renewal) = issued.get(token.as_str()) else { continue };
        let retirement = renewal.answer().and_then(|answer| retired.get(answer.key.as_deref()?));
        let is_excused = retirement.is_some() && healthy.iter().all(|healthy| !healthy.contains(op.call));
        if retirement.is_some() || rotated.contains_key(session.as_str()) {
            timeline.judges(NAME, is_excused);
        }
        if answer.verdict != Some(Verdict::Valid) {
            continue;
        }
        let retirement = retirement.filter(|retirement| {
            let is_late = |healthy: &HealthyPeriod| {
                healthy.contains(op.call)
                    && op.called_us >= healthy.from_us.max(retirement.done_us) + REJECTED_WITHIN_US
            };
            healthy.iter().any(is_late)
        });
        let rotation = rotated.get(session.as_str()).into_iter().flatten().find(|(first_call, rotation)| {
            op.op.is_linearizable_read() && renewal.is_done_before(*first_call) && rotation.is_done_before(op.call)
        });
        let cause = retirement.map(|op| ("signing key was retired", *op));
        if let Some((what, cause)) = cause.or(rotation.map(|(_, op)| ("device key was rotated", *op)))
            && !timeline.has_recovery(cause.call, op.done.unwrap_or(op.call))
        {
            let text = format!("{} accepted a token of session {session} after its {what}", op.client);
            found.push(Violation::new(NAME, session, text, [cause.id, op.id]));
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkers::testing::*;
    use crate::history::{Answer, Level};

    /// The findings if a gateway accepts a token `after_us` fault-free µs after a change of `key`.
    fn accept_after(key: &str, retires: bool, after_us: u64) -> Vec<String> {
        let mut history = HistoryBuilder::base();
        history.renew("s2");
        history.rotate_region_key(key, retires);
        history.advance(REJECTED_WITHIN_US);
        history.serve();
        history.advance(after_us);
        history.check("s2", Verdict::Valid, "");
        findings(check, &history)
    }

    #[test]
    fn valid_history_passes() {
        assert_valid_history_passes(check);
    }

    #[test]
    fn token_of_a_retired_key_is_rejected_in_time() {
        assert_eq!(accept_after("k", true, REJECTED_WITHIN_US), ["retired_key_accepted s2"]);
        assert_eq!(accept_after("k", true, REJECTED_WITHIN_US / 2), NONE);
        assert_eq!(accept_after("k", false, REJECTED_WITHIN_US), NONE, "a rotated key still verifies");
        assert_eq!(accept_after("other", true, REJECTED_WITHIN_US), NONE);
    }

    #[test]
    fn node_rejects_the_token_of_a_rotated_device_key() {
        let mut history = HistoryBuilder::base();
        history.renew("s2");
        let account = "a".into();
        let session = "s2".into();
        let device_key = "k9".into();
        history.ok(
            "web2",
            Operation::RotateKey { account, session, device_key, request: "r9".into() },
            Answer::default(),
        );
        history.check("s2", Verdict::Valid, "");
        assert_eq!(findings(check, &history), NONE, "a gateway does not see the rotation");
        let account = "a".into();
        let session = "s2".into();
        let token = Some("t-s2".into());
        let validate = Operation::Validate { account, session, level: Level::Linearizable, token };
        history.ok("gateway", validate, Answer { verdict: Some(Verdict::Valid), ..Answer::default() });
        assert_eq!(findings(check, &history), ["retired_key_accepted s2"]);
    }
}
