//! Primary replacement and account deletion.

use std::path::Path;

use clap::ValueEnum;
use kindred_cli::connect;
use kindred_cli::keys::KeyFile;
use kindred_cli::output::{self, Exit, Output};
use kindred_cli::records::{describe_tombstone, json_list, print_tombstone, tombstone_json};
use kindred_client::{Client, Device, LinkedDevice};
use kindred_core::id::{KeyType, hex};
use kindred_wire::pb::account::v1::{DeleteReply, ReplacePrimaryReply};
use serde_json::json;

/// What happens to the companions when the primary is replaced.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Companions {
    /// Keep all companions linked.
    Keep,
    /// End all companion sessions.
    End,
}

/// Opens or creates the key file of a new primary. Fails if the file already has a session.
pub async fn open_new_primary(
    client: &Client,
    keys: &Path,
    key_type: Option<KeyType>,
) -> anyhow::Result<(KeyFile, Device)> {
    let mut file = KeyFile::open_or_create_as(keys, key_type).map_err(Exit::usage)?;
    if let (Some(account), Some(session)) = (&file.account, &file.session) {
        let message =
            format!("{} already holds session {session} of account {account}; use a new key file", keys.display());
        return Err(Exit::usage(message));
    }
    let device = connect::device(client, &mut file).await?;
    Ok((file, device))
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

// The option of the commands that an incident refuses without it.
#[derive(Debug, clap::Args)]
pub(crate) struct IncidentConfirmation {
    /// Proceed although this incident is open. The refusal names its id.
    #[arg(long, value_name = "ID")]
    confirm_incident: Option<u64>,
}

impl IncidentConfirmation {
    pub(crate) fn apply(&self, client: Client) -> Client {
        match self.confirm_incident {
            Some(id) => client.with_confirmed_incident(id),
            None => client,
        }
    }
}
