//! The system clock and entropy source. Outside simulations, nodes and clients read both only through this module.
#![expect(clippy::disallowed_methods, reason = "the one permitted use of the system clock")]

use std::io::Write as _;
use std::sync::Arc;
use std::time::{Instant, SystemTime, UNIX_EPOCH};

use kindred_core::env::{Clock, Entropy, Env};
use rand::TryRng as _;

/// Returns an [`Env`] backed by the operating system.
pub fn real() -> Env {
    Env { clock: Arc::new(SystemClock(Instant::now())), entropy: Arc::new(SystemEntropy) }
}

struct SystemClock(Instant);

impl Clock for SystemClock {
    fn monotonic_ms(&self) -> u64 {
        u64::try_from(self.0.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    fn wall_ms(&self) -> u64 {
        let since = SystemTime::now().duration_since(UNIX_EPOCH);
        since.map_or(0, |d| u64::try_from(d.as_millis()).unwrap_or(u64::MAX))
    }
}

struct SystemEntropy;

impl Entropy for SystemEntropy {
    fn fill(&self, bytes: &mut [u8]) {
        if let Err(error) = rand::rngs::SysRng.try_fill_bytes(bytes) {
            // Predictable ids and keys would be worse than an outage.
            let _ = writeln!(std::io::stderr(), "kindred: cannot read entropy from the operating system: {error}");
            std::process::abort();
        }
    }
}
