//! Every refusal by a limit or a queue says how long to wait and which limit it was (I17).

use crate::Violation;
use crate::history::Throttle;
use crate::timeline::Timeline;

pub const NAME: &str = "refusal_without_hint";

pub fn check(timeline: &Timeline<'_>) -> Vec<Violation> {
    let mut found = Vec::new();
    for op in &timeline.operations {
        let Some(throttle) = op.throttle else { continue };
        timeline.judge(NAME);
        let is_known = |scope| Throttle::BUDGET_SCOPES.contains(&scope) || Throttle::QUEUE_SCOPES.contains(&scope);
        if !op.throttle_scope().is_some_and(is_known) || throttle.retry_after_ms.is_none_or(|ms| ms == 0) {
            let text = format!("{} was refused without a retry delay or a known scope: {throttle}", op.op.name());
            found.push(Violation::new(NAME, op.op.name(), text, [op.id]));
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkers::testing::*;
    use crate::history::Outcome;

    fn is_reported(scope: Option<&str>, retry_after_ms: Option<u64>) -> bool {
        let mut history = HistoryBuilder::valid();
        let id = history.call("reader", HistoryBuilder::list_op());
        let throttle = Throttle {
            reason: "OVERLOADED".into(),
            scope: scope.map(str::to_owned),
            retry_after_ms,
            wrong_codes: false,
        };
        history.ret(id, Outcome::Throttled(throttle));
        !findings(check, &history).is_empty()
    }

    #[test]
    fn refusal_needs_a_delay_and_a_known_scope() {
        assert!(!is_reported(Some("shard"), Some(100)));
        assert!(is_reported(None, Some(100)) && is_reported(Some("weather"), Some(100)));
        assert!(is_reported(Some("shard"), None) && is_reported(Some("shard"), Some(0)));
    }
}
