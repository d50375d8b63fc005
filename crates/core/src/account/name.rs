//! The name under which devices show an account.
//!
//! **Invariant:** no device sets the name, and it is erased with the account (I53).

use crate::limits::ACCOUNT_NAME_BYTES_MAX;

/// Whether `name` fits, and can neither break a line nor reorder the text around it. An empty name stands for none.
pub fn is_valid(name: &str) -> bool {
    // The line and paragraph separators, then the bidirectional embeddings, overrides and isolates.
    let is_forbidden = |c: char| c.is_control() || matches!(c, '\u{2028}'..='\u{202E}' | '\u{2066}'..='\u{2069}');
    name.len() <= ACCOUNT_NAME_BYTES_MAX && !name.contains(is_forbidden)
}
