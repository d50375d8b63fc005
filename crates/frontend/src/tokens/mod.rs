//! Signs and verifies session tokens, and publishes what other verifiers need: public keys and status lists.

mod document;
pub mod keys;
pub(crate) mod renewal_windows;
pub mod signing;
mod status_lists;
mod verified;
