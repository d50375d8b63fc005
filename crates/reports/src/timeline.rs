//! An account's retained changes, with their digest chain verified. For `kindred ctl` and the console.

use std::collections::BTreeMap;

use kindred_client::{ChainError, Client, Error, View, chain};
use kindred_core::account::set_digest;
use kindred_core::id::{AccountId, Digest};
use kindred_core::limits::CHANGES_KEPT;
use kindred_process::output::duration;
use kindred_wire::convert;
use kindred_wire::pb::account::v1::MoveDone;
use kindred_wire::pb::session::v1 as pb;
use kindred_wire::pb::session::v1::reconcile_reply::Result as Reconciled;
use kindred_wire::pb::session::v1::record_change::Actor;
use kindred_wire::pb::session::v1::watch_account_reply::Event;

use crate::records::RECOVERY_ACTOR;

pub struct Timeline {
    /// Version and digest after the last change.
    pub end: (u64, Digest),
    /// Whether the chain was verified from the account's creation, rather than from the oldest retained change.
    pub is_complete: bool,
    pub changes: Vec<pb::SetChange>,
    /// Audit events other than links and sign-outs.
    pub audit_events: Vec<pb::RecordChange>,
    pub moved: Option<MoveDone>,
}

pub enum Entry<'a> {
    Added(&'a pb::SetChange, &'a pb::SessionRecord),
    Ended(&'a pb::SetChange, &'a pb::Tombstone),
    Audit(&'a pb::RecordChange),
    Moved(&'a MoveDone),
}

#[derive(Debug, thiserror::Error)]
pub enum TimelineError {
    #[error(transparent)]
    Rpc(#[from] Error),
    #[error(transparent)]
    Chain(#[from] ChainError),
    #[error("the account was deleted while it was being read")]
    Deleted,
}

impl Timeline {
    pub async fn read(client: &Client, account: &AccountId) -> Result<Self, TimelineError> {
        let listed = client.sessions(account, "").await?;
        let reply = client.account(account, &listed.home_region).await?;
        let moved = reply.moves.and_then(|moves| moves.latest);
        let timeline = Self { audit_events: reply.past, moved, ..Self::read_changes(client, account, &listed).await? };
        let (version, expected) = timeline.end;
        let reported = digest_of(&listed.set_digest, "set_digest")?;
        if version == listed.set_version && expected != reported {
            return Err(ChainError::OtherDigest { version, expected, told: reported }.into());
        }
        Ok(timeline)
    }

    /// Reads and verifies the changes from the oldest retained one up to the listed version.
    async fn read_changes(
        client: &Client,
        account: &AccountId,
        listed: &pb::ListSessionsReply,
    ) -> Result<Self, TimelineError> {
        let from = listed.set_version.saturating_sub(CHANGES_KEPT);
        if let Some(deleted) = earlier_deletion(client, account, listed).await?.filter(|deleted| *deleted >= from) {
            return Self::read_after_deletion(client, account, listed, deleted).await;
        }
        let mut at = (from == 0).then(|| (0, set_digest::empty(account)));
        let mut is_complete = from == 0;
        let mut changes = Vec::new();
        let mut watch = client.watch_account(account, from, &listed.home_region);
        while at.is_none_or(|(version, _)| version < listed.set_version) {
            match watch.next().await? {
                Event::Change(change) => {
                    at = Some(match &at {
                        Some((version, digest)) => chain::verify(*version, digest, std::slice::from_ref(&change))?,
                        None => (change.version, digest_of(&change.digest, "digest")?),
                    });
                    changes.push(change);
                }
                // Earlier changes are gone: the account was imported, or it changes faster than this loop reads.
                Event::Snapshot(all) => {
                    (is_complete, changes) = (false, Vec::new());
                    at = Some((all.set_version, digest_of(&all.set_digest, "digest")?));
                }
                Event::Deleted(_) => return Err(TimelineError::Deleted),
                Event::Heartbeat(_) | Event::Records(_) | Event::LinkRequested(_) | Event::LinkRequestOver(_) => {}
            }
        }
        let end = at.unwrap_or_else(|| (0, set_digest::empty(account)));
        Ok(Self { end, is_complete, changes, audit_events: Vec::new(), moved: None })
    }

    /// Reads the changes of an account whose id was registered again after the deletion at version `deleted`. A watch
    /// cannot start there, because it would report that deletion.
    async fn read_after_deletion(
        client: &Client,
        account: &AccountId,
        listed: &pb::ListSessionsReply,
        deleted: u64,
    ) -> Result<Self, TimelineError> {
        let mut view = View::from_parts(account, deleted, set_digest::empty(account), BTreeMap::new());
        let reply = client.reconcile(account, &view.by_digest(), &listed.home_region).await?;
        let changes = match reply.result {
            Some(Reconciled::Behind(behind)) => behind.changes,
            _ => Vec::new(),
        };
        let is_complete = !changes.is_empty();
        match is_complete {
            true => view.advance(&changes)?,
            false => view.list(listed)?,
        }
        Ok(Self { end: (view.version(), *view.digest()), is_complete, changes, audit_events: Vec::new(), moved: None })
    }

    /// Merges both kinds of change in chronological order, keeping the order within each kind. They are compared by log
    /// index, or by wall clock if the account has moved, because each home region has its own log.
    pub fn entries(&self) -> Vec<Entry<'_>> {
        let sort_key = |log_index: u64, wall_ms: u64| (self.moved.as_ref().map(|_| wall_ms), log_index);
        let mut steps = Vec::new();
        for change in &self.changes {
            let ended = change.ended.iter().map(|tombstone| Entry::Ended(change, tombstone));
            let added = change.added.iter().map(|session| Entry::Added(change, session));
            steps.push((sort_key(change.log_index, change.wall_ms), ended.chain(added).collect::<Vec<_>>()));
        }
        if let Some(moved) = &self.moved {
            let at = self.changes.partition_point(|change| change.version <= moved.set_version);
            steps.insert(at, (sort_key(0, moved.wall_ms), vec![Entry::Moved(moved)]));
        }
        let mut entries = Vec::new();
        let mut audit_events = self.audit_events.iter().peekable();
        for (at, step) in steps {
            while let Some(earlier) = audit_events.next_if(|change| sort_key(change.log_index, change.wall_ms) < at) {
                entries.push(Entry::Audit(earlier));
            }
            entries.extend(step);
        }
        entries.extend(audit_events.map(Entry::Audit));
        entries
    }
}

/// The version at which an earlier account with this id was deleted. Only a watch from before then reports it.
async fn earlier_deletion(
    client: &Client,
    account: &AccountId,
    listed: &pb::ListSessionsReply,
) -> Result<Option<u64>, Error> {
    if listed.set_version <= 1 {
        return Ok(None);
    }
    Ok(match client.watch_account(account, 1, &listed.home_region).next().await? {
        Event::Deleted(deletion) if deletion.set_version < listed.set_version => Some(deletion.set_version),
        _ => None,
    })
}

fn digest_of(bytes: &[u8], field: &'static str) -> Result<Digest, ChainError> {
    Ok(convert::digest(bytes, field)?)
}

/// Whether the event approves a recovery. The cluster records that as a second start, by the approver.
pub fn is_approval(change: &pb::RecordChange) -> bool {
    let is_by_new_device = matches!(&change.actor, Some(Actor::ActorOperator(name)) if name == RECOVERY_ACTOR);
    change.recovery() == pb::RecoveryChange::Started && change.value == 0 && !is_by_new_device
}

pub fn describe_audit_event(change: &pb::RecordChange) -> String {
    let value = change.value;
    match change.what() {
        pb::Changed::Locked => "locked".to_owned(),
        pb::Changed::Unlocked => "unlocked".to_owned(),
        pb::Changed::Limit => format!("limit set to {value}"),
        pb::Changed::Pinned => "pinned".to_owned(),
        pb::Changed::Unpinned => "unpinned".to_owned(),
        pb::Changed::KeyRotated => format!("key rotated (generation {value})"),
        pb::Changed::IdleWarned => format!("idle warning {value}"),
        pb::Changed::Imported => "imported".to_owned(),
        pb::Changed::Unspecified => match change.recovery() {
            pb::RecoveryChange::Started if is_approval(change) => "recovery approved".to_owned(),
            pb::RecoveryChange::Started if value == 0 => "recovery started (no wait)".to_owned(),
            pb::RecoveryChange::Started => format!("recovery started (waits {})", duration(value)),
            pb::RecoveryChange::Objected => "recovery objected to".to_owned(),
            pb::RecoveryChange::Cancelled => "recovery cancelled".to_owned(),
            pb::RecoveryChange::Completed => "recovery completed".to_owned(),
            pb::RecoveryChange::Unspecified => "unknown change".to_owned(),
        },
    }
}
