//! `kindred ctl account`.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use clap::Subcommand as _;
use kindred_client::{Client, Error, Operator};
use kindred_connect::keys::{account_id, session_id};
use kindred_connect::{RpcContext as _, is_final, rpc_error};
use kindred_core::id::SessionId;
use kindred_core::id::{AccountId, AccountRecoveryId, KeyType, RequestId, hex};
use kindred_device_cli::session::check_code::{CheckCode, print_approval};
use kindred_device_cli::session::manage::{
    Companions, IncidentConfirmation, SignOutArgs, default_view_path, open_new_primary, print_deletion,
    print_replacement, print_sign_out, save_primary,
};
use kindred_device_cli::session::wait::Wait;
use kindred_device_cli::session::why::{self, SessionSelector};
use kindred_process::output::{self, Exit, Output, fields};
use kindred_process::text::printable;
use kindred_reports::records::{
    account_recovery_json, describe_account_recovery, describe_moves, describe_suspension, json_list, print_tombstone,
    role, session_device, session_json, suspension_json, tombstone_json,
};
use kindred_reports::sessions::id_start;
use kindred_wire::pb::account::v1::GetAccountReply;
use kindred_wire::pb::session::v1::Tombstone;
use kindred_wire::{pasted, token};
use serde_json::json;

use super::{account_list, account_migration, pairings, timeline};

#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// Account id: text, or hex with a 0x prefix. Every command but `list` needs it or --subject.
    account: Option<String>,
    /// Name the account as a token's `sub` claim and the x-kindred-account header do: percent-encoded, never hex.
    #[arg(long, value_name = "SUB", conflicts_with = "account", allow_hyphen_values = true)]
    subject: Option<String>,
    /// Idempotency key (32 hex digits). Reuse it to retry an operation whose outcome is unknown.
    #[arg(long, value_name = "ID", global = true)]
    request: Option<String>,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// List accounts in id order, with their session counts. Takes no account id.
    ///
    /// It needs a quorum in every shard of the selected regions. The pages are not one snapshot, but an account that
    /// exists throughout appears exactly once. With --region, one that is `moving` may appear in both regions. In JSON,
    /// `next` is the value for --after, and null on the last page.
    List(account_list::Args),
    /// Show the account's current state.
    Show,
    /// List the account's live sessions.
    ///
    /// In JSON, `generation` tells apart the accounts of a reused id.
    Sessions,
    /// Show the account's history and verify its hash chain.
    ///
    /// Lists the latest 1,024 links and sign-outs, and the latest 64 other changes (locks, limits, pins, key rotations,
    /// idle warnings, recoveries and imports), each with its cause. In JSON, the approval of a recovery is a
    /// RECOVERY_CHANGE_STARTED that has `approval`.
    Timeline,
    /// Show the account's recent attempts to link, with their last refusal, and its history handoffs.
    Pairings,
    /// Explain why a session ended: who ended it, when, with which command, and what the user can do.
    Why(SessionSelector),
    /// Lock the account: deny all its devices and logins, without ending any session.
    Lock(ReasonArgs),
    /// Unlock the account.
    Unlock(ReasonArgs),
    /// Set the maximum number of companions.
    Limit {
        /// New limit, 1 to 64. Lowering it ends no session.
        limit: u32,
    },
    /// Set the name under which the account's devices show it.
    SetName {
        /// At most 256 bytes. An empty one removes the name.
        name: String,
    },
    /// Protect a companion from being unlinked by other companions.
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
        /// The device is in the wrong hands. Also void earlier logins, and end the sessions that it approved in the
        /// last 24 hours.
        #[arg(long)]
        compromised: bool,
        /// Wait up to 10 seconds until COUNT gateways, or all subscribed gateways, reject the session.
        #[arg(long, value_name = "COUNT|all")]
        wait: Option<Wait>,
        #[command(flatten)]
        reason: ShownReasonArgs,
    },
    /// End all companion sessions except one.
    UnlinkOthers {
        /// Id of the session to keep.
        #[arg(long, value_name = "SESSION")]
        keep: String,
        #[command(flatten)]
        reason: ShownReasonArgs,
        #[command(flatten)]
        incident: IncidentConfirmation,
    },
    /// Replace the primary device with a new phone.
    ReplacePrimary {
        /// Key file of the new phone; created if missing.
        #[arg(value_name = "FILE")]
        new_keys: PathBuf,
        /// Type of the device key in a new key file: ed25519 (the default) or p256.
        #[arg(long, value_name = "TYPE")]
        key_type: Option<KeyType>,
        /// Whether to keep or end the companions' sessions.
        #[arg(long, value_enum)]
        companions: Companions,
        #[command(flatten)]
        incident: IncidentConfirmation,
    },
    /// End the primary's session. Companions stay linked unless --companions is `end`.
    ///
    /// Earlier logins become void. The owner's next phone starts a recovery, with its waiting period.
    SignOutPrimary {
        #[command(flatten)]
        sign_out: SignOutArgs,
        /// Let whoever logs in next become the primary at once.
        #[arg(long)]
        skip_recovery_wait: bool,
        #[command(flatten)]
        reason: ShownReasonArgs,
    },
    /// Void earlier logins, cancel a pending recovery and end all companions, as after a password change.
    ///
    /// The primary stays. It also works for an id that has no account.
    RevokeAccess(ShownReasonArgs),
    /// Object to the pending recovery on the owner's behalf.
    ///
    /// Exits with 3 if that recovery is not pending.
    CancelRecovery {
        /// Recovery id, as `show` prints it [default: whichever recovery is pending].
        recovery: Option<String>,
        #[command(flatten)]
        reason: ReasonArgs,
    },
    /// End the waiting period of the pending recovery. Verify first that the new phone is the owner's.
    ///
    /// Exits with 3 if no pending recovery has the check code.
    ApproveRecovery {
        /// Six digits, as shown on the new phone.
        check_code: CheckCode,
    },
    /// Move the account to another home region. No session ends.
    Move(account_migration::MoveArgs),
    /// Delete the account permanently.
    ///
    /// Its id can be registered again, as a new account, only if the nodes have accounts.reuse_deleted_ids.
    Delete {
        /// Confirm the deletion (required).
        #[arg(long)]
        yes: bool,
        #[command(flatten)]
        reason: ReasonArgs,
    },
}

