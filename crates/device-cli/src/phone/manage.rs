//! Account management by the primary: set the limit, pin, rotate the key, replace the primary, sign out, delete.

use std::path::Path;

use kindred_client::Device;
use kindred_connect::RpcContext as _;
use kindred_core::id::{KeyType, PublicKey, SessionId};
use kindred_process::output::Exit;
use kindred_reports::records::session_json;
use kindred_wire::reason::Reason;
use serde_json::json;

use super::{Phone, confirm, finish_request};
use crate::session::manage::{
    Companions, default_view_path, open_new_primary, print_deletion, print_replacement, print_sign_out, save_primary,
};

/// Attempts at a sign-out while the account's sessions keep changing.
const SIGN_OUT_ATTEMPTS_MAX: u32 = 5;

impl Phone {
    pub(super) async fn limit(&mut self, limit: u32) -> anyhow::Result<()> {
        let request = self.file.begin(&format!("limit {limit}"))?;
        let result = self.client.set_limit(&self.member, limit, request).await;
        let reply = finish_request(&mut self.file, "limit", result)?;
        let text = format!("{}: companion limit set to {limit}", self.member.account);
        self.output.print(&json!({ "companion_limit": limit, "log_index": reply.log_index }), text)
    }

    pub(super) async fn pin(&mut self, target: &SessionId, pinned: bool) -> anyhow::Result<()> {
        let operation = if pinned { "pin" } else { "unpin" };
        let request = self.file.begin(&format!("{operation} {target}"))?;
        let result = self.client.pin(&self.member, target, pinned, request).await;
        let reply = finish_request(&mut self.file, operation, result)?;
        let session = reply.session.unwrap_or_default();
        let state = if session.pinned { "is pinned: other companions cannot unlink it" } else { "is not pinned" };
        self.output.print(&session_json(&session), format!("{target} {state}"))
    }

    /// Replaces the phone's key. Saves the new key first, so that a retry after a lost reply sends the same one.
    pub(super) async fn rotate(&mut self, key_type: Option<KeyType>) -> anyhow::Result<()> {
        let (key_type, secret) = self.file.next_key(key_type)?;
        let device = Device::with_key_type(key_type, &secret, self.member.device.cluster());
        let listed = self.client.sessions(&self.member.account, &self.member.home_region).await;
        let listed = listed.rpc_context("rotate-key")?;
        let own = listed.sessions.iter().find(|s| s.session == self.member.session.as_bytes());
        // An earlier attempt may have succeeded even though its reply was lost.
        let is_done = own.and_then(|s| PublicKey::from_slice(&s.device_key)) == Some(device.key());
        if !is_done {
            let request = self.file.begin(&format!("rotate-key {}", device.key()))?;
            let result = self.client.rotate_key(&self.member, &device, request).await;
            // The cluster does not accept this type of key yet. Keeping it would block a rotation to the other type.
            if result.as_ref().is_err_and(|error| error.reason() == Some(Reason::InvalidRequest)) {
                self.file.discard_next_key()?;
            }
            finish_request(&mut self.file, "rotate-key", result)?;
        }
        self.file.promote_next_key()?;
        let text = format!("device key rotated to {}; the old key is no longer valid", device.key());
        self.output.print(&json!({ "device_key": device.key().to_string() }), text)
    }

    pub(super) async fn replace(
        &mut self,
        new_keys: &Path,
        key_type: Option<KeyType>,
        companions: Companions,
        name: Option<&str>,
    ) -> anyhow::Result<()> {
        let (mut file, device) = open_new_primary(&self.client, new_keys, key_type).await?;
        let info = kindred_connect::device_info("phone", name, new_keys);
        let request = self.file.begin(&format!("replace {} {companions:?}", device.key()))?;
        let keep = companions == Companions::Keep;
        let result = self.client.replace_primary(&self.member, &device, &info, keep, request).await;
        let (member, reply) = finish_request(&mut self.file, "replace", result)?;
        save_primary(&mut file, &default_view_path(new_keys), &member)?;
        print_replacement(&member, &reply, new_keys, self.output)
    }

    /// The key file keeps the ended session, so that `why` can explain it.
    pub(super) async fn sign_out(&mut self, end_companions: bool) -> anyhow::Result<()> {
        for _ in 0..SIGN_OUT_ATTEMPTS_MAX {
            let request = self.file.begin(&format!("sign-out {end_companions}"))?;
            match self.client.sign_out_primary(&self.member, end_companions, request).await {
                Err(error) if matches!(error.reason(), Some(Reason::SetVersionConflict | Reason::EpochChanged)) => {
                    self.member.auth_epoch = error.number("auth_epoch").unwrap_or(self.member.auth_epoch);
                    self.file.complete()?;
                }
                result => {
                    let reply = finish_request(&mut self.file, "sign-out", result)?;
                    return print_sign_out(&self.member.account, &reply, self.output);
                }
            }
        }
        Err(Exit::unavailable("sign-out: the account's sessions changed during every attempt; try again"))
    }

    pub(super) async fn delete(&mut self, yes: bool) -> anyhow::Result<()> {
        let account = &self.member.account;
        let question = format!(
            "Permanently delete {account}? All its sessions will end, and by default its id cannot be used again."
        );
        if !yes && !confirm(&question)? {
            return Err(Exit::failed("account not deleted"));
        }
        let request = self.file.begin("delete")?;
        let result = self.client.delete_account(&self.member, request).await;
        let reply = finish_request(&mut self.file, "delete", result)?;
        print_deletion(&self.member.account.to_string(), &reply, self.output)
    }
}
