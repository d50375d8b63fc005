//! Delivers outbox effects to an account's home region when the ticket's shard knows only the account id. Delivery is
//! asynchronous, so clients cannot use it to learn whether the account exists.

use std::collections::BTreeSet;
use std::time::Duration;

use kindred_core::command::Command;
use kindred_core::id::{AccountId, ShardId};
use kindred_core::limits::{CODE_NOTICE_TTL_MS, TOKEN_TTL_MS};
use kindred_core::model::Rejection;
use kindred_core::moving::MoveStep;
use kindred_wire::homes;
use kindred_wire::shards::Shards;
use tokio::time::timeout;

use crate::duties::{PERFORM_WITHIN, by_cluster, submission};

/// Delivers one effect: to the account's shard for a code notice, otherwise to `target`. Account shards in
/// `unreachable` are skipped. The error is the shard that did not respond, or `None` if the account is migrating.
pub(crate) async fn perform(
    shards: &dyn Shards,
    target: ShardId,
    command: Command,
    deaf: &BTreeSet<ShardId>,
) -> Result<(), Option<ShardId>> {
    let mut asked = Some(target);
    let performing = async {
        let Some(account) = for_home(&command).cloned() else {
            return shards.submit(target, submission(by_cluster(command))).await.is_ok();
        };
        let home = match homes::entry(shards, &account).await {
            // No such account, so there is nothing to deliver.
            Ok(None) => return true,
            Ok(Some(entry)) => entry.home,
            Err(_) => return false,
        };
        asked = shards.map().account(home, &account);
        if asked.is_none_or(|asked| deaf.contains(&asked)) {
            return false;
        }
        let submission = submission(by_cluster(command));
        let Ok(told) = homes::submit(shards, (&account, home), &submission, Duration::ZERO).await else { return false };
        let is_on_its_way = matches!(told.reply, Err(Rejection::AccountElsewhere(_)));
        asked = asked.filter(|_| !is_on_its_way);
        !is_on_its_way
    };
    let performed = timeout(PERFORM_WITHIN, performing).await.unwrap_or(false);
    if performed { Ok(()) } else { Err(asked) }
}

/// Whether the effect has expired and can be dropped undelivered.
pub(crate) fn is_stale(command: &Command, since_ms: u64, now_ms: u64) -> bool {
    kept_ms(command).is_some_and(|kept_ms| now_ms.saturating_sub(since_ms) >= kept_ms)
}

/// `None` for effects that must always be delivered.
pub(crate) fn kept_ms(command: &Command) -> Option<u64> {
    match command {
        // A former home region may never return. After the TTL no valid token refers to these indexes.
        Command::Move(MoveStep::EndPlaces { .. }) => Some(TOKEN_TTL_MS),
        _ => for_home(command).map(|_| CODE_NOTICE_TTL_MS),
    }
}

