//! Delivers outbox effects to an account's home region when the ticket's shard knows only the account id. Delivery is
//! asynchronous, so clients cannot use it to learn whether the account exists.

use std::collections::BTreeSet;
use std::time::Duration;

use kindred_core::id::{AccountId, ShardId};
use kindred_core::limits::{CODE_NOTICE_TTL_MS, TOKEN_TTL_MS};
use kindred_core::migration::account::MoveStep;
use kindred_core::model::Rejection;
use kindred_core::state_machine::command::Command;
use kindred_wire::routing::account_routing;
use kindred_wire::shards::Shards;
use tokio::time::timeout;

use crate::leader::{STEP_TIMEOUT, internal_envelope, submission};

/// Delivers one effect: to the account's shard for a code notice, otherwise to `target`. Account shards in
/// `unreachable` are skipped. The error is the shard that did not respond, or `None` if the account is migrating.
pub(crate) async fn deliver(
    shards: &dyn Shards,
    target: ShardId,
    command: Command,
    unreachable: &BTreeSet<ShardId>,
) -> Result<(), Option<ShardId>> {
    let mut contacted = Some(target);
    let delivery = async {
        let Some(account) = notice_account(&command).cloned() else {
            return shards.submit(target, submission(internal_envelope(command))).await.is_ok();
        };
        let home = match account_routing::directory_entry(shards, &account).await {
            // No such account, so there is nothing to deliver.
            Ok(None) => return true,
            Ok(Some(entry)) => entry.home,
            Err(_) => return false,
        };
        contacted = shards.map().account(home, &account);
        if contacted.is_none_or(|contacted| unreachable.contains(&contacted)) {
            return false;
        }
        let submission = submission(internal_envelope(command));
        let Ok(committed) = account_routing::submit(shards, (&account, home), &submission, Duration::ZERO).await else {
            return false;
        };
        let is_migrating = matches!(committed.reply, Err(Rejection::AccountElsewhere(_)));
        contacted = contacted.filter(|_| !is_migrating);
        !is_migrating
    };
    let delivered = timeout(STEP_TIMEOUT, delivery).await.unwrap_or(false);
    if delivered { Ok(()) } else { Err(contacted) }
}

/// Whether the effect has expired and can be dropped undelivered.
pub(crate) fn is_expired(command: &Command, since_ms: u64, now_ms: u64) -> bool {
    ttl_ms(command).is_some_and(|kept_ms| now_ms.saturating_sub(since_ms) >= kept_ms)
}

/// `None` for effects that must always be delivered.
pub(crate) fn ttl_ms(command: &Command) -> Option<u64> {
    match command {
        // A former home region may never return. After the TTL no valid token refers to these indexes.
        Command::Move(MoveStep::RevokeStatusIndexes { .. }) => Some(TOKEN_TTL_MS),
        _ => notice_account(command).map(|_| CODE_NOTICE_TTL_MS),
    }
}

