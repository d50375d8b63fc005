//! `kindred phone reconcile`: compares the local view with the cluster.

use kindred_cli::connect::rpc_error;
use kindred_cli::output::{self, Exit, Output, exit, table};
use kindred_cli::records::{describe_device, describe_tombstone, session_json, tombstone_json};
use kindred_client::{View, request_id};
use kindred_core::id::hex;
use kindred_wire::pb::session::v1 as pb;
use kindred_wire::pb::session::v1::reconcile_reply::Result as Reconciled;
use kindred_wire::pb::session::v1::unexpected_session::Standing;
use serde_json::{Value, json};

use super::Phone;

impl Phone {
    pub(super) async fn reconcile(&self, list: bool, adopt: bool) -> anyhow::Result<()> {
        let mut view = self.load_view()?;
        let from = view.version();
        let reply = if list {
            // The call changes nothing, so its request id need not be persisted.
            let request = request_id(&kindred_client::env::real());
            let reply = self.client.reconcile_signed(&self.member, &view.by_list(), request).await;
            reply.map_err(|error| rpc_error("reconcile", &error))?
        } else {
            let reply = self.client.reconcile(&self.member.account, &view.by_digest(), &self.member.home_region).await;
            reply.map_err(|error| rpc_error("reconcile", &error))?
        };
        view.apply_reconcile(&reply).map_err(|broken| self.chain_error("reconcile", &broken))?;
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
            return Err(Exit::error(exit::FAILED, message));
        }
        self.save_view(&view)
    }
}

fn as_json(from: u64, view: &View, reply: &pb::ReconcileReply) -> Value {
    let mut value = json!({
        "from": from,
        "set_version": reply.set_version,
        "set_digest": hex(&reply.set_digest),
        "sessions": view.sessions().iter().map(|(id, seq)| (id.to_string(), (*seq).into())).collect::<serde_json::Map<_, _>>(),
    });
    let rest = match &reply.result {
        Some(Reconciled::InSync(_)) => json!({ "result": "IN_SYNC" }),
        Some(Reconciled::Behind(behind)) => json!({
            "result": "BEHIND",
            "changes": behind.changes.iter().map(change_json).collect::<Vec<_>>(),
            "snapshot": behind.snapshot.is_some(),
            "ended": behind.ended.iter().map(tombstone_json).collect::<Vec<_>>(),
        }),
        Some(Reconciled::Diverged(diverged)) => json!({
            "result": "DIVERGED",
            "unexpected": diverged.unexpected.iter().map(unexpected_json).collect::<Vec<_>>(),
            "missing": diverged.missing.iter().map(session_json).collect::<Vec<_>>(),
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
        "added": change.added.iter().map(session_json).collect::<Vec<_>>(),
        "ended": change.ended.iter().map(tombstone_json).collect::<Vec<_>>(),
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
            lines.extend(behind.changes.iter().flat_map(change_lines));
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

fn change_lines(change: &pb::SetChange) -> Vec<String> {
    let device = |session: &pb::SessionRecord| describe_device(&session.device.clone().unwrap_or_default());
    let linked = change.added.iter().map(|s| format!("  {} linked: {} {}", change.version, hex(&s.session), device(s)));
    let ended = change.ended.iter().map(|t| {
        let session = t.session.clone().unwrap_or_default();
        format!("  {} ended: {} {}: {}", change.version, hex(&session.session), device(&session), describe_tombstone(t))
    });
    linked.chain(ended).collect()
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
        rows.add_row([
            hex(&session.session),
            session.seq.to_string(),
            "is live but missing from the local view".to_owned(),
        ]);
    }
    rows.to_string()
}
