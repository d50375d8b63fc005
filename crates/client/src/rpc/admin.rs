//! Operator calls that list, export, import and sweep accounts.

use kindred_wire::pb::admin::v1 as pb;
use kindred_wire::pb::admin::v1::accounts_client::AccountsClient;
use kindred_wire::pb::admin::v1::admin_client::AdminClient;
use kindred_wire::resend::resend_if_unsent;
use tonic::{Status, Streaming};

use crate::transport::stream_failures::StreamFailures;
use crate::{Client, Error};

const EXPORT_BYTES_MAX: usize = 16 * 1024 * 1024;

/// An account export that resumes on another node after a failure.
pub struct AccountExport {
    client: Client,
    after: Option<pb::Cursor>,
    filter: Option<pb::export_accounts_request::Filter>,
    stream: Option<Streaming<pb::ExportAccountsReply>>,
    node: usize,
    failures: StreamFailures,
    includes_deleted: bool,
}

impl Client {
    /// Returns one page of accounts in id order. Pass the reply's `next` as `after` until it is empty.
    pub async fn list_accounts(&self, request: pb::ListAccountsRequest) -> Result<pb::ListAccountsReply, Error> {
        self.call(request, async |c, r| AccountsClient::new(c).list_accounts(r).await).await
    }

    /// Exports all accounts after the cursor, or from the start if there is none. An account with a long history
    /// follows the pages that have its pieces.
    pub fn export_accounts(&self, after: Option<pb::Cursor>) -> AccountExport {
        AccountExport {
            client: self.clone(),
            after,
            filter: None,
            stream: None,
            node: 0,
            failures: StreamFailures::default(),
            includes_deleted: true,
        }
    }

    /// Imports accounts that do not exist yet, history pieces and revocations. Safe to retry with the same items and
    /// request ids.
    pub async fn import_accounts(&self, items: Vec<pb::ImportItem>) -> Result<pb::ImportAccountsReply, Error> {
        let message = pb::ImportAccountsRequest { items };
        self.call(message, async |c, r| AdminClient::new(c).import_accounts(r).await).await
    }

    /// Imports the `deleted_accounts` of an export. Safe to retry with the same items and request ids.
    pub async fn import_deleted_accounts(
        &self,
        items: Vec<pb::ImportItem>,
    ) -> Result<pb::ImportDeletedAccountsReply, Error> {
        let message = pb::ImportDeletedAccountsRequest { items };
        self.call(message, async |c, r| AdminClient::new(c).import_deleted_accounts(r).await).await
    }

    /// Warns about or ends each of up to [`kindred_core::limits::SWEEP_MAX`] idle sessions, if due. Safe to retry.
    pub async fn sweep_sessions(&self, sessions: Vec<pb::NamedSession>) -> Result<pb::SweepSessionsReply, Error> {
        let message = pb::SweepSessionsRequest { sessions };
        self.call(message, async |c, r| AdminClient::new(c).sweep_sessions(r).await).await
    }
}

impl AccountExport {
    /// Lets the nodes leave out the accounts that `filter` does not name. The batches may still have some of them.
    #[must_use]
    pub fn filtered(self, filter: pb::export_accounts_request::Filter) -> Self {
        Self { filter: Some(filter), ..self }
    }

    /// Whether the batches so far have all deleted accounts. If not, the export is incomplete.
    pub fn includes_deleted(&self) -> bool {
        self.includes_deleted
    }

    /// Returns the next batch of accounts, or `None` at the end. Cancel-safe.
    pub async fn next(&mut self) -> Result<Option<pb::ExportAccountsReply>, Error> {
        loop {
            let step = match &mut self.stream {
                Some(stream) => stream.message().await,
                None => {
                    let (node, channel) = self.client.channel();
                    self.node = node;
                    let request = pb::ExportAccountsRequest {
                        after: self.after.clone(),
                        accepts_pieces: true,
                        filter: self.filter,
                    };
                    let admin = AdminClient::new(channel).max_decoding_message_size(EXPORT_BYTES_MAX);
                    match resend_if_unsent(|| async { admin.clone().export_accounts(request.clone()).await }).await {
                        Ok(reply) => {
                            self.stream = Some(reply.into_inner());
                            continue;
                        }
                        Err(status) => Err(status),
                    }
                }
            };
            if let Ok(Some(reply)) = &step {
                self.includes_deleted &= reply.includes_deleted;
            }
            let status = match step {
                Ok(Some(reply)) if reply.done => return Ok(None),
                Ok(Some(reply)) => {
                    self.failures.record_message();
                    self.after.clone_from(&reply.cursor);
                    return Ok(Some(reply));
                }
                Ok(None) => Status::unavailable("the export ended early"),
                Err(status) => status,
            };
            self.stream = None;
            self.client.resume(self.node, &mut self.failures, status).await?;
        }
    }
}
