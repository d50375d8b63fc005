//! Gets the OpenID Connect provider's state for a backup.
//!
//! The provider has another user, and perhaps another container, so it is asked through the files that
//! oidc/src/backup/exchange.ts describes.

use std::path::PathBuf;

use anyhow::{Context as _, ensure};
use tokio::time::{sleep, timeout};

use super::TICK;
use crate::deployment::files::{self, Access};
use crate::deployment::layout::Layout;
use crate::deployment::limits::PROVIDER_STATE_TIMEOUT;

/// Replaces [`latest`] with the provider's state of this moment.
pub(super) async fn refresh(layout: &Layout) -> anyhow::Result<()> {
    let exchange = layout.oidc_exchange();
    ensure!(exchange.exists(), "{} does not exist; run `kindred setup`", exchange.display());
    let request = exchange.join("request");
    let state = exchange.join("state");
    files::remove(&state)?;
    files::write(&request, "", Access::PRIVATE)?;
    let answered = async {
        while request.exists() {
            sleep(TICK / 4).await;
        }
    };
    let answered = timeout(PROVIDER_STATE_TIMEOUT, answered).await;
    answered.ok().context("the provider did not answer; check that it runs, and is of this release")?;
    ensure!(state.exists(), "the provider could not write it; its log says why");
    std::fs::rename(&state, layout.oidc_state()).map_err(|error| files::explain("move", &state, error))?;
    latest(layout).map(drop).context("the provider wrote no regular file")
}

/// Whether the provider's signing keys have changed since the last call. The log archive does not hold them, and a
/// restored provider verifies logout hints with the backup's keys.
pub(super) fn take_key_change(layout: &Layout) -> bool {
    std::fs::remove_file(layout.oidc_exchange().join("keys-changed")).is_ok()
}

/// Never a link, through which the provider could have the agent read another file.
pub(super) fn latest(layout: &Layout) -> Option<PathBuf> {
    Some(layout.oidc_state()).filter(|path| path.symlink_metadata().is_ok_and(|metadata| metadata.is_file()))
}
