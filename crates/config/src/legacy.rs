//! What remains only for key files that earlier releases wrote.

/// Whether these are the words of the deadline for forming a cluster, which has no effect now.
pub(crate) fn is_bootstrap_deadline(words: &[&str]) -> bool {
    words.starts_with(&["founds", "until"])
}
