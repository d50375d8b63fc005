//! The DPoP verifier, on a clock that the tests control.

mod format;
mod replay;

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use kindred_client::dpop::{Error, Options, Request, Scheme, Verifier};
use kindred_client::gateway::Session;
use kindred_client::{Device, Verdict, env};
use kindred_core::env::{Clock, Env};
use kindred_core::id::{AccountId, ClusterId, KeyType, SessionId};

const URL: &str = "https://chat.example/inbox";
const TOKEN: &str = "a.b.c";
const START_MS: i64 = 1_800_000_000_000;

struct TestClock {
    elapsed_ms: AtomicI64,
    start_ms: AtomicI64,
}

impl TestClock {
    fn at(start_ms: i64) -> Arc<Self> {
        Arc::new(Self { elapsed_ms: AtomicI64::new(0), start_ms: AtomicI64::new(start_ms) })
    }

    fn advance(&self, ms: i64) {
        self.elapsed_ms.fetch_add(ms, Ordering::Relaxed);
    }

    /// Moves only the wall clock.
    fn step(&self, ms: i64) {
        self.start_ms.fetch_add(ms, Ordering::Relaxed);
    }

    fn env(self: &Arc<Self>) -> Env {
        Env { clock: self.clone(), ..env::real() }
    }

    fn verifier(self: &Arc<Self>, options: Options) -> Verifier {
        Verifier::new(&self.env(), options)
    }
}

impl Clock for TestClock {
    fn monotonic_ms(&self) -> u64 {
        self.elapsed_ms.load(Ordering::Relaxed).unsigned_abs()
    }

    fn wall_ms(&self) -> u64 {
        (self.start_ms.load(Ordering::Relaxed) + self.elapsed_ms.load(Ordering::Relaxed)).unsigned_abs()
    }
}

fn device(key_type: KeyType) -> Device {
    Device::with_key_type(key_type, &[1; 32], ClusterId([0; 16]))
}

fn request(proof: &str) -> Request<'_> {
    Request { method: "GET", url: URL, scheme: Scheme::Dpop, token: TOKEN, proofs: vec![proof] }
}

fn valid() -> Verdict {
    Verdict::Valid(Session { account: AccountId::new(b"ann").unwrap(), id: SessionId([1; 16]), expires_s: 0 })
}

/// Presents `proof` with a valid token.
fn present(verifier: &Verifier, proof: &str) -> Result<(), Error> {
    verifier.check(&request(proof), |_| valid()).map(drop)
}
