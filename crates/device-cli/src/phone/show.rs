//! Output of the `phone` commands.

use std::path::Path;

use kindred_client::LinkedDevice;
use kindred_core::code::MatchNumber;
use kindred_core::id::{PublicKey, SessionId, TicketId, hex};
use kindred_core::model::Receipt;
use kindred_process::output::{self, Exit, Output, fields, table, timestamp};
use kindred_process::text::printable;
use kindred_reports::records::{
    self, describe_device, device_json, json_list, print_tombstone, role, session_device, session_json,
    suspension_json, tombstone_json,
};
use kindred_wire::pb::account::v1::RegisterReply;
use kindred_wire::pb::pairing::v1::ScanTicketReply;
use kindred_wire::pb::session::v1 as pb;
use serde_json::json;

use super::context;

pub(super) fn registered(
    member: &LinkedDevice,
    reply: &RegisterReply,
    keys: &Path,
    output: Output,
) -> anyhow::Result<()> {
    if output == Output::Json {
        return output::json(&json!({
            "account": member.account.to_string(),
            "session": member.session.to_string(),
            "home_region": member.home_region,
            "set_version": reply.set_version,
            "auth_epoch": reply.auth_epoch,
            "log_index": reply.log_index,
        }));
    }
    let rows = [
        ("account", member.account.to_string()),
        ("home region", member.home_region.clone()),
        ("session", format!("{} (this phone, the primary)", member.session)),
        ("keys", keys.display().to_string()),
    ];
    print!("{}", fields(&rows));
    Ok(())
}

pub(super) fn scanned(member: &LinkedDevice, reply: &ScanTicketReply, output: Output) -> anyhow::Result<()> {
    if output == Output::Table {
        print!("{}", describe_request(member, reply));
        return Ok(());
    }
    let requester = reply.requester.clone().unwrap_or_default();
    output::json(&json!({
        "account": member.account.to_string(),
        "ticket": hex(&reply.ticket),
        "device_key": hex(&reply.device_key),
        "device": device_json(&requester.device.unwrap_or_default()),
        "location": requester.location,
        "context": reply.context.as_ref().map(context::to_json),
        "during_incident": reply.is_during_incident,
        "ticket_age_ms": reply.ticket_age_ms,
        "ticket_ttl_ms": reply.ticket_ttl_ms,
        "session_lifetime_ms": reply.session_lifetime_ms,
        "companions": reply.companions,
        "companion_limit": reply.companion_limit,
        "number": match_number(reply).map(|number| number.to_string()),
    }))
}

pub(super) fn match_number(reply: &ScanTicketReply) -> Option<MatchNumber> {
    let key = PublicKey::from_slice(&reply.device_key)?;
    let ticket = TicketId::from_slice(&reply.ticket)?;
    reply.number_match.then(|| MatchNumber::of(&key, &ticket))
}

pub(super) fn describe_request(member: &LinkedDevice, reply: &ScanTicketReply) -> String {
    let requester = reply.requester.clone().unwrap_or_default();
    let location =
        if requester.location.is_empty() { "not provided".to_owned() } else { printable(&requester.location) };
    let mut rows = vec![("  device", describe_device(&requester.device.unwrap_or_default())), ("  location", location)];
    rows.extend(reply.context.iter().flat_map(context::rows));
    rows.extend([
        ("  device key", hex(&reply.device_key)),
        ("  ticket", hex(&reply.ticket)),
        ("  opened", format!("{} s ago, {} s left", reply.ticket_age_ms / 1000, reply.ticket_ttl_ms / 1000)),
        ("  companions", format!("{} of {} linked now", reply.companions, reply.companion_limit)),
    ]);
    rows.extend(records::lifetime(reply.session_lifetime_ms).map(|text| ("  lifetime", format!("at most {text}"))));
    if let Some(number) = match_number(reply) {
        rows.push(("  number", format!("{number} (must match the other device)")));
    }
    let warning = context::warning_lines(reply);
    format!("A device is requesting to link to {}:\n{}{warning}", member.account, fields(&rows))
}

pub(super) fn linked(
    member: &LinkedDevice,
    (receipt, policy_version): &(Receipt, u64),
    replaced: Option<SessionId>,
    output: Output,
) -> anyhow::Result<()> {
    let ids = |ids: &[SessionId]| ids.iter().map(ToString::to_string).collect::<Vec<_>>();
    if output == Output::Json {
        return output::json(&json!({
            "account": member.account.to_string(),
            "session": receipt.session.to_string(),
            "seq": receipt.seq,
            "version_before": receipt.version_before,
            "version_after": receipt.version_after,
            "sessions_before": ids(&receipt.sessions_before),
            "sessions_after": ids(&receipt.sessions_after),
            "log_index": receipt.log_index,
            "policy_version": policy_version,
        }));
    }
    let siblings: Vec<_> = receipt.sessions_before.iter().filter(|id| Some(**id) != replaced).collect();
    let kept = siblings.iter().filter(|id| receipt.sessions_after.contains(id)).count();
    let mut rows = vec![
        ("linked", receipt.session.to_string()),
        ("account", member.account.to_string()),
        ("siblings kept", format!("{kept} of {}", siblings.len())),
        ("set version", format!("{} to {}", receipt.version_before, receipt.version_after)),
    ];
    if let Some(replaced) = replaced {
        rows.insert(1, ("replaces", replaced.to_string()));
    }
    print!("{}", fields(&rows));
    Ok(())
}