#[derive(Debug, clap::Args)]
struct ReasonArgs {
    /// Your code for the cause, which the audit trail and events record: 1 to 32 characters from a-z 0-9 _ . -
    #[arg(long, value_name = "CODE")]
    reason: Option<String>,
}

#[derive(Debug, clap::Args)]
struct ShownReasonArgs {
    #[command(flatten)]
    code: ReasonArgs,
    /// Let the account's devices read the code of --reason.
    #[arg(long, requires = "reason")]
    show_reason: bool,
}

impl Args {
    fn account_id(&self) -> anyhow::Result<AccountId> {
        let not_a_subject = || Exit::usage("--subject: the id must be 1 to 64 bytes, percent-encoded as in a token");
        match (&self.subject, &self.account) {
            (Some(subject), _) => token::account(subject).ok_or_else(not_a_subject),
            (None, Some(account)) => account_id(account).map_err(Exit::usage),
            (None, None) => {
                Err(Exit::usage("no account given; write `kindred ctl account ID COMMAND`, or use --subject"))
            }
        }
    }
}

impl Command {
    fn client(&self, client: Client) -> anyhow::Result<Client> {
        let client = match self {
            Self::UnlinkOthers { incident, .. } | Self::ReplacePrimary { incident, .. } => incident.apply(client),
            Self::SignOutPrimary { sign_out, .. } => sign_out.incident.apply(client),
            _ => client,
        };
        let Some((ReasonArgs { reason: Some(code) }, is_shown)) = self.reason() else { return Ok(client) };
        let invalid = || Exit::usage("--reason must have 1 to 32 characters from a-z 0-9 _ . -, such as fraud_review");
        client.with_reason(code, is_shown).ok_or_else(invalid)
    }

