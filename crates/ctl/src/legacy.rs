//! What remains only for export files and import checkpoints that earlier releases wrote.

use std::fmt::Display;

pub(crate) fn missing_deleted_warning(file: impl Display) -> String {
    format!(
        "{file} may lack deleted accounts, because release 0.1.0 took part in the export. Their ids can be registered \
         again in this cluster. To prevent that, upgrade the source and export again"
    )
}

/// Release 0.1.0 skipped deleted accounts, so its checkpoint must not count for a file that has some.
pub(crate) fn checkpoint_suffix(deleted_accounts: u64) -> &'static str {
    if deleted_accounts > 0 { "+deleted" } else { "" }
}
