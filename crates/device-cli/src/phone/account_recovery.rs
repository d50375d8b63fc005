//! `kindred phone recover`, `approve-recovery` and `object`: becoming the primary, and allowing or stopping that.

use std::time::Duration;

use kindred_client::{AccountRecoveryProgress, Client, env, request_id};
use kindred_connect::RpcContext as _;
use kindred_connect::keys::account_id;
use kindred_core::id::AccountRecoveryId;
use kindred_process::output::Exit;
use kindred_reports::records::{account_recovery_json, check_code, describe_owner_recovery};
use kindred_wire::pasted;
use kindred_wire::pb::session::v1::PendingRecovery;
use serde_json::json;

use super::{Args, Phone, finish_request};
use crate::session::check_code::{CheckCode, print_approval};
use crate::session::manage::{Companions, IncidentConfirmation, open_new_primary, save_primary};

/// Bounds on the pause between polls. The upper one is how late `--wait` may learn of an approval or objection.
const POLL_MS_MIN: u64 = 200;
const POLL_MS_MAX: u64 = 2_000;

#[derive(Debug, clap::Args)]
pub(super) struct RecoverArgs {
    /// Account id: text, or hex with a 0x prefix.
    account: String,
    /// Whether to keep (the default) or end the companions' sessions. Changing it restarts the waiting period.
    #[arg(long, value_enum)]
    companions: Option<Companions>,
    /// Device name. Defaults to the key file's name.
    #[arg(long)]
    name: Option<String>,
    /// Keep running until the recovery has completed or a device has objected.
    #[arg(long)]
    wait: bool,
    #[command(flatten)]
    pub(super) incident: IncidentConfirmation,
}

/// Starts the recovery, or continues the one that the key has. Both calls are idempotent by key, so no request id is
/// saved.
pub(super) async fn recover(client: &Client, phone: &Args, args: &RecoverArgs) -> anyhow::Result<()> {
    let Args { keys, key_type, output, .. } = phone;
    let account = account_id(&args.account).map_err(Exit::usage)?;
    let (mut file, device) = open_new_primary(client, keys, *key_type).await?;
    let request = || request_id(&env::real());
    let poll = async || client.complete_recovery(&device, &account, request()).await.rpc_context("recover");
    let end_companions = args.companions.map(|choice| choice == Companions::End);
    // Polling completes a ready recovery, so a changed choice has to be found first.
    let listed = client.sessions(&account, "").await.rpc_context("recover")?;
    let is_changed = listed.recovery.zip(end_companions).is_some_and(|(pending, end)| pending.end_companions != end);
    let mut progress = if is_changed { AccountRecoveryProgress::Absent } else { poll().await? };
    if matches!(progress, AccountRecoveryProgress::Absent) {
        let info = kindred_connect::device_info("phone", args.name.as_deref(), keys);
        let end = end_companions == Some(true);
        // The certificate stands for the login, so running the command is logging in.
        let logged_in = client.clone().with_login_age(std::time::Duration::ZERO);
        let started = logged_in.start_recovery(&device, &account, &info, end, request()).await;
        progress = match started.rpc_context("recover")? {
            PendingRecovery { ready_in_ms: 0, .. } => poll().await?,
            pending => AccountRecoveryProgress::Waiting(pending),
        };
    }
    if let AccountRecoveryProgress::Waiting(pending) = &progress {
        let value =
            json!({ "account": account.to_string(), "status": "waiting", "recovery": account_recovery_json(pending) });
        let next = if args.wait { "waiting; Ctrl-C does not cancel it" } else { "run this command again to finish" };
        let approve =
            format!("to skip the wait, run `kindred phone approve-recovery {}` on the old phone", check_code(pending));
        output.print(&value, format!("{}\n{approve}\n{next}", describe_owner_recovery(pending)))?;
    }
    loop {
        match progress {
            AccountRecoveryProgress::Waiting(_) if !args.wait => return Ok(()),
            AccountRecoveryProgress::Waiting(pending) => {
                tokio::time::sleep(Duration::from_millis(pending.ready_in_ms.clamp(POLL_MS_MIN, POLL_MS_MAX))).await;
                progress = poll().await?;
            }
            AccountRecoveryProgress::Recovered(primary) => {
                save_primary(&mut file, &phone.view_path(), &primary)?;
                let session = primary.session.to_string();
                let keys = keys.display();
                let value = json!({ "account": account.to_string(), "status": "recovered", "session": session });
                let text = format!("{keys} is now the primary of account {account}, with session {session}");
                return output.print(&value, text);
            }
            AccountRecoveryProgress::Objected => {
                return Err(Exit::refused(
                    "recover: a device of the account objected; start again with a new --keys file, or ask an \
                     operator to end that device's session if it is stolen",
                ));
            }
            AccountRecoveryProgress::Absent => {
                return Err(Exit::refused(
                    "recover: the recovery expired, was replaced by another, or was cancelled by a lock or a \
                     change of primary; run this command again to start a new one",
                ));
            }
        }
    }
}

/// The notice for a device of the account.
pub(super) fn notice(pending: &PendingRecovery) -> String {
    format!(
        "{}\n  if your new phone shows this code, run `kindred phone approve-recovery CHECK_CODE` with it\n  if this \
         is not your new phone, run `kindred phone object`",
        describe_owner_recovery(pending)
    )
}

impl Phone {
    pub(super) async fn approve_recovery(&mut self, code: &CheckCode) -> anyhow::Result<()> {
        let id = code.find_recovery(&self.client, &self.member.account).await?;
        let request = self.file.begin(&format!("approve-recovery {id}"))?;
        let result = self.client.approve_recovery(&self.member, &id, request).await;
        print_approval(&id, finish_request(&mut self.file, "approve-recovery", result)?, self.output)
    }

    pub(super) async fn object(&mut self, recovery: Option<&str>) -> anyhow::Result<()> {
        let id = match recovery {
            Some(text) => pasted::hex_id(text)
                .map(AccountRecoveryId)
                .ok_or_else(|| Exit::usage("a recovery id must be 32 hex digits"))?,
            None => self.pending_recovery().await?,
        };
        let request = self.file.begin(&format!("object {id}"))?;
        let result = self.client.cancel_recovery(&self.member, &id, request).await;
        if !finish_request(&mut self.file, "object", result)? {
            return Err(Exit::refused(format!(
                "object: account recovery {id} is not pending; `kindred phone list` shows the primary and any newer one"
            )));
        }
        let text = format!("account recovery {id} is cancelled; no session ended");
        self.output.print(&json!({ "recovery": id.to_string(), "cancelled": true }), text)
    }

    async fn pending_recovery(&self) -> anyhow::Result<AccountRecoveryId> {
        let account = &self.member.account;
        let listed = self.client.sessions(account, &self.member.home_region).await.rpc_context("object")?;
        listed.recovery.and_then(|pending| AccountRecoveryId::from_slice(&pending.id)).ok_or_else(|| {
            Exit::refused(format!("object: {account} has no pending recovery; `kindred phone list` shows its primary"))
        })
    }
}
