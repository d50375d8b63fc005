//! Bugs in admission control.

use kindred_admission::{Budgets, Permit, Priority, Refusal, ScanKeys};
use kindred_core::crypto::canonical::sha256;
use kindred_core::id::AccountId;
use kindred_core::model::Method;
use kindred_core::mutants;
use kindred_core::state_machine::command::{Command, Submission};
use kindred_wire::reason::Reason;
use kindred_wire::status::Failure;

use crate::admission::open::{Applicant, Place};
use crate::admission::{Admission, failure};

/// An account that has used up its scans cannot approve a ticket that it has already scanned.
pub(crate) fn block_approval(budgets: &Budgets, submission: &Submission) -> Result<(), Failure> {
    match &submission.envelope.command {
        Command::Approve { approval, .. } if mutants::is("budget-blocks-approval") => {
            check_scans(budgets, &approval.account)
        }
        _ => Ok(()),
    }
}

/// An account that has used up its scans cannot renew its tokens.
pub(crate) fn block_renewal(budgets: Option<&Budgets>, account: &AccountId) -> Result<(), Failure> {
    budgets.filter(|_| mutants::is("budget-blocks-renewal")).map_or(Ok(()), |budgets| check_scans(budgets, account))
}

fn check_scans(budgets: &Budgets, account: &AccountId) -> Result<(), Failure> {
    budgets.check_scan(&ScanKeys { account: account.as_bytes(), request: [0; 32] }).map_err(failure)
}

/// A request for a typed code is charged to the account that it names.
pub(crate) fn charge_named_account(budgets: &Budgets, submission: &Submission) {
    if let Command::Open { method: Method::Code { account, .. }, ticket, .. } = &submission.envelope.command
        && mutants::is("stranger-spends-budget")
    {
        drop(budgets.charge_scan(ScanKeys { account: account.as_bytes(), request: sha256(&[&ticket.0]).0 }));
    }
}

/// A scan is charged to the account before its proof is verified.
pub(crate) fn charge_unverified_scan(budgets: &Budgets, keys: ScanKeys<'_>) {
    if mutants::is("stranger-spends-budget") {
        drop(budgets.charge_scan(keys));
    }
}

/// A scan stays charged although a shard has failed.
pub(crate) fn charges_for_failure(failure: &Failure) -> bool {
    failure.retry_after_ms.is_some() && mutants::is("failure-spends-budget")
}

/// The steps of a pairing in progress wait behind new pairings.
pub(crate) fn demote_step(priority: Priority) -> Priority {
    if mutants::is("started-pairing-shed") { Priority::Listing } else { priority }
}

/// Listings overtake new pairings.
pub(crate) fn promote_listing(priority: Priority) -> Priority {
    if mutants::is("listing-overtakes-pairing") { Priority::Renew } else { priority }
}

/// A refused ticket is opened anyway. This first step skips the refusal's delay.
pub(crate) fn refuse_open_at_once(entered: &Result<Permit<'_>, Refusal>) -> Result<(), Failure> {
    match entered {
        Err(refusal) if mutants::is("refused-open-commits") => Err(failure(*refusal)),
        _ => Ok(()),
    }
}

/// A refused ticket is opened anyway. This second step lets the call go on, and returns the refusal for the third.
pub(crate) fn ignore_refusal<'a>(
    place: Result<Place<'a>, Failure>,
    admission: &'a Admission,
    applicant: &'a Applicant,
) -> (Result<Place<'a>, Failure>, Option<Failure>) {
    match place {
        Err(refusal) if refusal.reason != Reason::TicketNotFound && mutants::is("refused-open-commits") => {
            (Ok(Place::without_permit(admission, applicant)), Some(refusal))
        }
        place => (place, None),
    }
}

/// A refused ticket is opened anyway. This third step commits it and then reports the refusal.
pub(crate) async fn commit_refused<T, F: Future<Output = Result<T, Failure>>>(
    refusal: Option<Failure>,
    submission: Submission,
    submit: impl FnOnce(Submission) -> F,
) -> Result<Submission, Failure> {
    match refusal {
        Some(refusal) => submit(submission).await.and(Err(refusal)),
        None => Ok(submission),
    }
}

/// Every gateway that calls is taken to want more credit, so a limit outlasts its overload.
pub(crate) fn inflate_claim(claim: &str) -> String {
    if mutants::is("credit-never-returns") { claim.replace("false", "true") } else { claim.to_owned() }
}
