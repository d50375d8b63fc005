//! The `kindred.backend.v1.Accounts` service.

use std::sync::Arc;

use futures::stream::BoxStream;
use futures::{StreamExt as _, TryStreamExt as _};
use kindred_wire::status::Failure;
use tokio_util::sync::CancellationToken;
use tonic::codec::CompressionEncoding::Gzip;
use tonic::{Request, Response, Status};
use tower::ServiceExt as _;

use crate::keys::Backend;
use crate::limits::REQUEST_BYTES_MAX;
use crate::pb::accounts_server::{Accounts, AccountsServer};
use crate::{BackendApi, metrics, pb};

/// The service for one authenticated request.
struct Service {
    api: Arc<BackendApi>,
    backend: Backend,
    closing: CancellationToken,
}

pub(crate) fn is_grpc(headers: &http::HeaderMap) -> bool {
    headers.get(http::header::CONTENT_TYPE).is_some_and(|value| value.as_bytes().starts_with(b"application/grpc"))
}

pub(crate) async fn respond(
    api: Arc<BackendApi>,
    request: axum::extract::Request,
    closing: CancellationToken,
) -> axum::response::Response {
    let backend = match api.options.keys.current().authenticate(request.headers()) {
        Ok(backend) => backend,
        Err(failure) => {
            metrics::record_rejection("key");
            return Status::from(failure).into_http();
        }
    };
    let server = AccountsServer::new(Service { api, backend, closing });
    let Ok(response) =
        server.accept_compressed(Gzip).max_decoding_message_size(REQUEST_BYTES_MAX).oneshot(request).await;
    response.map(axum::body::Body::new)
}

impl Service {
    fn reply<T>(&self, method: &'static str, result: Result<T, Failure>) -> Result<Response<T>, Status> {
        metrics::record_call(&self.backend, method, &result);
        Ok(Response::new(result?))
    }
}

#[tonic::async_trait]
impl Accounts for Service {
    type WatchEventsStream = BoxStream<'static, Result<pb::WatchEventsReply, Status>>;

    async fn list_sessions(
        &self,
        request: Request<pb::ListSessionsRequest>,
    ) -> Result<Response<pb::ListSessionsReply>, Status> {
        self.reply("ListSessions", self.api.accounts.list_sessions(&self.backend, request.into_inner()).await)
    }

    async fn sign_out(&self, request: Request<pb::SignOutRequest>) -> Result<Response<pb::SignOutReply>, Status> {
        self.reply("SignOut", self.api.accounts.sign_out(&self.backend, request.into_inner()).await)
    }

    async fn sign_out_all(
        &self,
        request: Request<pb::SignOutAllRequest>,
    ) -> Result<Response<pb::SignOutAllReply>, Status> {
        self.reply("SignOutAll", self.api.accounts.sign_out_all(&self.backend, request.into_inner()).await)
    }

    async fn revoke_access(
        &self,
        request: Request<pb::RevokeAccessRequest>,
    ) -> Result<Response<pb::RevokeAccessReply>, Status> {
        self.reply("RevokeAccess", self.api.accounts.revoke_access(&self.backend, request.into_inner()).await)
    }

    async fn cancel_recovery(
        &self,
        request: Request<pb::CancelRecoveryRequest>,
    ) -> Result<Response<pb::CancelRecoveryReply>, Status> {
        self.reply("CancelRecovery", self.api.accounts.cancel_recovery(&self.backend, request.into_inner()).await)
    }

    async fn lock(&self, request: Request<pb::LockRequest>) -> Result<Response<pb::LockReply>, Status> {
        self.reply("Lock", self.api.accounts.lock(&self.backend, request.into_inner()).await)
    }

    async fn unlock(&self, request: Request<pb::UnlockRequest>) -> Result<Response<pb::UnlockReply>, Status> {
        self.reply("Unlock", self.api.accounts.unlock(&self.backend, request.into_inner()).await)
    }

    async fn delete_account(
        &self,
        request: Request<pb::DeleteAccountRequest>,
    ) -> Result<Response<pb::DeleteAccountReply>, Status> {
        self.reply("DeleteAccount", self.api.accounts.delete_account(&self.backend, request.into_inner()).await)
    }

    async fn set_name(&self, request: Request<pb::SetNameRequest>) -> Result<Response<pb::SetNameReply>, Status> {
        self.reply("SetName", self.api.accounts.set_name(&self.backend, request.into_inner()).await)
    }

    async fn watch_events(
        &self,
        request: Request<pb::WatchEventsRequest>,
    ) -> Result<Response<Self::WatchEventsStream>, Status> {
        let replies = self.api.events.watch(&self.backend, request.into_inner(), self.closing.clone()).await;
        self.reply("WatchEvents", replies.map(|replies| replies.map_err(Status::from).boxed()))
    }
}
