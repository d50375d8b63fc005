//! Text and JSON rendering of sessions, tombstones, suspensions and account recoveries.

use std::time::Duration;

use kindred_client::recovery_check_code;
use kindred_core::id::{AccountRecoveryId, PublicKey, hex};
use kindred_process::output::{duration, fields, timestamp};
use kindred_process::text::printable;
use kindred_wire::caller::ReasonedActor;
use kindred_wire::convert::tombstone_reason_name;
use kindred_wire::pb::account::v1::GetAccountReply;
use kindred_wire::pb::session::v1 as pb;
use serde_json::{Value, json};

/// The actor that the cluster records for the start of a recovery.
pub const RECOVERY_ACTOR: &str = "account recovery";
/// Shown as the actor of an expiry. The tombstone names the session itself, although the device did nothing.
pub const EXPIRY_ACTOR: &str = "its time limit";

pub fn describe_tombstone(tombstone: &pb::Tombstone) -> String {
    if tombstone.stub {
        return format!("{} (details are no longer retained)", tombstone_reason_name(tombstone));
    }
    format!("{} by {} at {}", tombstone_reason_name(tombstone), actor(tombstone), timestamp(tombstone.wall_ms))
}

pub fn actor(tombstone: &pb::Tombstone) -> String {
    match &tombstone.actor {
        _ if tombstone.expired => EXPIRY_ACTOR.to_owned(),
        Some(pb::tombstone::Actor::ActorSession(id)) => format!("session {}", hex(id)),
        Some(pb::tombstone::Actor::ActorOperator(name)) => describe_operator(name),
        None => "an unknown actor".to_owned(),
    }
}

/// Describes an actor that is not a session: an operator, a backend, or the device that starts a recovery.
pub fn describe_operator(name: &str) -> String {
    printable(&match ReasonedActor::parse(name) {
        Some(ReasonedActor { kind, name, reason, .. }) => format!("{kind} {name} ({reason})"),
        None if name == RECOVERY_ACTOR => "the new device".to_owned(),
        None => format!("operator {name}"),
    })
}

pub fn print_tombstone(tombstone: &pb::Tombstone) {
    let session = tombstone.session.clone().unwrap_or_default();
    let mut rows = vec![("session", hex(&session.session))];
    if !tombstone.stub {
        rows.push(("device", session_device(&session)));
    }
    rows.push(("signed out", describe_tombstone(tombstone)));
    rows.extend(lifetime(session.lifetime_ms).map(|text| ("lifetime", text)));
    if !tombstone.app_reason.is_empty() {
        rows.push(("shown reason", printable(&tombstone.app_reason)));
    }
    if !tombstone.stub {
        rows.extend([("command", hex(&tombstone.command)), ("set version", tombstone.set_version.to_string())]);
    }
    rows.push(("log index", tombstone.log_index.to_string()));
    print!("{}", fields(&rows));
}

/// Formats a session's lifetime to the second, such as `1h 30m`. `None` if it has no limit.
pub fn lifetime(ms: u64) -> Option<String> {
    const DAY_S: u64 = 86_400;
    let seconds = ms.div_ceil(1_000);
    // humantime would count in months of 30.44 days.
    let rest = humantime::format_duration(Duration::from_secs(seconds % DAY_S));
    match (seconds / DAY_S, seconds % DAY_S) {
        (0, 0) => None,
        (0, _) => Some(rest.to_string()),
        (days, 0) => Some(format!("{days}d")),
        (days, _) => Some(format!("{days}d {rest}")),
    }
}

/// When the session expires. `None` if it has no limit.
pub fn expiry(session: &pb::SessionRecord) -> Option<String> {
    (session.lifetime_ms > 0).then(|| timestamp(session.linked_wall_ms.saturating_add(session.lifetime_ms)))
}

pub fn role(session: &pb::SessionRecord) -> &'static str {
    match session.role() {
        pb::Role::Primary => "primary",
        pb::Role::Companion => "companion",
        pb::Role::Unspecified => "unknown",
    }
}

/// Formats a device as `Ann's laptop (web 1.2.3)`. The fields are untrusted, so they are made [`printable`].
pub fn describe_device(device: &pb::Device) -> String {
    let name = printable(&String::from_utf8_lossy(&device.display_name));
    format!("{name} ({} {})", printable(&device.platform), printable(&device.app_version))
}

pub fn session_device(session: &pb::SessionRecord) -> String {
    describe_device(&session.device.clone().unwrap_or_default())
}

pub fn json_list<T>(items: &[T], to_json: impl Fn(&T) -> Value) -> Value {
    items.iter().map(to_json).collect()
}

pub fn device_json(device: &pb::Device) -> Value {
    json!({
        "platform": device.platform,
        "app_version": device.app_version,
        "display_name": String::from_utf8_lossy(&device.display_name),
    })
}

