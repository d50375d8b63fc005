//! `kindred ctl account ID move`: moves an account to another home region and waits for the result.

use std::time::Duration;

use kindred_client::{Client, Operator};
use kindred_connect::rpc_error;
use kindred_core::id::AccountId;
use kindred_process::output::{self, Exit, Output};
use kindred_wire::pb::account::v1::{GetAccountReply, MoveDone, MoveUnderWay};
use kindred_wire::reason::Reason;
use serde_json::{Value, json};

/// Interval between checks of a move's progress. Most moves finish within one.
const POLL_INTERVAL: Duration = Duration::from_millis(300);

#[derive(Debug, clap::Args)]
pub(super) struct MoveArgs {
    /// Destination region. Naming the current home region cancels a move that has just started.
    #[arg(long, value_name = "REGION")]
    pub(super) to: String,
    /// Return immediately; the move continues in the background.
    #[arg(long)]
    no_wait: bool,
}

#[derive(Debug, PartialEq, Eq)]
enum MoveStatus {
    Complete,
    InProgress,
    /// The account is in another region and no move is in progress.
    Aborted,
}

impl MoveStatus {
    fn of(reply: &GetAccountReply, to: &str) -> Self {
        match in_progress(reply) {
            Some(_) => Self::InProgress,
            None if reply.home_region == to => Self::Complete,
            None => Self::Aborted,
        }
    }
}

/// Waits for the move that `operator` has just requested.
pub(super) async fn run(operator: &Operator<'_>, args: &MoveArgs, output: Output) -> anyhow::Result<()> {
    let client = operator.client;
    let account = operator.account;
    let to = args.to.as_str();
    let mut is_announced = false;
    loop {
        let reply = fetch_account(client, account).await?;
        match reply.as_ref().map_or(MoveStatus::InProgress, |reply| MoveStatus::of(reply, to)) {
            MoveStatus::InProgress if args.no_wait => return print_result(account, reply.as_ref(), to, output),
            MoveStatus::Complete => return print_result(account, reply.as_ref(), to, output),
            MoveStatus::Aborted => {
                let home = reply.map(|reply| reply.home_region).unwrap_or_default();
                let message = format!(
                    "move: {account} remains in {home}: {to} did not respond, or the move was cancelled; no session \
                     ended, and you can retry the move"
                );
                return Err(Exit::refused(message));
            }
            MoveStatus::InProgress => {}
        }
        if !is_announced {
            eprintln!("moving {account} to {to}; until then its requests are delayed or must be retried");
            is_announced = true;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Returns the account, or `None` while it is between home regions.
async fn fetch_account(client: &Client, account: &AccountId) -> anyhow::Result<Option<GetAccountReply>> {
    match client.account(account, "").await {
        Ok(reply) => Ok(Some(reply)),
        Err(error) if error.reason() == Some(Reason::AccountMoving) => Ok(None),
        Err(error) => {
            let hint = "the move was accepted and continues; check its progress with `kindred ctl account ID show`";
            Err(rpc_error("move", &error).context(hint))
        }
    }
}

fn print_result(account: &AccountId, reply: Option<&GetAccountReply>, to: &str, output: Output) -> anyhow::Result<()> {
    if output == Output::Json {
        return output::json(&json!({
            "account": account.to_string(),
            "home_region": reply.map(|reply| &reply.home_region),
            "home_epoch": reply.map(|reply| reply.home_epoch),
            "moves": reply.map(moves_json),
        }));
    }
    match reply.filter(|reply| in_progress(reply).is_none()) {
        Some(reply) => println!("{account}: home region is {}; no session was ended", reply.home_region),
        None => println!("{account}: moving to {to}"),
    }
    Ok(())
}

fn in_progress(reply: &GetAccountReply) -> Option<&MoveUnderWay> {
    reply.moves.as_ref()?.under_way.as_ref()
}

fn latest(reply: &GetAccountReply) -> Option<&MoveDone> {
    reply.moves.as_ref()?.latest.as_ref()
}

pub(super) fn moves_json(reply: &GetAccountReply) -> Value {
    json!({
        "under_way": in_progress(reply).map(|current| {
            json!({ "to_region": current.to_region, "for_ms": current.for_ms, "operator": current.operator })
        }),
        "latest": latest(reply).map(latest_json),
    })
}

pub(super) fn latest_json(latest: &MoveDone) -> Value {
    json!({
        "from_region": latest.from_region,
        "set_version": latest.set_version,
        "wall_ms": latest.wall_ms,
        "operator": latest.operator,
    })
}

#[cfg(test)]
mod tests {
    use kindred_reports::records::describe_moves;
    use kindred_wire::pb::account::v1::Moves;

    use super::*;

    #[test]
    fn move_status_follows_account_state() {
        let mut reply = GetAccountReply { home_region: "eu".into(), ..Default::default() };
        assert_eq!(MoveStatus::of(&reply, "eu"), MoveStatus::Complete);
        assert_eq!(MoveStatus::of(&reply, "us"), MoveStatus::Aborted);
        let under_way = Some(MoveUnderWay { to_region: "us".into(), for_ms: 2_000, operator: "ops".into() });
        reply.moves = Some(Moves { under_way, latest: None });
        assert_eq!(MoveStatus::of(&reply, "us"), MoveStatus::InProgress);
        // A cancellation may arrive too late, so the move still counts as in progress.
        assert_eq!(MoveStatus::of(&reply, "eu"), MoveStatus::InProgress);
        assert_eq!(describe_moves(&reply), "moving to us for 2 s, requested by operator ops");
    }
}
