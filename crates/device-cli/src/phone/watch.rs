//! `kindred phone watch`: streams account events.

use kindred_connect::RpcContext as _;
use kindred_core::id::hex;
use kindred_process::output::{self, Output};
use kindred_process::text::printable;
use kindred_reports::records::{
    account_recovery_json, describe_device, device_json, json_list, session_json, tombstone_json,
};
use kindred_wire::pb::session::v1 as pb;
use kindred_wire::pb::session::v1::watch_account_reply::Event;
use serde_json::{Value, json};

use super::Phone;
use super::account_recovery::notice;
use super::show::change_lines;

impl Phone {
    /// Prints changes and link requests until the account is deleted. Fails on an event that is inconsistent with the
    /// local view.
    pub(super) async fn watch(&self) -> anyhow::Result<()> {
        let (mut view, _) = self.verified_list().await?;
        let from = view.version();
        if self.output == Output::Table {
            eprintln!("watching {} from set version {from}; press Ctrl-C to stop", self.member.account);
        }
        let account = self.client.account(&self.member.account, &self.member.home_region).await;
        let account = account.rpc_context("get account")?;
        let watch = self.client.watch_account(&self.member.account, from, &self.member.home_region);
        // Asking from the previous version makes a recovery that is already pending the first thing shown.
        let seen = account.record_version.saturating_sub(account.recovery.is_some().into());
        let mut watch = watch.after_records(seen);
        loop {
            let event = watch.next().await.rpc_context("watch the account")?;
            view.event(&event).map_err(|error| self.chain_error("watch the account", &error))?;
            if matches!(event, Event::Change(_) | Event::Snapshot(_)) {
                self.save_view(&view)?;
            }
            match self.output {
                Output::Json => output::json(&as_json(&event))?,
                Output::Table => lines(&event).iter().for_each(|line| println!("{line}")),
            }
            if matches!(event, Event::Deleted(_)) {
                return Ok(());
            }
        }
    }
}

fn as_json(event: &Event) -> Value {
    match event {
        Event::Snapshot(snapshot) => json!({
            "event": "snapshot",
            "set_version": snapshot.set_version,
            "set_digest": hex(&snapshot.set_digest),
            "sessions": json_list(&snapshot.sessions, session_json),
        }),
        Event::Change(change) => json!({
            "event": "change",
            "set_version": change.version,
            "set_digest": hex(&change.digest),
            "added": json_list(&change.added, session_json),
            "ended": json_list(&change.ended, tombstone_json),
            "log_index": change.log_index,
        }),
        Event::Heartbeat(beat) => json!({ "event": "heartbeat", "set_version": beat.set_version }),
        Event::LinkRequested(request) => json!({
            "event": "link_requested",
            "ticket": hex(&request.ticket),
            "device": device_json(&request.device.clone().unwrap_or_default()),
            "location": request.location,
            "age_ms": request.age_ms,
            "ttl_ms": request.ttl_ms,
        }),
        Event::Records(records) => json!({
            "event": "records",
            "record_version": records.record_version,
            "set_version": records.set_version,
            "auth_epoch": records.auth_epoch,
            "locked": records.locked,
            "companion_limit": records.companion_limit,
            "recovery": records.recovery.as_ref().map(account_recovery_json),
            "sessions": json_list(&records.sessions, session_json),
        }),
        Event::Deleted(end) => {
            json!({ "event": "deleted", "set_version": end.set_version, "log_index": end.log_index })
        }
        Event::LinkRequestOver(over) => json!({ "event": "link_request_over", "ticket": hex(&over.ticket) }),
    }
}

fn lines(event: &Event) -> Vec<String> {
    match event {
        Event::Snapshot(snapshot) => {
            vec![format!("set version {}: {} sessions", snapshot.set_version, snapshot.sessions.len())]
        }
        Event::Change(change) => change_lines(change).collect(),
        Event::Heartbeat(_) => Vec::new(),
        Event::Records(records) => {
            [describe_records(records)].into_iter().chain(records.recovery.as_ref().map(notice)).collect()
        }
        Event::Deleted(_) => vec!["the account was deleted".into()],
        Event::LinkRequested(request) => {
            let from =
                if request.location.is_empty() { "an unknown location".into() } else { printable(&request.location) };
            vec![
                format!(
                    "link request: {} from {from}, {} s ago; its code is valid for another {} s",
                    describe_device(&request.device.clone().unwrap_or_default()),
                    request.age_ms / 1000,
                    request.ttl_ms / 1000
                ),
                "  if it is yours, run `kindred phone pair --code XXXX-XXXX` with the code it shows; otherwise ignore \
                 it"
                .into(),
            ]
        }
        Event::LinkRequestOver(over) => vec![format!("link request closed (ticket {})", hex(&over.ticket))],
    }
}

fn describe_records(records: &pb::Records) -> String {
    let pinned = records.sessions.iter().filter(|s| s.pinned).count();
    format!(
        "record version {}: {}, companion limit {}, {pinned} pinned, auth epoch {}",
        records.record_version,
        if records.locked { "locked" } else { "not locked" },
        records.companion_limit,
        records.auth_epoch
    )
}