    /// The reason for the change, and whether devices may read it.
    fn reason(&self) -> Option<(&ReasonArgs, bool)> {
        match self {
            Self::Lock(reason)
            | Self::Unlock(reason)
            | Self::CancelRecovery { reason, .. }
            | Self::Delete { reason, .. } => Some((reason, false)),
            Self::Unlink { reason, .. }
            | Self::UnlinkOthers { reason, .. }
            | Self::SignOutPrimary { reason, .. }
            | Self::RevokeAccess(reason) => Some((&reason.code, reason.show_reason)),
            _ => None,
        }
    }
}

/// Returns the command line. The id in `ctl account lock show` is rewritten as hex, because clap would take it for the
/// subcommand of the same name.
pub fn arguments() -> Vec<OsString> {
    let mut words: Vec<_> = std::env::args_os().collect();
    let is_command = |word: &OsString| word != "help" && word.to_str().is_some_and(Command::has_subcommand);
    if words.get(1).is_some_and(|word| word == "ctl")
        && let Some(at) = words.iter().position(|word| word == "account")
        && let Some(options) = words[at + 1..].iter().position(is_command)
        && is_only_options(&words[at + 1..][..options])
        && !is_listing(&words, at + 1 + options)
        && let [id, rest @ ..] = &mut words[at + 1 + options..]
        && rest.iter().any(is_command)
    {
        *id = format!("0x{}", hex(id.as_encoded_bytes())).into();
    }
    words
}

/// Whether the word at `at` is the command `list`. The value of one of its options may be another command's name.
fn is_listing(words: &[OsString], at: usize) -> bool {
    words[at] == "list" && crate::parse(&words[1..]).is_ok()
}

/// Whether `words` are all options of `ctl account` and their values, so that none of them is the account id.
fn is_only_options(words: &[OsString]) -> bool {
    let line = ["ctl", "account"].map(OsString::from).into_iter().chain(words.iter().cloned());
    crate::parse(line.chain(["id".into(), "show".into()])).is_ok()
}

