//! Verifies the signatures of a node's concurrent callers in batches, at a third of the cost of single verification.

use std::sync::Arc;

use kindred_core::crypto::signatures::{SignedMessage, verify_all};
use kindred_wire::tasks::CriticalTasks;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;

use super::verified::VerifiedSignatures;

/// Signatures at which a batch is full. Larger batches save little; this size takes under a millisecond.
const BATCH_SIGNATURES_MAX: usize = 32;
/// Capacity of the request queue. When it is full, callers verify their own signatures.
const QUEUED_MAX: usize = 1_024;

/// A handle to the task that verifies signatures in batches. The task ends when the last clone is dropped.
#[derive(Clone)]
pub struct BatchVerifier(mpsc::Sender<PendingVerification>, Arc<VerifiedSignatures>);

struct PendingVerification {
    signatures: Vec<SignedMessage>,
    reply: oneshot::Sender<Vec<bool>>,
}

impl BatchVerifier {
    pub fn start(tasks: &CriticalTasks) -> (Self, JoinHandle<()>) {
        let (sender, queue) = mpsc::channel(QUEUED_MAX);
        (Self(sender, Arc::default()), tasks.spawn("signature verifier", run(queue)))
    }

    /// Verifies a signature that [`Self::verify`] is about to get too, and spares that call the work.
    pub async fn verify_ahead(&self, signed: SignedMessage) -> bool {
        let is_valid = self.verify(std::slice::from_ref(&signed)).await == [true];
        if is_valid {
            self.1.insert(signed);
        }
        is_valid
    }

    pub async fn verify(&self, signatures: &[SignedMessage]) -> Vec<bool> {
        if signatures.is_empty() {
            return Vec::new();
        }
        if matches!(signatures, [only] if self.1.take(only)) {
            return vec![true];
        }
        let (reply, verified) = oneshot::channel();
        let pending = PendingVerification { signatures: signatures.to_vec(), reply };
        // If the queue is full or closed, verify inline. Do not wait for capacity: a caller that is no longer polled
        // would keep the slot that it was granted.
        let _ = self.0.try_send(pending);
        verified.await.unwrap_or_else(|_| verify_all(signatures))
    }
}

async fn run(mut queue: mpsc::Receiver<PendingVerification>) {
    while let Some(first) = queue.recv().await {
        // Let other ready tasks enqueue their signatures.
        tokio::task::yield_now().await;
        let mut signatures = first.signatures;
        let mut waiting = vec![(signatures.len(), first.reply)];
        while signatures.len() < BATCH_SIGNATURES_MAX {
            let Ok(mut next) = queue.try_recv() else { break };
            waiting.push((next.signatures.len(), next.reply));
            signatures.append(&mut next.signatures);
        }
        let mut valid = verify_all(&signatures);
        for (count, reply) in waiting {
            let rest = valid.split_off(count);
            let _ = reply.send(std::mem::replace(&mut valid, rest));
        }
    }
}

#[cfg(test)]
mod tests {
    use ed25519_dalek::{Signer as _, SigningKey};
    use kindred_core::id::{PublicKey, Signature};

    use super::*;

    fn signed(by: u8, message: &str) -> SignedMessage {
        let key = SigningKey::from_bytes(&[by; 32]);
        let signature = Signature(key.sign(message.as_bytes()).to_bytes());
        SignedMessage { key: PublicKey::ed25519(key.verifying_key().to_bytes()), message: message.into(), signature }
    }

    #[tokio::test]
    async fn each_caller_gets_its_own_results() {
        let (verifier, _task) = BatchVerifier::start(&CriticalTasks::default());
        let results = (0..100_u8).map(|n| {
            let verifier = verifier.clone();
            async move {
                let mut two = [signed(n, "proof"), signed(n, "approval")];
                if n.is_multiple_of(10) {
                    two[1].message = b"another approval".to_vec();
                }
                (n, verifier.verify(&two).await)
            }
        });
        for (n, valid) in futures::future::join_all(results).await {
            assert_eq!(valid, [true, !n.is_multiple_of(10)], "caller {n}");
        }
    }
}
