//! What the log says about each operator action.

use kindred_core::cluster::renewal::RenewalInterval;
use kindred_core::cluster::settings;
use kindred_wire::convert;
use kindred_wire::pb::account::v1 as account;
use kindred_wire::pb::admin::v1::{self as admin, import_result, swept_session};
use kindred_wire::pb::edge::v1 as edge;
use kindred_wire::pb::events::v1 as events;
use kindred_wire::pb::session::v1 as session;
use kindred_wire::token::{is_valid_issuer, unverified_ids};

/// The request of a method that the method table marks as logged.
pub(crate) trait Action {
    type Reply;

    /// Returns `None` if a device signed the request: it is then the device's action, whichever caller relays it.
    fn subject(&self) -> Option<Subject>;

    /// Summarizes a bulk call, which is logged once and not per item.
    fn counts(_: &Self::Reply) -> Option<String> {
        None
    }
}

/// What an action applies to. Each field is a field of the log line.
#[derive(Default)]
pub(crate) struct Subject {
    pub(super) account: Option<String>,
    pub(super) session: Option<String>,
    pub(super) node: Option<String>,
    pub(super) shard: Option<u32>,
    pub(super) region: Option<String>,
    /// The name of a region key, a setting or a webhook endpoint.
    pub(super) key: Option<String>,
    /// The remaining arguments.
    pub(super) change: Option<String>,
}

impl Subject {
    /// Invalid ids are left out. The call fails with INVALID_REQUEST.
    fn account(account: &[u8]) -> Self {
        Self { account: convert::account_id(account, "account").ok().map(|id| id.to_string()), ..Self::default() }
    }

    fn session(account: &[u8], session: &[u8]) -> Self {
        let session = convert::session_id(session, "session").ok().map(|id| id.to_string());
        Self { session, ..Self::account(account) }
    }

    fn node(name: &str) -> Self {
        Self { node: Some(name.to_owned()), ..Self::default() }
    }

    fn shard(shard: u32) -> Self {
        Self { shard: Some(shard), ..Self::default() }
    }

    fn key(name: &str) -> Self {
        Self { key: Some(name.to_owned()), ..Self::default() }
    }

    fn with(self, change: String) -> Self {
        Self { change: Some(change), ..self }
    }
}

impl Action for admin::InitRequest {
    type Reply = admin::InitReply;

    fn subject(&self) -> Option<Subject> {
        (!self.dry_run).then(Subject::default)
    }
}

impl Action for admin::SetArchiveRequest {
    type Reply = admin::SetArchiveReply;

    fn subject(&self) -> Option<Subject> {
        let change = format!("location={:.1024} moves={} stops={}", self.location, self.moves, self.stops);
        Some(Subject::default().with(change))
    }
}

impl Action for account::SetLimitRequest {
    type Reply = account::SetLimitReply;

    fn subject(&self) -> Option<Subject> {
        self.proof.is_none().then(|| Subject::account(&self.account).with(format!("limit={}", self.limit)))
    }
}

impl Action for account::ReplacePrimaryRequest {
    type Reply = account::ReplacePrimaryReply;

    fn subject(&self) -> Option<Subject> {
        let change = self.keep_companions.map(|keep| format!("keep_companions={keep}"));
        self.proof.is_none().then(|| Subject { change, ..Subject::account(&self.account) })
    }
}

impl Action for account::SignOutPrimaryRequest {
    type Reply = account::SignOutPrimaryReply;

    fn subject(&self) -> Option<Subject> {
        let change = format!("end_companions={} skip_recovery_wait={}", self.end_companions, self.skip_recovery_wait);
        self.proof.is_none().then(|| Subject::session(&self.account, &self.session).with(change))
    }
}

impl Action for account::ApproveRecoveryRequest {
    type Reply = account::ApproveRecoveryReply;

    fn subject(&self) -> Option<Subject> {
        self.proof.is_none().then(|| Subject::account(&self.account))
    }
}

impl Action for events::ReplayWebhookRequest {
    type Reply = events::ReplayWebhookReply;

    fn subject(&self) -> Option<Subject> {
        Some(Subject::key(&self.name).with(format!("since_wall_ms={}", self.since_wall_ms)))
    }
}

impl Action for events::ResolveRefusedEventsRequest {
    type Reply = events::ResolveRefusedEventsReply;

    fn subject(&self) -> Option<Subject> {
        let change = format!("id={:.64} drop={}", self.id, self.drop);
        Some(Subject { key: Some(self.name.clone()), ..Subject::account(&self.account) }.with(change))
    }
}