pub(super) async fn run(client: &Client, args: Args, output: Output) -> anyhow::Result<()> {
    if let (Command::List(list), None, None) = (&args.command, &args.account, &args.subject) {
        return account_list::run(client, list, output).await;
    }
    let account = args.account_id()?;
    let request = match &args.request {
        Some(text) => request_id(text)?,
        None => kindred_client::request_id(&kindred_client::env::real()),
    };
    let client = &args.command.client(client.clone())?;
    let commands = AccountCommands { operator: Operator { client, account: &account, request }, output };
    match args.command {
        Command::List(_) => Err(Exit::usage("list takes no account id; select accounts with --prefix")),
        Command::Show => {
            let found = client.account(&account, "").await.rpc_context("show")?;
            show(&account, &found, output)
        }
        Command::Sessions => {
            let listed = client.sessions(&account, "").await.rpc_context("sessions")?;
            let lines =
                listed.sessions.iter().map(|it| format!("{} {} {}", hex(&it.session), role(it), session_device(it)));
            let text =
                if listed.sessions.is_empty() { "no live session".into() } else { Vec::from_iter(lines).join("\n") };
            let sessions = json_list(&listed.sessions, session_json);
            output.print(&json!({ "sessions": sessions, "generation": listed.generation }), text)
        }
        Command::Timeline => timeline::run(client, &account, output).await,
        Command::Pairings => pairings::run(client, &account, output).await,
        Command::Why(mut selector) => {
            if let Some(start) = selector.session.as_deref().and_then(id_start).filter(|it| it.len() < SessionId::LEN) {
                selector.session = Some(timeline::complete_session_id(client, &account, &start).await?);
            }
            let no_session = || Exit::usage("no session specified; pass a session id, --token or --device-key");
            why::explain(client, &account, "", selector.to_proto()?.ok_or_else(no_session)?, output).await
        }
        Command::Lock(_) => {
            let epoch = commands.check_reply("lock", commands.operator.lock().await)?.auth_epoch;
            commands.print_result("locked; no session was ended", &json!({ "locked": true, "auth_epoch": epoch }))
        }
        Command::Unlock(_) => {
            let epoch = commands.check_reply("unlock", commands.operator.unlock().await)?.auth_epoch;
            commands.print_result("unlocked", &json!({ "locked": false, "auth_epoch": epoch }))
        }
        Command::Limit { limit } => {
            commands.check_reply("limit", commands.operator.set_limit(limit).await)?;
            commands.print_result(&format!("companion limit set to {limit}"), &json!({ "companion_limit": limit }))
        }
        Command::SetName { name } => {
            commands.check_reply("set-name", commands.operator.set_name(&name).await)?;
            commands.print_result(if name.is_empty() { "name removed" } else { "name set" }, &json!({ "name": name }))
        }
        Command::Pin { session } => commands.pin(&session, true).await,
        Command::Unpin { session } => commands.pin(&session, false).await,
        Command::Unlink { session, compromised, wait, .. } => {
            let session = session_id(&session).map_err(Exit::usage)?;
            let reply = commands.check_reply("unlink", commands.operator.unlink(&session, compromised).await)?;
            commands.print_ended(&reply.tombstone.into_iter().chain(reply.approved).collect::<Vec<_>>())?;
            let Some(wait) = wait else { return Ok(()) };
            wait.until_rejected(client, reply.position, output).await
        }
        Command::UnlinkOthers { keep, .. } => {
            let keep = session_id(&keep).map_err(Exit::usage)?;
            let reply = commands.check_reply("unlink-others", commands.operator.unlink_others(&keep).await)?;
            commands.print_ended(&reply.tombstones)
        }
        Command::ReplacePrimary { new_keys, key_type, companions, .. } => {
            commands.replace(&new_keys, key_type, companions).await
        }
        Command::SignOutPrimary { sign_out, skip_recovery_wait, .. } => {
            let result = match skip_recovery_wait {
                true => commands.operator.sign_out_primary_without_wait(sign_out.ends_companions()).await,
                false => commands.operator.sign_out_primary(sign_out.ends_companions()).await,
            };
            print_sign_out(&account, &commands.check_reply("sign-out-primary", result)?, output)
        }
        Command::RevokeAccess(_) => {
            let reply = commands.check_reply("revoke-access", commands.operator.revoke_access(true).await)?;
            commands.print_ended(&reply.tombstones)
        }
        Command::CancelRecovery { recovery, .. } => commands.cancel_recovery(recovery.as_deref()).await,
        Command::ApproveRecovery { check_code } => {
            let recovery = check_code.find_recovery(client, &account).await?;
            let result = commands.operator.approve_recovery(&recovery).await;
            print_approval(&recovery, commands.check_reply("approve-recovery", result)?, output)
        }
        Command::Move(move_args) => {
            commands.check_reply("move", commands.operator.move_to(&move_args.to).await)?;
            account_migration::run(&commands.operator, &move_args, output).await
        }
        Command::Delete { yes: false, .. } => Err(Exit::usage("account not deleted; add --yes to confirm")),
        Command::Delete { yes: true, .. } => {
            let reply = commands.check_reply("delete", commands.operator.delete_account().await)?;
            print_deletion(&account.to_string(), &reply, output)
        }
    }
}

struct AccountCommands<'a> {
    operator: Operator<'a>,
    output: Output,
}

