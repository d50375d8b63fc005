//! How a command reaches a cluster: its flags, a device's key file, and the exit code and advice of each error.
//!
//! Start with [`ClusterArgs`] and [`RpcContext`].

mod errors;
mod flags;
#[cfg(test)]
mod fuzz;
pub mod import;
mod key_holder;
pub mod keys;
mod legacy;
pub mod nonce_key;
pub mod registration;

use kindred_wire::reason::{Reason, Retry};

pub use self::errors::{RpcContext, is_final, refusal_error, rpc_error};
pub use self::flags::{ClusterArgs, RELOAD_INTERVAL, TlsArgs, net};
pub use self::key_holder::{device, device_info, linked_device};

pub(crate) fn is_retryable(reason: Reason) -> bool {
    matches!(reason.retry(), Retry::After | Retry::SameRequestId)
}