/// The target account, if the command is a pairing-code notice.
pub(crate) fn notice_account(command: &Command) -> Option<&AccountId> {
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
    use parking_lot::Mutex;
    use std::sync::Arc;

    use kindred_core::cluster::shard_map::ShardMap;
    use kindred_core::id::{ClaimId, ClusterId, RegionIndex, TicketId};
    use kindred_core::model::{DirectoryEntry, DirectoryState};
    use kindred_core::state_machine::command::{Aggregate, Answer, CommitResult, Outcome, Query, Submission};
    use kindred_wire::routing::subscribers::Subscribers;
    use kindred_wire::shards::{BoxFuture, Consistency, ReadResult, ShardError};

    use super::*;

    const DIRECTORY: ShardId = ShardId(1);
    const HOME: ShardId = ShardId(200);

    /// A directory shard that knows only ann, whose home region is the second one. Records where commands are sent.
    #[derive(Default)]
    struct FakeShards {
        is_unreachable: bool,
        submitted: Mutex<Vec<ShardId>>,
        gateways: Arc<Subscribers>,
    }

    impl Shards for FakeShards {
        fn cluster(&self) -> Option<ClusterId> {
            None
        }
        fn map(&self) -> Arc<ShardMap> {
            Arc::new(ShardMap::initial(&["north".to_owned(), "east".to_owned()], 1))
        }
        fn region(&self) -> RegionIndex {
            RegionIndex(0)
        }
        fn submit(&self, shard: ShardId, _: Submission) -> BoxFuture<'_, Result<CommitResult, ShardError>> {
            self.submitted.lock().push(shard);
            let committed = CommitResult {
                reply: Ok(Outcome::Done),
                log_index: 1,
                shard_time_ms: 1,
                nonce: Vec::new(),
                shard: None,
            };
            Box::pin(async move { Ok(committed) })
        }
        fn query(
            &self,
            shard: ShardId,
            query: Query,
            level: Consistency,
        ) -> BoxFuture<'_, Result<ReadResult, ShardError>> {
            assert_eq!(shard, DIRECTORY);
            let Query::Directory(account) = query else { panic!("{query:?}") };
            // The local replica lags and knows no accounts.
            let known = level == Consistency::Linearizable && account.as_bytes() == b"ann";
            let (claim, home) = (ClaimId([1; 16]), RegionIndex(1));
            let entry = DirectoryEntry { account, claim, home, state: DirectoryState::Claimed };
            let answer = Answer::Directory(known.then_some(entry));
            let observed = ReadResult { answer, age_ms: 0, shard_time_ms: 1, applied_index: 1, shard: ShardId(1) };
            let down = ShardError::Unavailable { retry_after_ms: 1 };
            let answer = if self.is_unreachable { Err(down) } else { Ok(observed) };
            Box::pin(async move { answer })
        }
        fn changed(&self, _: ShardId, _: Aggregate, _: u64) -> BoxFuture<'static, ()> {
            Box::pin(std::future::pending())
        }
        fn subscribers(&self) -> &Arc<Subscribers> {
            &self.gateways
        }
    }

    async fn deliver_notice(
        shards: &FakeShards,
        account: &str,
        unreachable: &[ShardId],
    ) -> (Result<(), Option<ShardId>>, Vec<ShardId>) {
        let account = AccountId::new(account.as_bytes()).unwrap();
        let command = Command::HoldCode { account, ticket: TicketId([2; 16]) };
        let delivered = deliver(shards, DIRECTORY, command, &unreachable.iter().copied().collect()).await;
        (delivered, shards.submitted.lock().clone())
    }

    #[tokio::test]
    async fn notice_goes_to_home_region_or_is_dropped() {
        assert_eq!(deliver_notice(&FakeShards::default(), "ann", &[]).await, (Ok(()), vec![HOME]));
        assert_eq!(deliver_notice(&FakeShards::default(), "nobody", &[]).await, (Ok(()), vec![]));
    }

    #[test]
    fn notices_expire_but_settlements_do_not() {
        let ticket = TicketId([2; 16]);
        let notice = Command::DetachCode { account: AccountId::new(b"ann").unwrap(), ticket };
        let settle = Command::Settle { ticket, outcome: kindred_core::model::TicketOutcome::Expired };
        let stale = |command: &Command, age_ms| is_expired(command, 1_000, 1_000 + age_ms);
        assert!(!stale(&notice, CODE_NOTICE_TTL_MS - 1) && stale(&notice, CODE_NOTICE_TTL_MS));
        assert!(!stale(&settle, u64::MAX / 2));
        // These must expire too, in case the former home region never returns.
        let account = AccountId::new(b"ann").unwrap();
        let indexes = Command::Move(MoveStep::RevokeStatusIndexes { account, status_indexes: vec![1] });
        assert!(!stale(&indexes, TOKEN_TTL_MS - 1) && stale(&indexes, TOKEN_TTL_MS));
    }

    #[tokio::test]
    async fn failed_delivery_names_the_unreachable_shard() {
        let down = FakeShards { is_unreachable: true, ..FakeShards::default() };
        assert_eq!(deliver_notice(&down, "nobody", &[]).await, (Err(Some(DIRECTORY)), vec![]));
        assert_eq!(deliver_notice(&FakeShards::default(), "ann", &[HOME]).await, (Err(Some(HOME)), vec![]));
    }
}
