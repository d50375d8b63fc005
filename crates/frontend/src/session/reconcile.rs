//! `Session/Reconcile`: compares a client's view with the session set in the account's home region. It never writes.

use std::sync::Arc;

use kindred_core::id::{AccountId, RegionIndex};
use kindred_core::model::Role;
use kindred_core::mutant;
use kindred_core::reconcile::{ClientView, Set, omitted};
use kindred_core::request_hash::{self, METHOD_RECONCILE};
use kindred_core::state_machine::query::{Answer, Comparison, Query};
use kindred_wire::convert;
use kindred_wire::convert::bundle::join_session_ids;
use kindred_wire::convert::reconcile::{decode_client_view, reconcile_reply};
use kindred_wire::pb::session::v1 as pb;
use kindred_wire::reason::Reason;
use kindred_wire::shards::Consistency;
use kindred_wire::status::Failure;

use crate::proofs::Proofs;
use crate::request::reply::unexpected;
use crate::request::submission::SignedRequest;
use crate::routing::accounts::AccountRouter;
use crate::subsystems::Subsystems;

pub(super) struct Reconciler {
    accounts: Arc<AccountRouter>,
    proofs: Arc<Proofs>,
}

impl Reconciler {
    pub(super) fn new(shared: &Subsystems) -> Self {
        Self { accounts: shared.accounts.clone(), proofs: shared.proofs.clone() }
    }

    pub(super) async fn reconcile(&self, request: pb::ReconcileRequest) -> Result<pb::ReconcileReply, Failure> {
        let account = convert::account_id(&request.account, "account")?;
        let view = decode_client_view(request.set_version, request.view)?;
        let signed = request.proof.map(|proof| SignedRequest::decode(Some(proof))).transpose()?;
        let query = Query::Reconcile(account.clone(), view.clone());
        let (home, read) =
            self.accounts.query(&account, &request.home_region, query, Consistency::Linearizable).await?;
        let answer = match read.answer {
            Answer::Reconcile(Some(answer)) => answer,
            Answer::Reconcile(None) => {
                let caller = signed.and_then(|signed| signed.proof.session);
                let not_found = self.accounts.or_deleted(Failure::new(Reason::AccountNotFound), &account).await;
                return Err(self.accounts.or_signed_out(not_found, &account, caller.as_ref()).await);
            }
            _ => return Err(unexpected()),
        };
        if let Some(signed) = signed {
            self.check_reconcile_proof(home, &account, &signed, &view, &answer).await?;
        }
        Ok(reconcile_reply(&answer))
    }

    /// Verifies that the proof is from a live session of the account. Only the primary may sign a session list, and the
    /// list must include every live session.
    async fn check_reconcile_proof(
        &self,
        home: RegionIndex,
        account: &AccountId,
        signed: &SignedRequest,
        view: &ClientView,
        answer: &Comparison,
    ) -> Result<(), Failure> {
        let session = signed.session()?;
        if signed.account()? != *account {
            return Err(Failure::new(Reason::ProofInvalid));
        }
        let arguments = request_hash::reconcile(account, view);
        let Some(actor) = answer.account.sessions.iter().find(|s| s.id == session) else {
            return Err(self.proofs.not_live_failure(home, signed, METHOD_RECONCILE, &arguments).await);
        };
        if !self.proofs.is_valid(&actor.device_key, METHOD_RECONCILE, &signed.proof, &arguments) {
            return Err(Failure::new(Reason::ProofInvalid));
        }
        if signed.proof.auth_epoch != answer.account.auth_epoch {
            return Err(Failure::new(Reason::EpochChanged).with("auth_epoch", answer.account.auth_epoch));
        }
        let Set::Sessions(sessions) = &view.set else { return Ok(()) };
        if actor.role != Role::Primary {
            return Err(Failure::new(Reason::CallerNotAllowed));
        }
        let missing = omitted(&answer.account, sessions);
        if missing.is_empty() {
            return Ok(());
        }
        mutant! { if crate::mutants::drop_missing(&self.accounts, home, account, &missing).await? { return Ok(()) } }
        Err(Failure::new(Reason::WouldDropSiblings)
            .with("sessions", join_session_ids(missing.into_iter().map(|s| &s.id)))
            .with("set_version", answer.account.set_version))
    }
}