impl AccountCommands<'_> {
    /// Maps a call's error. If the outcome is unknown, adds how to retry with the same request id.
    fn check_reply<T>(&self, operation: &str, result: Result<T, Error>) -> anyhow::Result<T> {
        result.map_err(|error| match is_final(&error) {
            true => rpc_error(operation, &error),
            false => rpc_error(operation, &error).context(format!("retry with --request {}", self.operator.request)),
        })
    }

    fn print_result(&self, message: &str, value: &serde_json::Value) -> anyhow::Result<()> {
        self.output.print(value, format!("{}: {message}", self.operator.account))
    }

    async fn pin(&self, session: &str, pinned: bool) -> anyhow::Result<()> {
        let session = session_id(session).map_err(Exit::usage)?;
        let reply =
            self.check_reply(if pinned { "pin" } else { "unpin" }, self.operator.pin(&session, pinned).await)?;
        let record = reply.session.unwrap_or_default();
        let message = format!("{session} {}", if record.pinned { "is pinned" } else { "is not pinned" });
        self.print_result(&message, &session_json(&record))
    }

    async fn cancel_recovery(&self, named: Option<&str>) -> anyhow::Result<()> {
        let Operator { client, account, .. } = self.operator;
        let with_id = if named.is_some() { " with that id" } else { "" };
        let none = || Exit::refused(format!("cancel-recovery: {account} has no pending recovery{with_id}"));
        let recovery = match named {
            Some(text) => {
                let invalid = || Exit::usage("a recovery id has 32 hex digits");
                pasted::hex_id(text).map(AccountRecoveryId).ok_or_else(invalid)?
            }
            None => {
                let pending = client.sessions(account, "").await.rpc_context("cancel-recovery")?.recovery;
                pending.and_then(|it| AccountRecoveryId::from_slice(&it.id)).ok_or_else(none)?
            }
        };
        if !self.check_reply("cancel-recovery", self.operator.reject_recovery(&recovery).await)? {
            return Err(none());
        }
        let result = json!({ "recovery": recovery.to_string(), "cancelled": true });
        self.print_result(&format!("recovery {recovery} is cancelled"), &result)
    }

    fn print_ended(&self, tombstones: &[Tombstone]) -> anyhow::Result<()> {
        if self.output == Output::Json {
            let tombstones: Vec<_> = tombstones.iter().map(tombstone_json).collect();
            return output::json(&json!({ "tombstones": tombstones }));
        }
        println!("sessions ended: {}", tombstones.len());
        tombstones.iter().for_each(print_tombstone);
        Ok(())
    }

    async fn replace(&self, new_keys: &Path, key_type: Option<KeyType>, companions: Companions) -> anyhow::Result<()> {
        let (mut file, device) = open_new_primary(self.operator.client, new_keys, key_type).await?;
        let info = kindred_connect::device_info("phone", None, new_keys);
        let keep = companions == Companions::Keep;
        let result = self.operator.replace_primary(&device, &info, keep).await;
        let (member, reply) = self.check_reply("replace-primary", result)?;
        save_primary(&mut file, &default_view_path(new_keys), &member)?;
        print_replacement(&member, &reply, new_keys, self.output)
    }
}

fn show(account: &AccountId, reply: &GetAccountReply, output: Output) -> anyhow::Result<()> {
    if output == Output::Json {
        return output::json(&json!({
            "account": account.to_string(),
            "name": reply.account_name,
            "home_region": reply.home_region,
            "home_epoch": reply.home_epoch,
            "moves": account_migration::moves_json(reply),
            "auth_epoch": reply.auth_epoch,
            "set_version": reply.set_version,
            "record_version": reply.record_version,
            "sessions": reply.sessions,
            "companions": reply.companions,
            "companion_limit": reply.companion_limit,
            "locked": reply.locked,
            "locked_for_ms": reply.locked_for_ms,
            "suspended": json_list(&reply.suspensions, suspension_json),
            "recovery": reply.recovery.as_ref().map(account_recovery_json),
        }));
    }
    let locked = if reply.locked { format!("for {} s", reply.locked_for_ms / 1000) } else { "no".to_owned() };
    let mut rows = vec![
        ("account", account.to_string()),
        ("home region", format!("{}, epoch {}", reply.home_region, reply.home_epoch)),
        ("moves", describe_moves(reply)),
        ("sessions", reply.sessions.to_string()),
        ("companions", format!("{} of {}", reply.companions, reply.companion_limit)),
        ("set version", reply.set_version.to_string()),
        ("auth epoch", reply.auth_epoch.to_string()),
        ("locked", locked),
    ];
    if !reply.account_name.is_empty() {
        rows.insert(1, ("name", printable(&reply.account_name)));
    }
    print!("{}", fields(&rows));
    if reply.sessions == reply.companions {
        println!("the account has no primary; `kindred phone recover ACCOUNT` installs one");
    }
    if let Some(pending) = &reply.recovery {
        println!("{}", describe_account_recovery(pending));
    }
    for suspension in &reply.suspensions {
        println!(
            "{}: it was unlinked while the home region was unreachable; a decision is pending",
            describe_suspension(suspension)
        );
    }
    Ok(())
}

fn request_id(text: &str) -> anyhow::Result<RequestId> {
    pasted::hex_id(text).map(RequestId).ok_or_else(|| Exit::usage("--request must be 32 hex digits"))
}
