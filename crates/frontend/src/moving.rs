//! `MoveAccount` and account migration status. The request is committed in the account's home region, whose leader then
//! runs the migration.

use kindred_core::command::{Command, Outcome};
use kindred_core::model::Account;
use kindred_wire::convert;
use kindred_wire::pb::account::v1 as account;
use kindred_wire::pb::admin::v1 as pb;
use kindred_wire::shards::Observed;
use kindred_wire::status::Failure;

use crate::admin::by_operator;
use crate::front::{Front, invalid, unexpected};

impl Front {
    pub(crate) async fn rehome(&self, operator: &str, request: pb::MoveAccountRequest) -> Result<(), Failure> {
        let account = convert::account_id(&request.account, "account")?;
        let id = convert::request_id(&request.request_id, "request_id")?;
        let to = self.shards().map().region(&request.region).ok_or_else(|| invalid("region"))?;
        let submission = by_operator(id, operator, Command::MoveHome { account: account.clone(), to });
        match self.submit_account(&account, "", submission).await?.0 {
            Outcome::Done => Ok(()),
            _ => Err(unexpected()),
        }
    }

    /// Reports the migration in progress and the last completed one.
    pub(crate) fn moves(&self, found: &Account, observed: &Observed) -> account::Moves {
        let under_way = found.moves.leaving.as_ref().map(|leaving| account::MoveUnderWay {
            to_region: self.region_name(leaving.to),
            for_ms: observed.shard_time_ms.saturating_sub(leaving.since_ms),
            operator: leaving.by.clone(),
        });
        let latest = found.moves.came.as_ref().map(|came| account::MoveDone {
            from_region: self.region_name(came.from),
            set_version: came.set_version,
            wall_ms: came.wall_ms,
            operator: came.by.clone(),
        });
        account::Moves { under_way, latest }
    }
}
