//! Real keys and signatures, for the tests of authentication.

use ed25519_dalek::{Signer as _, SigningKey};
use kindred_core::id::{ClusterId, PublicKey, ShardId, Signature};
use kindred_core::state_machine::authenticate::AuthenticationContext;

pub const CLUSTER: ClusterId = ClusterId([0xC1; 16]);
pub const SHARD: ShardId = ShardId(100);

pub fn context(now_ms: u64) -> AuthenticationContext<'static> {
    AuthenticationContext { cluster: &CLUSTER, shard: SHARD, keys: &super::TICKET_KEYS, now_ms }
}

pub fn public_key(n: u8) -> PublicKey {
    PublicKey::ed25519(SigningKey::from_bytes(&[n; 32]).verifying_key().to_bytes())
}

pub fn signature(n: u8, message: &[u8]) -> Signature {
    Signature(SigningKey::from_bytes(&[n; 32]).sign(message).to_bytes())
}