impl Action for account::RejectRecoveryRequest {
    type Reply = account::RejectRecoveryReply;

    fn subject(&self) -> Option<Subject> {
        Some(Subject::account(&self.account))
    }
}

impl Action for account::RevokeAccessRequest {
    type Reply = account::RevokeAccessReply;

    fn subject(&self) -> Option<Subject> {
        Some(Subject::account(&self.account).with(format!("end_companions={}", self.end_companions)))
    }
}

impl Action for account::SetNameRequest {
    type Reply = account::SetNameReply;

    fn subject(&self) -> Option<Subject> {
        // The name is personal data, and a log is not erased with the account.
        Some(Subject::account(&self.account).with(format!("name_bytes={}", self.name.len())))
    }
}

impl Action for account::LockRequest {
    type Reply = account::LockReply;

    fn subject(&self) -> Option<Subject> {
        Some(Subject::account(&self.account))
    }
}

impl Action for account::UnlockRequest {
    type Reply = account::UnlockReply;

    fn subject(&self) -> Option<Subject> {
        Some(Subject::account(&self.account))
    }
}

impl Action for account::DeleteRequest {
    type Reply = account::DeleteReply;

    fn subject(&self) -> Option<Subject> {
        self.proof.is_none().then(|| Subject::account(&self.account))
    }
}

impl Action for session::UnlinkRequest {
    type Reply = session::UnlinkReply;

    fn subject(&self) -> Option<Subject> {
        self.proof.is_none().then(|| match unverified_ids(&self.token) {
            Some((account, session)) => {
                Subject::session(account.as_bytes(), session.as_bytes()).with("by token".into())
            }
            None => Subject::session(&self.account, &self.session).with(format!("compromised={}", self.compromised)),
        })
    }
}

impl Action for session::UnlinkOthersRequest {
    type Reply = session::UnlinkOthersReply;

    fn subject(&self) -> Option<Subject> {
        let change = convert::session_id(&self.keep, "keep").ok().map(|keep| format!("keep={keep}"));
        self.proof.is_none().then(|| Subject { change, ..Subject::account(&self.account) })
    }
}

impl Action for session::PinRequest {
    type Reply = session::PinReply;

    fn subject(&self) -> Option<Subject> {
        self.proof
            .is_none()
            .then(|| Subject::session(&self.account, &self.session).with(format!("pinned={}", self.pinned)))
    }
}

impl Action for edge::RemindRequest {
    type Reply = edge::RemindReply;

    fn subject(&self) -> Option<Subject> {
        Some(Subject::shard(self.shard).with(format!("revocations={}", self.revocations.len())))
    }
}

/// One message of a stream that exports something.
pub(crate) trait Page: Send + 'static {
    /// The number of accounts or records in it.
    fn items(&self) -> usize;
    fn is_last(&self) -> bool;
}

impl Page for admin::ExportAccountsReply {
    fn items(&self) -> usize {
        self.accounts.len() + self.deleted_accounts.len()
    }

    fn is_last(&self) -> bool {
        self.done
    }
}

impl Page for admin::TakeBackupReply {
    fn items(&self) -> usize {
        match &self.part {
            Some(admin::take_backup_reply::Part::Chunk(chunk)) => chunk.records.len(),
            _ => 0,
        }
    }

    fn is_last(&self) -> bool {
        matches!(self.part, Some(admin::take_backup_reply::Part::Trailer(_)))
    }
}

impl Action for admin::TakeBackupRequest {
    type Reply = admin::TakeBackupReply;

    fn subject(&self) -> Option<Subject> {
        Some(Subject::default())
    }
}

impl Action for admin::OpenBackupRequest {
    type Reply = admin::OpenBackupReply;

    fn subject(&self) -> Option<Subject> {
        Some(Subject::default())
    }
}

impl Action for admin::ExportAccountsRequest {
    type Reply = admin::ExportAccountsReply;

    fn subject(&self) -> Option<Subject> {
        Some(Subject::default())
    }
}

impl Action for admin::ListAccountsRequest {
    type Reply = admin::ListAccountsReply;

    fn subject(&self) -> Option<Subject> {
        let change = convert::account_id(&self.prefix, "prefix").ok().map(|prefix| format!("prefix={prefix}"));
        Some(Subject { region: (!self.region.is_empty()).then(|| self.region.clone()), change, ..Subject::default() })
    }

