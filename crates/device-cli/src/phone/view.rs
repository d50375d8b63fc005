//! The phone's local view of its session set. It has its own file, because `watch` writes it while other commands use
//! the key file.

use std::collections::BTreeMap;

use anyhow::Context as _;
use kindred_client::{ChainError, View};
use kindred_connect::RpcContext as _;
use kindred_connect::keys::{account_id, session_id};
use kindred_core::id::{Digest, unhex};
use kindred_process::files;
use kindred_process::output::Exit;
use kindred_wire::pb::session::v1 as pb;
use kindred_wire::pb::session::v1::reconcile_reply::Result as Reconciled;
use serde::{Deserialize, Serialize};

use super::Phone;

/// Attempts to get a reconcile reply and a session list for the same set version.
const ATTEMPTS_MAX: u32 = 5;

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct ViewFile {
    account: String,
    set_version: u64,
    set_digest: String,
    /// Sequence numbers by session id.
    sessions: BTreeMap<String, u64>,
}

impl Phone {
    /// Loads the view. Without a file, returns the empty view at version 0, from which the whole chain can be verified.
    pub(super) fn load_view(&self) -> anyhow::Result<View> {
        let text = match kindred_process::text_file::read(&self.view) {
            Ok(text) => text,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(View::empty(&self.member.account)),
            Err(error) => return Err(error).with_context(|| format!("view file {}", self.view.display())),
        };
        let parsed = parse(&text).and_then(|(account, view)| {
            anyhow::ensure!(account_id(&account)? == self.member.account, "it belongs to account {account}");
            Ok(View::from_parts(&self.member.account, view.0, view.1, view.2))
        });
        parsed.map_err(|error| {
            Exit::usage(format!("view file {}: {error:#}; use a different --view file", self.view.display()))
        })
    }

    pub(super) fn save_view(&self, view: &View) -> anyhow::Result<()> {
        let saved = ViewFile {
            account: self.member.account.to_string(),
            set_version: view.version(),
            set_digest: view.digest().to_string(),
            sessions: view.sessions().iter().map(|(id, seq)| (id.to_string(), *seq)).collect(),
        };
        let replaced = files::replace(&self.view, serde_json::to_string_pretty(&saved)?, files::PUBLIC);
        replaced.with_context(|| format!("cannot write view file {}", self.view.display()))
    }

    /// Lists the sessions, verifies every change since the stored view, and saves the new view if all are consistent.
    pub(super) async fn verified_list(&self) -> anyhow::Result<(View, pb::ListSessionsReply)> {
        let mut view = self.load_view()?;
        for _ in 0..ATTEMPTS_MAX {
            let reply = self.client.reconcile(&self.member.account, &view.by_digest(), &self.member.home_region).await;
            let reply = reply.rpc_context("reconcile")?;
            if let Some(Reconciled::Diverged(_)) = reply.result {
                return Err(Exit::failed(format!(
                    "the cluster's session set has diverged from {}; run `kindred phone reconcile` to see the \
                     differences",
                    self.view.display()
                )));
            }
            view.apply_reconcile(&reply).map_err(|error| self.chain_error("reconcile", &error))?;
            let list = self.client.sessions(&self.member.account, &self.member.home_region).await;
            let list = list.rpc_context("list")?;
            if list.set_version <= view.version() {
                view.list(&list).map_err(|error| self.chain_error("list", &error))?;
                self.save_view(&view)?;
                return Ok((view, list));
            }
        }
        Err(Exit::unavailable("list: the session set changed during every attempt to verify it; try again"))
    }

    pub(super) fn chain_error(&self, operation: &str, error: &ChainError) -> anyhow::Error {
        Exit::failed(format!(
            "{operation}: {error}; {} was not changed; run `kindred phone reconcile` to see the differences",
            self.view.display()
        ))
    }
}

/// Set version, digest, and sequence numbers by session id.
pub(crate) type Parts = (u64, Digest, BTreeMap<kindred_core::id::SessionId, u64>);

pub(crate) fn parse(text: &str) -> anyhow::Result<(String, Parts)> {
    let saved: ViewFile = serde_json::from_str(text)?;
    let digest = unhex(&saved.set_digest).and_then(|bytes| Digest::from_slice(&bytes)).context("set_digest")?;
    let sessions = saved.sessions.iter().map(|(id, seq)| Ok((session_id(id)?, *seq)));
    Ok((saved.account, (saved.set_version, digest, sessions.collect::<anyhow::Result<_>>()?)))
}
