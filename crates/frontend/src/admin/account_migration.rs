//! `MoveAccount` and account migration status. The request is committed in the account's home region, whose leader then
//! runs the migration.

use kindred_core::limits::{ACCOUNT_PAYLOAD_BYTES_MAX, ACCOUNT_PAYLOAD_RECORDS_MAX};
use kindred_core::model::Account;
use kindred_core::state_machine::command::Command;
use kindred_core::state_machine::outcome::Outcome;
use kindred_wire::convert;
use kindred_wire::pb::account::v1 as account;
use kindred_wire::pb::admin::v1 as pb;
use kindred_wire::shards::ReadResult;
use kindred_wire::status::Failure;

use crate::context::{ServiceContext, operator_submission, unexpected};

impl ServiceContext {
    pub(crate) async fn start_account_migration(
        &self,
        operator: &str,
        request: pb::MoveAccountRequest,
    ) -> Result<(), Failure> {
        let account = convert::account_id(&request.account, "account")?;
        let id = convert::request_id(&request.request_id, "request_id")?;
        let to = self.known_region(&request.region, "region")?;
        let submission = operator_submission(id, operator, Command::MoveHome { account: account.clone(), to });
        match self.submit_account(&account, "", submission).await {
            Ok((Outcome::Done, _)) => Ok(()),
            Ok(_) => Err(unexpected()),
            Err(failure) if failure.is_invalid("size") => Err(failure.expecting(format!(
                "an account of at most {ACCOUNT_PAYLOAD_RECORDS_MAX} records and {ACCOUNT_PAYLOAD_BYTES_MAX} bytes"
            ))),
            Err(failure) => Err(failure),
        }
    }

    pub(crate) fn migration_status(&self, found: &Account, read: &ReadResult) -> account::Moves {
        let in_progress = found.migration.outbound.as_ref().map(|outbound| account::MoveUnderWay {
            to_region: self.region_name(outbound.to),
            for_ms: read.shard_time_ms.saturating_sub(outbound.since_ms),
            operator: outbound.operator.clone(),
        });
        let latest = found.migration.last_move.as_ref().map(|completed| account::MoveDone {
            from_region: self.region_name(completed.from),
            set_version: completed.set_version,
            wall_ms: completed.wall_ms,
            operator: completed.operator.clone(),
        });
        account::Moves { under_way: in_progress, latest }
    }
}
