//! `kindred phone reconcile`: compares the local view with the cluster.

use std::collections::BTreeMap;

use kindred_client::{View, request_id};
use kindred_connect::RpcContext as _;
use kindred_core::id::hex;
use kindred_process::output::{self, Exit, Output, table};
use kindred_reports::records::{describe_tombstone, json_list, session_json, tombstone_json};
use kindred_wire::pb::session::v1 as pb;
use kindred_wire::pb::session::v1::reconcile_reply::Result as Reconciled;
use kindred_wire::pb::session::v1::unexpected_session::Standing;
use serde_json::{Value, json};

use super::Phone;
use super::show::change_lines;

impl Phone {
    pub(super) async fn reconcile(&self, list: bool, adopt: bool) -> anyhow::Result<()> {
        let mut view = self.load_view()?;
        let from = view.version();
        let reply = if list {
            // The call changes nothing, so its request id need not be persisted.
            let request = request_id(&kindred_client::env::real());
            self.client.reconcile_signed(&self.member, &view.by_list(), request).await
        } else {
            self.client.reconcile(&self.member.account, &view.by_digest(), &self.member.home_region).await
        };
        let reply = reply.rpc_context("reconcile")?;
        view.apply_reconcile(&reply).map_err(|error| self.chain_error("reconcile", &error))?;
        let diverged = match &reply.result {
            Some(Reconciled::Diverged(diverged)) => Some(diverged),
            _ => None,
        };
        if let Some(snapshot) = diverged.filter(|_| adopt).and_then(|diverged| diverged.snapshot.as_ref()) {
            view.adopt(snapshot).map_err(|error| self.chain_error("reconcile", &error.into()))?;
        }
        match self.output {
            Output::Json => output::json(&as_json(from, &view, &reply))?,
            Output::Table => lines(from, &view, &reply).iter().for_each(|line| println!("{line}")),
        }
        if diverged.is_some() && !adopt {
            let message =
                format!("{} was not changed; add --adopt to replace it with the cluster's state", self.view.display());
            return Err(Exit::failed(message));
        }
        self.save_view(&view)
    }
}

fn as_json(from: u64, view: &View, reply: &pb::ReconcileReply) -> Value {
    let sessions: BTreeMap<_, _> = view.sessions().iter().map(|(id, seq)| (id.to_string(), seq)).collect();
    let mut value = json!({
        "from": from,
        "set_version": reply.set_version,
        "set_digest": hex(&reply.set_digest),
        "sessions": sessions,
    });
    let rest = match &reply.result {
        Some(Reconciled::InSync(_)) => json!({ "result": "IN_SYNC" }),
        Some(Reconciled::Behind(behind)) => json!({
            "result": "BEHIND",
            "changes": json_list(&behind.changes, change_json),
            "snapshot": behind.snapshot.is_some(),
            "ended": json_list(&behind.ended, tombstone_json),
        }),
        Some(Reconciled::Diverged(diverged)) => json!({
            "result": "DIVERGED",
            "unexpected": json_list(&diverged.unexpected, unexpected_json),
            "missing": json_list(&diverged.missing, session_json),
            "digest": diverged.digest.as_ref().map(|digest| {
                json!({ "set_version": digest.set_version, "set_digest": hex(&digest.set_digest) })
            }),
        }),
        None => json!({ "result": Value::Null }),
    };
    if let (Value::Object(value), Value::Object(rest)) = (&mut value, rest) {
        value.extend(rest);
    }
    value
}

fn change_json(change: &pb::SetChange) -> Value {
    json!({
        "set_version": change.version,
        "added": json_list(&change.added, session_json),
        "ended": json_list(&change.ended, tombstone_json),
    })
}

fn unexpected_json(unexpected: &pb::UnexpectedSession) -> Value {
    let status = match &unexpected.standing {
        Some(Standing::Ended(tombstone)) => json!({ "ended": tombstone_json(tombstone) }),
        Some(Standing::OtherSeq(seq)) => json!({ "other_seq": seq }),
        Some(Standing::Unknown(_)) | None => json!({ "unknown": {} }),
    };
    json!({ "session": hex(&unexpected.session), "seq": unexpected.seq, "standing": status })
}

fn lines(from: u64, view: &View, reply: &pb::ReconcileReply) -> Vec<String> {
    match &reply.result {
        Some(Reconciled::InSync(_)) => {
            vec![format!("IN_SYNC at set version {from}, {} sessions", view.sessions().len())]
        }
        Some(Reconciled::Behind(pb::Behind { snapshot: Some(_), .. })) => {
            vec![format!(
                "BEHIND: updated from set version {from} to {} by snapshot, because the changes in between are no \
                 longer retained",
                reply.set_version
            )]
        }
        Some(Reconciled::Behind(behind)) => {
            let count = behind.changes.len();
            let mut lines =
                vec![format!("BEHIND by {count} changes: updated from set version {from} to {}", reply.set_version)];
            for change in &behind.changes {
                lines.extend(change_lines(change).map(|line| format!("  {} {line}", change.version)));
            }
            lines
        }
        Some(Reconciled::Diverged(diverged)) => {
            let mut lines =
                vec![format!("DIVERGED at set version {from}; the cluster is at version {}", reply.set_version)];
            if let Some(digest) = &diverged.digest {
                lines.push(format!("digest of set version {} is {}", digest.set_version, hex(&digest.set_digest)));
            }
            lines.push(difference_table(diverged));
            lines
        }
        None => vec!["empty reply; the node may run a different version".to_owned()],
    }
}

fn difference_table(diverged: &pb::Diverged) -> String {
    let mut rows = table(&["session", "seq", "difference"]);
    for unexpected in &diverged.unexpected {
        let status = match &unexpected.standing {
            Some(Standing::Ended(tombstone)) => format!("has ended: {}", describe_tombstone(tombstone)),
            Some(Standing::OtherSeq(seq)) => format!("is live with seq {seq}"),
            Some(Standing::Unknown(_)) | None => "was never a session of the account".to_owned(),
        };
        rows.add_row([hex(&unexpected.session), unexpected.seq.to_string(), status]);
    }
    for session in &diverged.missing {
        let status = "is live but missing from the local view".to_owned();
        rows.add_row([hex(&session.session), session.seq.to_string(), status]);
    }
    rows.to_string()
}
