//! Digest of all simulated network traffic. Two runs with equal digests exchanged the same messages.

use kindred_core::id::hex;
use parking_lot::Mutex;
use sha2::{Digest as _, Sha256};

/// Running hash and message count. There is one per world.
#[derive(Default)]
pub struct TrafficDigest(Mutex<(Sha256, u64)>);

impl TrafficDigest {
    /// Records one message with its time, sender and receiver.
    pub fn record(&self, at_us: u64, from: u64, to: u64, parts: &[&[u8]]) {
        let mut state = self.0.lock();
        let (hasher, messages) = &mut *state;
        *messages += 1;
        let mut head = [0; 24];
        head[..8].copy_from_slice(&at_us.to_be_bytes());
        head[8..16].copy_from_slice(&from.to_be_bytes());
        head[16..].copy_from_slice(&to.to_be_bytes());
        hasher.update(head);
        parts.iter().for_each(|part| hasher.update(part));
    }

    pub fn messages(&self) -> u64 {
        self.0.lock().1
    }

    /// The hex digest of the traffic so far, followed by `more`.
    pub fn hex_with(&self, more: &[&[u8]]) -> String {
        let mut hasher = self.0.lock().0.clone();
        more.iter().for_each(|part| hasher.update(part));
        hex(hasher.finalize().as_ref())
    }
}
