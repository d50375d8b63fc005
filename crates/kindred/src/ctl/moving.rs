//! `kindred ctl account ID move`: moves an account to another home region and waits for the result.

use std::time::Duration;

use kindred_cli::connect::failed;
use kindred_cli::output::{self, Exit, Output, exit, wall};
use kindred_cli::records::printable;
use kindred_client::{Client, Operator};
use kindred_core::id::AccountId;
use kindred_wire::pb::account::v1::{GetAccountReply, MoveDone, MoveUnderWay};
use kindred_wire::reason::Reason;
use serde_json::{Value, json};

/// Most moves finish within one interval.
const LOOK_EVERY: Duration = Duration::from_millis(300);

#[derive(Debug, clap::Args)]
pub(super) struct Where {
    /// Destination region. Naming the current home region cancels a move that has just started.
    #[arg(long, value_name = "REGION")]
    pub(super) to: String,
    /// Return immediately; the move continues in the background.
    #[arg(long)]
    no_wait: bool,
}

#[derive(Debug, PartialEq, Eq)]
enum Standing {
    There,
    OnItsWay,
    /// The account is in another region and no move is in progress.
    Stayed,
}

impl Standing {
    fn of(found: &GetAccountReply, to: &str) -> Self {
        match under_way(found) {
            Some(_) => Self::OnItsWay,
            None if found.home_region == to => Self::There,
            None => Self::Stayed,
        }
    }
}

/// Waits for the move that `operator` has just requested.
pub(super) async fn run(operator: &Operator<'_>, wanted: &Where, output: Output) -> anyhow::Result<()> {
    let (client, account, to) = (operator.client, operator.account, wanted.to.as_str());
    let mut is_told = false;
    loop {
        let found = look(client, account).await?;
        match found.as_ref().map_or(Standing::OnItsWay, |found| Standing::of(found, to)) {
            Standing::OnItsWay if wanted.no_wait => return told(account, found.as_ref(), to, output),
            Standing::There => return told(account, found.as_ref(), to, output),
            Standing::Stayed => {
                let home = found.map(|found| found.home_region).unwrap_or_default();
                let message = format!(
                    "move: {account} remains in {home}: {to} did not respond, or the move was cancelled; no session \
                     ended, and you can retry the move"
                );
                return Err(Exit::error(exit::REFUSED, message));
            }
            Standing::OnItsWay => {}
        }
        if !is_told {
            eprintln!("moving {account} to {to}; until then its requests are delayed or must be retried");
            is_told = true;
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

/// Returns the account, or `None` while it is between home regions.
async fn look(client: &Client, account: &AccountId) -> anyhow::Result<Option<GetAccountReply>> {
    match client.account(account, "").await {
        Ok(found) => Ok(Some(found)),
        Err(error) if error.reason() == Some(Reason::AccountMoving) => Ok(None),
        Err(error) => {
            let doubt = "the move was accepted and continues; check its progress with `kindred ctl account ID show`";
            Err(failed("move", &error).context(doubt))
        }
    }
}

fn told(account: &AccountId, found: Option<&GetAccountReply>, to: &str, output: Output) -> anyhow::Result<()> {
    if output == Output::Json {
        return output::json(&json!({
            "account": account.to_string(),
            "home_region": found.map(|found| &found.home_region),
            "home_epoch": found.map(|found| found.home_epoch),
            "moves": found.map(moves_json),
        }));
    }
    match found.filter(|found| under_way(found).is_none()) {
        Some(found) => println!("{account}: home region is {}; no session was ended", found.home_region),
        None => println!("{account}: moving to {to}"),
    }
    Ok(())
}

fn under_way(found: &GetAccountReply) -> Option<&MoveUnderWay> {
    found.moves.as_ref()?.under_way.as_ref()
}

/// Returns the last completed move, if any.
pub(super) fn latest(found: &GetAccountReply) -> Option<&MoveDone> {
    found.moves.as_ref()?.latest.as_ref()
}

pub(super) fn moves_json(found: &GetAccountReply) -> Value {
    json!({
        "under_way": under_way(found).map(|now| {
            json!({ "to_region": now.to_region, "for_ms": now.for_ms, "operator": now.operator })
        }),
        "latest": latest(found).map(latest_json),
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

/// Describes the move in progress, or else the last completed one.
pub(super) fn described(found: &GetAccountReply) -> String {
    if let Some(now) = under_way(found) {
        return format!(
            "moving to {} for {} s, requested by operator {}",
            now.to_region,
            now.for_ms / 1000,
            printable(&now.operator)
        );
    }
    match latest(found) {
        Some(came) => {
            let (when, by) = (wall(came.wall_ms), printable(&came.operator));
            format!("moved from {} at {when} by operator {by}", came.from_region)
        }
        None => "none".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use kindred_wire::pb::account::v1::Moves;

    use super::*;

    #[test]
    fn a_move_is_over_when_the_account_lives_there_or_is_no_longer_on_its_way() {
        let mut found = GetAccountReply { home_region: "eu".into(), ..Default::default() };
        assert_eq!(Standing::of(&found, "eu"), Standing::There);
        assert_eq!(Standing::of(&found, "us"), Standing::Stayed);
        let under_way = Some(MoveUnderWay { to_region: "us".into(), for_ms: 2_000, operator: "ops".into() });
        found.moves = Some(Moves { under_way, latest: None });
        assert_eq!(Standing::of(&found, "us"), Standing::OnItsWay);
        // A cancellation may arrive too late, so the move still counts as in progress.
        assert_eq!(Standing::of(&found, "eu"), Standing::OnItsWay);
        assert_eq!(described(&found), "moving to us for 2 s, requested by operator ops");
    }
}