    fn counts(reply: &Self::Reply) -> Option<String> {
        Some(format!("listed={}", reply.accounts.len()))
    }
}

impl Action for admin::ImportAccountsRequest {
    type Reply = admin::ImportAccountsReply;

    fn subject(&self) -> Option<Subject> {
        Some(Subject::default().with(format!("accounts={}", self.items.len())))
    }

    fn counts(reply: &Self::Reply) -> Option<String> {
        Some(import_counts(&reply.results))
    }
}

impl Action for admin::ImportDeletedAccountsRequest {
    type Reply = admin::ImportDeletedAccountsReply;

    fn subject(&self) -> Option<Subject> {
        Some(Subject::default().with(format!("accounts={}", self.items.len())))
    }

    fn counts(reply: &Self::Reply) -> Option<String> {
        Some(import_counts(&reply.results))
    }
}

fn import_counts(results: &[admin::ImportResult]) -> String {
    let is_imported = |item: &&admin::ImportResult| matches!(item.result, Some(import_result::Result::Installed(_)));
    let imported = results.iter().filter(is_imported).count();
    format!("imported={imported} refused={}", results.len() - imported)
}

impl Action for admin::SweepSessionsRequest {
    type Reply = admin::SweepSessionsReply;

    fn subject(&self) -> Option<Subject> {
        Some(Subject::default().with(format!("sessions={}", self.sessions.len())))
    }

    fn counts(reply: &Self::Reply) -> Option<String> {
        let mut warned = 0;
        let mut ended = 0;
        let mut refused = 0;
        for swept in &reply.sessions {
            match swept.what {
                Some(swept_session::What::WarnedEndsInMs(_)) => warned += 1,
                Some(swept_session::What::Ended(_)) => ended += 1,
                Some(swept_session::What::Refused(_)) => refused += 1,
                Some(swept_session::What::Nothing(_)) | None => {}
            }
        }
        Some(format!("warned={warned} ended={ended} refused={refused}"))
    }
}

impl Action for admin::MoveAccountRequest {
    type Reply = admin::MoveAccountReply;

    fn subject(&self) -> Option<Subject> {
        Some(Subject { region: Some(self.region.clone()), ..Subject::account(&self.account) })
    }
}

impl Action for admin::RotateRegionKeyRequest {
    type Reply = admin::RotateRegionKeyReply;

    fn subject(&self) -> Option<Subject> {
        Some(Subject::key(&self.name).with(format!("at_once={}", self.at_once)))
    }
}

impl Action for admin::RetireRegionKeyRequest {
    type Reply = admin::RetireRegionKeyReply;

    fn subject(&self) -> Option<Subject> {
        Some(Subject::key(&self.name))
    }
}

impl Action for admin::SetNodeStateRequest {
    type Reply = admin::SetNodeStateReply;

    fn subject(&self) -> Option<Subject> {
        Some(Subject::node(&self.node).with(format!("state={}", self.state().as_str_name())))
    }
}

impl Action for admin::MoveShardRequest {
    type Reply = admin::MoveShardReply;

    fn subject(&self) -> Option<Subject> {
        Some(Subject::shard(self.shard).with(format!("voters={}", self.voters.join(","))))
    }
}

impl Action for admin::MoveSlotsRequest {
    type Reply = admin::MoveSlotsReply;

    fn subject(&self) -> Option<Subject> {
        let change = if self.into == 0 { "split".to_owned() } else { format!("merge into {}", self.into) };
        Some(Subject::shard(self.shard).with(change))
    }
}

impl Action for admin::TransferLeaderRequest {
    type Reply = admin::TransferLeaderReply;

    fn subject(&self) -> Option<Subject> {
        Some(Subject { shard: Some(self.shard), ..Subject::node(&self.node) })
    }
}

impl Action for admin::SetRegionPolicyRequest {
    type Reply = admin::SetRegionPolicyReply;

    fn subject(&self) -> Option<Subject> {
        let change = format!("survives={} voters={}", self.survives().as_str_name(), self.voters);
        Some(Subject { region: Some(self.region.clone()), ..Subject::default() }.with(change))
    }
}

impl Action for admin::AddRegionRequest {
    type Reply = admin::AddRegionReply;

    fn subject(&self) -> Option<Subject> {
        Some(Subject { region: Some(self.region.clone()), ..Subject::default() })
    }
}

impl Action for admin::SetReplicaPolicyRequest {
    type Reply = admin::SetReplicaPolicyReply;

