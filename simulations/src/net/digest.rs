//! Digest of all simulated network traffic. Two runs with equal digests exchanged the same messages.

use std::hash::Hasher as _;

use kindred_core::id::hex;
use parking_lot::Mutex;
use siphasher::sip128::{Hasher128 as _, SipHasher13};

/// Running hash and message count. There is one per world.
#[derive(Default)]
pub struct TrafficDigest(Mutex<(SipHasher13, u64)>);

impl TrafficDigest {
    /// Records one message with its time, sender and receiver.
    pub fn record<'a>(&self, at_us: u64, from: u64, to: u64, parts: impl IntoIterator<Item = &'a [u8]>) {
        let mut state = self.0.lock();
        let (hasher, messages) = &mut *state;
        *messages += 1;
        [at_us, from, to].into_iter().for_each(|number| hasher.write_u64(number));
        parts.into_iter().for_each(|part| hasher.write(part));
    }

    pub fn messages(&self) -> u64 {
        self.0.lock().1
    }

    /// The hex digest of the traffic so far, followed by `more`.
    pub fn hex_with(&self, more: &[&[u8]]) -> String {
        let mut hasher = self.0.lock().0;
        more.iter().for_each(|part| hasher.write(part));
        hex(&hasher.finish128().as_bytes())
    }
}
