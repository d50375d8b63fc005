//! Account management by the primary: set the limit, pin, rotate the key, replace the primary, delete.

use std::path::Path;

use clap::ValueEnum;
use kindred_cli::connect::{self, rpc_error};
use kindred_cli::keys::KeyFile;
use kindred_cli::output::{self, Exit, Output, exit};
use kindred_cli::records::{self, print_tombstone, session_json, tombstone_json};
use kindred_client::Device;
use kindred_core::id::{DeviceKey, SessionId};
use serde_json::json;

use super::{Phone, confirm, finish_request, usage};

/// What happens to the companions when the primary is replaced.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Companions {
    /// Keep all companions linked.
    Keep,
    /// End all companion sessions.
    End,
}

impl Phone {
    pub(super) async fn limit(&mut self, limit: u32) -> anyhow::Result<()> {
        let request = self.file.begin(&format!("limit {limit}"))?;
        let result = self.client.set_limit(&self.member, limit, request).await;
        let reply = finish_request(&mut self.file, "limit", result)?;
        match self.output {
            Output::Json => output::json(&json!({ "companion_limit": limit, "log_index": reply.log_index })),
            Output::Table => {
                println!("{}: companion limit set to {limit}", self.member.account);
                Ok(())
            }
        }
    }

    pub(super) async fn pin(&mut self, target: &SessionId, pinned: bool) -> anyhow::Result<()> {
        let operation = if pinned { "pin" } else { "unpin" };
        let request = self.file.begin(&format!("{operation} {target}"))?;
        let result = self.client.pin(&self.member, target, pinned, request).await;
        let reply = finish_request(&mut self.file, operation, result)?;
        let session = reply.session.unwrap_or_default();
        match self.output {
            Output::Json => output::json(&session_json(&session)),
            Output::Table => {
                println!(
                    "{target} {}",
                    if session.pinned { "is pinned: other companions cannot unlink it" } else { "is not pinned" }
                );
                Ok(())
            }
        }
    }

    /// Persists the new key before sending it, so that a retry after a lost reply uses the same key.
    pub(super) async fn rotate(&mut self) -> anyhow::Result<()> {
        let device = Device::new(&self.file.next_secret()?, self.member.device.cluster());
        let listed = self.client.sessions(&self.member.account, &self.member.home_region).await;
        let listed = listed.map_err(|error| rpc_error("rotate-key", &error))?;
        let own = listed.sessions.iter().find(|s| s.session == self.member.session.as_bytes());
        // An earlier attempt may have succeeded even though its reply was lost.
        let is_done = own.and_then(|s| DeviceKey::from_slice(&s.device_key)) == Some(device.key());
        if !is_done {
            let request = self.file.begin(&format!("rotate-key {}", device.key()))?;
            let result = self.client.rotate_key(&self.member, &device, request).await;
            finish_request(&mut self.file, "rotate-key", result)?;
        }
        self.file.promote_next_secret()?;
        match self.output {
            Output::Json => output::json(&json!({ "device_key": device.key().to_string() })),
            Output::Table => {
                println!("device key rotated to {}; the old key is no longer valid", device.key());
                Ok(())
            }
        }
    }

    pub(super) async fn replace(
        &mut self,
        new_keys: &Path,
        companions: Companions,
        name: Option<&str>,
    ) -> anyhow::Result<()> {
        let (mut file, device) = open_new_primary(&self.client, new_keys).await?;
        let info = connect::device_info("phone", name, new_keys);
        let request = self.file.begin(&format!("replace {} {companions:?}", device.key()))?;
        let keep = companions == Companions::Keep;
        let result = self.client.replace_primary(&self.member, &device, &info, keep, request).await;
        let (member, reply) = finish_request(&mut self.file, "replace", result)?;
        (file.account, file.session) = (Some(member.account.to_string()), Some(member.session.to_string()));
        file.save()?;
        print_replacement(&member, &reply, new_keys, self.output)
    }

    pub(super) async fn delete(&mut self, yes: bool) -> anyhow::Result<()> {
        let account = &self.member.account;
        if !yes
            && !confirm(&format!(
                "Permanently delete {account}? All its sessions will end, and its id can never be reused."
            ))?
        {
            return Err(Exit::error(exit::FAILED, "account not deleted"));
        }
        let request = self.file.begin("delete")?;
        let result = self.client.delete_account(&self.member, request).await;
        let reply = finish_request(&mut self.file, "delete", result)?;
        print_deletion(&self.member.account.to_string(), &reply, self.output)
    }
}

/// Opens or creates the key file of a new primary. Fails if the file already has a session.
pub async fn open_new_primary(client: &kindred_client::Client, keys: &Path) -> anyhow::Result<(KeyFile, Device)> {
    let mut file = usage(KeyFile::open_or_create(keys))?;
    if let (Some(account), Some(session)) = (&file.account, &file.session) {
        let message =
            format!("{} already holds session {session} of account {account}; use a new key file", keys.display());
        return Err(Exit::error(exit::USAGE, message));
    }
    let device = connect::device(client, &mut file).await?;
    Ok((file, device))
}

pub fn print_replacement(
    member: &kindred_client::LinkedDevice,
    reply: &kindred_wire::pb::account::v1::ReplacePrimaryReply,
    keys: &Path,
    output: Output,
) -> anyhow::Result<()> {
    if output == Output::Json {
        return output::json(&json!({
            "account": member.account.to_string(),
            "session": member.session.to_string(),
            "set_version": reply.set_version,
            "auth_epoch": reply.auth_epoch,
            "tombstones": reply.tombstones.iter().map(tombstone_json).collect::<Vec<_>>(),
        }));
    }
    println!("{} is now the primary of account {}, with session {}", keys.display(), member.account, member.session);
    for tombstone in &reply.tombstones {
        println!("ended:");
        print_tombstone(tombstone);
    }
    Ok(())
}

pub fn print_deletion(
    account: &str,
    reply: &kindred_wire::pb::account::v1::DeleteReply,
    output: Output,
) -> anyhow::Result<()> {
    if output == Output::Json {
        return output::json(&json!({
            "account": account,
            "set_version": reply.set_version,
            "log_index": reply.log_index,
            "stubs": reply.stubs.iter().map(tombstone_json).collect::<Vec<_>>(),
        }));
    }
    println!("deleted account {account}; sessions ended: {}", reply.stubs.len());
    for stub in &reply.stubs {
        let session = stub.session.clone().unwrap_or_default();
        println!("  {}  {}", kindred_core::id::hex(&session.session), records::describe_tombstone(stub));
    }
    Ok(())
}
