//! Interfaces for time and randomness. Production uses the operating system; simulations inject both.

use std::sync::Arc;

/// A source of time.
pub trait Clock: Send + Sync {
    /// Monotonic milliseconds since an arbitrary start.
    fn monotonic_ms(&self) -> u64;
    /// Milliseconds since the Unix epoch. Informational, except that a node uses it to decide whether its keys are
    /// recent enough to bootstrap a cluster.
    fn wall_ms(&self) -> u64;
}

/// A source of randomness.
pub trait Entropy: Send + Sync {
    /// Fills `bytes` from a cryptographic source.
    fn fill(&self, bytes: &mut [u8]);
}

/// The clock and randomness of one node or client.
#[derive(Clone)]
pub struct Env {
    /// The source of time.
    pub clock: Arc<dyn Clock>,
    /// The source of randomness.
    pub entropy: Arc<dyn Entropy>,
}

impl Env {
    /// Returns `N` random bytes.
    pub fn random<const N: usize>(&self) -> [u8; N] {
        let mut bytes = [0; N];
        self.entropy.fill(&mut bytes);
        bytes
    }
}
