//! Finds the ticket of a code that was opened without an account. The code gives the ticket's slot but not its region,
//! so every region is asked.
//!
//! **Invariant:** a region that does not answer neither fails nor delays the codes of the others.

use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use kindred_core::code::Code;
use kindred_core::id::{AccountId, RegionIndex, TicketId};
use kindred_core::state_machine::query::{Answer, Query};
use kindred_wire::reason::Reason;
use kindred_wire::shards::Consistency;
use kindred_wire::status::{Failure, WHY};
use tokio::time::timeout;

use crate::admission::Admission;
use crate::routing::ShardRouter;

/// How long a mistyped code waits for a silent region.
const REGION_TIMEOUT: Duration = Duration::from_millis(1_500);

/// Returns `None` if no region has the code, and a failure if that is not certain. A session of `account` must have
/// signed the scan, because a wrong code counts against the account.
pub(super) async fn find(
    router: &ShardRouter,
    admission: &Admission,
    account: &AccountId,
    code: &Code,
) -> Result<Option<TicketId>, Failure> {
    let guess = admission.admit_guess(account, code)?;
    let found = search(router, code).await?;
    if let Some(guess) = guess.filter(|_| found.is_some()) {
        guess.refund();
    }
    Ok(found)
}

async fn search(router: &ShardRouter, code: &Code) -> Result<Option<TicketId>, Failure> {
    let mut reads = FuturesUnordered::new();
    for region in (0..).map(RegionIndex).take(router.shards().map().regions.len()) {
        // The nearest replica finds a code even during an election, but only the leader can rule one out.
        for level in [Consistency::Local, Consistency::Linearizable] {
            reads.push(async move { (region, level, ask(router, region, code, level).await) });
        }
    }
    let mut silent = None;
    while let Some((region, level, answer)) = reads.next().await {
        match answer {
            Some(Answer::CodeIndex(Some(ticket))) => return Ok(Some(ticket)),
            Some(Answer::CodeIndex(None)) => {}
            _ if level == Consistency::Local => {}
            _ => silent = Some(router.region_name(region)),
        }
    }
    let Some(region) = silent else { return Ok(None) };
    // Not a retryable error, with which every typo in every region would hang for as long as the outage lasts.
    let why = format!("the code is wrong, or from region {region}, which does not answer; check it, or get a new one");
    Err(Failure::new(Reason::TicketNotFound).with(WHY, why))
}

async fn ask(router: &ShardRouter, region: RegionIndex, code: &Code, level: Consistency) -> Option<Answer> {
    let shard = router.shards().map().slot(region, code.slot())?;
    let read = router.query(shard, Query::UnboundCode(code.slot(), code.unbound_digest()), level);
    Some(timeout(REGION_TIMEOUT, read).await.ok()?.ok()?.answer)
}
