//! `Reconcile` calls, which compare a client's view with the session set.

use kindred_core::id::{AccountId, RequestId};
use kindred_core::reconcile::ClientView;
use kindred_core::request_hash;
use kindred_wire::convert::raw;
use kindred_wire::convert::reconcile::client_view;
use kindred_wire::pb::session::v1 as pb;
use kindred_wire::pb::session::v1::session_client::SessionClient;

use crate::{Client, Error, LinkedDevice};

impl Client {
    /// Compares a view with the account's session set. A gateway may call this for any account.
    pub async fn reconcile(
        &self,
        account: &AccountId,
        view: &ClientView,
        home_region: &str,
    ) -> Result<pb::ReconcileReply, Error> {
        self.send_view(account, view, home_region, None).await
    }

    /// Like [`Self::reconcile`], signed by a device of the account. Only the primary may sign a list, and a list that
    /// omits a live session fails with WOULD_DROP_SIBLINGS.
    pub async fn reconcile_signed(
        &self,
        linked: &LinkedDevice,
        view: &ClientView,
        request: RequestId,
    ) -> Result<pb::ReconcileReply, Error> {
        let hash = request_hash::reconcile(&linked.account, view);
        let proof = linked.sign(request_hash::METHOD_RECONCILE, request, &hash);
        self.send_view(&linked.account, view, &linked.home_region, Some(proof)).await
    }

    async fn send_view(
        &self,
        account: &AccountId,
        view: &ClientView,
        home_region: &str,
        proof: Option<pb::DeviceProof>,
    ) -> Result<pb::ReconcileReply, Error> {
        let message = pb::ReconcileRequest {
            account: raw(account.as_bytes()),
            home_region: home_region.to_owned(),
            set_version: view.set_version,
            view: Some(client_view(view)),
            proof,
        };
        self.call(message, async |c, r| SessionClient::new(c).reconcile(r).await).await
    }
}
