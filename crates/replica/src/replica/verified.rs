//! Remembers the proofs that this node's frontend has verified, so that a leader on the same node need not repeat it.

use std::collections::VecDeque;

use kindred_core::crypto::signatures::SignedMessage;
use parking_lot::Mutex;

/// A proof whose shard is led elsewhere is never taken, and is dropped when this many newer ones have arrived.
const REMEMBERED_MAX: usize = 128;

/// Valid signatures, oldest first. Key, message and signature must all match, so a hit equals a verification.
#[derive(Default)]
pub(crate) struct VerifiedSignatures(Mutex<VecDeque<SignedMessage>>);

impl VerifiedSignatures {
    pub(crate) fn insert(&self, valid: SignedMessage) {
        let mut remembered = self.0.lock();
        if remembered.len() >= REMEMBERED_MAX {
            remembered.pop_front();
        }
        remembered.push_back(valid);
    }

    /// Returns true if `signed` is known to be valid, and forgets it.
    pub(crate) fn take(&self, signed: &SignedMessage) -> bool {
        let mut remembered = self.0.lock();
        let is_same = |valid: &SignedMessage| {
            valid.signature == signed.signature && valid.key == signed.key && valid.message == signed.message
        };
        let found = remembered.iter().rposition(is_same);
        found.and_then(|at| remembered.remove(at)).is_some()
    }
}

#[cfg(test)]
mod tests {
    use kindred_core::id::{PublicKey, Signature};

    use super::*;

    fn signed(key: u8, message: usize, signature: u8) -> SignedMessage {
        let message = message.to_be_bytes().to_vec();
        SignedMessage { key: PublicKey::ed25519([key; 32]), message, signature: Signature([signature; 64]) }
    }

    #[test]
    fn only_the_same_bytes_match_and_only_once() {
        let verified = VerifiedSignatures::default();
        verified.insert(signed(1, 1, 1));
        let probes = [signed(2, 1, 1), signed(1, 2, 1), signed(1, 1, 2), signed(1, 1, 1), signed(1, 1, 1)];
        assert_eq!(probes.map(|probe| verified.take(&probe)), [false, false, false, true, false]);
    }

    #[test]
    fn the_oldest_is_dropped_when_full() {
        let verified = VerifiedSignatures::default();
        (0..=REMEMBERED_MAX).for_each(|message| verified.insert(signed(1, message, 1)));
        assert_eq!([0, 1].map(|message| verified.take(&signed(1, message, 1))), [false, true]);
    }
}
