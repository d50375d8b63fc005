//! `kindred ctl account`.

use std::path::{Path, PathBuf};

use kindred_cli::connect::{self, failed, is_final};
use kindred_cli::keys::{account_id, session_id};
use kindred_cli::output::{self, Exit, Output, exit, fields};
use kindred_cli::records::{print_tombstone, session_json, suspended, suspension_json, tombstone_json};
use kindred_client::{Client, Error, Operator};
use kindred_core::id::{AccountId, RequestId, unhex};
use kindred_wire::pb::account::v1::GetAccountReply;
use serde_json::json;

use super::{moving, timeline};
use crate::phone::life::{Companions, deleted, newcomer, replaced};
use crate::session::wait::Wait;
use crate::session::why::{self, Named};

#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// Account id: text, or hex with a 0x prefix.
    account: String,
    /// Idempotency key (32 hex digits). Reuse it to retry an operation whose outcome is unknown.
    #[arg(long, value_name = "ID", global = true)]
    request: Option<String>,
    #[command(subcommand)]
    act: Act,
}

#[derive(Debug, clap::Subcommand)]
enum Act {
    /// Show the account's current state.
    Show,
    /// Show the account's history and verify its digest chain.
    ///
    /// Lists the latest 1,024 links and sign-outs, and the latest 64 other changes (locks, limits, pins, key rotations,
    /// idle warnings and imports), each with its cause.
    Timeline,
    /// Explain why a session ended: who ended it, when, with which command, and what the user can do.
    Why(Named),
    /// Lock the account: refuse links and other changes, without ending any session.
    Lock,
    /// Unlock the account.
    Unlock,
    /// Set the maximum number of companions.
    Limit {
        /// New limit, 1 to 64. Lowering it ends no session.
        limit: u32,
    },
    /// Pin a companion so that other companions cannot unlink it.
    Pin {
        /// Session id.
        session: String,
    },
    /// Unpin a companion.
    Unpin {
        /// Session id.
        session: String,
    },
    /// End one session.
    Unlink {
        /// Session id.
        session: String,
        /// Record a compromised device key as the sign-out reason.
        #[arg(long)]
        compromised: bool,
        /// Wait up to 10 seconds until COUNT gateways, or all subscribed gateways, reject the session.
        #[arg(long, value_name = "COUNT|all")]
        wait: Option<Wait>,
    },
    /// End all companion sessions except one.
    UnlinkOthers {
        /// Id of the session to keep.
        #[arg(long, value_name = "SESSION")]
        keep: String,
    },
    /// Replace the primary device with a new phone.
    ReplacePrimary {
        /// Key file of the new phone; created if missing.
        #[arg(value_name = "FILE")]
        new_keys: PathBuf,
        /// Whether to keep or end the companions' sessions.
        #[arg(long, value_enum)]
        companions: Companions,
    },
    /// Move the account to another home region, without ending any session.
    Move(moving::Where),
    /// Delete the account permanently. Its id can never be reused.
    Delete {
        /// Confirm the deletion (required).
        #[arg(long)]
        yes: bool,
    },
}

pub(super) async fn run(client: &Client, args: Args, output: Output) -> anyhow::Result<()> {
    let account = usage(account_id(&args.account))?;
    let request = match &args.request {
        Some(text) => usage(request_id(text))?,
        None => kindred_client::request_id(&kindred_client::env::real()),
    };
    let ops = Ops { operator: Operator { client, account: &account, request }, output };
    match args.act {
        Act::Show => {
            let found = client.account(&account, "").await.map_err(|error| failed("show", &error))?;
            show(&account, &found, output)
        }
        Act::Timeline => timeline::run(client, &account, output).await,
        Act::Why(named) => {
            let nobody =
                || Exit::error(exit::USAGE, "no session specified; pass a session id, --token or --device-key");
            why::ask(client, &account, "", named.which()?.ok_or_else(nobody)?, output).await
        }
        Act::Lock => {
            let epoch = ops.answered("lock", ops.operator.lock().await)?.auth_epoch;
            ops.done("locked; no session was ended", &json!({ "locked": true, "auth_epoch": epoch }))
        }
        Act::Unlock => {
            let epoch = ops.answered("unlock", ops.operator.unlock().await)?.auth_epoch;
            ops.done("unlocked", &json!({ "locked": false, "auth_epoch": epoch }))
        }
        Act::Limit { limit } => {
            ops.answered("limit", ops.operator.set_limit(limit).await)?;
            ops.done(&format!("companion limit set to {limit}"), &json!({ "companion_limit": limit }))
        }
        Act::Pin { session } => ops.pin(&session, true).await,
        Act::Unpin { session } => ops.pin(&session, false).await,
        Act::Unlink { session, compromised, wait } => {
            let session = usage(session_id(&session))?;
            let reply = ops.answered("unlink", ops.operator.unlink(&session, compromised).await)?;
            ops.ended(&reply.tombstone.into_iter().collect::<Vec<_>>())?;
            match wait {
                Some(wait) => wait.until_refused(client, reply.position, output).await,
                None => Ok(()),
            }
        }
        Act::UnlinkOthers { keep } => {
            let keep = usage(session_id(&keep))?;
            let reply = ops.answered("unlink-others", ops.operator.unlink_others(&keep).await)?;
            ops.ended(&reply.tombstones)
        }
        Act::ReplacePrimary { new_keys, companions } => ops.replace(&new_keys, companions).await,
        Act::Move(wanted) => {
            ops.answered("move", ops.operator.move_to(&wanted.to).await)?;
            moving::run(&ops.operator, &wanted, output).await
        }
        Act::Delete { yes: false } => Err(Exit::error(exit::USAGE, "account not deleted; add --yes to confirm")),
        Act::Delete { yes: true } => {
            let reply = ops.answered("delete", ops.operator.delete_account().await)?;
            deleted(&account.to_string(), &reply, output)
        }
    }
}

