//! Failpoints along the path of a Link command through a replica. Tests pause at one and kill the process.
//!
//! ```text
//!   PROPOSED ─► append: APPENDED ─► log writer: SYNCED ─► committed ─► apply: APPLIED ─► answer: ANSWERED
//!   └ leader                    └ every replica                             └ every    └ leader
//! ```
//!
//! Pausing blocks more than the link: the proposer, the Raft core, the node's log writer or the state machine. A link
//! that is decided in its approval's entry (the ticket was opened in the home region) has no Link command and hits no
//! failpoint.

use std::sync::Arc;

use kindred_core::id::AccountId;
use kindred_core::state_machine::command::{Command, Invocation};
use kindred_store::codec::decode_entry;
use kindred_wire::shards::{FailpointHook, NoFailpoints};
use openraft::EntryPayload;

use crate::base::types::LogEntry;

/// The leader is about to propose the command.
pub const PROPOSED: &str = "link.proposed";
/// The Link entry is in this replica's log, in memory only.
pub const APPENDED: &str = "link.appended";
/// The Link entry is synced to disk but not yet acknowledged.
pub const SYNCED: &str = "link.synced";
/// The Link entry is applied, but no reply has been sent.
pub const APPLIED: &str = "link.applied";
/// The leader has sent the reply.
pub const ANSWERED: &str = "link.answered";

#[derive(Clone)]
pub struct LinkFailpoints(Arc<dyn FailpointHook>);

impl Default for LinkFailpoints {
    fn default() -> Self {
        Self(Arc::new(NoFailpoints))
    }
}

impl LinkFailpoints {
    pub fn new(points: Arc<dyn FailpointHook>) -> Self {
        Self(points)
    }

    /// The accounts of the Link commands in `commands`. Empty unless a failpoint is armed.
    pub fn linked_accounts(&self, commands: &[Invocation]) -> Vec<AccountId> {
        if !self.0.is_armed() {
            return Vec::new();
        }
        let accounts = commands.iter().filter_map(|invocation| match &invocation.command {
            Command::Link { approval, .. } => Some(approval.account.clone()),
            _ => None,
        });
        accounts.collect()
    }

    /// Like [`Self::linked_accounts`], for a log entry. Decoding errors are ignored; applying the entry reports them.
    pub fn linked_accounts_in(&self, entry: &LogEntry) -> Vec<AccountId> {
        match &entry.payload {
            EntryPayload::Normal(data) if self.0.is_armed() => {
                decode_entry(&data.0).map(|entry| self.linked_accounts(&entry.commands)).unwrap_or_default()
            }
            _ => Vec::new(),
        }
    }

    /// Waits while `point` is armed for any of the accounts.
    pub async fn reach(&self, point: &'static str, accounts: &[AccountId], log_index: u64) {
        for account in accounts {
            self.0.reach(point, account, log_index).await;
        }
    }

    /// Blocking form of [`Self::reach`], for the log writer's thread.
    pub fn reach_blocking(&self, point: &'static str, accounts: &[AccountId], log_index: u64) {
        if !accounts.is_empty() {
            futures::executor::block_on(self.reach(point, accounts, log_index));
        }
    }
}
