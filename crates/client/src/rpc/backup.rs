//! The operator's calls that take and confirm a backup.

use kindred_wire::pb::admin::v1 as pb;
use kindred_wire::pb::admin::v1::backups_client::BackupsClient;
use kindred_wire::pb::admin::v1::take_backup_reply::Part;
use tonic::{Status, Streaming};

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

    /// Reports that a backup was stored.
    pub async fn confirm_backup(&self) -> Result<(), Error> {
        let call = async |c, r| BackupsClient::new(c).confirm_backup(r).await;
        self.call(pb::ConfirmBackupRequest {}, call).await.map(drop)
    }

    /// Starts, moves or stops the log archive, which needs cluster version 5.
    pub async fn set_archive(&self, request: pb::SetArchiveRequest) -> Result<pb::SetArchiveReply, Error> {
        self.call(request, async |c, r| BackupsClient::new(c).set_archive(r).await).await
    }

    /// Starts a per-shard backup. It makes as many attempts as [`Self::take_backup`].
    ///
    /// Read each shard with [`Self::read_backup`], and meanwhile call [`Self::hold_backup`] for each source.
    pub async fn open_backup(&self) -> Result<pb::OpenBackupReply, Error> {
        let call = async |c, r| BackupsClient::new(c).open_backup(r).await;
        self.with_few_attempts().call(pb::OpenBackupRequest {}, call).await
    }

    /// Reads one page of a shard of a per-shard backup.
    pub async fn read_backup(&self, request: pb::ReadBackupRequest) -> Result<pb::ReadBackupReply, Error> {
        let call = async |c, r| BackupsClient::new(c).max_decoding_message_size(MESSAGE_BYTES_MAX).read_backup(r).await;
        self.call(request, call).await
    }

    /// Keeps one node's snapshots of a per-shard backup for another 2 minutes, or releases them.
    pub async fn hold_backup(&self, request: pb::HoldBackupRequest) -> Result<pb::HoldBackupReply, Error> {
        self.call(request, async |c, r| BackupsClient::new(c).hold_backup(r).await).await
    }

    async fn start_backup(&self, request: pb::TakeBackupRequest) -> Result<BackupStream, Error> {
        let call = async |c, r| BackupsClient::new(c).max_decoding_message_size(MESSAGE_BYTES_MAX).take_backup(r).await;
        Ok(BackupStream { stream: self.with_few_attempts().call(request, call).await?, is_complete: false })
    }

    fn with_few_attempts(&self) -> Self {
        let mut client = self.clone();
        let attempts = u32::try_from(self.nodes.count() + 2).unwrap_or(u32::MAX);
        client.retry_policy.attempts = attempts.min(self.retry_policy.attempts);
        client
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
