//! Canonical encodings, signatures, nonces and keys.

pub mod canonical;
pub mod device_key;
pub mod nonce;
pub mod region_keys;
pub mod signatures;
pub mod ticket_keys;
