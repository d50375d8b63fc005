//! Link budgets never refuse validation, renewal, an unlink or WhySignedOut (I17). Only a full queue may.

use crate::Violation;
use crate::history::Operation;
use crate::timeline::Timeline;

pub const NAME: &str = "budget_blocked_session";

pub fn check(timeline: &Timeline<'_>) -> Vec<Violation> {
    let mut found = Vec::new();
    for op in &timeline.operations {
        let (Operation::Validate { session, .. }
        | Operation::Renew { session, .. }
        | Operation::Unlink { session, .. }
        | Operation::Why { session, .. }) = op.op
        else {
            continue;
        };
        timeline.judge(NAME);
        if let Some(throttle) = op.throttle.filter(|throttle| throttle.is_budget()) {
            let text = format!("{} of session {session} was refused by a link budget: {throttle}", op.op.name());
            found.push(Violation::new(NAME, session, text, [op.id]));
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkers::testing::*;

    #[test]
    fn only_queues_may_refuse_calls_of_existing_sessions() {
        let account = || "a".to_owned();
        let session = || "s3".to_owned();
        let calls = [
            Operation::Validate { account: account(), session: session(), level: Default::default(), token: None },
            Operation::Renew { account: account(), session: session() },
            Operation::Why { account: account(), session: session() },
            HistoryBuilder::unlink("s3", "r3"),
        ];
        for call in calls {
            for (reason, scope) in [("RATE_LIMITED", "account"), ("OVERLOADED", "tickets")] {
                let mut history = HistoryBuilder::valid();
                history.throttle("web", Operation::Open { device_key: "k9".into() }, reason, scope);
                history.throttle("web3", call.clone(), "OVERLOADED", "shard");
                assert_passes(check, &history);
                history.throttle("web3", call.clone(), reason, scope);
                assert_eq!(findings(check, &history), ["budget_blocked_session s3"]);
            }
        }
    }
}