    fn subject(&self) -> Option<Subject> {
        let learners = self.learners.map_or_else(|| "default".to_owned(), |count| count.to_string());
        let change = format!("learners={learners} confined={}", self.is_confined);
        Some(Subject { region: Some(self.region.clone()), ..Subject::default() }.with(change))
    }
}

impl Action for admin::AdmitMachineRequest {
    type Reply = admin::AdmitMachineReply;

    fn subject(&self) -> Option<Subject> {
        Some(Subject::node(&self.name).with(format!("address={}", self.address)))
    }
}

impl Action for admin::RemoveMachineRequest {
    type Reply = admin::RemoveMachineReply;

    fn subject(&self) -> Option<Subject> {
        Some(Subject::node(&self.name))
    }
}

impl Action for admin::RefuseCertificateRequest {
    type Reply = admin::RefuseCertificateReply;

    fn subject(&self) -> Option<Subject> {
        Some(Subject::default().with(format!("id={}", self.id)))
    }
}

impl Action for admin::AllowCertificateRequest {
    type Reply = admin::AllowCertificateReply;

    fn subject(&self) -> Option<Subject> {
        Some(Subject::default().with(format!("id={}", self.id)))
    }
}

impl Action for admin::AbortSlotTransferRequest {
    type Reply = admin::AbortSlotTransferReply;

    fn subject(&self) -> Option<Subject> {
        Some(Subject::default().with(format!("map_epoch={}", self.map_epoch)))
    }
}

impl Action for admin::FinalizeUpgradeRequest {
    type Reply = admin::FinalizeUpgradeReply;

    fn subject(&self) -> Option<Subject> {
        Some(Subject::default())
    }
}

impl Action for admin::SetClusterSettingRequest {
    type Reply = admin::SetClusterSettingReply;

    fn subject(&self) -> Option<Subject> {
        // Any other value is refused, and could be a secret that was pasted by mistake.
        let is_public = settings::SETTABLE.contains(&&*self.key)
            && (matches!(&*self.value, "" | "true" | "false")
                || is_valid_issuer(&self.value)
                || RenewalInterval::parse(&self.value).is_some());
        Some(Subject { change: is_public.then(|| format!("value={}", self.value)), ..Subject::key(&self.key) })
    }
}

impl Action for admin::StartRolloutRequest {
    type Reply = admin::StartRolloutReply;

    fn subject(&self) -> Option<Subject> {
        let stages = self.plan.as_ref().map_or(0, |plan| plan.stages.len());
        Some(Subject::default().with(format!("stages={stages} dry_run={}", self.dry_run)))
    }

    fn counts(reply: &Self::Reply) -> Option<String> {
        Some(format!("policy_version={}", reply.rollout.as_ref()?.plan.as_ref()?.policy.as_ref()?.version))
    }
}

impl Action for admin::ChangeRolloutRequest {
    type Reply = admin::ChangeRolloutReply;

    fn subject(&self) -> Option<Subject> {
        let version = self.policy_version;
        let action = self.action().as_str_name();
        Some(Subject::default().with(format!("policy_version={version} action={action} note={}", self.note)))
    }
}

impl Action for admin::OpenIncidentRequest {
    type Reply = admin::OpenIncidentReply;

    fn subject(&self) -> Option<Subject> {
        let region = Some(self.region.clone()).filter(|region| !region.is_empty());
        let change = format!("tickets_per_second={} message={}", self.tickets_per_second, self.message);
        Some(Subject { region, ..Subject::default() }.with(change))
    }

    fn counts(reply: &Self::Reply) -> Option<String> {
        Some(format!("incident={}", reply.incident.as_ref()?.id))
    }
}

impl Action for admin::UpdateIncidentRequest {
    type Reply = admin::UpdateIncidentReply;

    fn subject(&self) -> Option<Subject> {
        Some(Subject::default().with(format!("incident={} message={}", self.id, self.message)))
    }
}

impl Action for kindred_wire::pb::status::v1::PostNoticeRequest {
    type Reply = kindred_wire::pb::status::v1::PostNoticeReply;

    fn subject(&self) -> Option<Subject> {
        Some(Subject::default().with(format!("message={}", self.message)))
    }
}

impl Action for admin::CloseIncidentRequest {
    type Reply = admin::CloseIncidentReply;

    fn subject(&self) -> Option<Subject> {
        Some(Subject::default().with(format!("incident={} note={}", self.id, self.note)))
    }
}
