//! What the cluster's verdict means for the session in a key file.

use kindred_client::Device;
use kindred_connect::keys::KeyFile;
use kindred_core::id::PublicKey;
use kindred_process::output::Exit;
use kindred_wire::pb::error::v1::Reason;
use kindred_wire::pb::session::v1::{SessionRecord, Undetermined};

/// Whether the cluster has answered that it has no record of the session, as after a restore. An outage has other
/// reasons. The file keeps such a session until a new one replaces it.
pub fn is_lost(doubt: &Undetermined) -> bool {
    matches!(doubt.reason(), Reason::SessionUnknown | Reason::AccountNotFound)
}

/// Fails if the live session has another key than the file. A replaced key must stay out of use.
pub fn require_current_key(file: &KeyFile, device: &Device, session: &SessionRecord) -> anyhow::Result<()> {
    if PublicKey::from_slice(&session.device_key) == Some(device.key()) {
        return Ok(());
    }
    Err(Exit::refused(format!(
        "the session in {} has another key at the cluster, so this file is an older copy, or a key rotation is \
         unfinished or was lost in a restore; use the copy that has that key, or start again with a new key file",
        file.path().display()
    )))
}