/// The target account, if the command is a pairing-code notice.
pub(crate) fn for_home(command: &Command) -> Option<&AccountId> {
    match command {
        Command::AttachCode { account, .. }
        | Command::HoldCode { account, .. }
        | Command::DetachCode { account, .. } => Some(account),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::expect_used)]
    use std::sync::Arc;
    use parking_lot::Mutex;

    use kindred_core::command::{Aggregate, Answer, Committed, Outcome, Query, Submission};
    use kindred_core::id::{ClaimId, ClusterId, RegionIndex, TicketId};
    use kindred_core::map::ShardMap;
    use kindred_core::model::{DirectoryEntry, DirectoryState};
    use kindred_wire::gateways::Gateways;
    use kindred_wire::shards::{BoxFuture, Consistency, Observed, ShardError};

    use super::*;

    const DIRECTORY: ShardId = ShardId(1);
    const HOME: ShardId = ShardId(200);

    /// A directory shard that knows only ann, whose home region is the second one. Records where commands are sent.
    #[derive(Default)]
    struct Town {
        is_silent: bool,
        submitted: Mutex<Vec<ShardId>>,
        gateways: Arc<Gateways>,
    }

    impl Shards for Town {
        fn cluster(&self) -> Option<ClusterId> {
            None
        }
        fn map(&self) -> Arc<ShardMap> {
            Arc::new(ShardMap::fixed(&["north".to_owned(), "east".to_owned()], 1))
        }
        fn region(&self) -> RegionIndex {
            RegionIndex(0)
        }
        fn submit(&self, shard: ShardId, _: Submission) -> BoxFuture<'_, Result<Committed, ShardError>> {
            self.submitted.lock().push(shard);
            let committed =
                Committed { reply: Ok(Outcome::Done), log_index: 1, shard_time_ms: 1, nonce: Vec::new(), shard: None };
            Box::pin(async move { Ok(committed) })
        }
        fn query(
            &self,
            shard: ShardId,
            query: Query,
            level: Consistency,
        ) -> BoxFuture<'_, Result<Observed, ShardError>> {
            assert_eq!(shard, DIRECTORY);
            let Query::Directory(account) = query else { panic!("{query:?}") };
            // The local replica lags and knows no accounts.
            let known = level == Consistency::Linearizable && account.as_bytes() == b"ann";
            let (claim, home) = (ClaimId([1; 16]), RegionIndex(1));
            let entry = DirectoryEntry { account, claim, home, state: DirectoryState::Claimed };
            let answer = Answer::Directory(known.then_some(entry));
            let observed = Observed { answer, age_ms: 0, shard_time_ms: 1, applied_index: 1, shard: ShardId(1) };
            let silent = ShardError::Unavailable { retry_after_ms: 1 };
            let answer = if self.is_silent { Err(silent) } else { Ok(observed) };
            Box::pin(async move { answer })
        }
        fn changed(&self, _: ShardId, _: Aggregate, _: u64) -> BoxFuture<'static, ()> {
            Box::pin(std::future::pending())
        }
        fn gateways(&self) -> &Arc<Gateways> {
            &self.gateways
        }
    }

    async fn told(town: &Town, account: &str, deaf: &[ShardId]) -> (Result<(), Option<ShardId>>, Vec<ShardId>) {
        let account = AccountId::new(account.as_bytes()).unwrap();
        let command = Command::HoldCode { account, ticket: TicketId([2; 16]) };
        let performed = perform(town, DIRECTORY, command, &deaf.iter().copied().collect()).await;
        (performed, town.submitted.lock().clone())
    }

    #[tokio::test]
    async fn what_is_for_an_account_goes_to_its_home_and_for_nobody_is_done_with() {
        assert_eq!(told(&Town::default(), "ann", &[]).await, (Ok(()), vec![HOME]));
        assert_eq!(told(&Town::default(), "nobody", &[]).await, (Ok(()), vec![]));
    }

    #[test]
    fn a_notice_grows_stale_and_a_settlement_never_does() {
        let ticket = TicketId([2; 16]);
        let notice = Command::DetachCode { account: AccountId::new(b"ann").unwrap(), ticket };
        let settle = Command::Settle { ticket, outcome: kindred_core::model::TicketOutcome::Expired };
        let stale = |command: &Command, age_ms| is_stale(command, 1_000, 1_000 + age_ms);
        assert!(!stale(&notice, CODE_NOTICE_TTL_MS - 1) && stale(&notice, CODE_NOTICE_TTL_MS));
        assert!(!stale(&settle, u64::MAX / 2));
        // These must expire too, in case the former home region never returns.
        let account = AccountId::new(b"ann").unwrap();
        let places = Command::Move(MoveStep::EndPlaces { account, places: vec![1] });
        assert!(!stale(&places, TOKEN_TTL_MS - 1) && stale(&places, TOKEN_TTL_MS));
    }

    #[tokio::test]
    async fn no_answer_is_no_performance_and_names_who_was_silent() {
        let silent = Town { is_silent: true, ..Town::default() };
        assert_eq!(told(&silent, "nobody", &[]).await, (Err(Some(DIRECTORY)), vec![]));
        assert_eq!(told(&Town::default(), "ann", &[HOME]).await, (Err(Some(HOME)), vec![]));
    }
}
