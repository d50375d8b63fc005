//! `kindred ctl account ID pairings` and `kindred ctl pairings`: recent attempts to link, and their handoffs.

use kindred_client::Client;
use kindred_connect::RpcContext as _;
use kindred_core::id::{AccountId, hex};
use kindred_process::output::{self, Output, fields};
use kindred_process::text::printable;
use kindred_reports::records::{describe_device, device_json, json_list};
use kindred_wire::pb::status::v1 as pb;
use serde_json::{Value, json};

use super::export::format_account;
use super::period::moment;

const NONE: &str = "The account has no recent pairing or handoff. `timeline` shows links whose sessions have ended.";

#[derive(Debug, clap::Args)]
#[group(required = true, multiple = false)]
pub(super) struct Args {
    /// The code that the new device showed, or that the user typed, such as BCDF-GHJK.
    #[arg(long, value_name = "CODE")]
    code: Option<String>,
    /// List the refusals that are nearest to this time, such as "2026-03-01 14:30" (UTC) or "an hour ago".
    #[arg(long, value_name = "TIME", value_parser = moment)]
    around: Option<u64>,
}

pub(super) async fn find(client: &Client, args: Args, output: Output) -> anyhow::Result<()> {
    let request =
        pb::FindPairingsRequest { code: args.code.unwrap_or_default(), around_ms: args.around.unwrap_or_default() };
    let tickets = client.find_pairings(request).await.rpc_context("pairings")?.tickets;
    let text = tickets.iter().map(describe).collect::<Vec<_>>().join("\n");
    let text = if text.is_empty() { "No node remembers such a pairing." } else { text.trim_end() };
    output.print(&json!({ "tickets": json_list(&tickets, ticket_json) }), text)
}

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
    let mut rows = vec![("device", ticket.device.as_ref().map(describe_device).unwrap_or_default())];
    match (ticket.state.as_str(), ticket.ticket.is_empty()) {
        (_, true) => {}
        ("NO_TICKET", _) => rows.insert(0, ("ticket", hex(&ticket.ticket))),
        _ => rows
            .insert(0, ("ticket", format!("{}, opened {} ago", hex(&ticket.ticket), output::duration(ticket.age_ms)))),
    }
    if !ticket.account.is_empty() {
        rows.push(("account", format_account(&ticket.account)));
    }
    if !ticket.approver.is_empty() {
        let device = ticket.approver_device.as_ref().map(|it| format!(", {}", describe_device(it)));
        rows.push(("scanned by", format!("session {}{}", hex(&ticket.approver), device.unwrap_or_default())));
    }
    rows.extend(ticket.last_refusal.iter().map(|refusal| ("refused", output::timestamp(refusal.wall_ms))));
    rows.retain(|(_, value)| !value.is_empty());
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
        "ticket": id(&ticket.ticket),
        "account": (!ticket.account.is_empty()).then(|| format_account(&ticket.account)),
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
