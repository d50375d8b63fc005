//! The operator's calls that stream and confirm a backup.

use kindred_wire::pb::admin::v1 as pb;
use kindred_wire::pb::admin::v1::backups_client::BackupsClient;
use kindred_wire::pb::admin::v1::take_backup_reply::Part;
use tonic::{Code, Status, Streaming};

use crate::{Client, Error};

const MESSAGE_BYTES_MAX: usize = 16 * 1024 * 1024;

/// The messages of one backup: a header, chunks and a trailer. After an error, discard them and take a new backup.
pub struct BackupStream {
    stream: Streaming<pb::TakeBackupReply>,
    is_complete: bool,
}

impl Client {
    /// Starts a backup that has every write acknowledged before this call. Until the stream begins, it tries
    /// each node once and makes two more attempts: an attempt already waits several seconds for a quorum.
    ///
    /// The node's backup metric moves when the last message is sent.
    pub async fn take_backup(&self) -> Result<BackupStream, Error> {
        self.start_backup(pb::TakeBackupRequest { will_confirm: false }).await
    }

    /// Like [`Self::take_backup`], but the backup metric moves only with [`Self::confirm_backup`].
    pub async fn take_unconfirmed_backup(&self) -> Result<BackupStream, Error> {
        self.start_backup(pb::TakeBackupRequest { will_confirm: true }).await
    }

    /// Reports that a backup was stored. Also succeeds with a node of release 0.2.0, which counted it when it was sent.
    pub async fn confirm_backup(&self) -> Result<(), Error> {
        let call = async |c, r| BackupsClient::new(c).confirm_backup(r).await;
        match self.call(pb::ConfirmBackupRequest {}, call).await {
            Err(error) if error.status().is_some_and(|status| status.code() == Code::Unimplemented) => Ok(()),
            result => result.map(|_| ()),
        }
    }

    async fn start_backup(&self, request: pb::TakeBackupRequest) -> Result<BackupStream, Error> {
        let call = async |c, r| BackupsClient::new(c).max_decoding_message_size(MESSAGE_BYTES_MAX).take_backup(r).await;
        let mut client = self.clone();
        let attempts = u32::try_from(self.channels.len() + 2).unwrap_or(u32::MAX);
        client.retry_policy.attempts = attempts.min(self.retry_policy.attempts);
        Ok(BackupStream { stream: client.call(request, call).await?, is_complete: false })
    }
}

impl BackupStream {
    /// Returns the next message, or `None` after the trailer. A stream that ends earlier is an error. Cancel-safe.
    pub async fn next(&mut self) -> Result<Option<pb::TakeBackupReply>, Error> {
        if self.is_complete {
            return Ok(None);
        }
        let message = self.stream.message().await?.ok_or_else(|| Status::unavailable("the backup ended early"))?;
        self.is_complete = matches!(message.part, Some(Part::Trailer(_)));
        Ok(Some(message))
    }
}
