//! Primary replacement, the primary's sign-out and account deletion.

use std::path::{Path, PathBuf};

use anyhow::Context as _;
use clap::ValueEnum;
use kindred_client::{Client, Device, LinkedDevice};
use kindred_connect::RpcContext as _;
use kindred_connect::keys::KeyFile;
use kindred_core::id::{AccountId, KeyType, hex};
use kindred_process::output::{self, Exit, Output};
use kindred_reports::records::{describe_tombstone, json_list, print_tombstone, tombstone_json};
use kindred_wire::convert::raw;
use kindred_wire::pb::account::v1::{DeleteReply, ReplacePrimaryReply, SignOutPrimaryReply};
use kindred_wire::pb::session::v1::validate_reply::Verdict;
use kindred_wire::pb::session::v1::{EndReason, ValidateRequest};
use serde_json::json;

use super::stored;

/// What happens to the companions when the primary is replaced or signed out.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Companions {
    /// Keep all companions linked.
    Keep,
    /// End all companion sessions.
    End,
}

/// Opens or creates the key file of a new primary. Fails if the file has a session that may be live.
pub async fn open_new_primary(
    client: &Client,
    keys: &Path,
    key_type: Option<KeyType>,
) -> anyhow::Result<(KeyFile, Device)> {
    let mut file = KeyFile::open_or_create_as(keys, key_type).map_err(Exit::usage)?;
    let device = unlinked_device(client, &mut file).await?;
    Ok((file, device))
}

/// Returns the device of a key file that may get a new session: it has none, or one that has ended or is lost.
pub async fn unlinked_device(client: &Client, file: &mut KeyFile) -> anyhow::Result<Device> {
    let device = kindred_connect::device(client, file).await?;
    if file.account.is_none() || file.session.is_none() {
        return Ok(device);
    }
    let account = file.account()?;
    let session = file.session()?;
    let keys = file.path().display();
    let request =
        ValidateRequest { account: raw(account.as_bytes()), session: raw(session.as_bytes()), ..Default::default() };
    let verdict = client.validate(request).await.rpc_context("validate")?.verdict;
    if let Some(Verdict::Valid(valid)) = &verdict
        && let Some(record) = &valid.session
    {
        stored::require_current_key(file, &device, record)?;
    }
    match verdict {
        Some(Verdict::Undetermined(doubt)) if stored::is_lost(&doubt) => Ok(device),
        Some(Verdict::SignedOut(out)) => match out.tombstone.unwrap_or_default().reason() {
            EndReason::CredentialCompromised => {
                Err(Exit::usage(format!("the key in {keys} was reported as compromised; use a new key file")))
            }
            _ => Ok(device),
        },
        _ => Err(Exit::usage(format!(
            "{keys} already holds session {session} of account {account}, which is not known to have ended; use a new \
             key file"
        ))),
    }
}

/// The file of a phone's saved session list, unless `--view` names another.
pub fn default_view_path(keys: &Path) -> PathBuf {
    keys.with_extension("view.json")
}

/// Stores a phone's new session, and drops what its previous one has left: the view of another account, and an
/// unanswered request, whose repetition would get the reply that was meant for the previous session.
pub fn save_primary(file: &mut KeyFile, view: &Path, primary: &LinkedDevice) -> anyhow::Result<()> {
    if file.account().is_ok_and(|previous| previous != primary.account) {
        remove_view(view)?;
    }
    file.complete()?;
    file.save_session(&primary.account, primary.session)
}

pub fn remove_view(view: &Path) -> anyhow::Result<()> {
    if view.exists() {
        std::fs::remove_file(view).with_context(|| format!("cannot remove view file {}", view.display()))?;
    }
    Ok(())
}

pub fn print_sign_out(account: &AccountId, reply: &SignOutPrimaryReply, output: Output) -> anyhow::Result<()> {
    if output == Output::Json {
        return output::json(&json!({
            "account": account.to_string(),
            "set_version": reply.set_version,
            "auth_epoch": reply.auth_epoch,
            "tombstones": json_list(&reply.tombstones, tombstone_json),
        }));
    }
    println!("sessions ended: {}", reply.tombstones.len());
    reply.tombstones.iter().for_each(print_tombstone);
    println!("account {account} has no primary; `kindred phone recover ACCOUNT` installs one");
    Ok(())
}

pub fn print_replacement(
    member: &LinkedDevice,
    reply: &ReplacePrimaryReply,
    keys: &Path,
    output: Output,
) -> anyhow::Result<()> {
    if output == Output::Json {
        return output::json(&json!({
            "account": member.account.to_string(),
            "session": member.session.to_string(),
            "set_version": reply.set_version,
            "auth_epoch": reply.auth_epoch,
            "tombstones": json_list(&reply.tombstones, tombstone_json),
        }));
    }
    println!("{} is now the primary of account {}, with session {}", keys.display(), member.account, member.session);
    for tombstone in &reply.tombstones {
        println!("ended:");
        print_tombstone(tombstone);
    }
    Ok(())
}

pub fn print_deletion(account: &str, reply: &DeleteReply, output: Output) -> anyhow::Result<()> {
    if output == Output::Json {
        return output::json(&json!({
            "account": account,
            "set_version": reply.set_version,
            "log_index": reply.log_index,
            "stubs": json_list(&reply.stubs, tombstone_json),
        }));
    }
    println!("deleted account {account}; sessions ended: {}", reply.stubs.len());
    for stub in &reply.stubs {
        let session = stub.session.clone().unwrap_or_default();
        println!("  {}  {}", hex(&session.session), describe_tombstone(stub));
    }
    Ok(())
}

// The options of the commands that sign a primary out.
#[derive(Debug, clap::Args)]
pub struct SignOutArgs {
    /// Whether to keep or end the companions' sessions.
    #[arg(long, value_enum, default_value = "keep")]
    companions: Companions,
    #[command(flatten)]
    pub incident: IncidentConfirmation,
}

impl SignOutArgs {
    pub fn ends_companions(&self) -> bool {
        self.companions == Companions::End
    }
}

// The option of the commands that an incident refuses without it.
#[derive(Debug, clap::Args)]
pub struct IncidentConfirmation {
    /// Proceed although the incident with this id is open. Without the flag, the command is refused during an incident,
    /// and the error gives the id.
    #[arg(long, value_name = "ID")]
    confirm_incident: Option<u64>,
}

impl IncidentConfirmation {
    pub fn apply(&self, client: Client) -> Client {
        match self.confirm_incident {
            Some(id) => client.with_confirmed_incident(id),
            None => client,
        }
    }
}
