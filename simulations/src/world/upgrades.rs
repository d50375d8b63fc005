//! Rolling upgrades and rollbacks, and an operator who tries to finalize the upgrade.
//!
//! A node on the old release runs today's code, but supports only the previous cluster version.

use std::sync::atomic::Ordering;
use std::time::Duration;

use kindred_core::cluster::version::ClusterVersion;

use crate::world::World;
use crate::{SimError, trace};

const FINALIZE_TIMEOUT: Duration = Duration::from_secs(3);
/// An operator does not roll back and finalize at the same time. After this long, no node still acts on the earlier
/// request or reports the earlier build.
const OPERATOR_PAUSE: Duration = Duration::from_secs(15);

#[derive(Default)]
pub(super) struct Upgrade {
    rolled_back_at: Option<Duration>,
    finalize_sent_at: Option<Duration>,
    /// Whether a request to finalize may have succeeded, after which the operator does not roll back.
    may_be_finalized: bool,
}

impl World {
    /// Chooses the release of the node's next process.
    pub fn set_old_release(&mut self, node: usize, is_old_release: bool) -> Result<(), SimError> {
        self.node(node)?.is_old_release.store(is_old_release, Ordering::Relaxed);
        Ok(())
    }

    /// Restarts a node on the old release or on the current one.
    pub(super) fn change_release(&mut self, node: usize, is_rollback: bool, down_ms: u64) -> Result<(), SimError> {
        let is_finalized = self.upgrade.may_be_finalized || self.highest_version().0 > ClusterVersion::PREVIOUS;
        if self.runs_old_release(node) == is_rollback || (is_rollback && (is_finalized || !self.is_ready(node))) {
            return Err("the node cannot change to this release".into());
        }
        self.crash(node)?;
        self.set_old_release(node, is_rollback)?;
        self.restart_after(node, down_ms);
        if is_rollback {
            self.upgrade.rolled_back_at = Some(self.elapsed());
        }
        self.note_possible_finalization();
        Ok(())
    }

    /// Sends FinalizeUpgrade to the node, whether or not all members are upgraded.
    pub(super) fn finalize_upgrade(&mut self, node: usize) -> Result<(), SimError> {
        if self.is_recent(self.upgrade.rolled_back_at) {
            return Err("a rollback is in progress".into());
        }
        self.upgrade.finalize_sent_at = Some(self.elapsed());
        self.note_possible_finalization();
        let host = format!("operator-{}", self.next_id());
        let connector = self.connector(&host, &[node]);
        self.client(&host, async move {
            let result = tokio::time::timeout(FINALIZE_TIMEOUT, connector.connect()?.finalize_upgrade()).await;
            trace::line(format_args!("finalize upgrade: {result:?}"));
            Ok(())
        });
        Ok(())
    }

    /// Whether a member that runs the old release keeps the cluster at its version.
    pub fn is_held_at_previous_version(&self) -> bool {
        let has_old = self.members.iter().any(|member| self.runs_old_release(*member));
        has_old && self.highest_version().0 <= ClusterVersion::PREVIOUS
    }

    fn note_possible_finalization(&mut self) {
        let is_upgraded = self.members.iter().all(|member| !self.runs_old_release(*member));
        self.upgrade.may_be_finalized |= is_upgraded && self.is_recent(self.upgrade.finalize_sent_at);
    }

    fn runs_old_release(&self, node: usize) -> bool {
        self.nodes[node].is_old_release.load(Ordering::Relaxed)
    }

    fn is_recent(&self, at: Option<Duration>) -> bool {
        at.is_some_and(|at| self.elapsed() < at + OPERATOR_PAUSE)
    }
}
