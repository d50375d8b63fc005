//! What remains only for files that earlier releases generated.

use std::path::Path;

use super::generated::Generated;
use crate::deployment::files;

/// With this drop-in of release 0.4.0, a volume that is missing at boot delays the agent.
pub(super) fn remove_backups_drop_in(agent_unit: &Path, generated: &Generated) -> anyhow::Result<()> {
    let drop_in = agent_unit.with_added_extension("d").join("backups.conf");
    if generated.is_unedited(&drop_in) { files::remove(&drop_in) } else { Ok(()) }
}