struct Ops<'a> {
    operator: Operator<'a>,
    output: Output,
}

impl Ops<'_> {
    /// Maps a call's error. If the outcome is unknown, adds how to retry with the same request id.
    fn answered<T>(&self, doing: &str, result: Result<T, Error>) -> anyhow::Result<T> {
        result.map_err(|error| match is_final(&error) {
            true => failed(doing, &error),
            false => failed(doing, &error).context(format!("retry with --request {}", self.operator.request)),
        })
    }

    fn done(&self, said: &str, value: &serde_json::Value) -> anyhow::Result<()> {
        match self.output {
            Output::Json => output::json(value),
            Output::Table => {
                println!("{}: {said}", self.operator.account);
                Ok(())
            }
        }
    }

    async fn pin(&self, session: &str, pinned: bool) -> anyhow::Result<()> {
        let session = usage(session_id(session))?;
        let reply = self.answered("pin", self.operator.pin(&session, pinned).await)?;
        let record = reply.session.unwrap_or_default();
        let said = format!("{session} {}", if record.pinned { "is pinned" } else { "is not pinned" });
        self.done(&said, &session_json(&record))
    }

    fn ended(&self, tombstones: &[kindred_wire::pb::session::v1::Tombstone]) -> anyhow::Result<()> {
        if self.output == Output::Json {
            let tombstones: Vec<_> = tombstones.iter().map(tombstone_json).collect();
            return output::json(&json!({ "tombstones": tombstones }));
        }
        println!("sessions ended: {}", tombstones.len());
        tombstones.iter().for_each(print_tombstone);
        Ok(())
    }

    async fn replace(&self, new_keys: &Path, companions: Companions) -> anyhow::Result<()> {
        let (mut file, device) = newcomer(self.operator.client, new_keys).await?;
        let (about, keep) = (connect::about("phone", None, new_keys), companions == Companions::Keep);
        let result = self.operator.replace_primary(&device, &about, keep).await;
        let (member, reply) = self.answered("replace-primary", result)?;
        (file.account, file.session) = (Some(member.account.to_string()), Some(member.session.to_string()));
        file.save()?;
        replaced(&member, &reply, new_keys, self.output)
    }
}

fn show(account: &AccountId, found: &GetAccountReply, output: Output) -> anyhow::Result<()> {
    if output == Output::Json {
        return output::json(&json!({
            "account": account.to_string(),
            "home_region": found.home_region,
            "home_epoch": found.home_epoch,
            "moves": moving::moves_json(found),
            "auth_epoch": found.auth_epoch,
            "set_version": found.set_version,
            "record_version": found.record_version,
            "sessions": found.sessions,
            "companions": found.companions,
            "companion_limit": found.companion_limit,
            "locked": found.locked,
            "locked_for_ms": found.locked_for_ms,
            "suspended": found.suspensions.iter().map(suspension_json).collect::<Vec<_>>(),
        }));
    }
    let locked = if found.locked { format!("for {} s", found.locked_for_ms / 1000) } else { "no".to_owned() };
    print!(
        "{}",
        fields(&[
            ("account", account.to_string()),
            ("home region", format!("{}, epoch {}", found.home_region, found.home_epoch)),
            ("moves", moving::described(found)),
            ("sessions", found.sessions.to_string()),
            ("companions", format!("{} of {}", found.companions, found.companion_limit)),
            ("set version", found.set_version.to_string()),
            ("auth epoch", found.auth_epoch.to_string()),
            ("locked", locked),
        ])
    );
    for held in &found.suspensions {
        println!("{}: it was unlinked while the home region was unreachable; a decision is pending", suspended(held));
    }
    Ok(())
}

fn request_id(text: &str) -> anyhow::Result<RequestId> {
    let id = unhex(text).and_then(|bytes| RequestId::from_slice(&bytes));
    id.ok_or_else(|| anyhow::anyhow!("--request must be 32 hex digits"))
}

fn usage<T>(result: anyhow::Result<T>) -> anyhow::Result<T> {
    result.map_err(|error| Exit::error(exit::USAGE, format!("{error:#}")))
}
