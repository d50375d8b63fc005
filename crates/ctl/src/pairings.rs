//! `kindred ctl account ID pairings`: an account's recent attempts to link, and its handoffs.

use kindred_client::Client;
use kindred_connect::RpcContext as _;
use kindred_core::id::{AccountId, hex};
use kindred_process::output::{self, Output, fields};
use kindred_process::text::printable;
use kindred_reports::records::{describe_device, device_json, json_list};
use kindred_wire::pb::status::v1 as pb;
use serde_json::{Value, json};

const NONE: &str = "The account has no recent pairing or handoff. `timeline` shows links whose sessions have ended.";

pub(super) async fn run(client: &Client, account: &AccountId, output: Output) -> anyhow::Result<()> {
    let pb::GetPairingsReply { tickets, handoffs } = client.pairings(account).await.rpc_context("pairings")?;
    let value = json!({ "tickets": json_list(&tickets, ticket_json), "handoffs": json_list(&handoffs, handoff_json) });
    let is_shown =
        |handoff| tickets.iter().any(|ticket| ticket.handoff.is_some() && hex(&ticket.session) == companion(handoff));
    let others = handoffs.iter().filter(|handoff| !is_shown(handoff));
    let others = others.map(|it| fields(&[("session", companion(it)), ("now", printable(&it.explanation))]));
    let text = tickets.iter().map(describe).chain(others).collect::<Vec<_>>().join("\n");
    output.print(&value, if text.is_empty() { NONE } else { text.trim_end() })
}

fn companion(handoff: &pb::HandoffSummary) -> String {
    handoff.status.as_ref().map(|status| hex(&status.companion)).unwrap_or_default()
}

fn describe(ticket: &pb::GetTicketReply) -> String {
    let app = ticket.approver_device.as_ref().map(|it| printable(&format!(" ({} {})", it.platform, it.app_version)));
    let mut rows = vec![
        ("ticket", format!("{}, opened {} ago", hex(&ticket.ticket), output::duration(ticket.age_ms))),
        ("device", ticket.device.as_ref().map(describe_device).unwrap_or_default()),
    ];
    if !ticket.approver.is_empty() {
        rows.push(("scanned by", format!("session {}{}", hex(&ticket.approver), app.unwrap_or_default())));
    }
    rows.push(("now", format!("{}. {}", ticket.state, printable(&ticket.explanation))));
    fields(&rows)
}

fn ticket_json(ticket: &pb::GetTicketReply) -> Value {
    let id = |bytes: &[u8]| (!bytes.is_empty()).then(|| hex(bytes));
    let refusal = |it: &pb::TicketRefusal| {
        let stage = it.stage().as_str_name();
        json!({ "stage": stage, "reason": it.reason, "wall_ms": it.wall_ms })
    };
    json!({
        "ticket": hex(&ticket.ticket),
        "state": ticket.state,
        "explanation": ticket.explanation,
        "age_ms": ticket.age_ms,
        "device": ticket.device.as_ref().map(device_json),
        "approver": id(&ticket.approver),
        "approver_device": ticket.approver_device.as_ref().map(device_json),
        "last_refusal": ticket.last_refusal.as_ref().map(refusal),
        "session": id(&ticket.session),
        "handoff": ticket.handoff.as_ref().map(handoff_json),
    })
}

fn handoff_json(handoff: &pb::HandoffSummary) -> Value {
    json!({
        "session": companion(handoff),
        "state": handoff.status.as_ref().map(|status| status.state().as_str_name()),
        "stalled": handoff.is_stalled,
        "explanation": handoff.explanation,
    })
}