pub(super) fn denied(ticket: &TicketId, output: Output) -> anyhow::Result<()> {
    let text = format!("denied ticket {ticket}; it can no longer be linked");
    output.print(&json!({ "denied": ticket.to_string() }), text)
}

pub(super) fn sessions(member: &LinkedDevice, reply: &pb::ListSessionsReply, output: Output) -> anyhow::Result<()> {
    if output == Output::Json {
        return output::json(&json!({
            "account": member.account.to_string(),
            "name": reply.account_name,
            "home_region": reply.home_region,
            "set_version": reply.set_version,
            "companion_limit": reply.companion_limit,
            "locked": reply.locked,
            "recovery": reply.recovery.as_ref().map(records::account_recovery_json),
            "sessions": json_list(&reply.sessions, session_json),
        }));
    }
    let mut rows = table(&["session", "seq", "role", "device", "linked", "last seen", ""]);
    for session in &reply.sessions {
        let note = match session.pinned {
            _ if session.session == member.session.as_bytes() => "this phone",
            _ if session.idle_warnings > 0 => "idle: will be signed out",
            true => "pinned",
            false => "",
        };
        let joined = if session.joined { "joined by login" } else { "" };
        let expiry = records::expiry(session).map(|time| format!("until {time}")).unwrap_or_default();
        let notes: Vec<_> = [note, joined, &expiry].into_iter().filter(|note| !note.is_empty()).collect();
        rows.add_row([
            hex(&session.session),
            session.seq.to_string(),
            role(session).to_owned(),
            session_device(session),
            timestamp(session.linked_wall_ms),
            day(session.seen_wall_ms),
            notes.join(", "),
        ]);
    }
    println!("{rows}");
    println!(
        "account {}, home region {}, set version {}, companion limit {}{}",
        member.account,
        reply.home_region,
        reply.set_version,
        reply.companion_limit,
        if reply.locked { "; LOCKED by an operator" } else { "" }
    );
    if reply.sessions.iter().all(|session| session.session != member.session.as_bytes()) {
        println!("this phone's session is not among them; `kindred phone why` explains that");
    }
    if let Some(pending) = &reply.recovery {
        println!("{}", super::account_recovery::notice(pending));
    }
    Ok(())
}

/// Returns only the date, because last-seen times are not tracked more precisely.
fn day(wall_ms: u64) -> String {
    timestamp(wall_ms).split(' ').next().unwrap_or_default().to_owned()
}

pub(super) fn ended(tombstone: Option<&pb::Tombstone>, already: bool, output: Output) -> anyhow::Result<()> {
    let Some(tombstone) = tombstone else { anyhow::bail!("unlink: the reply has no tombstone") };
    if output == Output::Json {
        return output::json(&json!({ "already_ended": already, "tombstone": tombstone_json(tombstone) }));
    }
    println!("{}", if already { "already ended:" } else { "ended:" });
    print_tombstone(tombstone);
    Ok(())
}

/// Reports an unlink that the home region has not committed yet. Returns an error, because the caller must retry to
/// learn the outcome.
pub(super) fn suspended(suspension: &pb::Suspension, retry_after_ms: u64, output: Output) -> anyhow::Result<()> {
    if output == Output::Json {
        output::json(&json!({ "suspended": suspension_json(suspension), "retry_after_ms": retry_after_ms }))?;
    }
    let text = format!(
        "{}: the account's home region is unreachable. The session stays denied in that region until the home region \
         is back and decides; run the same command in {} s or later to get the result",
        records::describe_suspension(suspension),
        retry_after_ms.div_ceil(1000)
    );
    Err(Exit::unavailable(text))
}

pub(super) fn ended_others(reply: &pb::UnlinkOthersReply, output: Output) -> anyhow::Result<()> {
    if output == Output::Json {
        return output::json(&json!({
            "set_version": reply.set_version,
            "auth_epoch": reply.auth_epoch,
            "tombstones": json_list(&reply.tombstones, tombstone_json),
        }));
    }
    println!("sessions ended: {}; this phone's session is unaffected", reply.tombstones.len());
    for tombstone in &reply.tombstones {
        let session = tombstone.session.clone().unwrap_or_default();
        println!("  {}  {}", hex(&session.session), session_device(&session));
    }
    Ok(())
}

/// Describes each added and ended session.
pub(super) fn change_lines(change: &pb::SetChange) -> impl Iterator<Item = String> {
    let linked = change.added.iter().map(|s| {
        let what = if s.joined { "joined by login" } else { "linked" };
        format!("{what}: {} {}", hex(&s.session), session_device(s))
    });
    linked.chain(change.ended.iter().map(|t| {
        let session = t.session.clone().unwrap_or_default();
        format!("ended: {} {}: {}", hex(&session.session), session_device(&session), records::describe_tombstone(t))
    }))
}
