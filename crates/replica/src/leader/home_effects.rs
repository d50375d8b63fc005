//! Delivers outbox effects to an account's home region when the ticket's shard knows only the account id. Delivery is
//! asynchronous, so clients cannot use it to learn whether the account exists.

use std::collections::BTreeSet;
use std::time::Duration;

use kindred_core::id::{AccountId, ShardId};
use kindred_core::limits::{CODE_NOTICE_TTL_MS, TOKEN_TTL_MS};
use kindred_core::migration::account::MoveStep;
use kindred_core::model::Rejection;
use kindred_core::mutant;
use kindred_core::state_machine::command::Command;
use kindred_wire::routing::account_routing;
use kindred_wire::shards::ShardData;
use tokio::time::timeout;

use crate::replica::internal::{STEP_TIMEOUT, internal_submission};

/// Delivers one effect: to the account's shard for a code notice, otherwise to `target`. Account shards in
/// `unreachable` are skipped. The error is the shard that did not respond, or `None` if the account is migrating.
pub(crate) async fn deliver(
    shards: &dyn ShardData,
    target: ShardId,
    command: Command,
    unreachable: &BTreeSet<ShardId>,
) -> Result<(), Option<ShardId>> {
    let mut contacted = Some(target);
    let delivery = async {
        let Some(account) = notice_account(&command).cloned() else {
            return shards.submit(target, internal_submission(command)).await.is_ok();
        };
        let home = match account_routing::directory_entry(shards, &account).await {
            Ok(None) => return true,
            Ok(Some(entry)) => entry.home,
            Err(_) => return false,
        };
        contacted = shards.map().account(home, &account);
        if contacted.is_none_or(|contacted| unreachable.contains(&contacted)) {
            return false;
        }
        let submission = internal_submission(command);
        let Ok(committed) = account_routing::submit(shards, (&account, home), &submission, Duration::ZERO).await else {
            return false;
        };
        let is_migrating = matches!(committed.reply, Err(Rejection::AccountElsewhere(_)));
        contacted = contacted.filter(|_| !is_migrating);
        !is_migrating
    };
    let delivered = timeout(STEP_TIMEOUT, delivery).await.unwrap_or(false);
    mutant!(let delivered = delivered || crate::mutants::acknowledges_undelivered());
    if delivered { Ok(()) } else { Err(contacted) }
}

/// Whether the effect has expired and can be dropped undelivered.
pub(crate) fn is_expired(command: &Command, since_ms: u64, now_ms: u64) -> bool {
    ttl_ms(command).is_some_and(|ttl_ms| now_ms.saturating_sub(since_ms) >= ttl_ms)
}

/// How long delivery of an outbox effect is retried. `None` if it must always be delivered.
pub(crate) fn ttl_ms(command: &Command) -> Option<u64> {
    match command {
        // A former home region may never return. After the TTL no valid token refers to these indexes.
        Command::Move(MoveStep::RevokeStatusIndexes { .. }) => Some(TOKEN_TTL_MS),
        _ => notice_account(command).map(|_| CODE_NOTICE_TTL_MS),
    }
}

/// The target account, if the command is a pairing-code notice.
fn notice_account(command: &Command) -> Option<&AccountId> {
    match command {
        Command::AttachCode { account, .. }
        | Command::HoldCode { account, .. }
        | Command::DetachCode { account, .. } => Some(account),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use kindred_core::id::{ClaimId, RegionIndex, TicketId};
    use kindred_core::model::{DirectoryEntry, DirectoryState, TicketOutcome};
    use kindred_core::outcome::Outcome;
    use kindred_core::state_machine::query::{Answer, Query};
    use kindred_wire::shards::{Consistency, ShardError};

    use super::*;
    use crate::error::NO_LEADER;
    use crate::leader::fake_shards::FakeShards;

    const DIRECTORY: ShardId = ShardId(1);
    const HOME: ShardId = ShardId(200);

    /// A directory shard that knows only ann, whose home region is the second one.
    fn directory(shard: ShardId, query: Query, level: Consistency) -> Result<Answer, ShardError> {
        assert_eq!(shard, DIRECTORY);
        let Query::Directory(account) = query else { panic!("{query:?}") };
        // The local replica lags and knows no accounts.
        let known = level == Consistency::Linearizable && account.as_bytes() == b"ann";
        let claim = ClaimId([1; 16]);
        let home = RegionIndex(1);
        let state = DirectoryState::Claimed;
        Ok(Answer::Directory(known.then_some(DirectoryEntry {
            account,
            claim,
            home,
            state,
            logins_revoked_wall_ms: 0,
        })))
    }

    async fn deliver_notice(
        answer: fn(ShardId, Query, Consistency) -> Result<Answer, ShardError>,
        account: &str,
        unreachable: &[ShardId],
    ) -> (Result<(), Option<ShardId>>, Vec<ShardId>) {
        let account = AccountId::new(account.as_bytes()).unwrap();
        let command = Command::HoldCode { account, ticket: TicketId([2; 16]) };
        let shards = FakeShards::new(RegionIndex(0), Ok(Outcome::Done), answer);
        let delivered = deliver(&shards, DIRECTORY, command, &unreachable.iter().copied().collect()).await;
        (delivered, shards.submitted.lock().clone())
    }

    #[tokio::test]
    async fn notice_goes_to_home_region_or_is_dropped() {
        assert_eq!(deliver_notice(directory, "ann", &[]).await, (Ok(()), vec![HOME]));
        assert_eq!(deliver_notice(directory, "nobody", &[]).await, (Ok(()), vec![]));
    }

    #[test]
    fn notices_expire_but_settlements_do_not() {
        let ticket = TicketId([2; 16]);
        let notice = Command::DetachCode { account: AccountId::new(b"ann").unwrap(), ticket };
        let settle = Command::Settle { ticket, outcome: TicketOutcome::Expired };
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
        let down = |shard, query, level| directory(shard, query, level).and(Err(NO_LEADER));
        assert_eq!(deliver_notice(down, "nobody", &[]).await, (Err(Some(DIRECTORY)), vec![]));
        assert_eq!(deliver_notice(directory, "ann", &[HOME]).await, (Err(Some(HOME)), vec![]));
    }
}