pub fn session_json(session: &pb::SessionRecord) -> Value {
    json!({
        "session": hex(&session.session),
        "seq": session.seq,
        "role": role(session),
        "device_key": hex(&session.device_key),
        "key_type": PublicKey::from_stored(&session.device_key).map(|key| key.key_type().name()),
        "device": device_json(&session.device.clone().unwrap_or_default()),
        "linked_wall_ms": session.linked_wall_ms,
        "linked_by": hex(&session.linked_by),
        "ticket": hex(&session.ticket),
        "policy_version": session.policy_version,
        "key_generation": session.key_generation,
        "pinned": session.pinned,
        "seen_wall_ms": session.seen_wall_ms,
        "idle_warnings": session.idle_warnings,
        "joined": session.joined,
        "lifetime_ms": session.lifetime_ms,
    })
}

pub fn suspension_json(suspension: &pb::Suspension) -> Value {
    json!({
        "session": hex(&suspension.session),
        "since_ms": suspension.since_ms,
        "region": suspension.region,
        "request": hex(&suspension.request_id),
    })
}

pub fn describe_suspension(suspension: &pb::Suspension) -> String {
    let session = hex(&suspension.session);
    let region = printable(&suspension.region);
    let seconds = suspension.since_ms / 1000;
    format!("session {session} is suspended in {region} (for {seconds} s so far) but has not ended")
}

pub fn check_code(recovery: &pb::PendingRecovery) -> String {
    AccountRecoveryId::from_slice(&recovery.id).as_ref().map(recovery_check_code).unwrap_or_default()
}

pub fn account_recovery_json(recovery: &pb::PendingRecovery) -> Value {
    json!({
        "id": hex(&recovery.id),
        "check_code": check_code(recovery),
        "device": device_json(&recovery.device.clone().unwrap_or_default()),
        "end_companions": recovery.end_companions,
        "ready_in_ms": recovery.ready_in_ms,
        "expires_in_ms": recovery.expires_in_ms,
        "started_wall_ms": recovery.started_wall_ms,
    })
}

/// Describes a recovery to the account's own devices.
pub fn describe_owner_recovery(recovery: &pb::PendingRecovery) -> String {
    format!("{}; check code {}", describe_account_recovery(recovery), check_code(recovery))
}

/// Leaves out the check code, which an operator must get from the owner: the recovery may be an intruder's.
pub fn describe_account_recovery(recovery: &pb::PendingRecovery) -> String {
    let device = describe_device(&recovery.device.clone().unwrap_or_default());
    let when = if recovery.ready_in_ms == 0 { "now".into() } else { format!("in {}", duration(recovery.ready_in_ms)) };
    let companions = if recovery.end_companions { "will be signed out" } else { "stay linked" };
    let id = hex(&recovery.id);
    format!("account recovery {id}: {device} can replace the primary {when}; companions {companions}")
}

/// Describes the move in progress, or else the last completed one.
pub fn describe_moves(reply: &GetAccountReply) -> String {
    let moves = reply.moves.clone().unwrap_or_default();
    if let Some(current) = moves.under_way {
        return format!(
            "moving to {} for {} s, requested by operator {}",
            current.to_region,
            current.for_ms / 1000,
            printable(&current.operator)
        );
    }
    match moves.latest {
        Some(completed) => {
            let when = timestamp(completed.wall_ms);
            let by = printable(&completed.operator);
            format!("moved from {} at {when} by operator {by}", completed.from_region)
        }
        None => "none".to_owned(),
    }
}

pub fn tombstone_json(tombstone: &pb::Tombstone) -> Value {
    use pb::tombstone::Actor;
    let actor = match &tombstone.actor {
        Some(Actor::ActorSession(id)) => json!({ "session": hex(id) }),
        Some(Actor::ActorOperator(name)) => json!({ "operator": name }),
        None => Value::Null,
    };
    json!({
        "session": session_json(&tombstone.session.clone().unwrap_or_default()),
        "reason": tombstone_reason_name(tombstone),
        "app_reason": tombstone.app_reason,
        "actor": actor,
        "command": hex(&tombstone.command),
        "log_index": tombstone.log_index,
        "set_version": tombstone.set_version,
        "wall_ms": tombstone.wall_ms,
        "policy_version": tombstone.policy_version,
        "stub": tombstone.stub,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lifetime_has_no_zero_parts() {
        let texts = [0, 1, 5_400_000, 90_000_000, 365 * 86_400_000].map(|ms| lifetime(ms).unwrap_or_default());
        assert_eq!(texts, ["", "1s", "1h 30m", "1d 1h", "365d"]);
    }

    #[test]
    fn a_device_cannot_reorder_the_line_that_names_it() {
        let device = pb::Device {
            display_name: "a\u{202e}\u{1b}".into(),
            platform: "\u{2067}b".into(),
            app_version: "\u{200f}1".into(),
        };
        assert_eq!(describe_device(&device), r"a\u202e (\u2067b \u200f1)");
    }

    #[test]
    fn backend_is_not_described_as_an_operator() {
        assert_eq!(describe_operator("backend:shop:password_changed"), "backend shop (password_changed)");
        assert_eq!(describe_operator("backend:shop:left:shown"), "backend shop (left)");
        assert_eq!(describe_operator("backend:shop"), "operator backend:shop");
        assert_eq!(describe_operator("ann\n"), "operator ann");
    }
}
