//! The account's budget. A scan is the first step of a pairing that one of the account's devices signs, so only scans
//! are charged to it.

use kindred_admission::{Priority, ScanKeys};
use kindred_core::crypto::canonical::sha256;
use kindred_core::id::{AccountId, Digest, PublicKey};
use kindred_core::mutant;
use kindred_core::request_hash::METHOD_SCAN;
use kindred_wire::reason::Reason;
use kindred_wire::status::Failure;

use super::{Admission, refuse};
use crate::request::submission::SignedRequest;

/// A scan that the account's budget has room for.
pub(crate) struct ScanAttempt<'a> {
    admission: &'a Admission,
    signed: &'a SignedRequest,
    account: AccountId,
    arguments: Digest,
    /// False for a QR scan without a nonce, which only fetches one.
    may_count: bool,
}

impl<'a> ScanAttempt<'a> {
    /// Fails if the account's budget is used up. `arguments` is the hash that the proof signs.
    pub(crate) fn admit(
        admission: &'a Admission,
        signed: &'a SignedRequest,
        arguments: Digest,
        is_typed: bool,
    ) -> Result<Self, Failure> {
        let may_count = is_typed || !signed.proof.nonce.is_empty();
        let attempt = Self { admission, signed, account: signed.account()?, arguments, may_count };
        if let Some(budgets) = admission.budgets() {
            budgets.check_scan(&attempt.keys()).map_err(|refusal| refuse(refusal, Priority::InProgress))?;
            mutant!(crate::mutants::charge_unverified_scan(budgets, attempt.keys()));
        }
        Ok(attempt)
    }

    fn keys(&self) -> ScanKeys<'_> {
        let request = sha256(&[&self.signed.proof.request.0, &self.arguments.0, self.account.as_bytes()]).0;
        ScanKeys { account: self.account.as_bytes(), request }
    }

    /// Runs `scan`, and charges the account if `session_key`, a live session's key, signed it.
    pub(crate) async fn run<T>(
        self,
        session_key: &PublicKey,
        scan: impl Future<Output = Result<T, Failure>>,
    ) -> Result<T, Failure> {
        let charge = match self.admission.budgets().filter(|budgets| budgets.limits_scans() && self.may_count) {
            Some(budgets)
                if self
                    .admission
                    .is_chargeable(session_key, &self.signed.proof, METHOD_SCAN, &self.arguments)
                    .await =>
            {
                budgets.charge_scan(self.keys()).map_err(|refusal| refuse(refusal, Priority::InProgress))?
            }
            _ => None,
        };
        let result = scan.await;
        if let Some(charge) = charge.filter(|_| result.as_ref().is_err_and(is_free)) {
            charge.refund();
        }
        result
    }
}

/// Whether the server caused the failure, or only asks for a new signature.
fn is_free(failure: &Failure) -> bool {
    mutant! { if crate::mutants::charges_for_failure(failure) { return false } }
    failure.retry_after_ms.is_some()
        || matches!(failure.reason, Reason::NonceStale | Reason::EpochChanged | Reason::NewTicket)
}
